"""Labels are located by what the files record, and otherwise by the volume that the user names."""

from types import SimpleNamespace

import pytest

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.writers.label_grids import mapping_to_labels

MEASURED, RESTORED = (3, 8, 12), (9, 8, 12)
SIZE, CUBES = (40, 10, 10), (10, 10, 10)
RESTORATION = Placement(raw={"shape": MEASURED}, steps=[GridStep(shape=RESTORED, scale=(0.25, 1, 1))])
"""Three slices are filled in between two measured ones, so slice 8 of the result is measured slice 2."""


def file(shape, size=(None,) * 3, earlier=None):
    placement = Placement(raw={"shape": shape, "voxel_size": size}, earlier=earlier)
    return SimpleNamespace(name="a.tif", shape=shape, voxel_size=all(size) and size, placement=placement)


@pytest.mark.parametrize(("drawn_on", "z"), [(MEASURED, 2), (RESTORED, 8)])
def test_shape_of_plain_labels_tells_on_which_grid_they_were_drawn(drawn_on, z):
    mapping = mapping_to_labels(file(RESTORED, earlier=RESTORATION), file(drawn_on))
    assert mapping(8, 3, 5) == pytest.approx((z, 3, 5))


def test_labels_follow_the_volume_on_which_they_are_said_to_be_drawn():
    mapping = mapping_to_labels(file(MEASURED), file(RESTORED), None, file(RESTORED, earlier=RESTORATION))
    assert mapping(2, 3, 5) == pytest.approx((8, 3, 5))


CROP = Placement(raw={"shape": (3, 8, 20), "voxel_size": SIZE}, steps=[GridStep(shape=MEASURED)])
UNRECORDED_RESTORATIONS = {
    "back to the slices": (file(MEASURED, SIZE), file(RESTORED, CUBES)),
    "without a voxel size": (file(MEASURED, SIZE), file(RESTORED)),
    "back to an exported crop": (file(MEASURED, SIZE, earlier=CROP), file(RESTORED, CUBES)),
    "onto a result that was saved again": (file(RESTORED, CUBES), file(MEASURED, SIZE)),
}


@pytest.mark.parametrize("case", UNRECORDED_RESTORATIONS)
def test_labels_on_other_slices_are_placed_only_if_their_volume_is_named(case, caplog):
    volume, labels = UNRECORDED_RESTORATIONS[case]
    with pytest.raises(DataError, match="--drawn-on"):
        mapping_to_labels(volume, labels)
    mapping = mapping_to_labels(volume, labels, drawn_on=labels)
    assert mapping(volume.shape[0] - 1, 3, 5) == pytest.approx((labels.shape[0] - 1, 3, 5))
    assert "evenly spaced" in caplog.text


def test_labels_that_are_only_binned_need_no_record(caplog):
    mapping = mapping_to_labels(file((4, 8, 12), SIZE), file((2, 4, 6), (80, 20, 20)))
    assert mapping(2.5, 4.5, 4.5) == pytest.approx((1, 2, 2))
    assert not caplog.text


def test_binned_labels_of_a_result_do_not_take_its_steps_again():
    """The result begins two pixels into the raw slices."""
    step = GridStep(shape=RESTORED, start=(0, 0, 2), scale=(0.25, 1, 1))
    result = file(
        RESTORED, CUBES, earlier=Placement(raw={"shape": (3, 8, 14), "voxel_size": SIZE}, steps=[step])
    )
    assert mapping_to_labels(result, file((3, 3, 4), (30, 30, 30)))(4, 4, 4) == pytest.approx((1, 1, 1))


def test_assumed_restoration_must_cover_the_same_region():
    with pytest.raises(DataError, match="--drawn-on"):
        mapping_to_labels(file((30, 8, 12)), file(MEASURED, SIZE))


def test_cropped_labels_of_another_volume_are_reached_through_that_volume():
    """The labels cover slices 4 to 8 of the restoration, which has cubes of 10 nm."""
    labels = file((5, 8, 12), (10, 10, 10))
    labels.placement = labels.placement.but(raw=labels.placement.raw.but(origin=(40, 0, 0)))
    restored = file(RESTORED, (10, 10, 10), earlier=RESTORATION)
    assert mapping_to_labels(file(MEASURED), labels, None, restored)(2, 3, 5) == pytest.approx((4, 3, 5))


def test_labels_with_a_record_are_placed_by_it_whatever_their_shape_and_the_given_size():
    """The labels have the shape of the restoration, but begin four of its slices later."""
    later = RESTORATION.but(steps=[GridStep(shape=RESTORED, start=(1, 0, 0), scale=(0.25, 1, 1))])
    mapping = mapping_to_labels(file(RESTORED, earlier=RESTORATION), file(RESTORED, earlier=later), SIZE)
    assert mapping(8, 3, 5) == pytest.approx((4, 3, 5))


def test_binned_labels_without_a_size_are_placed_by_the_given_one():
    """Pixel 2 of the labels covers the pixels 4 and 5 of the volume."""
    volume = file(RESTORED, (10, 10, 10), earlier=RESTORATION.with_voxel_size((10, 10, 10)))
    mapping = mapping_to_labels(volume, file((3, 4, 6)), (40, 20, 20))
    assert mapping(8, 4.5, 4.5) == pytest.approx((2, 2, 2))
