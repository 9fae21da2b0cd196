"""The voxel size on which a file and its user agree, and the advice if they do not."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.acquisition.conversion import sizes
from emdiffuse.acquisition.conversion.recorded_size import keep_recorded_size
from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.remedies import Export, advising
from emdiffuse.stores.provenance import stage_provenance


def source(stated, **keys):
    usual = {
        "name": "raw/cell.ome.tif",
        "shape": (2, 8, 8),
        "nominal_sides": (False,) * 3,
        "stored_axes": "zyx",
        "bar": 0,
    }
    return SimpleNamespace(stated_size=stated, **usual | {"files": [Path("cell")]} | keys)


@pytest.fixture
def remedies():
    """The remedies for which the user's call is to be corrected."""
    given = []
    with advising(SimpleNamespace(corrected=given.append, wants_volume=False)):
        yield given


@pytest.mark.parametrize(
    ("stated", "given", "options", "expected"),
    [
        ((30, 100, 100.5), None, {}, (30, 100.25, 100.25)),
        ((30, 100, 102), None, {"square": False}, (30, 100, 102)),
        ((30, 6, 4), None, {"square": False, "images": True}, (30, 6, 4)),
        ((None, 6, None), None, {"images": True}, (1, 1, 1)),
        ((None, 5, 5), (40, None, None), {}, (40, 5, 5)),
        ((None, 5, 5), (40, None, None), {"images": True}, (40, 5, 5)),
        ((30, None, 5), (None, 5, 5), {}, (30, 5, 5)),
        ((30, None, 5), (30, 5, None), {}, (30, 5, 5)),
        ((30, 5, None), (30, None, 5), {}, (30, 5, 5)),
        ((100, 100, 100), (100.5, 100, 100.5), {}, (100.5, 100, 100.5)),
        ((30, 5, 5), (90, 5, 5), {"images": True}, (90, 5, 5)),
        ((30, 150, 100.5), (30, 100, 100), {"square": False}, (30, 150, 100.5)),
        ((30, 150, 100.5), (30, 100, 100), {"square": False, "override": True}, (30, 100, 100)),
        ((30, None, 100), (30, 100, 100), {"square": False}, (30, 100, 100)),
    ],
)
def test_given_sides_are_completed_by_the_file(stated, given, options, expected):
    assert agreed_voxel_size(source(stated), given, **options) == expected


@pytest.mark.parametrize(
    ("stated", "given", "options", "message"),
    [
        ((None, 4, 5), None, {}, "slice spacing, only pixels of 5 nm"),
        ((30, 100, 110), None, {}, "100 nm high and 110 nm wide"),
        ((None, None, None), (30, 100, 110), {}, "100 nm high and 110 nm wide"),
        ((30, None, 5), None, {}, "does not state its voxel size"),
        ((100, None, 5), (110, 5, 5), {}, r"100 x \? x 5 nm \(z, y, x\), but you give 110 x 5 x 5"),
        ((30, 6, 5), (30, 5, 5), {"images": True}, "the file states"),
        ((30, 150, 110), (30, 100, 100), {"square": False}, "the file states"),
        ((30, 100, 150), (30, 100, 140), {"square": False}, "the file states"),
    ],
)
def test_unknown_contradictory_or_rectangular_size_is_refused(stated, given, options, message):
    with pytest.raises(DataError, match=message):
        agreed_voxel_size(source(stated), given, **options)


def test_only_nominal_sides_may_be_contradicted(caplog, remedies, tmp_path):
    nominal = source((30, 5, 5), nominal_sides=(True, False, False), name=str(tmp_path))
    assert agreed_voxel_size(nominal, (40, 5, 5)) == (40, 5, 5) and "the latter is used" in caplog.text
    with pytest.raises(DataError):
        agreed_voxel_size(nominal, (40, 6, 6))
    assert remedies[0].settings == {"override": True}


@pytest.mark.parametrize(
    ("stated", "given", "keys", "settings"),
    [
        ((100, 300, 100), None, {}, {"axes": "yzx"}),
        ((100, 100, 300), None, {}, {"axes": "xyz"}),
        ((100, 130, 100), None, {}, {"square_pixels": True}),
        ((130, 300, 100), None, {}, {"square_pixels": True}),
        ((100, 300, 100), None, {"shape": (1, 8, 8)}, {"square_pixels": True}),
        (
            (5, 30, 5),
            (5, 30, 5),
            {},
            {"axes": "yzx", "voxel_size": {"z": 30, "y": 5, "x": 5}, "factor": None},
        ),
        (
            (None, 30, 5),
            (5, None, None),
            {},
            {"axes": "yzx", "voxel_size": {"z": 30, "y": 5, "x": 5}, "factor": None},
        ),
    ],
)
def test_resliced_stack_is_advised_to_exchange_its_axes(remedies, stated, given, keys, settings):
    with pytest.raises(DataError):
        agreed_voxel_size(source(stated, **keys), given)
    assert (remedies[0].settings, remedies[0].source) == (settings, "raw/cell.ome.tif")


def test_resliced_files_must_be_exported_first():
    remedy = sizes.reslicing_remedy(source(None, stored_axes="", name="/"), (5, 5, 30), False)
    assert remedy.export == Export("/", "volume_stack.ome.zarr")


@pytest.mark.parametrize(
    ("stated", "size", "settings", "resampling"),
    [
        ((72, 2, 2), (72, 2, 2), {"voxel_size": {"z": 72, "y": 6, "x": 6}, "factor": None}, "72,6,6"),
        (None, (42, 3, 2), {"voxel_size": {"z": 42, "y": 6, "x": 4}, "factor": None}, "1,2,2px"),
        (None, (37, 1, 1), {"voxel_size": None, "factor": 12.333333}, "1,3,3px"),
    ],
)
def test_pixels_must_be_binned_if_the_slices_are_too_far_apart(remedies, stated, size, settings, resampling):
    with pytest.raises(ConfigError, match="at most 20"):
        sizes.require_fillable(source(stated), size)
    export = Export("raw/cell.ome.tif", "cell_binned.ome.zarr", resampling)
    assert (remedies[0].settings, remedies[0].export, remedies[0].source) == (settings, export, export[0])


def test_binned_row_with_a_part_of_the_data_bar_belongs_to_it(remedies):
    """Of 20 binned rows, the first 16 hold rows 0 to 47, and the next one reaches the bar at row 50."""
    with pytest.raises(ConfigError):
        sizes.require_fillable(source(None, shape=(2, 60, 9), bar=10, valid=np.s_[0:50, 0:9]), (72, 2, 2))
    assert remedies[0].settings["data_bar"] == 4


def test_factor_of_twenty_is_filled_despite_rounding():
    array = source(None, files=[], name="the array")
    sizes.require_fillable(array, (40.0008, 2, 2))
    with pytest.raises(ConfigError, match="by averaging 2 x 2 of them"):
        sizes.require_fillable(array, (40.002, 2, 2))


@pytest.mark.parametrize(
    ("size", "square"), [((9, 100, 100.5), (9, 100, 100.5)), ((9, 100, 110), (9, 100, 100))]
)
def test_rectangular_pixels_get_their_shorter_side(size, square):
    assert sizes.square_voxel_size(size) == square


@pytest.mark.parametrize(
    ("recorded", "nominal", "expected"),
    [
        ([30, 4.0000001, 5], (False, True, True), (None, 4.0000001, 4)),
        ([1, 1, 1], (False, True, False), None),
        ([1, 1, 1], (True, False, False), (None, 4, 4)),
        (None, (False, False, False), (None, 4, 4)),
    ],
)
def test_size_of_an_earlier_conversion_is_kept_if_it_was_only_read_differently(
    tmp_path, recorded, nominal, expected
):
    made = stage_provenance("register", "a", {}, stage_provenance("acquire", "a", {"voxel_size": recorded}))
    store = write_volume(tmp_path / "a.zarr", np.ones((1, 2, 2), np.uint8), (1, 1, 1), made=made)
    opened = SimpleNamespace(voxel_size=(None, 4, 4), nominal_sides=nominal)
    keep_recorded_size(opened, store)
    assert opened.voxel_size == expected


def test_advice_on_an_unknown_size_keeps_the_known_spacing(remedies):
    with pytest.raises(DataError):
        agreed_voxel_size(source((30, None, None)), None)
    assert remedies[0].settings["voxel_size"] == {"z": 30, "y": "HEIGHT", "x": "WIDTH"}
    assert remedies[0].source == "raw/cell.ome.tif"
