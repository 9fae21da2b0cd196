"""The fractions, times and status files that progress reports, by a clock that the test sets."""

import io
import logging
from contextlib import redirect_stderr
from logging.handlers import BufferingHandler
from math import inf
from types import SimpleNamespace

import pytest

from emdiffuse.runtime import progress as module
from emdiffuse.runtime import status
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import Progress, logger, observe_progress, preserve_logger, setup_logging
from emdiffuse.runtime.status import Status


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    time = SimpleNamespace(now=1000, monotonic=lambda: time.now)
    monkeypatch.setattr(module, "time", time)
    monkeypatch.delenv(status.SNAPSHOT_VARIABLE, raising=False)
    with preserve_logger():
        yield time


@pytest.fixture
def terminal():
    """A stream that passes for a terminal."""
    stream = io.StringIO()
    stream.isatty = lambda: True
    return stream


def reports(clock, steps, *arguments, **options):
    """Return the fraction and the seconds left after each step, which is a time and a number of items."""
    seen = []
    with observe_progress(lambda label, *report: seen.append(report)):
        work = Progress(*arguments, **options)
    for seconds, items in steps:
        clock.now = 1000 + seconds
        work.advance(items)
    return seen


def test_time_left_follows_from_the_rate_after_the_first_item(clock):
    steps = [(4, 1), (7, 1), (8, 1), (16, 2), (20, 3)]
    expected = [(0.3, inf), (0.4, inf), (0.5, 10), (0.7, 9), (1, 0)]
    assert reports(clock, steps, 10, "work", "item", done=2) == expected


def test_time_limit_counts_where_it_is_ahead_of_the_items(clock):
    steps = [(1, 2), (50, 1), (120, 1), (130, 6)]
    assert reports(clock, steps, 10, "work", "item", seconds=100) == [(0.2, 99), (0.5, 50), (1, 0), (1, 0)]


def test_rounding_does_not_keep_work_from_finishing(clock):
    fractions = [reports(clock, [(1, 1000 - rest)], 1000, "work", "item")[0][0] for rest in (1e-4, 1e-2)]
    assert fractions == [1, pytest.approx(0.99999, abs=1e-9)]


def test_line_is_due_every_ten_seconds_and_once_at_the_end(clock, tmp_path):
    handler = BufferingHandler(capacity=99)
    handler.setLevel(logging.INFO)
    logger.handlers[:] = [handler]
    reports(clock, [(5, 1), (11, 1), (19, 1), (20, 1), (40, 1)], 4, "work", "item", note=tmp_path / "note")
    assert [(record.getMessage(), record.share, record.status) for record in handler.buffer] == [
        ("work: 2 of 4 items, 12 s left", 0.5, Status("work", 0.5, 12)),  # the second item took 6 s
        ("work: 4 of 4 items, done", 1, Status("work", 1)),
    ]
    assert Status.read(tmp_path / "note") == Status("work", 1)


def test_bar_appears_after_a_moment_and_replaces_the_lines(clock, terminal):
    with redirect_stderr(terminal):
        setup_logging()
        for seconds in module.progress([0.1, 20, 30, 40], 4, "work", "item"):
            assert ("50 %" in terminal.getvalue()) == (seconds > 20)
            clock.now = 1000 + seconds
    assert "25 %" not in terminal.getvalue() and "of 4 items" not in terminal.getvalue()


def test_bar_of_failed_work_is_not_completed(clock, terminal):
    with redirect_stderr(terminal):
        work = Progress(4, "work", "item")
        clock.now += 60
        with pytest.raises(LookupError), work.bar:
            work.advance()
            raise LookupError
    assert "25 %" in terminal.getvalue() and "100 %" not in terminal.getvalue()


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "1 s"),
        (89, "89 s"),
        (90, "2 min"),
        (5399, "90 min"),
        (5400, "1.5 h"),
        (172_799, "48.0 h"),
        (172_800, "2.0 days"),
    ],
)
def test_duration_has_a_suitable_unit(seconds, text):
    assert module.format_duration(seconds) == text


@pytest.mark.parametrize("in_workflow", [False, True])
def test_job_of_a_workflow_keeps_its_status_and_warnings_beside_its_log(in_workflow, tmp_path, monkeypatch):
    if in_workflow:
        monkeypatch.setenv(status.SNAPSHOT_VARIABLE, "snapshot")
    monkeypatch.setenv("SLURMD_NODENAME", "node7")
    log = tmp_path / "a.log"
    status.earlier_log(log).write_text("first attempt\n")
    old = Status("old")
    old.write(status.status_file(log))

    def latest():
        return Status.read(status.status_file(log))

    setup_logging(log)
    seen = [latest()]
    logger.info("a step", extra={"status": Status("work", 0.5)})
    logger.warning("routine")
    logger.warning("take care \udcff", extra=status.REPEAT_IN_WORKFLOW_LOG)
    seen.append(latest())
    logger.error("torn")
    assert [*seen, latest()] == (
        [Status(), Status("work", 0.5), Status(error="torn")] if in_workflow else [old] * 3
    )
    assert status.messages_file(log).exists() == in_workflow
    assert log.read_text().startswith("first attempt\n") and "on node node7" in log.read_text()
    assert "take care \\udcff" in log.read_text()


def test_logging_of_a_calling_program_comes_back(tmp_path):
    own = logging.NullHandler()
    logger.handlers[:] = [own]
    logger.setLevel(logging.ERROR)
    logger.propagate = True
    with preserve_logger():
        setup_logging(tmp_path / "logs/job/a.log")
        _, file = logger.handlers
        assert (logger.level, logger.propagate) == (logging.INFO, False)
    assert (logger.handlers, logger.level, logger.propagate, file.stream) == (
        [own],
        logging.ERROR,
        True,
        None,
    )


def test_console_returns_to_standard_error_once_its_stream_is_closed(capsys):
    stream = io.StringIO()
    with redirect_stderr(stream):
        setup_logging()
    logger.warning("first")
    stream.close()
    with module.silence_logging():
        logger.warning("hidden")
    logger.warning("second")
    (printed,) = capsys.readouterr().err.splitlines()
    assert printed.endswith("second")


def test_job_of_a_brief_run_prints_only_warnings_and_announcements_and_logs_everything(
    tmp_path, monkeypatch, capsys
):
    monkeypatch.setenv(status.BRIEF_VARIABLE, "1")
    setup_logging(tmp_path / "a.log")
    Progress(1, "reading", "slice").advance()
    logger.warning("take care")
    announce("the earlier one is kept")
    warning, announcement = capsys.readouterr().err.splitlines()
    assert "take care" in warning and "kept" in announcement
    assert "reading" in (tmp_path / "a.log").read_text()
