"""Test data are split off within what the user has cropped, and never overlap the training data."""

import numpy as np
import pytest

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.project.creation import holding_out
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.errors import ConfigError


def raw_data(shape, corner=None, name="a", **fields):
    """Return data of a shape, which the user has cropped from a larger file if there is a `corner`."""
    if corner:
        ranges = {axis: (start, start + n) for axis, start, n in zip("zyx", corner, shape, strict=True)}
        fields["opening"] = SourceOptions(reading=Reading(crop=Crop(**ranges)))
    return RawData(f"{name}.tif", None, name, "volume", shape, "uint8", **fields)


def box_in_file(data):
    """Return the first voxel and the shape of what is read."""
    crop = data.opening.reading.crop
    ranges = [getattr(crop, axis) or (0, n) for axis, n in zip("zyx", data.shape, strict=True)]
    assert tuple(stop - start for start, stop in ranges) == data.shape
    return tuple(start for start, _ in ranges), data.shape


def split_volume(data):
    return holding_out.split_volumes([data], factor=4, thickness=0)


def split_images(data):
    return holding_out.split_images([data])


@pytest.mark.parametrize("corner", [None, (5, 7, 11)], ids=["whole", "cropped"])
@pytest.mark.parametrize(
    ("split", "shape", "axis", "held_out"),
    [
        (split_volume, (160, 80, 60), 0, 21),  # an eighth, in whole gaps
        (split_volume, (1000, 80, 60), 0, 65),  # at most 16 gaps
        (split_volume, (43, 80, 60), 0, 13),  # at least 3, which leaves just enough
        (split_volume, (42, 80, 60), 1, 20),
        (split_volume, (30, 80, 60), 1, 20),
        (split_images, (2, 80, 60), 0, 1),
        (split_images, (17, 80, 60), 0, 3),
        (split_images, (100, 80, 60), 0, 5),
        (split_images, (1, 80, 60), 1, 20),
    ],
)
def test_both_parts_together_are_what_the_user_selected(split, shape, axis, held_out, corner):
    (training,), (test,) = split(raw_data(shape, corner))
    start, along = np.array(corner or (0, 0, 0)), np.eye(3, dtype=int)[axis]
    kept = shape[axis] - held_out
    assert box_in_file(training) == (tuple(start), tuple(shape - held_out * along))
    assert box_in_file(test) == (tuple(start + kept * along), tuple(shape - kept * along))
    assert (training.name, test.name) == ("a", "a_held_out")


@pytest.mark.parametrize(
    ("shape", "box"),
    [
        ((40, 400, 60), ((5, 357, 11), (17, 50, 60))),
        ((9, 100, 60), ((5, 75, 11), (9, 32, 60))),
        ((9, 20, 60), ((5, 8, 11), (9, 19, 60))),
    ],
)
def test_validation_strip_is_the_last_rows_of_the_first_slices(shape, box):
    assert box_in_file(holding_out.validation_strip(raw_data(shape, (5, 7, 11)))) == box


def test_last_of_several_files_is_held_out_whole():
    first, last = (raw_data((1, 80, 60), name=name) for name in "ab")
    assert holding_out.split_volumes([first, last], factor=4, thickness=0) == ((first,), (last,))
    assert holding_out.split_images([first, last]) == ((first,), (last,))


def test_volume_without_room_for_two_gaps_is_refused():
    with pytest.raises(ConfigError, match=r"a\.tif: 29 slices .* at least 30"):
        split_volume(raw_data((29, 80, 60)))


@pytest.mark.parametrize(("groups", "held_out"), [(1, []), (2, [1]), (9, [7, 8]), (50, [45, 46, 47, 48, 49])])
def test_last_groups_of_pairs_are_held_out_unless_the_owner_chose(groups, held_out):
    names = tuple((number,) for number in range(groups))
    assert holding_out.held_out_names(raw_data((9, 8, 8), groups=names)) == held_out
    assert holding_out.held_out_names(raw_data((9, 8, 8), groups=names, reserved_for_testing=("t",))) == ["t"]


def test_folder_that_all_data_share_does_not_reserve_them(caplog):
    caplog.set_level("INFO", "emdiffuse")
    first, second = (raw_data((2, 8, 8), name=f"test/{name}") for name in ("a", "a_test"))
    assert holding_out.split_by_name([first, second]) == ((first,), (second,))
    assert caplog.messages == ["test/a_test.tif: not trained on, as the name asks"]


def test_derived_datasets_state_only_the_keys_that_they_need():
    thinned = [holding_out.thinned_dataset(raw_data((9, 8, 8)), 4, thickness).keys for thickness in (0, 1)]
    keys = {"dataset": "a", "factor": 4}
    assert thinned == [{"keep_every": keys}, {"keep_every": keys | {"thickness": 1}}]
    pairs = [holding_out.degraded_pairs(raw_data((depth, 8, 8)), "emdiffuse-r", "b") for depth in (200, 201)]
    assert [each.keys["degrade"].get("every") for each in pairs] == [None, 2]
    test = holding_out.degraded_test(raw_data((9, 8, 8)), "emdiffuse-r", "b")
    assert test.keys == {"degrade": pairs[0].keys["degrade"] | {"seed": 1}, "images": True}
