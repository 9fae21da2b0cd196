"""The functions with which another Snakefile uses the workflow."""

from pathlib import Path
from types import SimpleNamespace

from emdiffuse.project import workflow
from emdiffuse.project.running.configuration import LoadedConfig


def test_snakefile_is_installed():
    assert Path(workflow.snakefile()).is_file()


def test_configuration_comes_from_the_snapshot_of_the_run(monkeypatch):
    snapshot = SimpleNamespace(frozen=lambda key, read: read())
    invocation = SimpleNamespace(snapshot=snapshot, configuration=lambda file: {"title": file})
    monkeypatch.setattr(workflow, "invocation_of", lambda _: invocation)
    values = workflow.configuration(None, "a.yaml")
    assert isinstance(values, LoadedConfig) and values == {"title": "a.yaml"}


def test_run_locks_the_working_directory(monkeypatch):
    locked = []
    monkeypatch.setattr(workflow, "hold_lock", locked.append)
    workflow.only_one_run()
    assert locked == [Path.cwd()]
