"""`--sdm conda` and `--sdm apptainer`, with stand-ins. tests/deployment has the real programs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from helpers import ROOT
from small_project import Project

from emdiffuse.config import Config
from emdiffuse.project.running.cluster.containers import (
    ContainerDidNotStart,
    ContainerImage,
    bind_folders,
    configure_apptainer,
    require_same_build,
)
from emdiffuse.runtime.errors import LaunchError
from emdiffuse.version import __version__

CONDA = """
case "$*" in
  --version) echo "conda 25.9.1" ;;
  "clean "*) ;;
  "info --json") echo '{"conda_prefix": "'"$STAND_INS"'", "platform": "linux-64"}' ;;
  "config --get channel_priority --json") echo '{"get": {"channel_priority": "strict"}}' ;;
  "env create "*)
    while [ "$1" != --prefix ]; do shift; done
    "$REAL_PYTHON" -m venv --without-pip "$2"
    cd "$2"/lib/*/site-packages
    echo "import sys; open(sys.prefix + '/installed', 'w').write(sys.stdin.read())" > pip.py ;;
  *) echo "unexpected: $*" >&2; exit 1 ;;
esac
"""
"""A stand-in for conda. It creates empty environments, whose pip records what it should install."""

APPTAINER = """
[ "$1" = --version ] && echo "apptainer version 1.3.4" && exit
while [ "$1" = "${1%.sif}" ]; do shift; done
. "$(realpath "$1")"
shift
echo "$APPTAINER_BIND" >> "$STAND_INS/binds"
echo "$@" >> "$STAND_INS/ran"
exec "$@"
"""
"""A stand-in for apptainer. An image is a shell script, after which the command runs on the host."""

CANNOT_START = "echo 'FATAL:   no user namespaces' >&2; exit 255"


@pytest.fixture
def stand_ins(tmp_path):
    """Environment variables that put the stand-ins on PATH. They write their records to `tmp_path`."""
    (tmp_path / "bin").mkdir()
    for name, lines in {"conda": CONDA, "apptainer": APPTAINER, "activate": 'PATH="$1/bin:$PATH"'}.items():
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{lines}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    folders = [tmp_path / "bin", Path(sys.executable).parent, os.environ["PATH"]]
    return {
        "PATH": os.pathsep.join(map(str, folders)),
        "STAND_INS": str(tmp_path),
        "REAL_PYTHON": sys.executable,
    }


@pytest.fixture
def new_project(tmp_path, specimen, commands, stand_ins):
    """A project that has not run yet, and uses the stand-ins."""
    path = f"{tmp_path / 'bin'}{os.pathsep}{commands['PATH']}"
    return Project(tmp_path / "run", specimen, {**commands, **stand_ins, "PATH": path})


def test_conda_environment_gets_the_pins_and_runs_the_package_of_the_workflow(new_project, tmp_path):
    shared = tmp_path / "environments"
    options = ("--sdm", "conda", "--conda-prefix", str(shared), "--conda-create-envs-only")
    subprocess.run(
        new_project.command(*options), cwd=new_project.folder, env=new_project.commands, check=True
    )
    (command,) = shared.glob("*/bin/emdiffuse")
    wanted = yaml.safe_load((ROOT / "workflow/envs/emdiffuse.yaml").read_text())["dependencies"][-1]["pip"]
    assert (command.parents[1] / "installed").read_text().splitlines() == wanted

    for version in ("1.7.0", "1.8.0"):
        package = tmp_path / version / "emdiffuse"
        package.mkdir(parents=True)
        (package / "__init__.py").touch()
        (package / "cli.py").write_text(f"import sys; print('{version}', *sys.argv[1:])")
        environment = {"PATH": os.defpath, "EMDIFFUSE_PACKAGE": str(package)}
        # The clone in the working directory is not the package of the workflow.
        printed = subprocess.check_output([command, "a b"], cwd=ROOT, env=environment, text=True)
        assert printed == f"{version} a b\n"


def test_jobs_run_in_the_container_and_see_their_data(new_project, tmp_path):
    (new_project.folder / "emdiffuse.sif").touch()
    new_project.run("--sdm", "apptainer", "--until", "train")
    ran = (tmp_path / "ran").read_text()
    assert "logs/short_jobs/" in ran and "logs/train/" in ran
    for binds in (tmp_path / "binds").read_text().splitlines():
        assert str(tmp_path / "raw") in binds.split(",")
    assert (new_project.folder / "experiments/gap v1.2/best/model.json").exists()


def test_training_is_submitted_from_outside_the_container(new_project):
    """The image has no SLURM client. Here, only the training would be left to need the missing image."""
    new_project.run("--until", "patches")
    options = ("--sdm", "apptainer", "--until", "train", "--dry-run")
    assert "emdiffuse.sif" in new_project.run(*options).stdout
    submitted = new_project.run(*options, "--set-resources", "train:launcher=submitit")
    assert "rule train" in submitted.stdout and "emdiffuse.sif" not in submitted.stdout


def test_missing_image_stops_the_run_before_its_first_job(new_project):
    done = new_project.run("--sdm", "apptainer", check=False)
    last_line = done.stderr.splitlines()[-1]
    assert done.returncode and last_line.startswith(
        f"error: the image {new_project.folder}/emdiffuse.sif does"
    )
    assert "EMDIFFUSE_IMAGE" in last_line
    assert not list(new_project.folder.glob("logs/acquire/*"))


def test_image_that_cannot_start_stops_a_local_run(new_project):
    (new_project.folder / "emdiffuse.sif").write_text(CANNOT_START)
    done = new_project.run("--sdm", "apptainer", check=False)
    assert done.returncode and "no user namespaces" in done.stderr.splitlines()[-1]


@pytest.fixture
def check_image(tmp_path, stand_ins, monkeypatch):
    """A function that checks the image that a shell script stands for."""
    for name, value in stand_ins.items():
        monkeypatch.setenv(name, value)

    def check(script):
        (tmp_path / "my.sif").write_text(script)
        require_same_build(ContainerImage("my.sif", tmp_path / "my.sif"), options="--contain")

    return check


def test_image_of_a_version_without_a_digest_is_refused(check_image, tmp_path):
    (tmp_path / "emdiffuse").mkdir()
    (tmp_path / "emdiffuse/__init__.py").touch()
    (tmp_path / "emdiffuse/version.py").write_text("__version__ = '0.1.0'")
    with pytest.raises(
        LaunchError, match=f"my.sif has emdiffuse 0.1.0, but the workflow is that of {__version__}"
    ):
        check_image(f"export PYTHONPATH={tmp_path}")


def test_image_of_the_same_version_with_other_models_is_refused(check_image, tmp_path):
    shutil.copytree(ROOT / "emdiffuse", tmp_path / "emdiffuse", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    check_image(f"export PYTHONPATH={tmp_path}")
    (tmp_path / "emdiffuse/models/weights/vemdiffuse/model.safetensors").write_bytes(b"other weights")
    with pytest.raises(LaunchError, match="has another build"):
        check_image(f"export PYTHONPATH={tmp_path}")


def test_image_without_emdiffuse_is_told_from_a_machine_without_containers(check_image):
    with pytest.raises(LaunchError, match=r"cannot run emdiffuse .*No module named"):
        check_image("echo 'No module named emdiffuse' >&2; exit 1")
    with pytest.raises(ContainerDidNotStart):
        check_image(CANNOT_START)


def test_python_path_that_the_user_gives_to_containers_is_kept(monkeypatch):
    monkeypatch.setattr(os, "environ", {"SINGULARITYENV_PYTHONPATH": "/plug-ins"})
    models = {"m": {"task": "emdiffuse-n", "weights": "emdiffuse-n"}}
    configure_apptainer(
        Config.model_validate({"datasets": {"a": {"source": "a.tif"}}, "models": models}), Path()
    )
    assert os.environ["SINGULARITYENV_PYTHONPATH"] == "/plug-ins"
    assert "APPTAINERENV_PYTHONPATH" not in os.environ


def test_container_binds_patterns_and_linked_results(tmp_path, monkeypatch):
    for name in ("data/run", "scratch"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "data/run")
    Path("results").symlink_to(tmp_path / "scratch")
    models = {"m": {"task": "emdiffuse-n", "weights": "emdiffuse-n"}}
    config = Config.model_validate(
        {"datasets": {"a": {"source": f"{tmp_path}/data/*.tif"}}, "models": models}
    )
    assert bind_folders(config, Path()) == [tmp_path / "data", tmp_path / "scratch"]


def test_container_binds_folders_whose_names_have_separators(tmp_path, monkeypatch):
    (folder := tmp_path / "a,b 12:30").mkdir()
    monkeypatch.setattr(os, "environ", {"APPTAINER_BIND": "/scratch"})
    models = {"m": {"task": "emdiffuse-n", "weights": "emdiffuse-n"}}
    config = Config.model_validate({"datasets": {"a": {"source": f"{folder}/*.tif"}}, "models": models})
    for _ in range(2):  # in the main process, and again in a job
        configure_apptainer(config, Path())
    assert os.environ["APPTAINER_BIND"] == rf"/scratch,{tmp_path}/a\,b 12\:30"
