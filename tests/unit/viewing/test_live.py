"""A live view shows the measured voxels at once, and then what the restoration computes."""

import threading

import numpy as np
import pytest
import simulated

import emdiffuse
from emdiffuse.runtime.errors import DataError
from emdiffuse.viewing.live import LiveView

MEASURED = simulated.tissue()[:9:3, :32, :40]
SIDE_VIEW = np.s_[0:7, 5:6, 2:30]
NEAREST = MEASURED[[0, 0, 1, 1, 1, 2, 2], 5:6, 2:30]
"""The measured slices lie at z = 0, 3 and 6."""


@pytest.fixture
def restored(monkeypatch):
    monkeypatch.setattr("emdiffuse.viewing.live.REDRAW_SECONDS", 0.01)
    return emdiffuse.restore(MEASURED, "linear", factor=3)


def final_values(live, box):
    """Request a box, and again once the view has announced that nothing is left to restore."""
    is_done = threading.Event()
    live.on_change = lambda: "left" in live.status() or is_done.set()
    live.request(box, 0)
    assert is_done.wait(60)
    values = live.request(box, 0)
    live.close()
    return values


def test_view_ends_with_the_restored_voxels(restored):
    np.testing.assert_array_equal(final_values(LiveView(restored.volume), SIDE_VIEW), restored[SIDE_VIEW])


def test_view_begins_with_the_nearest_measured_voxels(restored):
    live = LiveView(restored.volume)
    may_begin = threading.Event()
    live.centre = lambda: may_begin.wait(60) and (0, 0)  # the threads ask this before they compute
    np.testing.assert_array_equal(live.request(SIDE_VIEW, 0), NEAREST)
    assert "3 parts left" in live.status()
    may_begin.set()
    live.close()


def test_failed_part_shows_the_measured_voxels_and_the_reason(restored, monkeypatch):
    def lose_the_file(*_):
        raise DataError("it is gone")

    monkeypatch.setattr(restored.volume, "read", lose_the_file)
    live = LiveView(restored.volume)
    np.testing.assert_array_equal(final_values(live, SIDE_VIEW), NEAREST)
    assert live.status() == "it is gone"
