"""The choice of an image, level and channel, and what the opened stack takes from them."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import open_source, reasons, selection
from emdiffuse.readers.contents import Axis, Channel, FileImage, Level, Location, PlanewiseArray, chunk_boxes
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.errors import DataError

VALUES = np.arange(2 * 3 * 4 * 6, dtype=np.uint8).reshape(2, 3, 4, 6)


@pytest.fixture
def opened(monkeypatch):
    """Open a file that is said to hold the given images."""
    monkeypatch.setattr(reasons, "_already_logged", set())

    def opened(images, labels=False, **reading):
        monkeypatch.setattr(selection, "_list_images", lambda location, kind: images)
        return selection.open_location(Location("a", "a.npy", "npy", labels=labels), Reading(**reading))

    return opened


def image(level=None, levels=1, **fields):
    return FileImage([lambda: level or Level(VALUES[0], [Axis()] * 3)] * levels, **fields)


def test_stack_has_the_metadata_of_its_image_and_level(opened, caplog):
    axes = [Axis("c"), Axis("t", 2, "s"), Axis("y", 4, "nm", 7, is_nominal=True), Axis("x", 5, "nm", 9)]
    level = Level(VALUES, axes, (1, 2, 4, 3), bar=1, tiff_transform="rotated")
    channels = [Channel("SE"), Channel(None, (3, 9))]
    chosen = image(level, channels=channels, labels=True, upright=False, metadata={"b": 1, "a": 2})
    stack = opened([image(), chosen], labels=True, series=1, channel="1")
    expected = {
        "shape": (3, 4, 6), "block": (2, 4, 3), "files": [Path("a.npy")], "voxel_size": (None, 4, 5),
        "labels": True, "nominal_sides": (False, True, False), "stored_axes": "czyx", "start": (0, 7, 9),
        "declared_labels": True, "frames": True, "channel_count": 2, "interval": 2, "upright": False,
        "bar": 1, "tiff_transform": "rotated", "series": 1, "display_range": (3, 9),
        "metadata": b'{"a": 2, "b": 1}',
    }  # fmt: skip
    assert {name: getattr(stack, name) for name in expected} == expected
    assert caplog.messages == ["a: labelled as 3 time points; read as slices (`timepoint` chooses one)"]


def test_single_slice_has_the_only_channel_and_closes_its_file(opened):
    closed = []
    array = PlanewiseArray([], (4, 6), np.uint8, None, lambda: closed.append(True))
    stack = opened([image(Level(array, [Axis()] * 2), channels=[Channel("SE")])])
    stack.close()
    assert (stack.channel, stack.where(0), closed) == ("SE", "a", [True])


def test_missing_chunks_are_counted_from_the_corner_of_the_crop(opened):
    array = SimpleNamespace(shape=(4, 6), dtype=np.uint8, chunks=(4, 2), fill=None)
    array.absent = lambda region: chunk_boxes(region, array.chunks)
    stack = opened([image(Level(array, [Axis()] * 2, window={"y": (1, 4)}))])
    stack.crop(Crop(x=(3, 5)))
    assert list(stack.missing_chunks()) == [np.s_[0:1, 0:3, 0:1], np.s_[0:1, 0:3, 1:2]]
    assert (stack.chunks, array.fill, stack.placement.raw.shape) == (3, False, (1, 3, 6))


@pytest.mark.parametrize(("levels", "reason"), [(1, "is only one, 0"), (2, "are 2, counted from 0")])
def test_level_must_exist(opened, levels, reason):
    with pytest.raises(DataError, match=f"`level` is {levels}, but there {reason}"):
        opened([image(levels=levels)], level=levels)


def test_labels_and_auxiliary_images_count_only_if_there_is_no_other():
    images = [image(labels=True), image(auxiliary=True), image()]
    assert selection._select_series(images, None, "npy", labels=False) == 2
    assert selection._select_series(images[1:2], None, "npy", labels=False) == 0
    with pytest.raises(ReadFailure, match="contains 3 images"):
        selection._select_series(images, None, "npy", labels=True)


@pytest.mark.parametrize(
    ("kind", "summary", "fields", "ending"),
    [
        ("tiff", "5 x 4 x 6 uint8", {}, "; if they are one stack, save it again: .*"),
        ("tiff", "5 x 6 uint8", {}, "; if they are one stack, `emdiffuse align` .*"),
        ("tiff", "5 x 6 uint8", {"name": "b"}, ""),
        ("hdf5", "5 x 6 uint8", {"address": "a.h5:/b"}, ", or open it as a.h5:/b"),
    ],
)
def test_choice_among_several_images_gets_advice(kind, summary, fields, ending):
    images = [image(auxiliary=True), image(summary=summary, **fields), image(summary="3 x 4 x 6 uint8")]
    with pytest.raises(
        ReadFailure, match=rf"2 images \(1: {summary}.*; 2: 3 x 4 x 6 uint8\); .* such as 1{ending}$"
    ):
        selection._select_series(images, None, kind, labels=False)


@pytest.mark.parametrize(("count", "more"), [(5, ""), (6, "; and 1 more")])
def test_five_images_are_listed(count, more):
    listed = selection._format_images([image(summary="s")] * count, range(count))
    assert listed == f"0: s; 1: s; 2: s; 3: s; 4: s{more}"


def test_complete_slices_of_a_truncated_file_can_be_cropped(tmp_path, caplog):
    file = tmp_path / "a.npy"
    np.save(file, VALUES[0])
    file.write_bytes(file.read_bytes()[:-1])
    np.testing.assert_array_equal(open_source(file, reading=Reading(crop="z=0:2")).read(0, 2), VALUES[0, :2])
    assert "truncated after 2 of 3 slices" in caplog.text
    with pytest.raises(DataError, match=r"200 bytes, but there are 199; .* `crop: {z: \[0, 2\]}`$"):
        open_source(file)
    with pytest.raises(DataError, match=r"export it again$"):
        open_source(file, reading=Reading(axes="xyz"))
