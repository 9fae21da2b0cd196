"""The stages of a live view, whose threads are run one by one."""

import logging
import threading
from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import WorkCancelled
from emdiffuse.viewing import live as module
from emdiffuse.viewing.live import LiveView, ViewRegion, close_all_views

MEASURED = np.arange(3 * 4 * 6, dtype=np.uint8).reshape(3, 4, 6)
ROW = np.s_[4:5, 5:6, 2:11]
"""A box that crosses three parts."""


def filled(box, value):
    return np.full([side.stop - side.start for side in box], value)


@pytest.fixture
def threads(monkeypatch):
    """The work of the threads that have been started, and have not run yet."""
    started = []

    def thread(target, args, daemon):
        assert daemon, "or else it would keep the program from ending"
        return Mock(start=lambda: started.append(lambda: target(*args)))

    def condition():
        condition = threading.Condition()
        condition.wait_for, condition.notify_all = Mock(), Mock()
        return condition

    monkeypatch.setattr(module, "threading", Mock(Thread=thread, Condition=condition))
    monkeypatch.setattr(module, "time", Mock())
    monkeypatch.setattr(module, "thread_count", lambda most: most // 2)
    monkeypatch.setattr(module, "PART_SIDE", 4)
    monkeypatch.setattr(module, "_OPEN_VIEWS", set())
    return started


@pytest.fixture
def volume():
    """A restoration that doubles the pixels; its previews are 100 and its results 200."""
    volume = Mock()
    volume.plan.configure_mock(shape=(6, 8, 12), scale=2)
    volume.plan.grid.z = Mock(factor=2.5, nearest=lambda z: round(z / 2.5))
    volume.source.header.array = MEASURED
    volume.missing.return_value = [np.s_[0:1, 0:1, 0:1]]
    volume.preview.side_effect = lambda output, box: filled(box, 100)
    volume.read.side_effect = lambda output, box, on_progress: filled(box, 200)
    return volume


def run_all(threads):
    while threads:
        threads.pop(0)()


def is_awaited(live):
    """Return whether the condition of the latest wait is still unmet."""
    return not live._condition.wait_for.call_args.args[0]()


def test_view_shows_measured_voxels_then_a_preview_then_the_result(threads, volume):
    live = LiveView(volume)
    assert live.request(ROW, 7).tolist() == [[[61, 61, 62, 62, 63, 63, 64, 64, 65]]]
    assert is_awaited(live) and live._condition.wait_for.call_args.args[1] == 7
    threads.pop(0)()
    assert not is_awaited(live)
    assert (live.request(ROW, 0) == 100).all() and live.status() == "Restoring what you see: 3 parts left"
    assert len(threads) == 3, "one redraws, and two restore"
    run_all(threads)
    assert (live.request(ROW, 0) == 200).all() and live.status() == "What you see is restored."
    assert live._condition.notify_all.call_count == 6 + 5, "after each result, and as each thread ends"


def test_parts_are_as_deep_as_a_gap_unless_a_plane_is_viewed(threads, volume):
    live = LiveView(volume)
    assert list(live._split(np.s_[2:4, 5:6, 1:3]).values()) == [np.s_[0:3, 5:6, 0:4], np.s_[3:6, 5:6, 0:4]]
    assert live.request(np.s_[1:5, 7:8, 3:4], 0).ravel().tolist() == [19, 43, 43, 67]


def test_parts_nearest_to_the_centre_come_first(threads, volume):
    live = LiveView(volume)
    assert live.centre() == [3, 4, 6]
    assert ViewRegion(np.s_[0:1, 2:4, 4:10]).distance_to((0, 3)) == 5
    live.centre = lambda: (5, 11)
    live.request(ROW, 0)
    run_all(threads)
    assert [call.args[1][2].start for call in volume.read.call_args_list] == [8, 4, 0]


def test_part_is_computed_by_one_thread_only(threads, volume):
    def read(output, box, on_progress):
        live._compute_parts(False)  # another thread looks for work meanwhile
        return filled(box, 200)

    volume.read.side_effect = read
    (live := LiveView(volume)).request(ROW, 0)
    run_all(threads)
    assert volume.read.call_count == 3


def test_cached_part_needs_no_preview_and_other_outputs_begin_as_zeros(threads, volume):
    volume.missing.return_value = []
    live = LiveView(volume, "uncertainty")
    first = live.request(ROW, 0)
    assert first.dtype == np.float32 and not first.any()
    run_all(threads)
    assert not volume.preview.called and (live.request(ROW, 0) == 200).all()


def test_view_is_redrawn_after_each_change_and_closed_when_its_threads_end(threads, volume):
    volume.missing.return_value = []
    live = LiveView(volume)
    live.on_change = Mock()
    live.request(ROW, 0)
    threads.pop()()
    assert (live.on_change.call_count, module.time.sleep.call_count) == (1, 2)
    run_all(threads)
    assert live.on_change.call_count == 2

    live.request(np.s_[0:1, 0:1, 0:1], 0)
    close_all_views()
    assert is_awaited(live)
    run_all(threads)
    assert not is_awaited(live) and volume.read.call_count == 3


def test_work_is_cancelled_unless_it_serves_a_visible_part(threads, volume):
    live = LiveView(volume)
    live.request(ROW, 0)
    live.retain([np.s_[4:5, 5:6, 0:8]])
    live._cancel_if_hidden([np.s_[0:1, 0:1, 0:1], np.s_[4:5, 5:6, 7:8]], 1)
    with pytest.raises(WorkCancelled):
        live._cancel_if_hidden([np.s_[4:5, 5:6, 8:9]], 1)
    volume.read.side_effect = lambda output, box, on_progress: on_progress(1)
    assert live._compute(ViewRegion(np.s_[0:1, 0:4, 0:4], "preview"), preview=False) == ("preview", False)


@pytest.mark.parametrize(
    ("error", "status"),
    [(DataError("it is gone"), "it is gone"), (KeyError(1), "internal error: KeyError(1)")],
)
def test_failed_part_shows_the_measured_voxels_and_the_reason(threads, volume, caplog, error, status):
    caplog.set_level(logging.DEBUG, "emdiffuse")
    volume.read.side_effect = [error] * 3
    live = LiveView(volume)
    measured = live.request(ROW, 0)
    run_all(threads)
    assert live.status() == status and (live.request(ROW, 0) == measured).all()
    assert caplog.records[0].exc_info[1] is error
