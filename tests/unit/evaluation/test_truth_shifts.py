"""The steps by which a displaced ground truth is measured, moved and reported, on arrays in memory."""

from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from numpy.testing import assert_allclose, assert_array_equal
from scipy import ndimage

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import truth_alignment as alignment
from emdiffuse.evaluation.truth_alignment import align_truth, shifted_view
from emdiffuse.imaging.warping import identity_map
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import Volume

TISSUE = np.float32(
    ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(3, 64, 80)), (0, 1.5, 1.5), mode="wrap")
)


def volume(array, **facts):
    return Volume(Path("a"), array, (5, 5, 5), VolumeMetadata(**facts))


def numbered(count, *sides):
    """Return slices whose pixels hold the number of the slice."""
    return np.arange(count, dtype=np.float32)[:, None, None] * np.ones(sides, np.float32)


def test_view_is_shifted_and_then_cropped():
    source = volume(TISSUE)
    assert shifted_view(source, np.s_[0:64, 0:80], np.zeros((3, 2))) is source
    view = shifted_view(source, np.s_[10:50, 20:70], np.array([[0.0, 0], [7, -9], [-1, 2]])).array
    assert view.shape == (3, 40, 50)
    assert_allclose(view[1:3, 5:15, 2:8], [TISSUE[1, 22:32, 13:19], TISSUE[2, 14:24, 24:30]], atol=1e-5)


def test_part_of_a_view_equals_the_whole_at_fractional_shifts():
    view = shifted_view(volume(TISSUE), None, np.tile([-2.5, 2.5], (3, 1))).array
    assert_allclose(view[0:1, 20:24, 30:33], view[0:1, 0:64, 0:80][:, 20:24, 30:33], atol=1e-6)


def test_registered_pairs_keep_their_overlap_and_their_conclusion():
    truth = volume(TISSUE, overlap=(1, 60, 2, 70), alignment={"conclusion": "Registered."})
    result = align_truth(volume(TISSUE), truth, ImageStack(3), 1)
    assert (result.window, result.correction) == (np.s_[1:60, 2:70], "Registered.")
    assert_array_equal(result.shifts, np.zeros((3, 2)))


@pytest.fixture
def warnings(monkeypatch):
    """Measure the shift of slice z as (z, -1), and record what is checked afterwards."""
    monkeypatch.setattr(alignment, "_measure_shift", lambda image, truth: np.array([image[0, 0], -1]))
    monkeypatch.setattr(alignment, "_z_offset_warning", lambda images, sample: "")
    monkeypatch.setattr(alignment, "_mismatch_warning", mock := Mock(return_value="Unlike."))
    return mock


def test_images_have_their_own_shifts_in_pixels_of_the_truth(warnings):
    result = align_truth(
        volume(numbered(9, 32, 40), kind="images"), volume(numbered(10, 64, 80)), ImageStack(9), 2
    )
    assert result.shifts.tolist() == [[2 * z, -2] for z in range(9)] + [[0, 0]]
    assert (result.window, result.warning) == (np.s_[0:48, 2:80], "Unlike.")
    assert "by up to 16.1 pixels" in result.correction and "the 48 x 78 pixels" in result.correction
    assert (warnings.call_args.args[1], warnings.call_args.kwargs) == (list(range(9)), {"tolerated": 0})


@pytest.mark.parametrize("facts", [{}, {"kind": "images", "derived_from": "stack"}])
def test_volume_has_the_median_shift_of_a_sample(warnings, facts):
    result = align_truth(
        volume(numbered(12, 32, 40), **facts), volume(numbered(12, 64, 80)), ImageStack(12), 2
    )
    assert result.shifts.tolist() == [[10, -2]] * 12
    assert (warnings.call_args.args[1], warnings.call_args.kwargs) == ([0, 2, 4, 6, 8, 10], {"tolerated": 3})


@pytest.mark.parametrize(("height", "move"), [(31, True), (32, False)])
def test_truth_stays_if_it_is_small_or_must_not_be_moved(warnings, height, move):
    images = volume(numbered(2, height, 40))
    result = align_truth(images, images, ImageStack(2), 1, move)
    assert (result.shifts.any(), result.window, result.warning) == (False, np.s_[0:height, 0:40], "")


@pytest.mark.parametrize(("settings", "warning"), [({"disturbances": 1}, ""), ({}, "Unlike.")])
def test_simulated_defects_are_not_reported(warnings, settings, warning):
    made = stage_provenance("register", "", {}, stage_provenance("thin", "", settings))
    images = volume(numbered(2, 32, 40), made=made)
    assert align_truth(images, images, ImageStack(2), 1).warning == warning


def test_common_window_is_rounded_inwards_to_whole_pixels_of_the_input():
    truth = volume(np.zeros((2, 60, 90)))
    assert alignment._common_window(truth, np.array([[-3.5, 1], [0.5, 4]]), 3) == np.s_[6:57, 0:84]
    assert alignment._common_window(truth, np.array([[-44, -70]]), 1) == np.s_[44:60, 70:90]
    for shift in ([-45, 0], [0, -75]):
        with pytest.raises(DataError, match="too little in common"):
            alignment._common_window(truth, np.array([shift]), 1)


def test_truth_of_a_thick_slice_is_averaged_and_stays_within_the_volume(monkeypatch):
    monkeypatch.setattr(alignment, "COMPARED_SIDE", 2)
    grid = SliceGrid(3, Fraction(2), thickness=Fraction(1))
    ramp = np.float32(100 * np.arange(8) + numbered(6, 8, 8))
    windows = alignment._CentralWindows(volume(ramp[:3, :4, :4]), volume(ramp), grid, 2)
    assert windows.input(1).tolist() == [[101, 201]] * 2
    assert [windows.truth(1, offset)[0, 0] for offset in (-3, 0, 1, 3)] == [250.5, 252.5, 253.5, 254.5]
    assert windows.truth(1).tolist() == [[252.5, 452.5]] * 2


def test_unexplained_variance_counts_only_a_positive_correlation_within_the_truth():
    first, second, _ = TISSUE
    smooth = [ndimage.gaussian_filter(image, 1.5).ravel() for image in (first, first + second)]
    assert alignment._unexplained_variance(first, first + second) == pytest.approx(
        1 - np.corrcoef(smooth)[0, 1] ** 2, abs=0.02
    )
    assert alignment._unexplained_variance(first, -first) == 1
    positions = identity_map(first.shape) + np.float32([0, 30])[:, None, None]
    assert alignment._unexplained_variance(first, np.roll(first, 30, 1), positions) < 0.02


@pytest.mark.parametrize(
    ("before", "after", "fits"), [(0.5, 0.44, True), (0.5, 0.45, False), (2, 0.92, False)]
)
def test_better_position_must_explain_a_tenth_more(monkeypatch, before, after, fits):
    monkeypatch.setattr(alignment, "_unexplained_variance", lambda *args: after if len(args) == 3 else before)
    assert alignment._fits_better(None, None, "positions") == fits


@pytest.mark.parametrize(
    ("whole", "rest", "fits", "shift"),
    [
        ((3, -5), (0.07, 0.17), True, (3, -4.7)),
        ((-32, 40), (0, 0), True, (-32, 40)),
        ((33, 0), (0, 0), True, (0, 0)),
        ((0, 0), (0.1, 0), True, (0, 0)),
        ((0, 0), (0.1, 0.1), True, (0.2, 0.2)),
        ((3, -5), (0, 0), False, (0, 0)),
    ],
)
def test_shift_is_refined_twice_rounded_and_dropped_if_it_is_negligible(
    monkeypatch, whole, rest, fits, shift
):
    monkeypatch.setattr(alignment, "estimate_shift", lambda image, truth: np.array(whole, float))
    monkeypatch.setattr(alignment, "subpixel_peak", lambda surface: np.array(rest))
    monkeypatch.setattr(alignment, "_fits_better", lambda *_: fits)
    for name in ("patch_spectra", "correlate_patches"):
        monkeypatch.setattr(alignment, name, lambda image, *_: image)
    assert alignment._measure_shift(*TISSUE[:2]).tolist() == list(shift)


@pytest.mark.parametrize(("whole", "common"), [((3, -5), np.s_[:61, 5:]), ((-4, 6), np.s_[4:, :74])])
def test_shift_is_refined_where_both_images_have_data(monkeypatch, whole, common):
    monkeypatch.setattr(alignment, "estimate_shift", lambda image, truth: np.array(whole, float))
    monkeypatch.setattr(alignment, "patch_spectra", spectra := Mock(wraps=alignment.patch_spectra))
    assert alignment._measure_shift(TISSUE[0], np.roll(TISSUE[0], whole, (0, 1))).tolist() == list(whole)
    assert_array_equal(spectra.call_args_list[0].args[0], TISSUE[0][common])


@pytest.mark.parametrize(
    ("own", "best", "is_reported"), [(0.5, 0.44, True), (0.5, 0.45, False), (2, 0.92, False)]
)
def test_offset_along_z_is_reported_if_it_fits_clearly_better(monkeypatch, own, best, is_reported):
    images = SimpleNamespace(input=lambda z: None, truth=lambda z, offset: {0: own, -2: best}.get(offset, 3))
    monkeypatch.setattr(alignment, "_unexplained_variance", lambda image, error: error)
    warning = alignment._z_offset_warning(images, [0])
    assert ("along z by about -2 of its slices" in warning) == bool(warning) == is_reported


@pytest.mark.parametrize(
    ("unlike", "flows", "fits", "words"),
    [
        ({1, 2}, {}, True, "in 2 of 9 images"),
        ({1, 8}, {0: 0.09}, True, ""),
        (set(), {0: 0.11}, True, "displaced by 1.1 pixels"),
        (set(), {0: 0.2, 2: 0.3, 3: 0.9}, True, "displaced by 3.0 pixels"),
        (set(), {0: 0.2}, False, ""),
    ],
)
def test_unlike_and_distorted_images_are_reported(monkeypatch, unlike, flows, fits, words):
    """Image 8 is blank, every second image is examined, and flows are multiples of the vector (3, 4)."""
    images = SimpleNamespace(input=lambda z: np.eye(3) * (z != 8), truth=lambda z: z, scale=2)
    vector = np.array([3, 4])[:, None, None]
    monkeypatch.setattr(alignment, "_unexplained_variance", lambda image, z: 0.92 if z in unlike else 0.9)
    monkeypatch.setattr(
        alignment, "refine_flow", lambda z, image, start, windows: start + flows.get(z, 0) * vector
    )
    monkeypatch.setattr(alignment, "_fits_better", lambda z, image, positions: fits and positions.min() > 0)
    warning = alignment._mismatch_warning(images, list(range(9)), tolerated=1)
    assert words in warning and bool(words) == bool(warning)
