"""The panels and the viewer show the right voxels of each method, within their budget."""

import base64
from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace

import imagecodecs
import numpy as np
import pytest
from reporting import CONFIG, run

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.report import pictures, viewer
from emdiffuse.evaluation.report.pictures import RestorationView, picture_bytes
from emdiffuse.evaluation.smoothing import Smoothing

TRUTH = np.random.default_rng(0).integers(50, 150, (9, 12, 20), np.uint8)
RESTORED = TRUTH + np.uint8(3)
NOISE = np.random.default_rng(1).integers(0, 256, (32, 48), np.uint8)
PLENTY = 10**6


def volume(values, voxel_size=(12, 11, 10)):
    return SimpleNamespace(array=values, voxel_size=voxel_size)


def view_of(images=False, **arrays):
    """Return a view of gaps of four slices, or of separate images."""
    arrays = {"input": TRUTH if images else TRUTH[::4], "restored": RESTORED} | arrays
    volumes = {name: volume(values) for name, values in arrays.items()}
    grid = ImageStack(9) if images else SliceGrid(3, Fraction(4))
    return RestorationView(volumes, grid, np.s_[1:8, 2:10, 3:19], (6, 5, 11), (0.0, 255.0))


def decoded(uri):
    return imagecodecs.webp_decode(base64.b64decode(uri.partition(",")[2]))[..., 0]


def test_positions_are_named_in_nanometers_voxels_or_images():
    view = view_of()
    unknown = replace(view, volumes=view.volumes | {"input": volume(TRUTH, (4, 4, 1))})
    assert [view.position(0, 3), view.position(2, 4)] == ["z = 36 nm", "x = 40 nm"]
    assert (view.pixel_size, unknown.pixel_size, unknown.position(1, 3)) == (10, None, "y = 3")
    assert view_of(images=True).position(0, 3) == "image 4 of 9"


def test_baseline_suits_the_task():
    enlarged = view_of(images=True, input=TRUTH[:, ::2, ::2])
    tuned = replace(view_of(), smoothing=Smoothing("linear"))
    views = (view_of(), view_of(images=True), enlarged, tuned)
    assert [view.baseline for view in views] == ["linear", "gaussian", "cubic", "smoothed"]
    assert [view.scale for view in views] == [1, 1, 2, 1]
    np.testing.assert_array_equal(tuned.plane("smoothed", 0), tuned.plane("linear", 0))
    np.testing.assert_array_equal(tuned.plane("restored", 0), RESTORED[6, 2:10, 3:19])


def test_view_is_cropped_if_it_lacks_pixels_and_its_slices_stay_in_the_volume():
    assert view_of().cropped and not replace(view_of(), box=np.s_[1:2, 0:12, 0:20]).cropped
    assert replace(view_of(), middle=(1, 5, 11)).slices(5) == slice(0, 5)


def test_blank_image_has_a_range_to_show():
    assert pictures.display_limits(np.full(4, 7.0)) == (7, 8)


@pytest.mark.parametrize("images", [False, True])
def test_panels_show_the_result_between_its_baseline_and_the_truth(images):
    view = replace(view_of(images, truth=TRUTH), sample=np.full((8, 16), 9, np.float32))
    top, *sides = (row["cells"] for row in pictures.panel_rows(view, PLENTY))
    assert list(top) == ["input", view.baseline, "restored", "truth", "sample"]
    assert (decoded(top["sample"]) == 9).all() and len(sides) == (not images)
    np.testing.assert_array_equal(decoded(top["truth"]), TRUTH[6, 2:10, 3:19])
    for side in sides:
        np.testing.assert_array_equal(decoded(side["restored"]), RESTORED[1:8, 5, 3:19])


def test_pictures_are_halved_only_until_they_fit():
    (coarsest,) = pictures.encode_webp([NOISE], 0)
    size = picture_bytes(coarsest)
    for budget, shape in ((size, (32, 48)), (size - 1, (16, 24)), (0, (1, 1))):
        assert decoded(*pictures.encode_webp_within_budget([NOISE], budget)).shape == shape
    _, larger = pictures.encode_webp_within_budget([NOISE[:2, :8], NOISE], 0)
    assert decoded(larger).shape == (16, 24)


@pytest.mark.parametrize(
    ("faulty", "shown"),
    [((), (0, 41)), ((4,), (20, 41)), ((0, 7), (4, 25)), (range(0, 11, 2), (0, 41))],
    ids=["no findings", "one", "two", "no two sound slices in a row"],
)
def test_region_lies_in_the_longest_run_of_sound_slices(tmp_path, faulty, shown):
    """Measured slice n is slice 4 n of the result."""
    truth = np.random.default_rng(0).integers(50, 150, (41, 12, 20), np.uint8)
    run(tmp_path, truth, truth)
    config = parse(Config, CONFIG)
    view = pictures.open_view(config, config.restorations[0], tmp_path / "results", {}, 64, faulty)
    assert view.box[0] == slice(*shown)
    assert view.middle[0] in range(*shown) and view.middle[0] % 4, "a generated slice"


def test_viewer_embeds_the_truth_and_the_real_slices_with_the_weights_that_interpolate_them():
    data = viewer.build_viewer_data(view_of(truth=TRUTH), "vemdiffuse-i", PLENTY)
    assert data["names"][0] == "input" and data["names"][-2:] == ["restored", "truth"]
    first = data["origin"][0]
    assert data["weights"]["linear"][5 - first] == [[1, 0.75], [2, 0.25]]
    for name, slices in (("real", TRUTH[::4]), ("truth", TRUTH[first : first + data["shape"][0]])):
        sheet = data["sheets"][name]
        expected = viewer.tile_slices(slices[:, 2:10, 3:19], sheet["columns"])
        np.testing.assert_array_equal(decoded(sheet["image"]), expected)


def test_viewer_without_truth_offers_the_uncertainty_and_the_other_restoration():
    view = view_of(uncertainty=TRUTH / 10, **{"variant b": TRUTH})
    data = viewer.build_viewer_data(view, "vemdiffuse-i", PLENTY)
    assert (data["overlays"], data["left"]) == (["uncertainty"], "variant b")
    assert data["white"] == pytest.approx(14.9, abs=0.3), "nearly the largest uncertainty"
    assert (data["origin"], data["start"], data["shape"]) == ([0, 2, 3], [6, 5 - 2, 11 - 3], (9, 8, 16))
    assert data["slices"][3:5] == ["z = 36 nm, generated slice", "z = 48 nm, real slice"]


@pytest.mark.parametrize("name", ["input", "restored", "uncertainty"])
def test_viewer_can_recover_intensities_that_are_not_8_bit_also_beyond_the_contrast(name):
    arrays = {"input": TRUTH * 10.0, "restored": RESTORED * 10.0, "uncertainty": TRUTH / 10}
    view = replace(view_of(images=True, **arrays), contrast=(600.0, 1450.0))
    data = viewer.build_viewer_data(view, "emdiffuse-r", PLENTY)
    sheet = data["sheets"][name]
    step = (sheet["high"] - sheet["low"]) / 255
    first_slice = sheet["low"] + step * decoded(sheet["image"])[:8, :16]
    np.testing.assert_allclose(first_slice, arrays[name][0, 2:10, 3:19], atol=0.51 * step)
    assert (data["integer"], data["volume"], data["left"]) == (False, False, "input")
    assert data["step"] == pytest.approx(step) or name == "uncertainty"


def test_viewer_with_too_few_bytes_shows_fewer_slices_and_states_its_error():
    view = view_of(truth=TRUTH)
    whole, reduced = (viewer.build_viewer_data(view, "vemdiffuse-i", budget) for budget in (PLENTY, 0))
    assert reduced["shape"][0] < whole["shape"][0] and reduced["error"] > whole["error"] == 0


def test_truth_is_shown_as_the_evaluation_has_moved_it(tmp_path):
    run(tmp_path, TRUTH, np.roll(TRUTH, (1, -2), (1, 2)))
    config = parse(Config, CONFIG)
    scores = {"truth_shifts": 9 * [[1, -2]]}
    view = pictures.open_view(config, config.restorations[0], tmp_path / "results", scores, 64)
    np.testing.assert_array_equal(view.read("truth", np.s_[0:9, 0:11, 2:20]), TRUTH[:, :11, 2:])
