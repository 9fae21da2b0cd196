"""`make test` and CI fail whenever one of their programs does, and each linter refuses a faulty file."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from helpers import ROOT

STUB = """#!/bin/sh
case "$(basename "$0") $*" in $FAILING) exit 1 ;; esac
"""
"""A program that does nothing, and fails if its command line matches the shell pattern in FAILING."""
NOTHING = "no command"


def write_stubs(folder: Path, names: str) -> None:
    for name in names.split():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(STUB, encoding="utf-8")
        path.chmod(0o755)


def fails(command: list[str], folder: Path, **variables: str) -> bool:
    environment = {"PATH": os.environ["PATH"], **variables}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True).returncode != 0


@pytest.mark.parametrize(
    ("target", "failing"),
    [
        ("test-all", NOTHING),
        ("test", "ruff check *"),
        ("test", "ruff format *"),
        ("test", "mypy*"),
        ("test", "snakefmt *"),
        ("test", "snakemake --lint"),
        ("test", "pytest *"),
        ("test-slow", "pytest *slow.xml"),
        ("test-slow", "pytest *25 tests/cluster"),
    ],
)
def test_make_fails_if_any_of_its_programs_does(target, failing, tmp_path):
    shutil.copy(ROOT / "Makefile", tmp_path)
    write_stubs(tmp_path / ".venv/bin", "python ruff mypy snakefmt snakemake pytest")
    write_stubs(tmp_path, "pyproject.toml requirements.lock .venv/pyvenv.cfg")
    command = [
        "make",
        target,
        "SAMPLES=",
        "UV=true",
        "PYTHON_VERSION=",
    ]  # the stub of Python states no version
    assert fails(command, tmp_path, FAILING=failing) == (failing != NOTHING)


@pytest.mark.parametrize(
    "failing",
    [NOTHING, "make env", "make czi", "cluster.sh start", "make test", "make test-slow", "make test-windows"],
)
def test_ci_fails_if_any_of_its_phases_does(failing, tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    write_stubs(tmp_path, "bin/make bin/apt-get bin/dpkg bin/python3 tests/cluster/cluster.sh")
    (tmp_path / "bin/uname").write_text("#!/bin/sh\necho x86_64\n", encoding="utf-8")
    (tmp_path / "bin/uname").chmod(0o755)
    path = f"{tmp_path / 'bin'}{os.pathsep}{os.environ['PATH']}"
    assert fails([".ci/run"], tmp_path, FAILING=failing, PATH=path) == (failing != NOTHING)


@pytest.mark.parametrize(
    ("command", "name", "text", "complaint"),
    [
        ("ruff check .", "emdiffuse/a.py", "import os\n", "`os` imported but unused"),
        ("ruff format --check .", "emdiffuse/a.py", "a=1\n", "a.py"),
        (
            "snakefmt --check workflow",
            "workflow/rules/a.smk",
            "rule a:\n  shell: 'true'\n",
            "would be changed",
        ),
    ],
)
def test_linter_refuses_a_faulty_file_with_our_settings(command, name, text, complaint, tmp_path):
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    (tmp_path / name).parent.mkdir(parents=True)
    (tmp_path / name).write_text(text, encoding="utf-8")
    assert f"\t{command}\n" in (ROOT / "Makefile").read_text(encoding="utf-8")
    done = subprocess.run(
        [sys.executable, "-m", *command.split()], cwd=tmp_path, capture_output=True, text=True
    )
    assert done.returncode == 1 and complaint in done.stdout + done.stderr
