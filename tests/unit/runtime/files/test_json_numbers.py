"""The program writes no NaN or infinity in JSON, which has no such numbers."""

import json
import math

import numpy as np
import pytest
from helpers import ROOT

from emdiffuse.runtime.files.atomic import as_json, as_json_line, write_json

NOT_WRITTEN = {
    "cli/project.py": "printed",
    "config/settings.py": "hashed, or handed to a command",
    "config/unknown_keys.py": "printed",
    "models/saving.py": "a model's description, with one line for each key",
    "runtime/files/additions.py": "attributes of users, which are copied unchanged, NaN included",
    "runtime/journal.py": "temporary results, which must come back exactly, NaN included",
    "registration/stacks/estimation.py": "a temporary estimate, which must come back exactly",
    "runtime/memory.py": "hashed, or remembered results, which must also come back exactly",
    "runtime/progress.py": "the messages of a job, which are text",
    "runtime/status.py": "the progress of a job, which only emdiffuse reads",
    "project/running/status/jobs.py": "the states of jobs: names and times",
    "project/jobs/orders.py": "handed to the jobs of a run",
    "project/running/agenda.py": "handed to a command",
    "project/running/events.py": "handed to a command",
    "project/running/data/snapshot.py": "handed to the jobs of a run",
    "readers/selection.py": "text of another format's metadata",
    "readers/chunked.py": "text of another format's metadata",
    "stores/provenance.py": "hashed, or printed",
    "writers/hdf5.py": "text of another format's metadata",
    "writers/tiff.py": "text of another format's metadata",
}
"""Modules whose JSON text is not a result, and its use."""


def refuse(name):
    raise ValueError(f"{name} is no JSON")


def test_all_json_goes_through_one_writer():
    package = ROOT / "emdiffuse"
    sources = {path.relative_to(package).as_posix(): path.read_text() for path in package.rglob("*.py")}
    makers = {name for name, source in sources.items() if "json.dump" in source}
    assert makers - {"runtime/files/atomic.py"} == NOT_WRITTEN.keys(), "write files by `write_json`"


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf, np.float64("nan")])
@pytest.mark.parametrize("nest", [lambda v: {"a": v}, lambda v: [[v]], lambda v: {"a": ({"b": (v, 1)},)}])
def test_non_finite_numbers_become_null(tmp_path, number, nest):
    write_json(tmp_path / "a.json", nest(number))
    for text in ((tmp_path / "a.json").read_text(), as_json(nest(number)), as_json_line(nest(number))):
        assert "null" in text and json.loads(text, parse_constant=refuse)
