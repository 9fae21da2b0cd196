"""Blended tiles become the outputs: scaled, faded, corrected, and completed with the measured pixels."""

from dataclasses import replace
from itertools import permutations
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from helpers import raw_file
from made_up_plans import DENOISING, MODEL, RANGE, GivenStatistics, mask_of, plan_for, tissue, volume_of
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Sampler, Tiling
from emdiffuse.core.tiles import Tile
from emdiffuse.decision.steps import FillGaps
from emdiffuse.restoration.corrections.consistency import smooth_profile
from emdiffuse.restoration.output import assembly, intervals
from emdiffuse.restoration.output.assembly import TileValues
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.stores.facts import CalibrationMetadata
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.stores.transforms import SliceTransforms

MAP = {"uncertainty": True}
MEASURED = np.float32(tissue(7, 6, 8))
GENERATED = np.float32(tissue(28, 8, 6).transpose(0, 2, 1)) + 0.25
"""The intensities that the tiles give; their uncertainty is a tenth of these."""


def assembled(volume, name="restored", box=None, generated=GENERATED, **fields):
    plan = plan_for(volume, **fields)
    sums = torch.from_numpy(np.float32([(generated - 120) / 100, generated / 1000]))
    box = box or tuple(slice(0, side) for side in plan.shape)
    return assembly.assemble(plan, volume, lambda quantity, part: sums[quantity][part].clone(), name, box)


def with_real_slices(generated, real=MEASURED):
    result = np.array(generated[:25])
    result[::4] = real
    return result


def assert_close(actual, expected):
    np.testing.assert_allclose(actual, expected, atol=1e-3)


def interpolated(values):
    return np.apply_along_axis(lambda line: np.interp(np.arange(25) / 4, np.arange(7), line), 0, values)


@pytest.mark.parametrize("block", [(1, 1, 1), (1, 2, 1), (4, 2, 2)])
def test_tiles_are_added_where_they_overlap_the_box(block):
    grid = plan_for(volume_of(MEASURED), tiling=Tiling(block=block)).grid
    boxes = {
        Tile(1, 0, 0): np.s_[5:8, 0:4, 0:5],
        Tile(1, 1, 0): np.s_[5:8, 2:6, 0:5],
        Tile(1, 1, 1): np.s_[5:8, 2:6, 3:8],
        Tile(2, 0, 0): np.s_[9:12, 0:4, 0:5],
        Tile(3, 0, 0): np.s_[13:16, 0:4, 0:5],
    }
    values = torch.from_numpy(np.stack([0 * GENERATED, GENERATED]))
    parts = {tile: TileValues(box, values[:, *box]) for tile, box in boxes.items()}
    expected = np.zeros_like(GENERATED)
    for box in boxes.values():
        expected[box] += GENERATED[box]
    box = np.s_[7:10, 1:5, 2:7]
    assert_close(assembly.blend_tiles(grid, parts, 1, box), expected[box])


@pytest.mark.parametrize("dtype", [np.uint8, np.uint16, np.int16, np.float32])
def test_generated_slices_are_scaled_and_rounded_between_the_real_ones(dtype):
    box = np.s_[3:24, 1:5, 2:8]
    result = assembled(volume_of(MEASURED.astype(dtype)), box=box)
    assert result.dtype == dtype
    assert_close(result, with_real_slices(GENERATED).astype(dtype)[box])


def test_each_slice_is_mapped_by_its_own_inverted_range():
    intensity = volume_of(
        MEASURED, intensity=RANGE | {"lows": (0, 10), "highs": (40, 90), "invert": True}
    ).intensity
    values = assembly.to_intensities(torch.tensor([[[-1.0, 0.5]]] * 2), intensity.at([0, 1]))
    assert values.tolist() == [[[40, 10]], [[90, 30]]]


@pytest.mark.parametrize(("dtype", "expected"), [("u1", [0, 8, 255, 255]), ("u2", [0, 8, 40000, 65535])])
def test_values_are_clipped_to_their_type(dtype, expected):
    values = assembly.round_to_dtype_(torch.tensor([-3, 7.6, 40000, 70000]), np.dtype(dtype))
    assert assembly.to_numpy(values, np.dtype(dtype)).tolist() == expected


def test_removed_part_is_the_scan_minus_the_result():
    removed = assembled(volume_of(np.uint8(MEASURED)), "removed", images=True)
    assert removed.dtype == np.float32
    assert_close(removed, MEASURED - np.round(GENERATED[:7]))


def test_data_bar_is_copied_and_has_no_uncertainty():
    volume = volume_of(MEASURED, valid=(0, 5, 0, 8))
    restored, uncertainty = (
        assembled(volume, name, images=True, sampler=MAP) for name in ("restored", "uncertainty")
    )
    assert_close(restored, np.concatenate([GENERATED[:7, :5], MEASURED[:, 5:]], 1))
    assert_close(uncertainty, np.concatenate([GENERATED[:7, :5] / 10, 0 * MEASURED[:, 5:]], 1))


def test_variance_of_samples_is_smoothed_with_the_pixels_around_the_box():
    generated = np.float32(tissue(1, 60, 64))
    keys = {"generated": generated, "images": True, "sampler": {"samples": 2, "smooth_uncertainty": True}}
    result = assembled(volume_of(generated), "uncertainty", np.s_[0:1, 26:30, 25:35], **keys)
    assert_close(result[0], np.sqrt(gaussian_filter(generated[0] ** 2, 8, radius=24))[26:30, 25:35] / 10)


@pytest.mark.parametrize(("name", "factor"), [("lower", 0.8), ("upper", 1.2)])
def test_interval_of_a_real_slice_is_the_slice_itself(name, factor):
    facts = {"calibration": CalibrationMetadata(scale=2, sampler=Sampler(), weights="")}
    assert_close(
        assembled(volume_of(MEASURED), name, sampler=MAP, facts=facts), with_real_slices(factor * GENERATED)
    )


def test_intervals_have_a_least_width_and_are_rounded_outwards():
    floor = intervals.uncertainty_floor(volume_of(MEASURED, intensity={"low": 5, "high": 515}).intensity.at())
    lower, upper = intervals.interval_bounds(np.uint8([2, 100, 250]), np.float32([0, 2.1, 4]), 2, floor)
    assert (lower.tolist(), upper.tolist()) == ([0, 95, 242], [6, 105, 255])


def test_calibration_must_match_the_restoration_but_not_its_data(tmp_path):
    path = tmp_path / "calibration.json"
    own, other = SourceFile(**raw_file("a")), SourceFile(**raw_file("b"))
    calibration = CalibrationMetadata(
        made=MODEL, scale=2, sampler=Sampler(seed=1), weights="w", sources=[other]
    )
    path.write_text(calibration.model_dump_json())
    assert intervals.read_calibration(path, "w", Sampler(seed=2), [own]).scale == 2
    for weights, sampler in (("x", Sampler()), ("w", Sampler(steps=3))):
        with pytest.raises(StoreError, match="other weights or another sampler"):
            intervals.read_calibration(path, weights, sampler, [own])
    with pytest.raises(DataError, match="computed on the data being restored"):
        intervals.read_calibration(path, "w", Sampler(), [own, other])


def test_evened_slices_are_interpolated_but_keep_their_annotations():
    label = np.eye(6, 8, dtype=bool)
    volume = with_labels(volume_of(np.uint8(MEASURED)), label)
    values = np.round(GENERATED)
    evened = [2 * values[1] - values[2], *(values[3:20:4] + values[5:22:4]) / 2, 2 * values[23] - values[22]]
    expected = with_real_slices(values, np.where(label, MEASURED, np.round(evened).clip(0, 255)))
    for zs in (slice(0, 25), slice(4, 9)):
        assert_close(assembled(volume, box=np.s_[zs, 0:6, 0:8], sampler={"even": True}), expected[zs])


def test_extrapolated_uncertainty_is_not_negative():
    generated = np.broadcast_to(np.float32(np.arange(28) ** 2)[:, None, None], GENERATED.shape)
    result = assembled(volume_of(MEASURED), "uncertainty", generated=generated, sampler=MAP | {"even": True})
    assert_close(result[:5, 0, 0], [0, 0.1, 0.4, 0.9, 1.7])


def test_denoised_slice_replaces_the_real_one_except_for_its_particles():
    values = MEASURED.copy()
    particle = np.s_[:3, 4:7]
    values[1][particle] += 2000
    result = assembled(volume_of(values), replaced=(0, 1, 0, 0, 0, 0, 0), **DENOISING)
    expected = with_real_slices(GENERATED, values)
    expected[4] = GENERATED[4]
    expected[3:7, *particle] = values[1][particle]  # the output slices that are nearest to it
    assert_close(result, expected)


def noisy_on_the_left(**facts):
    """Return slices of 100 with five cells of 256 columns, of which only the first is judged to be noisy."""
    noise = [5, 0.4, 0.4, 0.4, 0.4]
    statistics = GivenStatistics((3, 1, 5), tissue=1, contrast=10, noise=noise, grain=noise)
    return replace(volume_of(np.full((3, 2, 1280), 100, np.float32), **facts), record=statistics)


def test_real_slice_is_replaced_only_where_it_is_noisy():
    generated = np.full((9, 2, 1280), 150)
    result = assembled(noisy_on_the_left(), generated=generated, by_cell=True, replaced=0.2, **DENOISING)
    assert_close(result[::4, :, :256], 150)
    assert_close(result[::4, :, 768:], 100)


def test_result_averages_to_thick_slices_only_where_they_are_clean():
    generated = np.full((12, 2, 1280), 150)
    result = assembled(noisy_on_the_left(thickness=1), generated=generated, by_cell=True, trust=0.8)
    assert_close(result[..., :256], 150)
    assert_close(result[..., 768:], 100)


def with_labels(volume, labelled):
    """Return a volume whose slices all have the same pixels annotated."""
    annotations = SimpleNamespace(patches=lambda z: [], mask=lambda z, *box: labelled[box])
    return replace(volume, annotations=annotations)


@pytest.mark.parametrize(
    ("moved", "blank"), [(np.s_[:3], np.s_[:4]), (np.s_[1:5], np.s_[8:12]), (np.s_[4:], np.s_[20:])]
)
def test_margin_is_blank_in_a_gap_if_two_slices_on_each_side_lack_it(moved, blank):
    transforms = SliceTransforms.unmoved(7, (6, 8))
    transforms.matrices[moved, 0, 2] = 5  # leaves a margin of 3 columns, as 2 repeated ones are tolerated
    step = GridStep(shape=MEASURED.shape, alignment=transforms.packed())
    placement = Placement(raw=VoxelGrid(shape=MEASURED.shape), steps=[step])
    volume = with_labels(volume_of(MEASURED, placement=placement), np.zeros((6, 8), bool))
    expected = with_real_slices(GENERATED)
    expected[blank, :, -3:] = 0
    box = np.s_[2:25, 1:6, 2:8]
    assert_close(assembled(volume, box=box, **DENOISING), expected[box])


@pytest.mark.parametrize("images", [False, True])
def test_result_and_its_uncertainty_fade_to_the_input_outside_the_tissue(images):
    measured = np.float32(tissue(7, 4, 64))
    cells = np.zeros((7, 1, 16))
    cells[..., :2] = 1
    volume = replace(volume_of(measured), tissue_mask=mask_of(cells))
    keys = {"generated": np.full((25, 4, 64), 200), "images": images, "sampler": MAP}
    restored, uncertainty = (
        assembled(volume, name, np.s_[5:7, 0:4, 0:64], **keys) for name in ("restored", "uncertainty")
    )
    weight = uncertainty / 20  # the tiles have an uncertainty of 20
    assert_close(weight[..., :8], 1)
    assert_close(weight[..., 48:], 0)
    assert abs(np.diff(weight)).max() < 0.2
    cheap = measured if images else interpolated(measured)
    assert_close(restored, weight * 200 + (1 - weight) * cheap[5:7])


@pytest.mark.parametrize(
    ("keys", "kept_grain"), [({}, 1), ({"denoiser": "n", "denoised": 0.25}, 0.75), ({"images": True}, 0)]
)
def test_empty_regions_get_the_input_without_the_grain_that_is_denoised(keys, kept_grain):
    means = np.broadcast_to(10.0 * np.arange(10, 17)[:, None, None], (7, 4, 96))
    grain = 8 * (-1) ** np.arange(96)
    measured = np.float32(means + grain)
    measured[..., 72:] += 60 * (-1) ** (np.arange(24) // 8)  # stripes, which are tissue
    generated = np.full((25, 4, 96), 200)
    result = assembled(volume_of(measured), generated=generated, sampler={"empty": "plain"}, **keys)
    cheap = means + kept_grain * grain
    expected = cheap if "images" in keys else with_real_slices(interpolated(cheap), measured)
    assert_close(result[..., :40], expected[..., :40])
    assert_close(result[5, :, 80:], 200)


def test_trusted_part_of_the_residuals_of_thick_slices_is_added():
    hidden = np.eye(6, 8, dtype=bool)
    volume = with_labels(volume_of(MEASURED, thickness=1), hidden)
    trust = (0, 0, 0, 0.5, 1, 0, 0)
    expected = GENERATED.copy()
    for z in (3, 4):
        residual = (MEASURED[z] - GENERATED[4 * z : 4 * z + 4].mean(0)) * ~hidden
        start, fractions = smooth_profile(plan_for(volume).grid.z, z)
        expected[start : start + 12] += trust[z] * fractions[:, None, None] * residual
    assert_close(assembled(volume, box=np.s_[10:19, 0:6, 0:8], trust=trust), expected[10:19])


def with_detail(measured, trust, intensity=RANGE):
    volume = volume_of(measured, thickness=1, intensity=intensity)
    step = FillGaps(returned_detail="evenly")
    return assembled(volume, trust=trust, filling=step, facts={"intensity": RANGE})


def test_trust_leads_from_returning_some_detail_to_reproducing_the_thick_slices():
    distrusted, halfway, trusted = (with_detail(MEASURED, trust) for trust in (0.0, 0.5, 1.0))
    assert 0 < abs(distrusted - GENERATED).mean() < abs(trusted - GENERATED).mean() / 2
    assert_close(trusted.reshape(7, 4, 6, 8).mean(1), MEASURED)
    assert_close(halfway, (distrusted + trusted) / 2)


def test_flicker_of_a_thick_slice_comes_back_neither_with_its_residual_nor_with_its_detail():
    flickering = MEASURED.copy()
    flickering[3] = 1.5 * MEASURED[3] + 10
    steady = np.tile([[20.0], [220.0]], 7)
    matched = steady.copy()
    matched[:, 3] = 1.5 * steady[:, 3] + 10
    intensity = RANGE | {"matched": matched.tolist(), "steady": steady.tolist()}
    assert_close(with_detail(flickering, 0.5, intensity), with_detail(MEASURED, 0.5))


def test_thick_slices_outside_the_tissue_are_not_extrapolated_at_the_ends():
    volume = replace(volume_of(MEASURED, thickness=1), tissue_mask=mask_of(np.zeros((7, 2, 2))))
    assert_close(assembled(volume)[[0, -1]], MEASURED[[0, -1]])


def test_sum_of_tiles_does_not_depend_on_the_order_in_which_they_were_computed():
    grid = plan_for(volume_of(MEASURED)).grid
    box = np.s_[1:2, 0:1, 0:1]
    values = {(1, 3): -1e8, (1, 1): 2, (0, 2): 1e8, (0, 1): 1}  # float32 rounds 1e8 + 3 to 1e8
    parts = {
        Tile(0, *at): TileValues(box, torch.full((1, 1, 1, 1), float(value))) for at, value in values.items()
    }
    sums = {assembly.blend_tiles(grid, dict(order), 0, box).item() for order in permutations(parts.items())}
    assert len(sums) == 1
