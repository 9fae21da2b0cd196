"""A stated geometry is doubted if the instrument, the axes or the images speak against it."""

from unittest import mock

import numpy as np
import pytest

from emdiffuse.config import Dataset
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import spacing
from emdiffuse.registration.stacks.geometry import doubt_about_geometry, warn_of_geometry
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE

STATED = "a: the slices are stated to be"
NO_GAPS = "no more than the width of a pixel, so no gaps between them are filled"


def stack(depth=2, **attributes):
    source = ArraySource(np.zeros((depth, 5, 6), np.uint8), "a")
    vars(source).update(attributes)
    return source


@pytest.fixture
def estimate(monkeypatch):
    monkeypatch.setattr(spacing, "contradicting_spacing", mock.Mock(return_value=6))
    return spacing.contradicting_spacing


@pytest.mark.parametrize(
    ("stated", "size", "fact", "settings"),
    [
        (
            (8, None, None),
            (8, 5, 4),
            "8 nm apart, but the images suggest about 24 nm",
            {"voxel_size": {"z": 24, "y": 5, "x": 4}, "factor": None, "override": True},
        ),
        (
            (None, 4, 4),
            (4, 4, 5),
            f"4 nm apart, {NO_GAPS}, but the images suggest about 24 nm",
            {"voxel_size": {"z": 24, "y": 4, "x": 5}, "factor": None},
        ),
        (
            None,
            (2 * UNKNOWN_PIXEL_SIZE, UNKNOWN_PIXEL_SIZE, UNKNOWN_PIXEL_SIZE),
            "2 pixels apart, but the images suggest about 6 pixels",
            {"factor": 6, "voxel_size": None},
        ),
    ],
)
def test_spacing_that_the_images_contradict_is_doubted(estimate, stated, size, fact, settings):
    doubt = doubt_about_geometry(stack(voxel_size=stated), size, None)
    assert (doubt.fact, doubt.remedy.settings) == (f"{STATED} {fact}", settings)
    assert estimate.call_args.args[1] == size[0] / min(size[1:])


@pytest.mark.parametrize("source", [stack(1), stack(evenly_spaced=False)])
def test_stack_without_one_spacing_is_not_doubted(estimate, source):
    assert doubt_about_geometry(source, (4, 4, 4), "sbf-sem") is None


@pytest.mark.parametrize(
    ("instrument", "z", "is_doubted"),
    [("sbf-sem", 4, True), ("serial-sections", 4, True), ("sbf-sem", 8, False), ("fib-sem", 4, False)],
)
def test_knife_cuts_no_slices_as_thin_as_a_pixel(estimate, instrument, z, is_doubted):
    settings = {"voxel_size": {"z": "SPACING", "y": 4, "x": 4}, "factor": None}
    doubt = doubt_about_geometry(stack(), (z, 4, 4), instrument, reads_images=False)
    assert (doubt and doubt.remedy.settings) == (settings if is_doubted else None)


@pytest.mark.parametrize(
    ("instrument", "axes", "is_doubted"),
    [("fib-sem", "zyx", True), (None, "zyx", False), ("fib-sem", "", False)],
)
def test_time_points_are_doubted_if_an_instrument_for_volumes_is_named(instrument, axes, is_doubted):
    doubt = doubt_about_geometry(stack(frames=True, stored_axes=axes), (4, 4, 4), instrument)
    assert bool(doubt) == is_doubted
    if doubt:
        assert doubt.message().endswith("filled; set `axes: zyx` if they are the slices of a volume")


def test_resliced_stack_is_told_to_exchange_its_axes_and_its_voxel_size():
    doubt = doubt_about_geometry(stack(stored_axes="zyx"), (4, 40, 4), None)
    assert doubt.fact == "a: it seems to be resliced, so that its gaps are only interpolated"
    size = {"z": 40, "y": 4, "x": 4}
    assert doubt.remedy.settings == {"axes": "yzx", "voxel_size": size, "factor": None, "square_pixels": None}


def test_doubt_about_a_dataset_is_repeated_in_the_log_of_the_workflow(estimate, caplog):
    source = stack(voxel_size=(8, 5, 4))
    warn_of_geometry(Dataset(source="a.tif", images=True), lambda: source)
    assert not caplog.records
    warn_of_geometry(Dataset(source="a.tif"), lambda: source)
    (record,) = caplog.records
    assert record.getMessage().startswith(f"{STATED} 8 nm apart, but the images suggest about 24 nm; ")
    assert REPEAT_IN_WORKFLOW_LOG.items() <= vars(record).items()
