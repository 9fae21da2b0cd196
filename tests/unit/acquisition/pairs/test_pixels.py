"""The two images of a pair are compared, and brought onto matching pixels."""

from types import SimpleNamespace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.pairs.names import InputSide, PairFiles
from emdiffuse.acquisition.pairs.pixels import PairComparison, PairImages, compare_files
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.imaging.matching import FieldMatch
from emdiffuse.imaging.resampling import block_means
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


def saved(folder, *images):
    files = [folder / f"{number}.npy" for number in range(len(images))]
    for file, image in zip(files, images, strict=True):
        np.save(file, image)
    return files


def files_of(folder, *images, **fields):
    return PairFiles("a", "", "", *saved(folder, *images), "a", **fields)


def compared(folder, *images):
    return compare_files(saved(folder, *images), Reading())


@pytest.mark.parametrize(
    ("fixed", "measured", "ratio", "scale"),
    [
        ((20, 30), 1.05, 1, 1),
        ((20, 30), 0.7, 0.7, 1),
        ((18, 30), 1.1, 1.1, 1),
        ((40, 61), 2.1, 2, 2),
        ((40, 66), 2.1, 2.1, 2),
        ((20, 30), 2.8, 2.8, 3),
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


def test_data_bar_takes_the_same_fraction_of_both_images(tmp_path):
    """A bar of 2 rows is a fifth of the input, and so it is 4 rows of the target."""
    images = PairImages.read(
        files_of(tmp_path, ramp(5, 10, 12), ramp(5, 20, 24), page=1), Reading(data_bar=2)
    )
    np.testing.assert_array_equal(images.moving, ramp(5, 10, 12)[1, :8])
    np.testing.assert_array_equal(images.fixed, ramp(5, 20, 24)[1, :16])


@pytest.mark.parametrize(
    ("wide", "fixed", "kept"),
    [(True, (8, 12), np.s_[2:6, 3:9]), (False, (8, 12), np.s_[:]), (True, (16, 24), np.s_[:])],
)
def test_wide_input_of_the_size_of_its_target_is_cropped_to_its_middle(tmp_path, wide, fixed, kept):
    images = PairImages.read(files_of(tmp_path, ramp(8, 12), ramp(*fixed), wide=wide), Reading())
    np.testing.assert_array_equal(images.moving, ramp(8, 12)[kept])


def test_stacks_of_different_lengths_are_not_compared(tmp_path):
    assert compared(tmp_path, np.stack([TISSUE] * 2), np.stack([TISSUE] * 5)).side is InputSide.UNRELATED


@pytest.mark.parametrize(
    ("sigmas", "side"),
    [((20, 10), InputSide.FIRST), ((10, 10), InputSide.UNCLEAR), ((10, 20), InputSide.SECOND)],
)
def test_clearly_noisier_image_is_the_input_whatever_the_shift_and_the_contrast(tmp_path, sigmas, side):
    first, second = TISSUE + sigmas[0] * NOISE[1], TISSUE + sigmas[1] * NOISE[2]
    comparison = compared(tmp_path, first[:70, 5:], 3 * second[3:73, :91])
    assert comparison.side is side
    assert comparison.noise_ratio == pytest.approx(sigmas[1] / sigmas[0], rel=0.25)
    assert not (comparison.is_coarser or comparison.first_is_blurred or comparison.are_copies)


@pytest.mark.parametrize(("order", "side"), [(1, InputSide.FIRST), (-1, InputSide.SECOND)])
def test_coarser_image_is_the_input(tmp_path, order, side):
    images = [block_means(TISSUE, 2), TISSUE + 10 * NOISE[1]]
    assert compared(tmp_path, *images[::order]) == PairComparison(side, is_coarser=True)


def test_shifted_copy_is_recognised_by_its_noise(tmp_path):
    scan = TISSUE + 10 * NOISE[1]
    assert compared(tmp_path, scan[:70, 5:], 3 * scan[3:73, :91]).are_copies


def test_blurred_image_is_recognised(tmp_path):
    assert compared(tmp_path, gaussian_filter(TISSUE, 2), TISSUE).first_is_blurred


@pytest.mark.parametrize(
    ("values", "reason"),
    [(ramp(2, 8, 9), "too small"), (np.full((8, 9), 7, "u1"), "every pixel is 7;")],
)
def test_stack_or_blank_image_is_refused(tmp_path, values, reason):
    with pytest.raises(DataError, match=reason):
        PairImages.read(files_of(tmp_path, values, ramp(8, 9)), Reading())
