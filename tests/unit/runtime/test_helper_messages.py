"""Both ends of the pipe between a job and its helper, without starting a process."""

import logging
import multiprocessing
import pickle
import signal
import threading
from operator import methodcaller
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from emdiffuse.runtime import helpers
from emdiffuse.runtime.progress import logger, preserve_logger


@pytest.fixture
def started(monkeypatch):
    """A helper whose process is a stand-in, the end of the pipe that it would have, and its reports."""
    parent_end, child_end = multiprocessing.Pipe()
    context = Mock(**{"Pipe.return_value": (parent_end, threading.Lock())})
    monkeypatch.setattr(helpers.multiprocessing, "get_context", {"spawn": context}.get)
    reports = []
    helper = helpers.HelperProcess(abs, reports.append)
    with child_end:
        assert child_end.poll(10) and pickle.loads(child_end.recv_bytes()) is abs
        assert context.Process.call_args.kwargs.keys() == {"target", "args"} and helper._listener.daemon
        yield SimpleNamespace(helper=helper, pipe=child_end, reports=reports, process=context.Process())
    helper._is_closing = True
    helper._listener.join()


def takeovers(caplog):
    return [record.getMessage() for record in caplog.records if getattr(record, "for_the_run", False)]


def test_progress_and_warnings_reach_the_job(started, caplog):
    record = logging.makeLogRecord({"msg": "from the helper", "levelno": logging.WARNING})
    for message in (2, record, 0.5, None):
        started.pipe.send(message)
    started.helper.wait()
    assert (started.reports, started.helper.reported, caplog.messages) == ([2, 0.5], 2.5, ["from the helper"])


@pytest.mark.parametrize("is_closed", [False, True])
def test_broken_pipe_is_reported_unless_the_job_ended_the_helper(started, is_closed, caplog):
    if is_closed:
        started.helper.close()
    started.pipe.close()
    started.helper.wait()
    warning = "an extra process was killed or has crashed, so the job does its work"
    assert takeovers(caplog) == ([] if is_closed else [warning])


def test_silent_helper_is_asked_to_stop_and_then_killed(started, caplog):
    started.helper._last_report -= 61
    started.helper.wait()
    assert started.process.mock_calls == [
        call.start(),
        call.terminate(),
        call.join(20),
        call.kill(),
        call.join(20),
    ]
    assert takeovers(caplog) == ["an extra process has not advanced for 60 s, so the job does its work"]


def fail(report):
    raise ValueError("first line\nsecond line")


@pytest.fixture
def run_helper(monkeypatch):
    """Return a function that does work as a helper would, and returns its messages and its setup."""
    setup = Mock()
    monkeypatch.setattr(helpers, "keep_freed_memory", setup.keep_freed_memory)
    monkeypatch.setattr(helpers, "threading", SimpleNamespace(Lock=threading.Lock, Thread=setup.Thread))
    monkeypatch.setattr(helpers.signal, "signal", setup.signal)

    def run(work):
        sent = []
        with preserve_logger():
            logger.setLevel(logging.INFO)
            helpers._run_helper(SimpleNamespace(send=sent.append, recv_bytes=lambda: pickle.dumps(work)))
        return sent, setup.mock_calls

    return run


def test_helper_reports_its_progress_and_its_end(run_helper):
    sent, setup = run_helper(methodcaller("__call__", 3))
    assert sent == [3, None]
    assert setup == [
        call.Thread(target=helpers._end_with_parent, daemon=True),
        call.Thread().start(),
        call.signal(signal.SIGINT, signal.SIG_IGN),
        call.signal(signal.SIGTERM, helpers._exit_on_signal),
        call.keep_freed_memory(),
    ]


def test_failure_of_a_helper_is_one_line_for_the_job(run_helper):
    (record, end), _ = run_helper(fail)
    assert record.getMessage() == "an extra process stopped, so the job does its work: first line"
    assert record.for_the_run and end is None


def test_helper_ends_with_its_parent(monkeypatch):
    calls = Mock()
    monkeypatch.setattr(helpers.multiprocessing, "parent_process", lambda: calls)
    monkeypatch.setattr(helpers, "os", calls)
    helpers._end_with_parent()
    assert calls.method_calls == [call.join(), call._exit(1)]


def test_helper_exits_only_once_on_a_signal(monkeypatch):
    handlers = {}
    monkeypatch.setattr(helpers.signal, "signal", handlers.__setitem__)
    with pytest.raises(SystemExit, match="143"):
        helpers._exit_on_signal(signal.SIGTERM, None)
    assert handlers == {signal.SIGTERM: signal.SIG_IGN}
