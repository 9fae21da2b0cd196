"""A finished run, and copies of it to change."""

from pathlib import Path

import numpy as np
import pytest
from helpers import made_once
from small_project import Project, copy_project


@pytest.fixture(scope="session")
def finished(
    tmp_path_factory: pytest.TempPathFactory, specimen: np.ndarray, commands: dict[str, str]
) -> Project:
    """A project with a finished run; tests work on copies of it."""
    folder = made_once(
        tmp_path_factory, "run", lambda run: Project(run / "project", specimen, commands).run()
    )
    return Project.existing(folder / "project", commands=commands)


@pytest.fixture
def project(finished: Project, tmp_path: Path) -> Project:
    """A copy of the finished project. The tests on a SLURM cluster run the same commands without forks."""
    return copy_project(finished, tmp_path / "project")
