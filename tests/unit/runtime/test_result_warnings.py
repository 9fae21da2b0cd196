"""Warnings about a result are collected without folders, and survive an interruption."""

import logging
import threading
from pathlib import Path

import pytest

import emdiffuse
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime import result_warnings
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.runtime.result_warnings import (
    collect_warnings,
    collected_warnings,
    share_warnings,
    warn_of_result,
)

STAGES_OF_A_RESULT = ("readers", "acquisition", "registration", "decision", "restoration")
UNSTORED_WARNINGS = {
    "acquisition/discovery.py": "which files make a dataset, before there is a project",
    "acquisition/image_pairs.py": "training data",
    "acquisition/pairs/purpose.py": "training data",
    "readers/reasons.py": "it stores them itself",
    "readers/web.py": "a busy server",
    "registration/pairs/register_pairs.py": "training data",
    "registration/pairs/split.py": "test data that get no result",
    "registration/stacks/alignment_check.py": "unrelated slices, which are stored as findings",
    "registration/stacks/geometry.py": "it stores the doubt without the command that remedies it",
    "restoration/running/engine.py": "the device",
}
"""The modules of those stages that log a warning without storing it, and why they may."""


def test_stages_store_their_warnings_unless_they_are_listed():
    package = Path(emdiffuse.__file__).parent
    modules = [module for stage in STAGES_OF_A_RESULT for module in (package / stage).rglob("*.py")]
    texts = {module.relative_to(package).as_posix(): module.read_text("utf-8") for module in modules}
    logging_alone = {name for name, text in texts.items() if ".warning(" in text or "logger.log(" in text}
    assert logging_alone <= UNSTORED_WARNINGS.keys()


@pytest.mark.parametrize(
    ("subject", "stored"),
    [
        ("Ann Smith/scan.tif", "scan.tif: odd"),
        ("Ann Smith/scan.tif: slice 3 (counted from 0)", "scan.tif: slice 3 (counted from 0): odd"),
        ("Ann Smith", "odd"),
        ("Ann Smith/*.tif", "odd"),
        ("https://example.org/Ann Smith/a.zarr", "odd"),
    ],
)
def test_stored_warning_names_a_file_but_no_folder(subject, stored, tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    Path("Ann Smith").mkdir()
    Path("Ann Smith/scan.tif").touch()
    with collect_warnings():
        warn_of_result(subject, "odd")
        assert collected_warnings() == (stored,)
    assert caplog.messages == [f"{subject}: odd"]


def test_each_job_of_a_process_gets_a_warning_that_is_logged_once(caplog):
    for _ in range(2):
        with collect_warnings():
            reader = threading.Thread(target=warn_once, args=("%s: %d slices are lost", "stack", 3))
            reader.start()
            reader.join()
            assert collected_warnings(["earlier"]) == ("earlier", "3 slices are lost")
    assert [record.levelno for record in caplog.records] == [logging.WARNING]
    with collect_warnings():
        assert collected_warnings() == ()


def test_process_that_finishes_the_work_gets_the_warnings_of_those_before_it(tmp_path):
    for number in range(3):
        with collect_warnings():
            share_warnings(tmp_path / "warnings")
            warn_of_result("stack", f"part {number}")
            warn_once("%s: lossy in part %d", "stack", number, once_for="lossy")
            stored = collected_warnings()
    assert [text.split()[0] for text in stored] == ["lossy", "part", "part", "part"]


def test_silenced_trial_and_warning_about_the_run_are_not_stored():
    with collect_warnings():
        with silence_logging():
            warn_of_result("stack", "a trial")
        warn_once("%s: busy", "server", stored=False)
        assert collected_warnings() == ()


def test_thousand_warnings_are_counted():
    with collect_warnings():
        for number in range(1000):
            warn_of_result("stack", str(number))
        *listed, rest = collected_warnings()
    assert len(listed) < 100 and f"{1000 - len(listed)} more" in rest


def test_module_is_described_in_plain_terms():
    assert "whoever" not in result_warnings.__doc__.lower()
