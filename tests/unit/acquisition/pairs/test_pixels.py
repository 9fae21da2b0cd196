"""The two images of a pair are compared, and brought onto matching pixels."""

from types import SimpleNamespace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.pairs import pixels
from emdiffuse.acquisition.pairs.names import InputSide
from emdiffuse.acquisition.pairs.pixels import PairComparison, PairImages, compare_files
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.imaging.matching import FieldMatch
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import DataError

NAMES = [SimpleNamespace(name="in.tif"), SimpleNamespace(name="target.tif")]
NOISE = np.random.default_rng(0).normal(size=(3, 80, 96)).astype(np.float32)
TISSUE = 200 * gaussian_filter(NOISE[0], 2)


def ramp(*shape):
    return np.arange(np.prod(shape), dtype=np.float32).reshape(shape)


def match(ratio, corner=(0, 0)):
    return ratio and FieldMatch(9, 0.9, ratio, corner)


def pair(moving, fixed, ratio=None, corner=(0, 0)):
    return PairImages(ramp(*moving), ramp(*fixed), NAMES, match(ratio, corner))


@pytest.fixture
def searches(monkeypatch):
    """Let arrays stand for files, and record the searches for one image in another, which find nothing."""
    calls = []
    monkeypatch.setattr(pixels, "open_pair_image", lambda source, reading: source)
    monkeypatch.setattr(pixels, "match_field", lambda *arguments: calls.append(arguments))
    return calls


def source(values, **attributes):
    opened = ArraySource(values, "in.tif")
    vars(opened).update(attributes)
    return opened


@pytest.mark.parametrize(
    ("fixed", "measured", "ratio", "scale"),
    [
        ((20, 30), 1.2, 1, 1),
        ((20, 30), 1 / 1.2, 1, 1),
        ((20, 30), 0.8, 0.8, 1),
        ((20, 30), 1.21, 1.21, 2),
        ((18, 30), 1.2, 1.2, 1),
        ((40, 61), 2.1, 2, 2),
        ((40, 62), 2.1, 2.1, 2),
        ((20, 30), 2.5, 2.5, 3),
        ((20, 30), 7, 7, 4),
        ((20, 45), None, 1.5, 2),
    ],
)
def test_ratio_of_pixel_sizes_is_rounded_if_the_sizes_of_the_images_agree(fixed, measured, ratio, scale):
    images = pair((20, 30), fixed, measured)
    assert (images.ratio, images.scale) == (ratio, scale)


@pytest.mark.parametrize(
    ("corner", "crop", "in_moving", "in_fixed"),
    [
        ((2.2, 2.8), None, np.s_[2:8, 3:11], np.s_[:12, :16]),
        ((-1, 24), None, np.s_[:5, 24:30], np.s_[2:12, :12]),
        ((2, 3), Crop(y=(4, 19)), np.s_[4:8, 3:11], np.s_[4:12, :16]),
        ((0, 0), Crop(x=(1, 6)), np.s_[:6, 1:6], np.s_[:12, 2:12]),
    ],
)
def test_both_images_are_cropped_to_their_common_field(corner, crop, in_moving, in_fixed):
    moving, fixed = pair((20, 30), (12, 16), 2, corner).at_scale(2, crop)
    np.testing.assert_array_equal(moving, ramp(20, 30)[in_moving])
    np.testing.assert_array_equal(fixed, ramp(12, 16)[in_fixed])


def test_pair_that_was_not_matched_is_cropped_from_its_corner():
    images = pair((20, 30), (40, 60))
    moving, fixed = images.at_scale(2, Crop(z=(0, 1)))
    assert (moving.shape, fixed.shape) == ((20, 30), (40, 60))
    with pytest.raises(DataError, match=r"^in\.tif: `crop` lies outside"):
        images.at_scale(2, Crop(y=(20, 25)))


def test_target_is_resampled_to_a_whole_ratio():
    moving, fixed = pair((20, 30), (30, 45), 1.5).at_scale(2, None)
    assert (moving.shape, fixed.shape) == ((20, 30), (40, 60))
    assert pair((20, 30), (40, 60), 2).at_scale(3, None)[1].shape == (60, 90)


@pytest.mark.parametrize(("ratio", "scale"), [(None, 3), (2, 1), (1, 2)])
def test_pair_for_another_task_is_refused(ratio, scale):
    message = f"^in.tif: it has 20 x 30 pixels and target.tif has 40 x 60, .* `scale` of {scale};"
    with pytest.raises(DataError, match=message):
        pair((20, 30), (40, 60), ratio).at_scale(scale, None)


def test_target_of_another_type_gets_the_intensities_of_its_input():
    moving = np.rint(128 + TISSUE).astype(np.uint8)
    enlarged = moving.repeat(2, 0).repeat(2, 1)
    _, fixed = PairImages(moving, 7 * enlarged.astype(np.uint16) + 900, NAMES, match(2)).at_scale(2, None)
    assert fixed.dtype == np.uint8
    np.testing.assert_allclose(fixed, enlarged.astype(float), atol=1)


def test_data_bar_takes_the_same_fraction_of_both_images(searches):
    sources = [source(ramp(3, 10, 12)), source(ramp(3, 20, 24), bar=5)]
    images = PairImages.read(sources, 1, False, Reading(data_bar=5))
    np.testing.assert_array_equal(images.moving, ramp(3, 10, 12)[1, :7])
    np.testing.assert_array_equal(images.fixed, ramp(3, 20, 24)[1, :15])


@pytest.mark.parametrize(
    ("sizes", "expected"), [((None, None), 1.5), ((12, None), 1.5), ((12, 4), 3), ((4, 12), 1)]
)
def test_search_begins_at_the_ratio_that_the_files_state(searches, sizes, expected):
    moving, fixed = (size and (99, 98, size) for size in sizes)
    sources = [source(ramp(10, 12), voxel_size=moving), source(ramp(11, 18), voxel_size=fixed)]
    PairImages.read(sources, None, False, Reading())
    assert searches[0][2] == expected


@pytest.mark.parametrize(
    ("wide", "fixed", "kept"),
    [(True, (8, 12), np.s_[2:6, 3:9]), (False, (8, 12), np.s_[:]), (True, (16, 24), np.s_[:])],
)
def test_wide_input_of_the_size_of_its_target_is_cropped_to_its_middle(searches, wide, fixed, kept):
    images = PairImages.read([source(ramp(8, 12)), source(ramp(*fixed))], None, wide, Reading())
    np.testing.assert_array_equal(images.moving, ramp(8, 12)[kept])


@pytest.mark.parametrize(
    ("values", "reason"),
    [(ramp(2, 8, 9), "the file contains 2;"), (np.full((8, 9), 7, "u1"), "every pixel is 7;")],
)
def test_stack_or_blank_image_is_refused(values, reason):
    with pytest.raises(DataError, match=reason):
        pixels._read_page(source(values), None, Reading())


@pytest.mark.parametrize(("data_bar", "bar"), [("auto", 2), (0, 0)])
def test_data_bar_is_looked_for_unless_it_is_stated(data_bar, bar):
    image = source(ramp(8, 9))
    image.look_for_data_bar = lambda: setattr(image, "bar", 2)
    pixels._read_page(image, None, Reading(data_bar=data_bar))
    assert image.bar == bar


@pytest.mark.parametrize("order", [1, -1])
def test_smaller_image_is_first_tried_as_the_coarse_one(searches, order):
    small, large = ramp(5, 8, 10), ramp(5, 9, 15)
    assert compare_files([source(small), source(large)][::order], Reading()).side is InputSide.UNRELATED
    assert [(coarse.tolist(), fine.tolist(), ratio) for coarse, fine, ratio in searches] == [
        (small[2].tolist(), large[2].tolist(), 1.5),
        (large[2].tolist(), small[2].tolist(), 1),
    ]


def test_stacks_of_different_lengths_are_not_compared(searches):
    comparison = compare_files([source(ramp(2, 8, 9)), source(ramp(3, 8, 9))], Reading())
    assert comparison == PairComparison(InputSide.UNRELATED) and not searches


@pytest.mark.parametrize(("order", "side"), [(1, InputSide.FIRST), (-1, InputSide.SECOND)])
def test_shifted_copy_is_recognised_unless_its_pixels_are_clearly_larger(searches, monkeypatch, order, side):
    scan = TISSUE + 10 * NOISE[1]
    sources = [source(scan[:70, 5:]), source(scan[3:, :90])][::order]
    monkeypatch.setattr(pixels, "match_field", lambda *_: match(1.2, (2.9, -5.2)))
    assert compare_files(sources, Reading()) == (InputSide.UNCLEAR, False, pytest.approx(1), False, True)
    monkeypatch.setattr(pixels, "match_field", lambda *_: match(1.21))
    assert compare_files(sources, Reading()) == PairComparison(side, is_coarser=True)


@pytest.mark.parametrize(
    ("noises", "side"),
    [
        ((2.32, 2), InputSide.FIRST),
        ((2.3, 2), InputSide.UNCLEAR),
        ((2, 2.3), InputSide.UNCLEAR),
        ((2, 2.32), InputSide.SECOND),
    ],
)
def test_clearly_noisier_image_is_the_input(monkeypatch, noises, side):
    measured = iter(noises)
    monkeypatch.setattr(pixels, "row_difference_noise_ratio", lambda images: next(measured))
    comparison = pixels._compare_noise(TISSUE + 10 * NOISE[1], TISSUE + 10 * NOISE[2], np.zeros(2, int))
    assert comparison == (side, False, noises[1] / noises[0], False, False)


@pytest.mark.parametrize(("sigma", "is_blurred"), [(0.5, False), (1.5, True)])
def test_blur_is_told_from_a_change_of_contrast(sigma, is_blurred):
    comparison = pixels._compare_noise(gaussian_filter(TISSUE, sigma), 3 * TISSUE, np.zeros(2, int))
    assert comparison.first_is_blurred == is_blurred


@pytest.mark.parametrize(("added", "are_copies"), [(4, True), (6, False)])
def test_copies_share_most_of_their_noise(added, are_copies):
    scan = TISSUE + 10 * NOISE[1]
    assert (
        pixels._compare_noise(scan, 3 * (scan + added * NOISE[2]), np.zeros(2, int)).are_copies == are_copies
    )


def test_noise_is_measured_in_the_tissue_that_both_images_show(monkeypatch):
    searched = []
    monkeypatch.setattr(
        pixels, "tissue_windows", lambda both, *_: searched.append(both) or [np.s_[:, :40, :]]
    )
    first, second = TISSUE + 10 * NOISE[1], TISSUE + 10 * NOISE[1]
    second[40:] += 40 * NOISE[2, 40:]
    assert pixels._compare_noise(first, second, np.zeros(2, int)).noise_ratio == 1
    np.testing.assert_allclose(searched[0][0], first + second)
