"""A helper process that dies or hangs gets a warning, and keeps its job waiting no longer."""

import os
import signal
from contextlib import closing
from functools import partial
from operator import methodcaller

import pytest

from emdiffuse.runtime import helpers

REPORT_ONE = methodcaller("__call__", 1)


@pytest.mark.slow
def test_helper_that_finishes_gets_no_warning(caplog):
    with closing(helpers.HelperProcess(REPORT_ONE, float)) as helper:
        helper.wait()
    assert helper.reported == 1 and not caplog.messages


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
