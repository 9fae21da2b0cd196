"""The first signal asks for an orderly end, and SIGTERM ends a command wherever it arrives."""

import signal
import subprocess
import sys

import pytest

from emdiffuse.runtime.interruption import Interrupted, catch_signals


def test_first_signal_is_recorded_and_the_next_of_its_kind_would_act():
    earlier = signal.getsignal(signal.SIGUSR1)
    with catch_signals(signal.SIGUSR1, signal.SIGUSR2) as stop:
        signal.raise_signal(signal.SIGUSR1)
        signal.raise_signal(signal.SIGUSR2)
        assert (stop.number, signal.getsignal(signal.SIGUSR1)) == (signal.SIGUSR1, signal.SIG_DFL)
    assert signal.getsignal(signal.SIGUSR1) == earlier


def test_interruption_has_the_exit_code_of_a_shell():
    assert Interrupted(signal.SIGINT, "saved").exit_code == 128 + signal.SIGINT


PROGRAM = """
import signal, sys, time
from emdiffuse.cli.app import app, main

class Finalised:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)

def finaliser():
    Finalised()

def bare_except():
    try:
        signal.raise_signal(signal.SIGTERM)
    except:
        pass

@app.command()
def work(where: str):
    try:
        globals()[where]()
        for _ in range(2000):
            time.sleep(0.01)
    finally:
        signal.raise_signal(signal.SIGTERM)
        print("cleaned up")

main()
"""


@pytest.mark.parametrize("where", ["finaliser", pytest.param("bare_except", marks=pytest.mark.exhaustive)])
def test_sigterm_is_not_lost_where_exceptions_are_discarded(where):
    done = subprocess.run([sys.executable, "-c", PROGRAM, "work", where], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (128 + signal.SIGTERM, "cleaned up\n")
    assert "SIGTERM" in done.stderr and len(done.stderr.splitlines()) == 1
