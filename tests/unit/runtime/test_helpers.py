"""A helper process that dies or hangs gets a warning, and keeps its job waiting no longer."""

import os
import signal
from contextlib import closing
from functools import partial
from operator import methodcaller

import pytest

from emdiffuse.runtime import helpers


def test_helper_that_finishes_reports_its_progress_and_gets_no_warning(caplog):
    reports = []
    with closing(helpers.HelperProcess(methodcaller("__call__", 0.25), reports.append)) as helper:
        helper.wait()
    assert (reports, helper.reported) == ([0.25], 0.25) and not caplog.messages


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "warning"), [(signal.SIGKILL, "killed"), (signal.SIGSTOP, "not advanced")]
)
def test_helper_that_never_reads_its_work_blocks_nothing(monkeypatch, caplog, number, warning):
    monkeypatch.setattr(helpers, "SHUTDOWN_SECONDS", 0.5)
    monkeypatch.setattr(helpers, "MAX_SILENCE_SECONDS", 0.5 if number == signal.SIGSTOP else 600)
    more_than_a_pipe_holds = partial(print, bytes(2**22))
    with closing(helpers.HelperProcess(more_than_a_pipe_holds, float)) as helper:
        os.kill(helper._process.pid, number)
        helper.wait()
    (message,) = caplog.messages
    assert warning in message and helper._process.exitcode == -signal.SIGKILL


def test_failure_of_a_helper_is_one_warning_for_the_job(caplog):
    with closing(helpers.HelperProcess(methodcaller("no_such_step"), float)) as helper:
        helper.wait()
    (message,) = caplog.messages
    assert "no_such_step" in message and helper.reported == 0
