"""A run's configuration, inputs and jobs, and what it requires before it starts, without Snakemake."""

import os
import sys
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from direct_project import settings

from emdiffuse.project.running import run as run_module
from emdiffuse.project.running.cluster.containers import ContainerImage
from emdiffuse.project.running.configuration import ConfigOrigin, LoadedConfig
from emdiffuse.project.running.run import WorkflowRun, add_command_to_path
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture
def run(tmp_path, monkeypatch):
    """The run of a main process."""
    monkeypatch.chdir(tmp_path)
    frozen = {}
    invocation = SimpleNamespace(
        is_main=True,
        deploys_software=False,
        snapshot=SimpleNamespace(saved=False, values=frozen, markers=Path()),
        has_loaded=lambda values: False,
    )
    invocation.snapshot.frozen = lambda key, compute: frozen.setdefault(key, compute())
    monkeypatch.setattr(run_module, "invocation_of", lambda workflow: invocation)
    return WorkflowRun(None, Path("em/results"), Path("em/experiments"), Path("em/logs"))


def test_invalid_configuration_and_windows_end_the_run_with_one_line(run, monkeypatch):
    with pytest.raises(SystemExit, match=r"^error: config: .*colour"):
        run.configure(settings(colour=1))
    with pytest.raises(SystemExit, match=r"^error: .*gone\.yaml"):
        LoadedConfig.of(ConfigOrigin(["gone.yaml"], {}))
    monkeypatch.setattr(run_module, "WINDOWS", True)
    with pytest.raises(SystemExit, match="Windows"):
        run.configure(settings())


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("samples/fib.tif", "the data of the demo are missing ('samples/fib.tif')"),
        ("b.tif", "datasets.a.source"),
    ],
)
def test_missing_data_of_a_demo_are_told_from_a_wrong_path(run, source, message):
    config = run.configure(settings(source=source))
    origin = ConfigOrigin(["mine.yaml"], {})
    assert origin.missing_raw_data(config, "a", Path()).startswith(f"mine.yaml: {message}")
    Path("samples").mkdir()
    Path(source).touch()
    assert origin.missing_raw_data(config, "a", Path()) is None


def test_files_that_snakemake_would_misread_are_no_inputs(run):
    for name, time in (("old", 1e9), ("future", 4e9)):
        Path(name).touch()
        os.utime(name, (time, time))
    assert run.external_inputs(map(Path, ["old", "future", "{z}.tif", "<a>.tif", "new"])) == ["old", "new"]


def test_folder_of_python_joins_the_path_once_if_it_has_our_command(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setenv("PATH", "/usr/bin")
    add_command_to_path()
    assert os.environ["PATH"] == "/usr/bin"
    (tmp_path / "emdiffuse").touch()
    for _ in range(2):
        add_command_to_path()
        assert os.environ["PATH"] == f"{tmp_path}:/usr/bin"


@pytest.mark.parametrize("submits", [False, True])
def test_image_that_does_not_start_stops_a_run_unless_it_may_start_on_the_nodes(run, monkeypatch, submits):
    Path("a.sif").touch()
    Path("apptainer").write_text("#!/bin/sh\necho no loop device >&2; exit 255", encoding="utf-8")
    Path("apptainer").chmod(0o755)
    monkeypatch.setenv("PATH", str(Path.cwd()))
    run.invocation.images = lambda jobs: {ContainerImage("a.sif", Path("a.sif"))}
    vars(run.invocation).update(submits=submits, is_dry_run=False, apptainer_options="")
    with nullcontext() if submits else pytest.raises(SystemExit, match="no loop device"):
        run.require_images([1])


@pytest.mark.parametrize(
    ("jobs", "export", "error"),
    [
        (["register volume", "register checked", "acquire pairs"], "hdf5", None),
        (["register volume", "register pairs"], None, "pairs"),
        (["register volume", "export_result volume"], "hdf5", "hdf5"),
        (["export_result volume"], None, None),
    ],
)
def test_optional_packages_are_required_only_by_jobs_that_will_run_here(
    run, monkeypatch, jobs, export, error
):
    def missing(name, purpose):
        raise ConfigError(getattr(name, "value", name))

    def dataset(pairs, method):
        return SimpleNamespace(pairs=pairs, alignment=SimpleNamespace(method=method))

    monkeypatch.setattr(run_module, "require_extra", missing)
    monkeypatch.setattr(run_module, "require_library", missing)
    datasets = {"volume": dataset(None, "warp"), "checked": dataset(1, "check"), "pairs": dataset(1, "warp")}
    run.config = SimpleNamespace(datasets=datasets, export_formats={export} - {None})
    run.jobs = {job: ScheduledJob(job.split()[0], {"dataset": job.split()[1]}, [], "") for job in jobs}
    run.jobs["finished"] = ScheduledJob("register", {"dataset": "pairs"}, [], "", state="done")
    if error:
        with pytest.raises(SystemExit, match=f"^error: {error}$"):
            run.require_extras()
        run.invocation.deploys_software = True
    run.require_extras()
