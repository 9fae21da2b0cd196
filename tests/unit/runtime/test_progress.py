"""Progress lines: work done, total, and remaining time."""

import io
import logging

import pytest

from emdiffuse.core.process import after_each_evaluation, report_evaluation
from emdiffuse.runtime import progress as progress_module
from emdiffuse.runtime.progress import Progress, format_clock, logger, progress, report_error, setup_logging


@pytest.fixture
def clock_of_steps(monkeypatch):
    """A clock that advances 5 seconds at each reading."""
    ticks = iter(range(0, 10**6, 5))
    monkeypatch.setattr(progress_module.time, "monotonic", lambda: float(next(ticks)))


def lines(path):
    return [line.split(" INFO ")[1] for line in path.read_text().splitlines() if " INFO " in line]


@pytest.fixture
def log(tmp_path):
    setup_logging(tmp_path / "a.log")
    yield tmp_path / "a.log"
    for handler in logger.handlers:
        handler.close()
    logger.handlers.clear()
    logger.propagate = True
    logger.setLevel(logging.NOTSET)


def test_progress_is_logged_as_lines(log, clock_of_steps):
    assert list(progress("abcd", 6, "restoring", "block", done=2)) == list("abcd")
    first, *rest = lines(log)
    assert "on node" in first
    assert rest == [
        "restoring: 4 of 6 blocks, 10 s left",
        "restoring: 6 of 6 blocks, done",
    ]


def test_slow_start_does_not_enter_the_estimate(log, monkeypatch):
    clock = iter([0, 11, 30, 31, 41])
    monkeypatch.setattr(progress_module.time, "monotonic", lambda: next(clock))
    work = Progress(22, "restoring", "tile")
    for tiles in (0, 1, 1, 10):
        work.advance(tiles)
    assert [line.rpartition(", ")[2] for line in lines(log)[1:]] == [
        *["estimating the time"] * 2,
        "10 s left",
    ]


def test_progress_advances_within_a_long_item(log, clock_of_steps):
    """As for one image with several samples: each network evaluation is a part of it."""
    for total, some in ((1, "50%"), (8, "6%")):
        work = Progress(total, "restoring", "block")
        for _ in range(2):
            work.advance(0.25)
        assert lines(log)[-1].startswith(f"restoring: {some}, ")


def test_every_evaluation_of_a_network_is_reported():
    count = []
    with after_each_evaluation(lambda: count.append(1)):
        report_evaluation()
    report_evaluation()
    assert len(count) == 1


def test_remaining_time_never_exceeds_the_limit(log, clock_of_steps):
    work = progress(range(10**6), 10**6, "training", "step", seconds=60)
    for _ in range(3):
        next(work)
    assert lines(log)[-1] == "training: 17%, 50 s left"


def test_message_appears_above_a_bar_which_ends_at_100_percent(monkeypatch, clock_of_steps):
    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr("sys.stderr", terminal)
    with progress_module.preserve_logger():
        setup_logging()
        for _ in progress("abc", 3, "restoring", "block"):
            logger.info("a message")
        logger.info("a message")
    shown = terminal.getvalue().splitlines()
    messages = [line for line in shown if "a message" in line]
    assert len(messages) == 4 and not any("|" in line for line in messages)
    assert "100 %" in [line for line in shown if "|" in line][-1]


def test_clock_formats_minutes_and_hours():
    assert [format_clock(s) for s in (0, 59.6, 61, 3661)] == ["0:00", "1:00", "1:01", "1:01:01"]


def test_error_is_printed_once_and_logged(log, capsys):
    report_error(ValueError("a.tif: torn"))
    assert capsys.readouterr().err.splitlines()[-1] == "error: a.tif: torn"
    assert log.read_text().endswith("ERROR a.tif: torn\n")
