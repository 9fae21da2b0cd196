"""A stated geometry is doubted if the instrument, the axes or the images speak against it."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Dataset
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.geometry import doubt_about_geometry, warn_of_geometry
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE

VOLUME = gaussian_filter(np.random.default_rng(0).standard_normal((13, 100, 120), np.float32), 3, mode="wrap")


def stack(depth=3, **attributes):
    """Return slices of isotropic tissue that are 3 pixels apart."""
    source = ArraySource(VOLUME[::3][:depth], "a")
    vars(source).update(attributes)
    return source


@pytest.mark.parametrize(
    ("stated", "size", "settings"),
    [
        (
            (4, None, None),
            (4, 5, 4),
            {"voxel_size": {"z": 12, "y": 5, "x": 4}, "factor": None, "override": True},
        ),
        ((None, 4, 4), (4, 4, 5), {"voxel_size": {"z": 12, "y": 4, "x": 5}, "factor": None}),
        (None, (UNKNOWN_PIXEL_SIZE,) * 3, {"factor": 3, "voxel_size": None}),
    ],
)
def test_spacing_that_the_images_contradict_is_corrected(stated, size, settings):
    assert doubt_about_geometry(stack(voxel_size=stated), size, None).remedy.settings == settings


def test_true_spacing_is_not_doubted():
    assert doubt_about_geometry(stack(), (12, 4, 4), None) is None


@pytest.mark.parametrize("spacing", [2, 4, 5])
def test_slices_that_are_much_alike_get_no_advice_to_state_cubic_voxels_again(spacing):
    resampled = ArraySource(np.linspace(VOLUME[0], VOLUME[1], 9, dtype=np.float32), "a")
    assert doubt_about_geometry(resampled, (spacing, 4, 4), "fib-sem") is None
    assert doubt_about_geometry(resampled, (20, 4, 4), "fib-sem").remedy.settings["voxel_size"]["z"] == 4


@pytest.mark.parametrize("source", [stack(1), stack(evenly_spaced=False)])
def test_stack_without_one_spacing_is_not_doubted(source):
    assert doubt_about_geometry(source, (4, 4, 4), "sbf-sem") is None


@pytest.mark.parametrize(
    ("instrument", "z", "is_doubted"),
    [("sbf-sem", 4, True), ("serial-sections", 4, True), ("sbf-sem", 8, False), ("fib-sem", 4, False)],
)
def test_knife_cuts_no_slices_as_thin_as_a_pixel(instrument, z, is_doubted):
    assert bool(doubt_about_geometry(stack(), (z, 4, 4), instrument, reads_images=False)) == is_doubted


@pytest.mark.parametrize(
    ("instrument", "axes", "is_doubted"),
    [("fib-sem", "zyx", True), (None, "zyx", False), ("fib-sem", "", False)],
)
def test_time_points_are_doubted_if_an_instrument_for_volumes_is_named(instrument, axes, is_doubted):
    doubt = doubt_about_geometry(
        stack(frames=True, stored_axes=axes), (4, 4, 4), instrument, reads_images=False
    )
    assert bool(doubt) == is_doubted
    if doubt:
        assert "`axes: zyx`" in doubt.message()


def test_resliced_stack_is_told_to_exchange_its_axes_and_its_voxel_size():
    doubt = doubt_about_geometry(stack(stored_axes="zyx"), (4, 40, 4), None)
    size = {"z": 40, "y": 4, "x": 4}
    assert doubt.remedy.settings == {"axes": "yzx", "voxel_size": size, "factor": None, "square_pixels": None}


def test_doubt_about_a_dataset_is_repeated_in_the_log_of_the_workflow(caplog):
    source = stack(voxel_size=(4, 5, 4))
    warn_of_geometry(Dataset(source="a.tif", images=True), lambda: source)
    assert not caplog.records
    warn_of_geometry(Dataset(source="a.tif"), lambda: source)
    (record,) = caplog.records
    assert "about 12 nm" in record.getMessage()
    assert REPEAT_IN_WORKFLOW_LOG.items() <= vars(record).items()
