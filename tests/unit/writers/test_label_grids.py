"""Labels are located by what the files record, and otherwise by stated assumptions."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import CoordinateMap, GridStep, Placement
from emdiffuse.writers import label_grids
from emdiffuse.writers.label_grids import mapping_to_labels

COARSE, FINE, UNKNOWN = (3, 8, 12), (9, 8, 12), (None,) * 3
SIZE, CUBES = (40, 10, 10), (10, 10, 10)
RESTORATION = Placement(raw={"shape": COARSE}, steps=[GridStep(shape=FINE, scale=(0.25, 1, 1))])
SHIFT = Placement(raw={"shape": FINE}, steps=[GridStep(shape=FINE, start=(0, 1, 1))])
TWICE = RESTORATION.then(SHIFT.steps[0])


def file(shape, size=UNKNOWN, earlier=None):
    placement = Placement(raw={"shape": shape, "voxel_size": size}, earlier=earlier)
    return SimpleNamespace(name="a.tif", shape=shape, voxel_size=all(size) and size, placement=placement)


@pytest.fixture
def locate(monkeypatch):
    monkeypatch.setattr(label_grids, "locate_layer", locate := Mock(return_value=CoordinateMap(rounded=True)))
    monkeypatch.setattr(label_grids, "raw_voxel_size", lambda path: None)
    return locate


@pytest.mark.parametrize(
    ("volume", "labels", "target"),
    [
        (file(FINE, earlier=RESTORATION), file(FINE), file(FINE).placement),
        (file(FINE, earlier=RESTORATION), file(COARSE), RESTORATION),
        (file(FINE, earlier=RESTORATION), file(FINE, earlier=SHIFT), RESTORATION),
        (file(FINE, earlier=SHIFT), file(FINE), SHIFT),
        (file(COARSE), file(FINE, earlier=RESTORATION), file(COARSE).placement),
        (file(FINE, earlier=TWICE), file(FINE), TWICE),
    ],
)
def test_plain_labels_of_a_shape_that_only_the_result_has_were_drawn_on_it(locate, volume, labels, target):
    mapping_to_labels(volume, labels, SIZE)
    layer = labels.placement.earlier or file(labels.shape, SIZE).placement
    locate.assert_called_once_with(layer, target, "a.tif", remedy=label_grids.REMEDY)


def test_named_volume_overrides_what_the_labels_record(locate):
    locate.side_effect = [CoordinateMap(("to labels",)), CoordinateMap(("to annotated",))]
    mapping = mapping_to_labels(
        file(COARSE), file(FINE, earlier=SHIFT), None, file(FINE, earlier=RESTORATION)
    )
    assert mapping.moves == ("to annotated", "to labels")
    placements, options = locate.call_args_list[0]
    assert placements[:2] == (file(FINE).placement,) * 2 and "the shape of a.tif" in options["remedy"]


@pytest.mark.parametrize(
    ("volume", "labels", "given", "sizes", "warns"),
    [
        (file(FINE), file(COARSE), SIZE, [SIZE, CUBES], True),
        (file(COARSE, (40, 20, 10)), file(FINE), None, [CUBES, (40, 20, 10)], True),
        (file(FINE, SIZE), file(COARSE, SIZE), None, [SIZE, SIZE], False),
        (file((2, 8, 12)), file(COARSE), SIZE, [CUBES, SIZE], True),
        (file((12, 8, 12)), file(FINE), SIZE, [SIZE, CUBES], True),
        (file(COARSE), file(COARSE), SIZE, [SIZE, UNKNOWN], False),
        (file((9, 16, 12)), file(COARSE, SIZE), None, [SIZE, UNKNOWN], True),
    ],
)
def test_file_with_more_slices_of_the_same_pixels_is_taken_for_a_restoration(
    locate, caplog, volume, labels, given, sizes, warns
):
    mapping_to_labels(volume, labels, given)
    assert [placement.raw.voxel_size for placement in locate.call_args.args[:2]] == sizes
    assert ("evenly spaced" in caplog.text) == warns and "--drawn-on" in locate.call_args.kwargs["remedy"]


def test_assumed_voxel_size_must_give_the_same_region(locate):
    locate.return_value = CoordinateMap(rounded=False)
    with pytest.raises(DataError, match="do not cover the region"):
        mapping_to_labels(file(FINE), file(COARSE, SIZE))
