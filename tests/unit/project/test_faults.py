"""A project makes no new export of a result with a known fault."""

import json
from pathlib import Path

import pytest
from direct_project import RESTORED, run, save

from emdiffuse.project.exports import export_result
from emdiffuse.runtime.errors import StoreError


def test_only_a_result_that_an_earlier_release_has_denoised_is_held_back(tmp_path, monkeypatch):
    def export(**facts):
        file = RESTORED / "zarr.json"
        metadata = json.loads(file.read_bytes())
        metadata["attributes"]["emdiffuse"] |= facts
        file.write_text(json.dumps(metadata), encoding="utf-8")
        Path("a.tif").unlink(missing_ok=True)
        export_result(RESTORED, Path("a.tif"), "tiff", Path("done"))

    monkeypatch.chdir(tmp_path)
    save(0, 1, 2)
    run()
    export(version="0.7.0")
    with pytest.raises(StoreError, match=r"0\.7\.0.*--forcerun \S*plan\.json.*`emdiffuse export`"):
        export(denoising={"slices": 3})
    assert not Path("a.tif").exists()
