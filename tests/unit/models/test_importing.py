"""Existing models become models of a project."""

import json
import shutil

import pytest
import torch
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.description import read_description
from emdiffuse.models.importing import import_model, is_copy
from emdiffuse.models.networks.build import load_network
from emdiffuse.runtime.errors import EmdiffuseError, ModelError


def test_model_folder_is_imported_unchanged(small_model, tmp_path):
    out = tmp_path / "best"
    ran = CliRunner().invoke(
        app, ["import-weights", str(small_model), "--task", "vemdiffuse-i", "--out", str(out)]
    )
    assert ran.exit_code == 0, ran.output
    assert json.loads((out / "model.json").read_text()) == json.loads(
        (small_model / "model.json").read_text()
    )
    before, after = (load_network(folder).state_dict() for folder in (small_model, out))
    assert all(torch.equal(after[name], values) for name, values in before.items())
    assert "Task `vemdiffuse-i`" in (out / "README.md").read_text()


def test_model_card_is_imported_with_the_model(small_model, tmp_path):
    shutil.copytree(small_model, tmp_path / "theirs")
    (tmp_path / "theirs/README.md").write_text("What they say of it.")
    import_model(tmp_path / "theirs", "vemdiffuse-i", tmp_path / "best")
    assert (tmp_path / "best/README.md").read_text() == "What they say of it."


def test_import_refuses_an_unsuitable_model(small_model, tmp_path):
    with pytest.raises(EmdiffuseError, match=r"vemdiffuse-i.*emdiffuse-n"):
        import_model(small_model, "emdiffuse-n", tmp_path / "best")
    with pytest.raises(EmdiffuseError, match=r"model\.json"):
        import_model(tmp_path, "emdiffuse-n", tmp_path / "best")
    with pytest.raises(EmdiffuseError, match=r"nothing\.pth"):
        import_model(tmp_path / "nothing.pth", "emdiffuse-n", tmp_path / "best")
    assert not (tmp_path / "best").exists()


@pytest.mark.parametrize("task", ["vemdiffuse-i", "vemdiffuse-a"])
def test_linear_serves_both_volume_tasks(tmp_path, task):
    import_model(model_folder("linear"), task, tmp_path / "best")
    assert read_description(tmp_path / "best").task == task and is_copy(
        tmp_path / "best", model_folder("linear")
    )
    with pytest.raises(ModelError, match=r"linear: .*emdiffuse-n"):
        import_model(model_folder("linear"), "emdiffuse-n", tmp_path / "images")
