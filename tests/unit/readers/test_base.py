"""What all sources share: limits, types, crops, positions, data bars and missing chunks."""

import logging
from pathlib import Path

import numpy as np
import pytest

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import apply_reading, base, data_bar, reasons
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.findings import findings_for_slices
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid

VALUES = np.arange(6 * 10 * 8, dtype=np.uint16).reshape(6, 10, 8)


@pytest.fixture(autouse=True)
def no_earlier_warnings(monkeypatch):
    monkeypatch.setattr(reasons, "_already_logged", set())


class Stack(base.Source):
    def __init__(self, values=VALUES, block=None, **fields):
        super().__init__("stack", values.shape, values.dtype, block or (1, *values.shape[1:]), (), **fields)
        self.values = values
        self.reads = []

    def _read(self, z0, z1, y, x):
        self.reads.append((z0, z1, y, x))
        return self.values[z0:z1, y, x].copy()


@pytest.mark.parametrize(
    ("limit", "needed", "block", "reason"),
    [
        ("MAX_SLICE_BYTES", 160, (1, 1, 1), "a slice of 10 x 8 pixels is too large"),
        ("MAX_SLICE_BYTES", 320, (2, 10, 8), "the chunks are too large"),
        ("MAX_AXIS_LENGTH", 10, (1, 1, 1), "6 x 10 x 8 voxels, but the limit is 9"),
    ],
)
def test_limits_may_be_reached_but_not_exceeded(monkeypatch, limit, needed, block, reason):
    monkeypatch.setattr(base, limit, needed)
    Stack(block=block)
    monkeypatch.setattr(base, limit, needed - 1)
    with pytest.raises(DataError, match=reason):
        Stack(block=block)


def test_empty_stack_is_refused():
    with pytest.raises(DataError, match="no pixels in 0 x 10 x 8"):
        Stack(VALUES[:0])


@pytest.mark.parametrize("sign", [1, -1])
def test_integers_are_converted_as_long_as_that_is_exact(sign):
    source = Stack(sign * np.array([[[0, 2**24]], [[0, 2**24 + 1]]], np.int32))
    assert (source.plane(0).dtype, source.plane(0).tolist()) == (np.float32, [[0, sign * 2**24]])
    assert source.plane(0, slice(0, 0)).shape == (0, 2)
    with pytest.raises(DataError, match=r"slice 1 .* values of 16777217"):
        source.plane(1)


@pytest.mark.filterwarnings("error")
def test_mask_of_nan_does_not_excuse_infinite_values():
    values = np.array([[[1, 2e9]], [[1, np.nan]], [[1, 1e300]]])
    assert Stack(values).plane(0).tolist() == [[1, 2e9]]
    with pytest.raises(DataError, match=r"slice 1 .* NaN or infinite values; .*, or set `nan: mask`"):
        Stack(values).read(1, 3)
    with pytest.raises(DataError, match=r"slice 2 .* there are infinite values; replace them by numbers$"):
        Stack(values, masked=True).read(1, 3)
    np.testing.assert_array_equal(Stack(values, labels=True).read(0, 3), values)


@pytest.mark.parametrize(("z0", "z1"), [(-1, 2), (2, 2), (0, 7)])
def test_slices_outside_the_stack_are_a_fault_of_the_caller(z0, z1):
    with pytest.raises(IndexError, match=f"slices {z0} to {z1} of 6"):
        Stack().read(z0, z1)


def test_crops_add_up():
    source = Stack(voxel_size=(30, 4, None), start=(100, 200, 300), missing=(1, 2, 4, 5), bar=3)
    source.crop(Crop(z=(1, 6), y=(1, 10), x=(2, 8)))
    source.crop(Crop(z=(1, 4), y=(2, 8), x=(1, 5)))
    assert (source.shape, source.missing, source.bar, source.cropped_rows) == ((3, 6, 4), (0, 2), 2, (1, 3))
    assert (source.valid, source.valid_bounds) == (np.s_[0:4, 0:4], (0, 4, 0, 4))
    assert (source.translation, source.translation_at((10, 1, 2))) == ((160, 212, 300), (120, 203, 306))
    assert source.where(1) == "stack: slice 3 (counted from 0)"
    assert [step.start for step in source.placement.steps] == [(1, 1, 2), (1, 2, 1)]
    np.testing.assert_array_equal(source.voxels[1:3, 2:5, 1:3], VALUES[3:5, 5:8, 4:6])


def test_placement_of_a_crop_counts_rows_from_the_top():
    source = Stack(voxel_size=(30, 4, 5), start=(7, np.nan, 9), upright=False, bar=1)
    source.crop(Crop(y=(1, 7)))
    raw = VoxelGrid(shape=(6, 10, 8), voxel_size=(30, 4, 5), origin=(7, 0, 9), upright=False)
    assert source.placement == Placement(raw=raw, steps=[GridStep(shape=(6, 6, 8), start=(0, 3, 0))])
    assert (source.bar, source.valid_bounds) == (0, None)


def test_crop_must_lie_inside_and_hold_more_than_the_data_bar():
    Stack(bar=3).crop(Crop(y=(6, 10)))
    with pytest.raises(DataError, match="only the data bar"):
        Stack(bar=3).crop(Crop(y=(7, 10)))
    with pytest.raises(DataError, match="x from 2 to 9, but there are 8"):
        Stack().crop(Crop(x=(2, 9)))


def test_view_of_a_crop_begins_at_its_own_origin():
    source, view = Stack(placement_record="{}"), Stack()
    source.crop(Crop(z=(1, 4), y=(2, 8), x=(1, 5)))
    view.wrap(source)
    view.plane(0)
    assert (view.reads, view.cropped_rows) == ([(0, 1, slice(0, 6), slice(0, 4))], (0, 0))
    assert (view.placement, view.placement_record) == (source.placement, None)


def test_recorded_placement_counts_only_if_it_leads_to_this_grid(caplog):
    record = Placement(raw=VoxelGrid(shape=(9, 20, 20)), steps=[GridStep(shape=VALUES.shape)])
    for form in (record.text, record.text.encode(), record.model_dump()):
        assert Stack(placement_record=form).placement.earlier == record
    assert Stack(VALUES[1:], placement_record=record.text).placement.earlier is None
    assert Stack(placement_record={"raw": {"shape": VALUES.shape}}).placement.earlier is None
    assert not caplog.messages
    assert Stack(placement_record="{").placement.earlier is None
    assert "is damaged, and is ignored" in caplog.text


def test_completeness_is_checked_on_the_last_row():
    source = Stack()
    source.require_last_row()
    assert source.reads == [(5, 6, slice(9, 10), slice(0, 8))]


@pytest.fixture
def bar_samples(monkeypatch):
    """The images that are searched for a data bar, whose height is taken from their first pixel."""
    samples = []
    monkeypatch.setattr(data_bar, "detect_data_bar", lambda plane: samples.append(plane) or int(plane[0, 0]))
    return samples


@pytest.mark.parametrize(
    ("heights", "fields", "bar"),
    [
        ([3, 1, 3], {}, 3),
        ([3, 3, 2], {}, 0),
        ([0, 3, 0], {}, 0),
        ([3, 3, 2], {"missing": (2,)}, 3),
        ([3, 3, 3], {"bar": 2}, 2),
        ([3, 3, 3], {"block": (1, 5, 8)}, 0),
    ],
)
def test_both_ends_of_a_stack_must_have_the_same_data_bar(bar_samples, caplog, heights, fields, bar):
    caplog.set_level(logging.INFO, "emdiffuse")
    source = Stack(np.full((8, 10, 3), heights, np.uint8).T, **fields)
    source.look_for_data_bar()
    assert (source.bar, "the lowest 3 rows are a data bar" in caplog.text) == (bar, bar == 3)


@pytest.mark.parametrize(
    ("limit", "block", "step", "tops"),
    [
        (60, (1, 2, 8), 3, [0, 3, 6, 9]),
        (80, (1, 6, 8), 2, [0, 6]),
        (160, (1, 10, 8), 1, [0]),
        (160, (1, 2, 8), 1, []),
        (60, (2, 2, 8), 3, []),
        (60, (1, 2, 4), 3, []),
    ],
)
def test_large_slice_is_searched_for_a_data_bar_in_bands(bar_samples, monkeypatch, limit, block, step, tops):
    monkeypatch.setattr(base, "LARGE_SLICE_BYTES", limit)
    source = Stack(VALUES[:1], block)
    source.look_for_data_bar()
    assert [rows.start for _, _, rows, _ in source.reads] == tops
    assert [sample.tolist() for sample in bar_samples] == ([VALUES[0, :, ::step].tolist()] if tops else [])


@pytest.mark.parametrize(
    ("count", "stated", "more"),
    [
        (3, "3", ""),
        (4, "4", " and 1 more"),
        (1000, "1000", " and 997 more"),
        (1001, "more than 1000", " and so on"),
    ],
)
def test_three_missing_chunks_are_named(caplog, count, stated, more):
    source = Stack(chunks=2000)
    source.missing_chunks = lambda: (np.s_[z : z + 1, 2:4, 0:8] for z in range(count))
    listed = "z 0-1, y 2-4, x 0-8; z 1-2, y 2-4, x 0-8; z 2-3, y 2-4, x 0-8"
    problem = f"stack: {stated} of 2000 chunks are missing ({listed}{more})"
    with pytest.raises(DataError, match="set `missing_chunks: fill`") as refusal:
        source.require_chunks(fill=False)
    assert str(refusal.value).startswith(problem)
    source.require_chunks(fill=True)
    assert caplog.messages == [f"{problem}; they are read as the fill value, as set by `missing_chunks`"]


def test_messages_name_the_files_of_slices_that_have_one():
    source = Stack(missing=(1, 2), findings=tuple(findings_for_slices("excluded", [2], "left out")))
    assert source.file_of(0) == ""
    source._where = lambda z: str(Path("raw", f"s{z}.tif"))
    assert [z for z in range(8) if f"s{z}.tif" in source.with_file_names(f"slice {z}")] == [0, 2, 3, 4, 5]


def test_options_of_the_user_are_applied():
    source = apply_reading(Stack(bar=2), Reading(odd_slices="correct"))
    assert (source.masked, source.bar, source.odd_slices, source.evenly_spaced) == (False, 2, "correct", True)
    reading = Reading(
        nan="mask", data_bar=9, auto_correct=False, particles="restore", positions=[0, 5, 20], without=[1]
    )
    source = apply_reading(Stack(), reading)
    assert (source.masked, source.bar, source.odd_slices, source.evenly_spaced) == (True, 9, "keep", False)
    assert (source.auto_correct, source.particles, source.missing) == (False, "restore", (1,))
    with pytest.raises(DataError, match="`data_bar` is 10 of 10 rows"):
        apply_reading(Stack(), Reading(data_bar=10))
