"""The handlers of signals, called directly, so that the process of the tests gets no signal."""

import signal
import sys
import threading
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from emdiffuse.runtime import interruption

TERM = signal.SIGTERM


@pytest.fixture(autouse=True)
def handlers(monkeypatch):
    installed = {TERM: "earlier"}

    def install(number, handler):
        previous = installed.get(number)
        installed[number] = handler
        return previous

    names = {name: getattr(signal, name) for name in ("SIGTERM", "SIG_IGN", "SIG_DFL")}
    monkeypatch.setattr(interruption, "signal", SimpleNamespace(signal=install, **names))
    monkeypatch.setattr(interruption, "_IS_REPEATING_SIGTERM", threading.Event())
    monkeypatch.setattr(sys, "unraisablehook", sys.unraisablehook)
    return installed


@pytest.fixture
def calls(monkeypatch, handlers):
    """The calls that follow the first SIGTERM of a command."""
    recorded = Mock()
    monkeypatch.setattr(interruption, "_thread", recorded)
    monkeypatch.setattr(interruption, "time", recorded)
    monkeypatch.setattr(interruption, "requeue_if_preempted", lambda: recorded.requeue(handlers[TERM]))
    interruption.exit_on_sigterm()
    with pytest.raises(SystemExit, match=r"^143$"):
        handlers[TERM](TERM, None)
    return recorded


def test_first_signal_is_recorded_and_the_next_of_its_kind_acts(handlers):
    with interruption.catch_signals(TERM, signal.SIGINT) as stop:
        handlers[TERM](TERM)
        handlers[signal.SIGINT](signal.SIGINT)
        assert (stop.number, handlers[TERM]) == (TERM, signal.SIG_DFL)
    assert handlers[TERM] == "earlier"


def test_interruption_has_the_exit_code_of_a_shell():
    error = interruption.Interrupted(2, "saved")
    assert (str(error), error.exit_code) == ("saved", 130)


def test_sigterm_requeues_undisturbed_and_is_then_repeated(calls):
    calls.requeue.assert_called_once_with(signal.SIG_IGN)
    repeat, _ = calls.start_new_thread.call_args.args
    calls.sleep.side_effect = [None, None, LookupError]
    calls.interrupt_main.side_effect = [None, None]
    with pytest.raises(LookupError):
        repeat()
    assert calls.interrupt_main.mock_calls == [call(TERM)] * 2


def test_repeated_signal_exits_unless_an_exit_is_under_way(calls, handlers):
    with pytest.raises(SystemExit, match=r"^143$"):
        handlers[TERM](TERM, None)
    while_cleaning_up = OSError()
    while_cleaning_up.__context__ = SystemExit()
    try:
        raise while_cleaning_up
    except OSError:
        handlers[TERM](TERM, None)
    assert calls.requeue.call_count == 1


def test_orderly_end_ignores_the_repeated_signal(calls, handlers):
    interruption.accept_sigterm()
    assert handlers[TERM] == signal.SIG_IGN


def test_discarded_exits_are_not_printed(calls, monkeypatch):
    printed = []
    monkeypatch.setattr(sys, "__unraisablehook__", lambda error: printed.append(error.exc_type))
    for kind in (SystemExit, ValueError):
        sys.unraisablehook(SimpleNamespace(exc_type=kind))
    assert printed == [ValueError]
