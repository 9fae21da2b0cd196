"""The installed package: the wheel, outside the checkout; the lock file; the project's metadata files."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import venv
import zipfile
from importlib import metadata
from pathlib import Path

import pytest
import tifffile
import yaml
from building import build_wheel
from helpers import ROOT
from locking import PROJECT, asked, locked
from packaging.utils import canonicalize_name
from packaging.version import Version

OF_THE_BUILD = ("torch", "triton", "cuda-", "nvidia-")
"""How the names of the packages begin whose versions depend on the build of PyTorch."""
PYPI_LIMIT = 100 * 2**20
"""The largest file that PyPI accepts, in bytes: 100 MiB."""


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    return build_wheel(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="session")
def emdiffuse(wheel, tmp_path_factory):
    """A function that runs the wheel's command in a separate environment, outside the checkout.

    Its dependencies are those of the tests' environment: installing torch again would take minutes.
    """
    folder = tmp_path_factory.mktemp("fresh")
    venv.create(folder / "venv", with_pip=False)
    environment = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
    install = ["--python", str(folder / "venv/bin/python"), "install", "--quiet", "--no-deps", str(wheel)]
    subprocess.run([sys.executable, "-m", "pip", *install], check=True, env=environment)
    (site,) = (folder / "venv/lib").glob("python*/site-packages")
    dependencies = Path(yaml.__file__).parents[1]
    (site / "dependencies.pth").write_text(f"{dependencies}\n")  # behind what is installed here

    environment["PATH"] = f"{folder / 'venv/bin'}{os.pathsep}{environment['PATH']}"

    def run(
        *arguments: object, cwd: Path = folder, module: str = "emdiffuse.cli"
    ) -> subprocess.CompletedProcess[str]:
        command = [str(folder / "venv/bin/python"), "-m", module, *map(str, arguments)]
        return subprocess.run(command, capture_output=True, text=True, cwd=cwd, env=environment)

    return run


def test_wheel_runs_outside_of_the_checkout(wheel, emdiffuse):
    done = emdiffuse("--version")
    assert done.stdout.split() == ["emdiffuse", PROJECT["version"]], done.stderr
    assert wheel.name.split("-")[1] == PROJECT["version"]
    assert wheel.with_name(f"emdiffuse-{PROJECT['version']}.tar.gz").is_file()
    assert str(ROOT) not in emdiffuse("restore", "nowhere.json").stderr


def test_workflow_from_the_wheel_runs_without_setup(emdiffuse, specimen, tmp_path):
    tifffile.imwrite(tmp_path / "thick.tif", specimen[:25:6, :100, :100])
    options = ["--raw", "thick.tif", "--voxel-size", "60,10,10", "--yes"]
    done = emdiffuse("init", "run", *options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    done = emdiffuse("--profile", "profiles/local", "-np", cwd=tmp_path / "run", module="snakemake")
    assert done.returncode == 0, done.stdout + done.stderr
    rules = set(re.findall(r"rule (\w+):", done.stdout + done.stderr))
    assert {"acquire", "import_weights", "restore", "report"} <= rules


def test_snakedeploy_deploys_the_workflow(tmp_path, commands, samples):
    """From a copy of the repository, without network; its output for GitHub differs in one line."""
    source = tmp_path / "emdiffuse"
    for name in ("workflow", "config", "profiles"):
        shutil.copytree(ROOT / name, source / name)
    shutil.copy(ROOT / "LICENSE", source)
    command = ["snakedeploy", "deploy-workflow", str(source), str(tmp_path / "run"), "--tag", "v0.1.0"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    deployed = tmp_path / "run/workflow/Snakefile"
    text = deployed.read_text()
    assert text.count('"workflow/Snakefile"') == 1
    deployed.write_text(text.replace('"workflow/Snakefile"', f'"{ROOT / "workflow/Snakefile"}"'))
    (tmp_path / "run/samples").symlink_to(samples)  # the data of the configuration that comes along
    command = ["snakemake", "--profile", "profiles/local", "-np"]
    done = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path / "run", env=commands)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "rule report:" in done.stdout + done.stderr


def test_wheel_carries_the_workflow_and_the_weights(wheel):
    names = set(zipfile.ZipFile(wheel).namelist())
    tracked = subprocess.run(
        ["git", "ls-files", "workflow", "profiles", "emdiffuse"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    ).stdout.splitlines()
    assert tracked and {f"emdiffuse/{name.removeprefix('emdiffuse/')}" for name in tracked} <= names
    assert any(name.endswith(".safetensors") for name in names)
    assert "emdiffuse/napari/napari.yaml" in names
    points = next(name for name in names if name.endswith("entry_points.txt"))
    assert (
        "[napari.manifest]\nemdiffuse = emdiffuse.napari:napari.yaml"
        in zipfile.ZipFile(wheel).read(points).decode()
    )


def test_wheel_and_source_distribution_are_small_enough_for_pypi(wheel):
    (source,) = wheel.parent.glob("*.tar.gz")
    assert wheel.stat().st_size < PYPI_LIMIT
    assert source.stat().st_size < PYPI_LIMIT
    with tarfile.open(source) as archive:
        assert not [name for name in archive.getnames() if ".tar." in name]


def test_base_install_has_no_workflow_engine():
    engine = {"snakemake", "snakemake-executor-plugin-slurm", "submitit", "tensorboard", "napari"}
    assert not engine & asked().keys()
    assert engine & asked(["cluster"]).keys() == engine - {"napari"}


def test_lock_file_matches_the_installed_packages():
    # The public version omits the build, as in the "+cpu" of PyTorch.
    installed = {
        canonicalize_name(each.name): Version(each.version).public for each in metadata.distributions()
    }
    different = {
        name: (installed[name], version)
        for name, version in locked().items()
        if installed.get(name, version) != version and not name.startswith(OF_THE_BUILD)
    }
    assert not different, "run `make env`"


def test_lock_file_is_within_the_ranges_of_the_project():
    for name, requirement in asked(["test", "czi"]).items():
        assert locked()[name] in requirement.specifier, "run `make lock`"


def test_extras_that_messages_name_exist():
    named = set()
    for path in [*(ROOT / "emdiffuse").rglob("*.py"), *ROOT.glob("*.md"), *ROOT.glob("docs/*/*.md")]:
        for extras in re.findall(
            r"""['"](?:emdiffuse|\.)\[([a-z0-9,]+)\]""", path.read_text(encoding="utf-8")
        ):
            named |= set(extras.split(","))
    assert named and named <= set(PROJECT["optional-dependencies"])


def test_citation_file_is_complete():
    citation = yaml.safe_load((ROOT / "CITATION.cff").read_text())
    assert {"cff-version", "message", "title", "authors"} <= citation.keys()
    assert citation["license"] == PROJECT["license"]
    assert citation["references"][0]["doi"] in (ROOT / "README.md").read_text()


def test_citation_and_changelog_state_the_version():
    citation = yaml.safe_load((ROOT / "CITATION.cff").read_text())
    assert citation["version"] == PROJECT["version"]
    entries = re.findall(r"(?m)^## (\S+)", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))
    assert entries[0] == PROJECT["version"]


def test_catalog_finds_the_workflow():
    usage = yaml.safe_load((ROOT / ".snakemake-workflow-catalog.yml").read_text())["usage"]
    assert (ROOT / usage["mandatory-flags"]["flags"].split()[-1] / "profile.yaml").exists()
    assert (ROOT / "workflow/Snakefile").exists() and (ROOT / "config/README.md").exists()
