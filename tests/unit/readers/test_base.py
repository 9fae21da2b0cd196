"""What all sources share: limits, types, crops, positions, data bars and missing chunks."""

import logging

import numpy as np
import pytest

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import apply_reading, base, open_source
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid

VALUES = np.arange(6 * 10 * 8, dtype=np.uint16).reshape(6, 10, 8)


class Stack(base.Source):
    def __init__(self, values=VALUES, block=None, **fields):
        super().__init__("stack", values.shape, values.dtype, block or (1, *values.shape[1:]), (), **fields)
        self.values = values

    def _read(self, z0, z1, y, x):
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


def test_recorded_placement_counts_only_if_it_leads_to_this_grid(caplog):
    record = Placement(raw=VoxelGrid(shape=(9, 20, 20)), steps=[GridStep(shape=VALUES.shape)])
    for form in (record.text, record.text.encode(), record.model_dump()):
        assert Stack(placement_record=form).placement.earlier == record
    assert Stack(VALUES[1:], placement_record=record.text).placement.earlier is None
    assert Stack(placement_record={"raw": {"shape": VALUES.shape}}).placement.earlier is None
    assert not caplog.messages
    assert Stack(placement_record="{").placement.earlier is None
    assert "is damaged, and is ignored" in caplog.text


def test_messages_name_the_files_of_slices_that_have_one(tmp_path):
    for z in (0, 2, 3, 4):
        np.save(tmp_path / f"s{z}.npy", VALUES[z])
    source = open_source(tmp_path, repair=True, reading=Reading(without=[2]))
    assert [z for z in range(8) if ".npy" in source.with_file_names(f"slice {z}")] == [0, 2, 3, 4]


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


def with_data_bars(heights):
    """Return slices of noise, each above a black bar with two white strokes."""
    values = np.random.default_rng(0).integers(50, 200, (len(heights), 120, 100), np.uint8)
    for plane, height in zip(values, heights, strict=True):
        plane[120 - height :] = 10
        plane[-9:-3, 20:22] = plane[-9:-3, 30:32] = 250
    return values


@pytest.mark.parametrize(
    ("heights", "fields", "bar"),
    [
        ([20, 0, 20], {}, 20),
        ([20, 20, 16], {}, 0),
        ([0, 20, 0], {}, 0),
        ([20, 20, 16], {"missing": (2,)}, 20),
        ([20, 20, 20], {"bar": 2}, 2),
    ],
)
def test_both_ends_of_a_stack_must_have_the_same_data_bar(caplog, heights, fields, bar):
    caplog.set_level(logging.INFO, "emdiffuse")
    source = Stack(with_data_bars(heights), **fields)
    source.look_for_data_bar()
    assert source.bar == bar
    assert ("20 rows" in caplog.text) == (bar == 20)


@pytest.mark.parametrize(("block", "bar"), [((1, 8, 100), 20), ((1, 8, 50), 0)], ids=["strips", "tiles"])
def test_data_bar_of_a_large_slice_is_looked_for_unless_it_is_tiled(monkeypatch, block, bar):
    monkeypatch.setattr(base, "LARGE_SLICE_BYTES", 120 * 100 // 2)
    source = Stack(with_data_bars([20]), block=block)
    source.look_for_data_bar()
    assert source.bar == bar


@pytest.mark.parametrize(("count", "stated"), [(4, "4 of"), (10**6, "more than")])
def test_missing_chunks_are_counted_and_the_first_ones_named(caplog, count, stated):
    source = Stack(chunks=2 * count)
    source.missing_chunks = lambda: (np.s_[z : z + 1, 2:4, 0:8] for z in range(count))
    with pytest.raises(DataError, match=f"{stated} .*z 0-1, y 2-4, x 0-8.*`missing_chunks: fill`"):
        source.require_chunks(fill=False)
    source.require_chunks(fill=True)
    assert stated in caplog.text and "fill value" in caplog.text
