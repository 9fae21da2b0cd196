"""Where the voxels of a volume lie in labels or a mask, from the grids that both state."""

import numpy as np
import pytest

from emdiffuse.readers.placing import locate_layer, require_overlap
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid

SHAPE, SIZE = (10, 40, 60), (30, 5, 5)
UNKNOWN = (None, None, None)
CROP = GridStep(shape=(4, 20, 20), start=(2, 8, 16))


def placed(shape=SHAPE, size=SIZE, steps=(), earlier=None, **keys):
    return Placement(raw=VoxelGrid(shape=shape, voxel_size=size, **keys), steps=steps, earlier=earlier)


def located(layer, volume=None, tissue=False):
    """Return the position of the volume's first voxel in the layer, and the step to the next one."""
    mapping = locate_layer(layer, volume or placed(), "layer", tissue)
    first, second = (np.ravel(mapping(*np.full((3, 1), index))) for index in (0.0, 1.0))
    return np.round(first, 6).tolist(), np.round(second - first, 6).tolist()


@pytest.mark.parametrize(
    ("layer", "start"),
    [
        (placed(size=UNKNOWN), [2, 8, 16]),
        (placed(CROP.shape, UNKNOWN), [0, 0, 0]),
        (placed(steps=(CROP,)), [0, 0, 0]),
        (placed(steps=(GridStep(shape=(5, 30, 30), start=(1, 2, 3)),)), [1, 6, 13]),
        (
            placed(CROP.shape, earlier=placed(steps=(GridStep(shape=CROP.shape, start=(1, 1, 1)),))),
            [1, 7, 15],
        ),
    ],
    ids=["raw file", "crop's shape", "same crop", "other crop", "export of another crop"],
)
def test_layer_shares_a_grid_with_a_cropped_volume(layer, start):
    assert located(layer, placed(steps=(CROP,))) == (start, [1, 1, 1])


def test_volume_may_be_the_export_that_the_layer_was_made_from():
    labels = placed(
        CROP.shape, steps=(GridStep(shape=(2, 9, 9), start=(1, 2, 3)),), earlier=placed(steps=(CROP,))
    )
    assert located(labels, placed(CROP.shape, UNKNOWN))[0] == [-1, -2, -3]


@pytest.mark.parametrize(
    ("shape", "size", "start", "step"),
    [
        ((10, 20, 30), (30, 10, 10), [0, -0.25, -0.25], [1, 0.5, 0.5]),
        ((10, 20, 30), (40, 10, 10), [0, -0.25, -0.25], [1, 0.5, 0.5]),  # the number of slices decides
        ((10, 14, 20), (30, 15.01, 15), [0, -1 / 3, -1 / 3], [1, 1 / 3, 1 / 3]),
        ((10, 80, 120), (30, 2.5, 2.5), [0, 0.5, 0.5], [1, 2, 2]),
        ((60, 40, 60), (5, 5, 5), [2.5, 0, 0], [6, 1, 1]),
        ((55, 40, 60), (5, 5, 5), [0, 0, 0], [6, 1, 1]),
        ((57, 40, 60), (5, 5, 5), [1, 0, 0], [6, 1, 1]),
    ],
)
def test_layer_of_the_same_region_may_have_other_voxels(shape, size, start, step):
    assert np.ravel(located(placed(shape, size))) == pytest.approx([*start, *step], abs=1e-6)
    assert locate_layer(placed(shape, size), placed(), "layer").rounded


@pytest.mark.parametrize(
    ("keys", "volume_keys", "start"),
    [
        ({"origin": (60, 50, 100)}, {}, [-2, -10, -20]),
        ({"origin": (60, 50, 100)}, {"origin": (30, 5, 110)}, [-1, -9, 2]),
        ({"origin": (60, 52.5, 100)}, {"origin": (0, 5, 0)}, [-2, -9, -20]),
        ({"origin": (60, 50, 100), "upright": False}, {"upright": False}, [-2, -20, -20]),
        ({"origin": (60, 50, 100)}, {"upright": False}, [-2, -10, -20]),
    ],
    ids=[
        "position",
        "both have one",
        "corner and centre",
        "rows from the bottom",
        "only one from the bottom",
    ],
)
def test_part_is_placed_by_its_position(keys, volume_keys, start):
    assert located(placed((3, 10, 10), **keys), placed(**volume_keys)) == (start, [1, 1, 1])


@pytest.mark.parametrize(
    ("layer", "start"),
    [
        (placed(origin=(60, 0, 0)), -2),
        (placed((1, 40, 60), origin=(90, 0, 0)), -3),
    ],
    ids=["as many slices", "single slice"],
)
def test_position_along_z_counts_if_it_is_stated(layer, start):
    assert located(layer) == ([start, 0, 0], [1, 1, 1])


@pytest.mark.parametrize(("centre", "start"), [(107.5, -0.375), (96, -0.375), (130, -1.5)])
def test_coarser_layer_covers_the_volume_even_if_it_is_off_by_half_a_voxel_of_each(centre, start):
    """The first four pixels of the volume, at 100 to 115 nm, have their centre at 107.5 nm."""
    layer = placed((10, 10, 15), (30, 20, 20), origin=(0, 7.5, centre))
    assert located(layer, placed(origin=(0, 0, 100)))[0] == [0, -0.375, start]


@pytest.mark.parametrize(
    ("offset", "volume_offset", "start"), [(12.4, 10, 0), (13, 10, -0.6), (299, 0, -59.8), (301, 0, 0)]
)
def test_position_counts_beyond_half_a_voxel_unless_the_raw_file_has_lost_its_own(
    offset, volume_offset, start
):
    assert located(placed(origin=(0, 0, offset)), placed(origin=(0, 0, volume_offset)))[0] == [0, 0, start]


@pytest.mark.parametrize(
    ("shape", "start", "step"),
    [
        ((1, 10, 15), [-0.45, -0.375, -0.375], [0.1, 0.25, 0.25]),
        ((5, 80, 120), [-0.25, 0.5, 0.5], [0.5, 2, 2]),
    ],
)
def test_mask_without_a_voxel_size_is_stretched_over_the_volume(shape, start, step):
    assert located(placed(shape, UNKNOWN), tissue=True) == (start, step)


@pytest.mark.parametrize("shape", [(1, 3, 4), (1, 2, 4), (1, 3, 3)])
def test_sides_of_a_tiny_mask_may_be_rounded_either_way(shape):
    """A sixteenth of 40 x 60 pixels is 2.5 x 3.75."""
    steps = located(placed(shape, UNKNOWN), tissue=True)[1]
    assert steps == pytest.approx(np.divide(shape, SHAPE), abs=1e-6)


def test_proportions_tell_whether_a_mask_covers_the_file_or_the_crop():
    cropped = placed(steps=(CROP,))
    assert located(placed((1, 10, 10), UNKNOWN), cropped, tissue=True)[1][1:] == [0.5, 0.5]
    assert located(placed((1, 10, 15), UNKNOWN), cropped, tissue=True)[1][1:] == [0.25, 0.25]
    alike = placed(steps=(GridStep(shape=(4, 20, 30)),))
    assert located(placed((4, 10, 15), UNKNOWN), alike, tissue=True)[1] == [1, 0.5, 0.5]
    with pytest.raises(DataError, match="the whole file or only the crop"):
        located(placed((1, 10, 15), UNKNOWN), alike, tissue=True)


@pytest.mark.parametrize(
    ("layer", "volume", "tissue", "reason"),
    [
        (placed((10, 20, 30), UNKNOWN), placed(), False, "it states no voxel size; save it"),
        (
            placed((10, 20, 30)),
            placed(size=UNKNOWN),
            False,
            "these state no voxel size; give it their shape$",
        ),
        (placed((4, 9, 9), (None, 5, 5)), placed(), False, "4 slices and the raw data have 10"),
        (placed((1, 30, 30), UNKNOWN), placed(), True, "does not have the proportions"),
    ],
)
def test_layer_that_cannot_be_placed_is_refused(layer, volume, tissue, reason):
    with pytest.raises(DataError, match=reason):
        located(layer, volume, tissue)


def test_partial_overlap_gets_a_warning_and_none_is_refused(caplog):
    def check(layer):
        require_overlap(locate_layer(layer, placed(), "part"), layer, placed(), "part")

    check(placed((10, 13, 20), (30, 15, 15)))
    assert not caplog.text
    check(placed((5, 10, 30), origin=(0, 50, 200)))
    assert "it covers 4.17 % of the volume" in caplog.text
    with pytest.raises(DataError, match="outside the volume"):
        check(placed((5, 10, 30), origin=(0, 50, 300)))


def test_other_voxel_size_is_ignored_for_a_layer_with_the_raw_shape_and_no_position(caplog, tmp_path):
    assert located(placed(size=(30, 10, 10), origin=(0, 0, 20))) == ([0, 0, -2], [1, 0.5, 0.5])
    assert not caplog.messages
    assert located(placed(size=(30, 10, 10))) == ([0, 0, 0], [1, 1, 1])
    locate_layer(placed(size=(30, 10, 10)), placed(), str(tmp_path))
    assert f"{tmp_path}: it has the shape of the raw data" in caplog.text


@pytest.mark.parametrize(("spacing", "volume_spacing"), [(None, 30), (30, None)])
def test_tissue_mask_is_stretched_along_z_if_a_spacing_is_unknown(spacing, volume_spacing):
    mask, volume = placed((4, 20, 30), (spacing, 10, 10)), placed(size=(volume_spacing, 5, 5))
    assert located(mask, volume, tissue=True) == ([-0.3, -0.25, -0.25], [0.4, 0.5, 0.5])


def test_tissue_mask_with_a_spacing_or_a_position_is_not_stretched():
    assert located(placed((4, 20, 30), (30, 10, 10)), tissue=True) == ([0, 0, 0], [1, 0.5, 0.5])
    assert located(placed((1, 40, 60)), tissue=True) == ([-0.45, 0, 0], [0.1, 1, 1])
    with pytest.raises(
        DataError, match=r"10 x 20 x 30 voxels are not the 10 x 40 x 60 .* or set `voxel_size`"
    ):
        located(placed((10, 20, 30), origin=(0, 50, 0)), placed(size=UNKNOWN), tissue=True)


def test_mask_with_the_pixels_of_the_crop_covers_the_crop_and_resampling_is_no_other_region():
    half = GridStep(shape=(4, 20, 30), start=(2, 8, 16))
    assert located(placed((10, 20, 30), UNKNOWN), placed(steps=(half,)), tissue=True) == (
        [0.75, 0, 0],
        [2.5, 1, 1],
    )
    mask = placed((2, 10, 15), UNKNOWN)
    finer = placed(steps=(GridStep.resampling((10, 80, 120), (1, 0.5, 0.5)),))
    assert located(mask, finer, tissue=True) == ([-0.4, -0.4375, -0.4375], [0.2, 0.125, 0.125])
    assert locate_layer(mask, finer, "mask", tissue=True).rounded


def test_crop_along_z_is_ambiguous_only_for_a_mask_of_several_slices():
    cropped = placed(steps=(GridStep(shape=(4, 40, 60), start=(2, 0, 0)),))
    assert located(placed((1, 10, 15), UNKNOWN), cropped, tissue=True)[0] == [-0.25, -0.375, -0.375]
    with pytest.raises(DataError, match="the whole file or only the crop"):
        located(placed((2, 10, 15), UNKNOWN), cropped, tissue=True)
    with pytest.raises(DataError, match=r"mask of 30 x 31 pixels .* slices of 40 x 60;"):
        located(placed((2, 30, 31), UNKNOWN), cropped, tissue=True)


def test_layer_may_be_drawn_on_the_file_from_which_the_raw_data_were_exported():
    volume = placed(
        CROP.shape, steps=(GridStep(shape=(2, 9, 9), start=(1, 2, 3)),), earlier=placed(steps=(CROP,))
    )
    assert located(placed(), volume) == ([3, 10, 19], [1, 1, 1])


def test_steps_that_a_layer_shares_with_the_volume_cancel_out():
    shift = GridStep(shape=SHAPE, start=(1, 2, 3))
    layer = placed(size=UNKNOWN, steps=(CROP,))
    assert locate_layer(layer, placed(steps=(shift, CROP)), "layer").moves == ()
