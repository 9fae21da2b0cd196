"""A command or a function leaves nothing behind in the process that called it."""

import contextlib
import gc
import io
import logging
import sys
from pathlib import Path

import numpy as np
import psutil
import pytest
import tifffile

import emdiffuse
from emdiffuse.cli import main
from emdiffuse.runtime.progress import logger, preserve_logger, setup_logging


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run commands as the script does, without garbage collection and without its changes to the process."""
    application = sys.modules["emdiffuse.cli.app"]
    for name in ("exit_on_sigterm", "accept_sigterm"):
        monkeypatch.setattr(application, name, lambda: None)
    monkeypatch.setattr(gc, "set_threshold", lambda threshold: None)
    monkeypatch.setattr("threading.excepthook", application.threading.excepthook)
    monkeypatch.chdir(tmp_path)

    def run(command):
        monkeypatch.setattr(sys, "argv", ["emdiffuse", *command.split()])
        with pytest.raises(SystemExit) as end:
            main()
        assert not end.value.code

    gc.disable()
    yield run
    gc.enable()


def open_files(folder):
    files = (Path(file.path) for file in psutil.Process().open_files())
    return [file.name for file in files if file.is_relative_to(folder.resolve())]


@pytest.mark.slow
def test_input_is_closed_without_garbage_collection(run, specimen, tmp_path):
    tifffile.imwrite("image.tif", specimen[0, :48, :48])
    tifffile.imwrite("stack.tif", specimen[:12:2, :48, :48], photometric="minisblack")

    run("enhance image.tif clean.tif")
    run("enhance stack.tif filled.tif --model linear --factor 2")
    assert not open_files(tmp_path)

    np.asarray(emdiffuse.restore("image.tif"))
    np.asarray(emdiffuse.restore("stack.tif", model="linear", factor=2))
    assert not open_files(tmp_path)


def test_command_restores_the_logger_and_closes_its_log(run, tmp_path, monkeypatch):
    own = logging.NullHandler()
    monkeypatch.setattr(logger, "handlers", [own])
    monkeypatch.setattr(logger, "propagate", True)
    level = logger.level

    run("--log command.log models")

    assert (logger.handlers, logger.propagate, logger.level) == ([own], True, level)
    assert not open_files(tmp_path)


def test_messages_outlive_a_redirection_of_standard_error(capsys):
    with preserve_logger():
        with io.StringIO() as redirected, contextlib.redirect_stderr(redirected):
            setup_logging()
        logger.warning("a later message")
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith("WARNING a later message")
