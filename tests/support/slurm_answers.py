"""Stand in for the answers of SLURM's commands, within the process of a test."""

import subprocess

from emdiffuse.runtime.slurm import commands


def answer(monkeypatch, answers: dict) -> list[str]:
    """Let each command print the answer whose key it contains, or else fail; return the list of calls.

    An answer may be a function of the command line, which returns the exit code and the standard error.
    """
    calls = []

    def run(*command, **_):
        line = " ".join(command)
        calls.append(line)
        text = next((text for words, text in answers.items() if words in line), None)
        if callable(text):
            code, error = text(line)
            return subprocess.CompletedProcess(command, code, "", error)
        return subprocess.CompletedProcess(command, int(text is None), text or "", "")

    monkeypatch.setattr(commands, "run", run)
    return calls
