"""The machine on which these tests write their projects."""

from functools import partial

import jinja2
import pytest
from slurm_answers import answer

from emdiffuse.runtime import machine


@pytest.fixture(scope="session")
def compiled_templates(tmp_path_factory):
    """A cache for Jinja, which takes longer to compile the templates than `init` takes for a small file."""
    return jinja2.FileSystemBytecodeCache(str(tmp_path_factory.mktemp("templates")))


@pytest.fixture(autouse=True)
def _plain_machine(compiled_templates, tmp_path, monkeypatch):
    """Work in an empty folder, without GPUs and SLURM."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(machine, "gpu_names", list)
    answer(monkeypatch, {})
    monkeypatch.setattr(jinja2, "Environment", partial(jinja2.Environment, bytecode_cache=compiled_templates))
