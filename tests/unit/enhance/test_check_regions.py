"""`check` chooses the right test, regions, slices and steps; simple functions replace the networks."""

import logging
from dataclasses import dataclass, replace
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import ANY, MagicMock, Mock, call

import numpy as np
import pytest
from numpy.testing import assert_allclose, assert_array_equal

from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.decision.decision import correction_for, filling_step
from emdiffuse.decision.steps import Align, Decision, Denoise, Enlarge
from emdiffuse.enhance import check
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import Volume

DENOISER, ENLARGER, FILLER = (model_ref(name) for name in ("emdiffuse-n", "emdiffuse-r", "linear"))


@dataclass
class Result:
    """Stands for the result of any check."""

    removals: Any = ()
    second_scans: Any = ()
    factor: float = 6
    compared: Any = ()
    typical: int = 1
    baseline: str = "cubic"
    pixel_size: Any = 4
    gains: Any = None
    adaptable: Any = None
    interpolator: Any = None
    shipped: Any = None
    side: Any = None
    section: Any = None
    wiped: Any = None
    remedy: Any = None


@dataclass
class Removal:
    window: Any = None
    scan: Any = None
    usable: Any = None
    restored: Any = None
    invention: Any = None
    second: Any = None


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(check, name, mock)
        return mock

    return install


def volume_of(shape=(9, 6, 7), missing=(), positions=(), invert=False, level=0):
    """Return a volume in which every voxel of slice z has the value `level` + z."""
    return SimpleNamespace(
        path=Path("scan.tif"),
        array=np.broadcast_to(level + np.arange(shape[0])[:, None, None], shape),
        voxel_size=(24, 5, 4),
        facts=SimpleNamespace(missing=missing, positions=positions),
        intensity=SimpleNamespace(invert=invert),
        tissue_provenance=None,
    )


def window_at(z):
    return ProbeWindow(z, slice(1, 3), slice(2, 5))


def denoising(**sampler):
    return Decision((Denoise(DENOISER, "all", False),), Enhancement(None, device="cpu"), Sampler(**sampler))


def filling(*earlier_steps, **sampler):
    step = filling_step(FILLER, Sampler(), InputSurvey(stack=True, factor=6), False)
    return Decision((*earlier_steps, step), Enhancement(None), Sampler(**sampler))


ENLARGING = Decision((Enlarge(ENLARGER),), Enhancement(None), Sampler())


@pytest.mark.parametrize(
    ("pixels", "count", "side"),
    [
        (256**2, 2, 256),
        (256**2 + 1, 2, 128),
        (48 * 4 * 128**2, 4, 128),
        (48 * 6 * 256**2 - 48, 6, 128),
        (48 * 6 * 256**2, 6, 256),
    ],
)
def test_regions_cover_a_fixed_fraction_of_the_data(pixels, count, side):
    assert check._affordable_regions(pixels) == (count, side)


@pytest.mark.parametrize(("voxel_size", "pixel_size"), [((24, 4, 4), 4), (None, None)])
def test_gap_check_reports_displacement_and_only_a_known_pixel_size(voxel_size, pixel_size, stub):
    stub("volume_to_test", volume := volume_of())
    stub("_measured_input", "second volume")
    opened = stub("Restored")
    opened.return_value = "second"
    checked = stub("check_volume", GapCheck("scan.tif", "linear", 6, (), pixel_size=4))
    restored = Mock(voxel_size=voxel_size, is_displaced=True)
    result = check.check(restored, "again.tif")
    assert (result.displaced, result.pixel_size) == (True, pixel_size)
    opened.assert_called_once_with("again.tif", restored.settings, quiet=True)
    checked.assert_called_once_with(volume, restored.decision, "scan.tif", "second volume")
    restored.log_hint.assert_called_once()


@pytest.mark.parametrize(("limit", "last", "missing"), [(60, 4, (0,)), (59, 0, (0, 3))])
def test_only_a_small_input_is_searched_for_missing_slices(limit, last, missing, monkeypatch):
    monkeypatch.setattr(check, "MAX_SCREENED_VOXELS", limit)
    restored = Mock(**{"scan.source.missing": [3], "volume.tissue_mask": "mask"})
    source = restored.volume.source
    source.header.array.shape = (5, 3, 4)
    facts = VolumeMetadata(stage="acquire", missing=(0,))
    source.measured_around.return_value = Volume(Path("a"), None, (1, 1, 1), facts)
    volume = check.volume_to_test(restored)
    source.measured_around.assert_called_once_with(0, last)
    assert (volume.facts.missing, volume.tissue_mask) == (missing, "mask")


@pytest.mark.parametrize(
    ("narrow", "version", "helps", "spacing", "expected"),
    [
        (False, "linear", False, 24, "gaps"),
        (True, None, True, 6, "gaps"),
        (True, None, True, 4, "interpolation"),
        (True, None, False, 6, "interpolation"),
        (True, "linear", True, 6, "interpolation"),
    ],
)
def test_narrow_gaps_are_tested_only_if_an_own_network_fills_them(
    narrow, version, helps, spacing, expected, stub
):
    stub("check_gaps", "gaps")
    stub("check_interpolation", "interpolation")
    stub("shipped_version", version)
    stub("read_description", Mock(helps_in_narrow_gaps=helps))
    decision = Mock(narrow_gaps=narrow, fills_gaps=True)
    assert check.check_volume(Mock(voxel_size=(spacing, 9, 4)), decision, "a") == expected


@pytest.mark.parametrize("decision", [filling(), ENLARGING])
def test_second_scan_is_refused_for_other_tasks(decision):
    with pytest.raises(ConfigError, match="--second-scan is for models that denoise"):
        check.check_volume(volume_of(), decision, "a", volume_of())


@pytest.mark.parametrize(
    ("missing", "gains", "adaptable"), [((2,), {}, True), ((2, 3), {}, False), ((), None, False)]
)
def test_stack_is_adaptable_with_eight_usable_and_close_slices(missing, gains, adaptable, stub):
    stub("check_noise", Result())
    stub("_denoiser_gains", gains)
    result = check.check_volume(volume_of(missing=missing), denoising(), "a")
    assert result == Result(gains=gains, adaptable=adaptable)


def test_interpolated_gaps_get_the_test_of_their_denoiser(stub):
    checked = stub("check_noise", Result())
    decision = filling(Denoise(DENOISER, "all", True), neighbours=True, strength=0.4)
    assert check.check_interpolation(volume_of(), decision, "a") == Result(interpolator="linear")
    tested = checked.call_args.args[1]
    assert (tested.model, tested.sampler) == (DENOISER, Sampler(neighbours=True, strength=0.4))
    with pytest.raises(DataError, match="nothing to test"):
        check.check_interpolation(volume_of(), filling(denoise_first=False), "a")


@pytest.mark.parametrize(
    ("mask", "message"), [(None, "all images are empty"), (Path("m.tif"), "mask m.tif leaves no square")]
)
def test_lack_of_regions_is_explained(mask, message, stub):
    stub("spread_windows", [])
    with pytest.raises(DataError, match=message):
        check._test_windows(Mock(tissue_provenance=mask), [0], 2, "a", "images")


@pytest.mark.parametrize(("steps", "strength"), [([], 1), ([Denoise(DENOISER, "all", False)], 0.4)])
def test_shipped_model_runs_with_the_settings_that_keep_the_comparison_fair(steps, strength):
    decision = filling(*steps, texture=0.3, strength=0.4, seed=7)
    shipped = check._with_shipped_model(decision, "vemdiffuse-i", even=True)
    assert shipped.sampler == Sampler(texture=0.3, strength=strength, even=True)


@pytest.mark.parametrize(("depth", "neighbours"), [(1, False), (2, True)])
def test_own_denoiser_is_compared_with_the_shipped_one(depth, neighbours, stub):
    stub("shipped_version", None)
    measured = stub("measure_noise", side_effect=[Result(), "shipped"])
    assert check.check_noise(volume_of((depth, 6, 7)), denoising(), "a") == Result(shipped="shipped")
    assert measured.call_args.args[1].sampler.neighbours is neighbours


def test_second_scan_must_match_in_shape_and_position(stub):
    stub("measure_noise", Result())
    stub("median_displacement", side_effect=[0.75, 0.8])
    assert check.check_noise(volume_of(), denoising(), "a", volume_of()) == Result()
    with pytest.raises(DataError, match=r"displaced by 0\.8 pixels"):
        check.check_noise(volume_of(), denoising(), "a", volume_of())
    with pytest.raises(DataError, match="2 x 6 x 7 voxels does not match 9 x 6 x 7"):
        check.check_noise(volume_of(), denoising(), "a", volume_of((2, 6, 7)))


def test_noise_is_measured_in_usable_slices_and_texture_in_further_regions(stub):
    windows = [window_at(2), window_at(0)]
    spread = stub("spread_windows", windows)
    texture = Mock(volume=(volume := volume_of((3, 6, 7), missing=(1,))), worst_loss=list)
    texture.densest_windows.return_value = [window_at(0), window_at(1)]
    stub("TextureTest", texture)
    stub("_measure", side_effect=lambda *arguments: Removal(arguments[-1], "scan", restored="clean"))
    stub("_with_invention_test", side_effect=lambda removals, *_: tuple(removals))
    stub("_denoise", "dense")
    stub("_read", "image")
    result = check.measure_noise(volume, denoising(neighbours=True, strength=0.4), "a")
    spread.assert_called_once_with(volume, [0, 2], 256, 2)
    removals = tuple(Removal(window, "scan", restored="clean") for window in windows)
    lost = [*((window, "scan", "clean") for window in windows), (window_at(1), "image", "dense")]
    assert result == NoiseCheck("a", ANY, removals, None, True, 0.4, 4, texture=lost)


@pytest.mark.parametrize(("context", "stack", "z"), [(0, ["field"], 0), (1, [1, "field", 2], 1)])
def test_invention_is_tested_in_the_plainest_region_without_real_neighbours(context, stack, z, stub):
    stub("read_description", Mock(context=context))
    stub("random_field", side_effect=lambda field, seed: seed)
    stub("_restore", side_effect=lambda stack, z, *_: (stack, z))
    stub("measure_invention", side_effect=lambda tissue, denoise: (tissue.tolist(), denoise("field")))
    usable = np.array([True, True, False])
    busy, plain = (Removal(scan=np.array(scan), usable=usable) for scan in ([0.0, 8, 4], [2.0, 4, 90]))
    removals = check._with_invention_test([busy, plain], denoising(), volume_of())
    assert [removal.invention for removal in removals] == [None, ([2, 4, 3], (stack, z))]


def test_second_scan_is_denoised_with_its_own_neighbours(stub):
    stub("measure_removal", Removal(restored="first"))
    denoised = stub("_denoise", "second")
    stub("compare_scans", side_effect=lambda first, second, results: (first[0, 0], second[0, 0], results))
    texture, second = Mock(volume=volume_of()), volume_of(level=100)
    assert check._measure(texture, None, denoising(), window_at(3)).second is None
    assert check._measure(texture, second, denoising(), window_at(3)).second == (3, 103, ("first", "second"))
    assert denoised.call_args.args[-1] is second


@pytest.mark.parametrize(
    ("neighbours", "context", "scan", "levels", "index"),
    [
        (False, 0, None, [50], 0),
        (False, 1, None, [6, 50, 8], 1),
        (True, 0, None, [4, 6, 50, 8], 2),
        (True, 0, volume_of(level=100), [104, 106, 50, 108], 2),
    ],
)
def test_image_is_denoised_among_the_neighbours_that_the_model_uses(
    neighbours, context, scan, levels, index, stub
):
    stub("read_description", Mock(context=context, keeps_texture=False))
    stub("_restore", side_effect=lambda stack, z, *_: ([image[0, 0] for image in stack], z))
    texture = Mock(volume=volume_of(missing=(5,)))
    image = np.full((2, 3), 50)
    result = check._denoise(texture, denoising(neighbours=neighbours), window_at(7), image, scan)
    assert result == (levels, index)


@pytest.mark.parametrize(("invert", "expected"), [(False, 15), (True, -5)])
def test_region_is_restored_in_the_contrast_of_the_network_and_without_corrections(invert, expected, stub):
    restored = stub("Restored", side_effect=lambda values, *_, **__: values + 10)
    stack = [np.full((2, 3), level) for level in (2, 5, 9)]
    result = check._restore(stack, 1, denoising(), volume_of(invert=invert))
    assert_array_equal(result, np.full((2, 3), expected, float), strict=True)
    request = restored.call_args.args[1]
    assert request.reading == Reading(data_bar=0, odd_slices="keep")
    assert restored.call_args.kwargs == {"quiet": True, "decision": replace(denoising(), request=request)}


def test_reference_denoiser_runs_alone_on_the_same_device(stub):
    restored = stub("_restore")
    check._denoise_with_reference("emdiffuse-n@3", denoising(), "volume", "image")
    stack, z, decision, _ = restored.call_args.args
    assert (stack, z, decision.request.device) == (["image"], 0, "cpu")
    assert decision.model == model_ref("emdiffuse-n@3")


def test_negative_of_integers_stays_within_their_type():
    assert_array_equal(check.negative(np.uint8([0, 55])), np.uint8([255, 200]), strict=True)


@pytest.mark.parametrize(
    ("row", "expected"), [([2, np.nan, 7], [2, 4.5, 7]), ([6, np.nan], [6, 6]), ([np.nan], [0])]
)
def test_undefined_pixels_get_the_mean(row, expected):
    assert check._read(Mock(read=lambda volume: np.array(row)), None).tolist() == expected


def test_denoisers_are_compared_on_scaled_and_padded_stacks_with_the_nearest_slices_first(stub):
    stub("RestorationModel")
    stub("compare_denoisers", side_effect=lambda stacks, model: stacks)
    volume = volume_of((3, 20, 20), missing=(1,), level=10)
    (stack,) = check._denoiser_gains(volume, denoising(), [window_at(2)])
    assert_allclose(stack, np.broadcast_to([[[1 / 3]], [[-1 / 3]]], (2, 16, 16)))
    assert check._denoiser_gains(volume_of((2, 6, 7)), denoising(), [window_at(0)]) is None
    assert check._denoiser_gains(volume, ENLARGING, [window_at(0)]) is None


@pytest.mark.parametrize(
    ("version", "scale", "shipped"), [(None, 2, "shipped"), (None, 4, None), ("emdiffuse-r", 2, None)]
)
def test_own_enlarger_is_compared_with_the_shipped_one_of_its_scale(version, scale, shipped, stub):
    stub("shipped_version", version)
    stub("read_description", Mock(scale=scale))
    stub("measure_binned_copy", side_effect=[Result(), "shipped"])
    assert check.check_volume(volume_of(), ENLARGING, "a") == Result(shipped=shipped)


@pytest.mark.parametrize(("shape", "count"), [((1, 48, 60), 1), ((2, 256, 257), 3), ((9, 256, 256), 8)])
def test_enlargement_is_measured_in_up_to_eight_regions(shape, count, stub):
    spread = stub("spread_windows", [window_at(0)])
    stub("_restore", side_effect=lambda stack, z, *_: stack[z])
    stub("measure_enlargement", side_effect=lambda window, image, enlarge, scale, _: (enlarge("bin"), scale))
    result = check.measure_binned_copy(volume_of(shape), ENLARGING, "a")
    assert result == EnlargementCheck("a", ANY, (("bin", 2),), pixel_size=4)
    assert spread.call_args.args[-1] == count


def test_small_images_are_not_enlarged_for_a_test(stub):
    stub("spread_windows", [window_at(0)])
    with pytest.raises(DataError, match="at least 48 pixels"):
        check.measure_binned_copy(volume_of((1, 47, 60)), ENLARGING, "a")


def test_gap_check_adds_a_side_view_and_the_worst_section(stub, caplog):
    measured = Result(compared=[Mock(), Mock(window="typical")])
    stub("measure_gaps", measured)
    stub("side_view", "side")
    stub("slice_grid", Mock())
    sections = stub("measure_sections", [Mock(window=window_at(z), is_smoothed=z == 5) for z in (2, 5)])
    stub("worst_section", worst := Mock(remedy=Mock(return_value="remedy")))
    result = check.check_gaps(volume_of(), filling(), "a")
    assert result == replace(measured, side="side", section=worst, wiped=(5,), remedy="remedy")
    assert sections.call_args.args[-1] == "typical" and not caplog.messages


def test_own_model_on_uneven_and_nearly_cubic_voxels_is_only_compared(stub, caplog):
    stub("shipped_version", None)
    stub("measure_gaps", side_effect=[Result(factor=1), "shipped"])
    assert check.check_gaps(volume_of(positions=(0, 3)), filling(), "a") == Result(
        factor=1, shipped="shipped"
    )
    assert caplog.messages == ["a: this test assumes evenly spaced slices, so its result is approximate"]


@pytest.mark.parametrize(("depth", "missing", "usable"), [(3, (), [1]), (10, (4,), [1, 2, 6, 7, 8])])
def test_only_slices_between_two_measured_ones_are_left_out(depth, missing, usable, stub):
    spread = stub("spread_windows", [window_at(z) for z in (4, 1, 3)])
    stub("compare_with_interpolation", side_effect=lambda volume, fill, window: window.z)
    volume = volume_of((depth, 6, 7), missing)
    assert check.measure_gaps(volume, filling(), "a") == GapCheck("a", "linear", 6, (4, 1, 3), pixel_size=4)
    assert spread.call_args == call(volume, usable, 256, 12)


def test_two_slices_are_too_few_to_leave_one_out():
    with pytest.raises(DataError, match="there are only 2"):
        check.measure_gaps(volume_of((2, 6, 7)), filling(), "a")


def test_gaps_of_a_region_are_filled_with_its_own_geometry_and_without_alignment(stub):
    restored = stub("Restored", MagicMock())
    kept = {"tiling": Tiling(tile=128), "device": "cpu", "precision": "bfloat16", "memory": 99}
    denoise = Denoise(DENOISER, "all", False)
    decision = replace(filling(Align("elastic"), denoise), request=Enhancement(None, align=True, **kept))
    restored.return_value.__getitem__.return_value = [1]
    check._fill_gaps(volume_of(), decision, "kept", Mock(factor=Fraction(12), thickness=0.5), slice(3, 4))
    geometry = {"factor": 12, "thickness": 0.5, "repair": True, "reading": Reading(odd_slices="keep")}
    request = Enhancement(FILLER, **geometry, **kept)
    wider = filling_step(FILLER, Sampler(), InputSurvey(stack=True, factor=12), True)
    expected = Decision((correction_for(request), denoise, wider), request, Sampler())
    assert restored.call_args.kwargs["decision"] == expected


def test_test_restorations_show_only_errors_and_warnings_about_the_model(caplog):
    with check._quiet():
        logger.warning("repeated")
        logger.warning("model", extra={"about_model": True})
        logger.log(logging.ERROR, "error")
    assert caplog.messages == ["model", "error"]
