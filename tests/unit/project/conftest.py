"""The projects of `every_rule` and `direct_project`, as fixtures."""

import os
import shutil
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path

import direct_project
import pytest
from every_rule import make_project
from helpers import made_once


@pytest.fixture(scope="session")
def original_project(tmp_path_factory, small_model, image_models) -> Path:
    """The folder of the project; its results are never written to."""

    def fill(folder: Path) -> None:
        with chdir(folder):
            make_project(small_model, image_models / "emdiffuse-n")

    return made_once(tmp_path_factory, "every-rule", fill)


@pytest.fixture
def copied_project(original_project, tmp_path) -> Iterator[None]:
    """Work in a copy of the project."""
    with chdir(shutil.copytree(original_project, tmp_path / "project")):
        yield


@pytest.fixture
def slices() -> range:
    """The slices of `finished_project`."""
    return range(3, 9)


@pytest.fixture
def finished_project(slices, tmp_path_factory, tmp_path, monkeypatch) -> None:
    """Work in a copy of a project that has restored its slices."""

    def fill(folder: Path) -> None:
        with chdir(folder):
            direct_project.save(*slices)
            for z in slices:  # a run would open recent files again and again, to see if they are complete
                os.utime(direct_project.file_of(z), (1e9, 1e9))
            direct_project.run()

    finished = made_once(tmp_path_factory, f"finished-{len(slices)}", fill)
    monkeypatch.chdir(shutil.copytree(finished, tmp_path / "project"))
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
