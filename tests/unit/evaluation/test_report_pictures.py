"""The panels and the viewer show the right voxels of each method, within their budget."""

import base64
from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace
from unittest.mock import Mock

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


@pytest.mark.parametrize(("budget", "side"), [(1599, 9), (1600, 10), (10**8, 320)])
def test_side_of_the_region_follows_the_budget(budget, side):
    assert pictures.affordable_side(budget) == side


@pytest.mark.parametrize(
    ("grid", "z", "slices"),
    [
        (SliceGrid(3, Fraction(4)), 6, (2, 7)),
        (SliceGrid(7, Fraction(1), offsets=(0, 1, 2, 3, 4, 6, 8)), 7, (4, 9)),
        (SliceGrid(8, Fraction(1), offsets=(0, 1, 3, 4, 5, 6, 7, 8)), 2, (2, 7)),
        (SliceGrid(8, Fraction(1), offsets=(0, 2, 3, 4, 5, 6, 7, 8)), 1, (0, 5)),
        (SliceGrid(9, Fraction(1)), 4, (2, 7)),
    ],
)
def test_region_holds_the_middle_of_the_middle_gap(tmp_path, monkeypatch, grid, z, slices):
    run(tmp_path, RESTORED, TRUTH)
    monkeypatch.setattr(pictures, "output_grid", lambda *_: grid)
    monkeypatch.setattr(pictures, "tissue_field", lambda *_: np.s_[2:7, 9:14])
    config = parse(Config, CONFIG)
    scores = {"smoothing": {"interpolation": "cubic"}, "truth_shifts": [[1, 2]]}
    monkeypatch.setattr(pictures, "shifted_view", shift := Mock(side_effect=lambda volume, shifts: volume))
    view = pictures.open_view(config, config.restorations[0], tmp_path / "results", scores, 5)
    assert (view.box, view.middle) == ((slice(*slices), *np.s_[2:7, 9:14]), (z, 4, 11))
    assert (list(view.volumes), view.smoothing) == (["input", "restored", "truth"], Smoothing("cubic"))
    assert shift.call_args.kwargs["shifts"].tolist() == [[1, 2]]


def test_contrast_comes_from_sixteen_slices_of_the_same_window(monkeypatch):
    monkeypatch.setattr(pictures, "display_limits", lambda values: values)
    coarse = np.arange(31 * 3 * 5).reshape(31, 3, 5)
    volumes = {"input": volume(coarse), "restored": volume(np.zeros((31, 6, 10)))}
    np.testing.assert_array_equal(pictures._display_limits(volumes, np.s_[2:6, 4:8]), coarse[::2, 1:, 2:4])


def test_blank_image_has_a_range_to_show():
    assert pictures.display_limits(np.full(4, 7.0)) == (7, 8)


@pytest.mark.parametrize(("images", "best", "shown"), [(False, "cubic", "cubic"), (True, "bm3d", "gaussian")])
def test_overview_shows_the_best_baseline_and_a_sample_only_of_images(images, best, shown):
    view = replace(view_of(images, truth=TRUTH), sample=np.full((8, 16), 9, np.float32))
    card = pictures.overview_pictures(view, {"best": {"psnr": {"method": best}}})
    assert list(card["pictures"]) == ["input", shown, "restored", *["sample"] * images, "truth"]
    assert (card["plane"], card["bar"]) == ("xy" if images else "xz", {"percent": 31.25, "text": "50 nm"})
    expected = TRUTH[6, 2:10, 3:19] if images else TRUTH[1:8, 5, 3:19]
    np.testing.assert_array_equal(decoded(card["pictures"]["truth"]), expected)
    assert not images or (decoded(card["pictures"]["sample"]) == 9).all()


def test_panels_show_hatching_sample_errors_and_structures(monkeypatch):
    masks = {"membranes": np.indices((8, 16))[1] < 2, "dark": np.indices((8, 16))[1] < 5}
    monkeypatch.setattr(pictures, "segment_structures", lambda plane, voxel: masks)
    view = view_of(truth=TRUTH, uncertainty=RESTORED % 4, other=TRUTH + np.uint8(1))
    view = replace(view, sample=np.full((8, 16), 9, np.float32))
    rows, white = pictures.panel_rows(view, ["other", "restored", "truth"], PLENTY, np.full((8, 16), 5))
    assert [(row["kind"], row["at"], row["wide"], " ".join(row["cells"])) for row in rows] == [
        ("xy", "z = 72 nm", True, "other restored truth"),
        ("empty", "z = 72 nm", True, "restored"),
        ("sample", "z = 72 nm", True, "sample restored truth"),
        ("difference", "z = 72 nm", True, "other restored uncertainty"),
        ("structures", "z = 72 nm", True, "other restored truth"),
        ("xz", "y = 55 nm", True, "other restored truth"),
        ("yz", "x = 110 nm", False, "other restored truth"),
    ]
    cells = {row["kind"]: {name: decoded(uri) for name, uri in row["cells"].items()} for row in rows}
    assert white == 3 and (cells["difference"]["other"] == 85).all()
    assert (cells["empty"]["restored"] == 5).all() and (cells["sample"]["sample"] == 9).all()
    np.testing.assert_array_equal(cells["difference"]["uncertainty"], RESTORED[6, 2:10, 3:19] % 4 * 85)
    assert cells["structures"]["truth"][0].tolist() == [255] * 2 + [120] * 3 + [0] * 11


@pytest.mark.parametrize(("largest", "white"), [(0, 1), (0.5, 0.495), (1.25, 2), (200, 198)])
def test_white_is_the_99th_percentile_of_the_errors(largest, white):
    cells = {"restored": np.linspace(0, largest, 101), "truth": np.zeros(101)}
    row = pictures._row_of_differences(view_of(), pictures._PanelRow("xy", "", cells, (0, 1)))
    assert row.contrast == pytest.approx((0, white))


def test_thick_slice_is_compared_with_the_average_of_its_slab():
    grid = SliceGrid(3, Fraction(3), thickness=Fraction(1))
    row = pictures._row_of_section(replace(view_of(), grid=grid), grid)
    measured, averaged = TRUTH[4, 2:10, 3:19], RESTORED[3:6, 2:10, 3:19].mean(0)
    assert row.position == "slice 1"
    np.testing.assert_allclose(list(row.cells.values()), [measured, averaged, measured - averaged + 127.5])


@pytest.mark.parametrize(("budget", "quality"), [(303, None), (302, 98), (294, 98), (293, 96), (1, 60)])
def test_best_quality_that_fits_is_chosen(monkeypatch, budget, quality):
    def encode(color, lossless, level, method=None):
        return bytes(101 if lossless else level)

    monkeypatch.setattr(pictures.imagecodecs, "webp_encode", encode)
    assert [*map(picture_bytes, pictures.encode_webp([NOISE] * 3, budget))] == [quality or 101] * 3


def test_pictures_are_halved_only_until_they_fit():
    (coarsest,) = pictures.encode_webp([NOISE], 0)
    size = picture_bytes(coarsest)
    for budget, shape in ((size, (32, 48)), (size - 1, (16, 24)), (0, (1, 1))):
        assert decoded(*pictures.encode_webp_within_budget([NOISE], budget)).shape == shape
    _, larger = pictures.encode_webp_within_budget([NOISE[:2, :8], NOISE], 0)
    assert decoded(larger).shape == (16, 24)


def test_viewer_of_gaps_embeds_the_real_slices_with_their_weights(monkeypatch):
    monkeypatch.setattr(viewer, "MAX_VIEWER_SLICES", 3)
    monkeypatch.setattr(viewer, "available_baselines", lambda task: ("nearest", "linear", "cubic", "bm3d"))
    view = replace(view_of(truth=TRUTH), middle=(5, 5, 11), smoothing=Smoothing("linear"))
    data = viewer.build_viewer_data(view, "vemdiffuse-i", 7.0, PLENTY)
    sheets, weights = data.pop("sheets"), data.pop("weights")
    assert data == {
        "names": ["input", "linear", "cubic", "smoothed", "restored", "truth"],
        "overlays": ["truth"],
        "integer": True,
        "shape": (3, 8, 16),
        "start": [1, 3, 8],
        "origin": [4, 2, 3],
        "voxel": 10,
        "contrast": (0, 255),
        "white": 7,
        "error": 0,
        "step": 1,
        "slices": ["z = 48 nm, real slice", "z = 60 nm, generated slice", "z = 72 nm, generated slice"],
        "volume": True,
        "left": "smoothed",
    }
    assert list(sheets) == ["smoothed", "restored", "truth", "real"]
    assert weights["linear"] == [[[1, 1]], [[1, 0.75], [2, 0.25]], [[1, 0.5], [2, 0.5]]]
    np.testing.assert_array_equal(decoded(sheets["real"]["image"]), np.vstack(TRUTH[::4, 2:10, 3:19]))
    np.testing.assert_array_equal(decoded(sheets["truth"].pop("image")), np.vstack(TRUTH[4:7, 2:10, 3:19]))
    assert sheets["truth"] == {"low": 0, "high": 255, "slices": 3, "columns": 1}


@pytest.mark.parametrize(("scale", "high", "white"), [(2, 510, 252), (0, 1, 1)])
def test_viewer_without_truth_scales_by_the_uncertainty(monkeypatch, scale, high, white):
    monkeypatch.setattr(viewer, "MAX_VIEWER_SLICES", 1)
    monkeypatch.setattr(viewer, "available_baselines", lambda task: ())
    uncertainty = np.zeros(TRUTH.shape)
    uncertainty[6, 2:10, 3:19] = scale * np.r_[:125, 126, 126, 255].reshape(8, 16)
    view = view_of(True, restored=RESTORED / 2, uncertainty=uncertainty, **{"restored by b": TRUTH})
    data = viewer.build_viewer_data(replace(view, contrast=(20, 190)), "emdiffuse-n", None, PLENTY)
    assert (data["names"], data["left"]) == (["input", "restored by b", "restored"], "restored by b")
    assert (data["white"], data["step"], data["integer"], data["volume"]) == (white, 1, False, False)
    assert (data["slices"], data["overlays"], data["weights"]) == (["image 7 of 9"], ["uncertainty"], {})
    spans = [(sheet["low"], sheet["high"]) for sheet in data["sheets"].values()]
    assert spans == [(-22.5, 232.5)] * 3 + [(0, high)]


@pytest.mark.parametrize(("slices", "count"), [(0, 1), (2.9, 2), (3, 3)])
def test_viewer_has_as_many_slices_as_fit_at_the_lowest_quality(slices, count):
    size = picture_bytes(*pictures.encode_webp([TRUTH[6, 2:10, 3:19]], 0))
    view = view_of(truth=TRUTH, restored=0 * TRUTH)
    z, *window = viewer._affordable_region(view, ["input", "restored", "truth"], int(3 * size * slices))
    assert (z.stop - z.start, *window) == (count, *view.box[1:])


def test_viewer_states_the_largest_error_of_the_compression():
    stacks = {"noise": NOISE[None], "blank": 0 * NOISE[None]}
    sheets, error = viewer._encode_stacks(stacks, {"noise": (10, 520), "blank": (0, 1)}, 0)
    differences = decoded(sheets["noise"]["image"]) - NOISE.astype(float)
    assert error == pytest.approx(2 * np.linalg.norm(differences) / NOISE.size**0.5) and error > 1


@pytest.mark.parametrize(
    ("shape", "columns"),
    [
        ((18, 20, 10), 6),
        ((2, 1, 90), 1),
        ((2, 90, 1), 2),
        ((9, 10, 8000), 1),
        ((5, 8000, 5000), 3),
        ((5, 6000, 5300), 3),
        ((4, 8000, 5300), 2),
        ((9, 8000, 8000), 2),
        ((3, 9000, 17000), 1),
    ],
)
def test_sheets_are_nearly_square_and_not_too_large(shape, columns):
    assert viewer._sheet_columns(*shape) == columns


def test_last_row_of_a_sheet_is_filled_with_black():
    sheet = viewer.tile_slices(np.arange(1, 7, dtype=np.uint8).reshape(3, 1, 2), 2)
    assert sheet.tolist() == [[1, 2, 3, 4], [5, 6, 0, 0]]
