"""Fixtures of the tests on Windows: `make test-windows` under Wine, or `pytest tests/windows` natively."""

import errno
import os
import sys

import pytest

collect_ignore_glob = [] if sys.platform == "win32" else ["test_*.py"]


def enforce_windows_rules(event, arguments):
    """Refuse what Windows refuses but Wine allows: long paths, and renaming a folder with an open file."""
    if event in ("open", "os.mkdir") and isinstance(arguments[0], str | os.PathLike):
        longest = 259 if event == "open" else 247
        if len(os.path.abspath(arguments[0])) > longest:  # noqa: PTH100
            raise FileNotFoundError(errno.ENOENT, "The path is too long", os.fspath(arguments[0]), 3)
    elif event == "os.rename":
        import _winapi

        for folder, _, names in os.walk(arguments[0]):
            for name in names:  # opening a file without sharing it fails if it is open
                path = os.path.join(folder, name)  # noqa: PTH118
                _winapi.CloseHandle(_winapi.CreateFile(path, _winapi.GENERIC_READ, 0, 0, 3, 0, 0))


if sys.platform == "win32":
    sys.addaudithook(enforce_windows_rules)


def pytest_terminal_summary(terminalreporter):
    """Repeat the error messages of failed tests, since an exit code does not explain itself."""
    for report in terminalreporter.stats.get("failed", ()):
        for line in report.capstderr.splitlines():
            if line.startswith("error: "):
                terminalreporter.write_line(f"{report.head_line}: {line}")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The working directory, with the inputs of `exchange` and a name outside any single code page."""
    from exchange import write_inputs

    path = tmp_path / "Präparat 試料"
    write_inputs(path)
    monkeypatch.chdir(path)
    return path
