"""The opening pictures show the same place in the measured data and in each result."""

from fractions import Fraction
from types import SimpleNamespace

import numpy as np
from reporting import embedded_pictures

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.report.opening import FULL_SIZE, Extent, opening_pictures
from emdiffuse.evaluation.report.pictures import RestorationView

TISSUE = np.random.default_rng(0).integers(50, 200, (17, 24, 40), np.uint8)
GAPS = SliceGrid(5, Fraction(4))


def view_of(measured, restored, grid, spacing=10):
    volumes = {
        name: SimpleNamespace(array=values, voxel_size=(spacing, 10, 10))
        for name, values in (("input", measured), ("restored", restored))
    }
    box = tuple(slice(0, side) for side in restored.shape)
    return RestorationView(volumes, grid, box, tuple(side // 2 + 1 for side in restored.shape), (0.0, 255.0))


def shown(views, is_stack=True, extent=FULL_SIZE):
    opening = opening_pictures(views, is_stack, extent, budget=10**6)
    return opening | {key: embedded_pictures(" ".join(opening[key])) for key in ("tops", "sides")}


def correlation(picture, values):
    return np.corrcoef(picture.ravel(), values.ravel())[0, 1]


def test_measured_slice_stands_beside_each_result_at_its_place_and_contrast():
    same, darker = (view_of(TISSUE[::4], values, GAPS) for values in (TISSUE, TISSUE - np.uint8(30)))
    opening = shown([same, darker])
    measured, first, second = opening["tops"]
    assert correlation(measured, TISSUE[4 * opening["slice"]]) > 0.99
    np.testing.assert_array_equal(first, measured)
    assert second.mean() < measured.mean() - 30
    assert shown([same])["is_unchanged"] and not opening["is_unchanged"]


def test_side_views_show_the_gaps_and_what_filled_them():
    measured, restored = shown([view_of(TISSUE[::4], TISSUE, GAPS)])["sides"]
    assert len(np.unique(measured, axis=0)) == 5 and len(np.unique(restored, axis=0)) == 17
    np.testing.assert_array_equal(measured[::4], restored[::4])


def test_side_view_of_a_denoised_stack_is_to_scale_and_images_have_none():
    view = view_of(TISSUE, TISSUE, ImageStack(17), spacing=30)
    assert shown([view])["side_aspect"] == 400 / (17 * 30)
    assert shown([view], is_stack=False)["sides"] == []


def test_enlarged_image_is_cropped_to_the_same_field_as_its_input():
    enlarged = TISSUE.repeat(2, 1).repeat(2, 2)
    opening = shown([view_of(TISSUE, enlarged, ImageStack(17))], is_stack=False, extent=Extent(8, 20, 30))
    measured, restored = opening["tops"]
    assert measured.shape == restored.shape == (20, 30) and opening["is_cropped"]
    assert correlation(measured, restored) > 0.8
