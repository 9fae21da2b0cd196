"""The project of `every_rule`, as fixtures."""

import shutil
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path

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
