"""A request tells the name of a pretrained model from the path of a folder."""

from pathlib import Path

import pytest

from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.settings import Enhancement


@pytest.mark.parametrize("name", ["vemdiffuse", "vEMDiffuse-i"])
def test_name_means_the_pretrained_model(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert Enhancement(name).given_model == model_ref("vemdiffuse")


@pytest.mark.parametrize("folder", ["./vemdiffuse", Path("vemdiffuse")])
def test_path_means_a_folder_even_with_the_name_of_a_pretrained_model(folder, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "vemdiffuse").mkdir()
    assert Enhancement(folder).given_model.folder.samefile(tmp_path / "vemdiffuse")
