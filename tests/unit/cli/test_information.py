"""The commands that tell what emdiffuse offers, and how a file was made."""

import pytest
import tifffile
import yaml
from project_stages import run

from emdiffuse.config import Config
from emdiffuse.config.shipped import SHIPPED_TASKS
from emdiffuse.runtime.errors import DataError


def test_every_model_is_listed_with_an_example_and_its_licence():
    entries = run("models").strip().split("\n\n")
    assert [entry.splitlines()[0] for entry in entries] == list(SHIPPED_TASKS)
    assert all("emdiffuse enhance" in entry and "licence" in entry for entry in entries)


def test_schema_has_the_keys_of_a_configuration():
    assert yaml.safe_load(run("schema"))["properties"].keys() >= Config.model_fields.keys()


def test_result_leads_to_its_provenance_and_a_raw_file_has_none(specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("a.tif", specimen[:2, :32, :32], photometric="minisblack")
    assert "emdiffuse provenance b.tif" in run(
        "enhance", "a.tif", "b.tif", "--model", "linear", "--factor", 2
    )
    methods, steps = run("provenance", "b.tif").split("\n\n")
    assert methods.startswith("For a methods section") and "linear" in steps
    with pytest.raises(DataError, match="did not make this file"):
        run("provenance", "a.tif")
