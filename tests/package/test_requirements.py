"""Lower bounds, platform markers and the conda environment. `lowest.py` runs tests with the bounds."""

import re

import pytest
import yaml
from helpers import ROOT
from locking import CONDA, CONDA_EXTRAS, CUDA, LOCK, PROJECT, asked, closure, locked

REQUIREMENTS = {each.name: each for each in asked(frozenset(PROJECT["optional-dependencies"]) - {"test"})}
TOO_OLD = {
    "bioimageio.spec": "0.5.10",
    "dask": "2024.9.0",  # cannot open arrays of zarr-python 3
    "opencv-python-headless": "4.10.0.82",  # built for NumPy 1
    "pynrrd": "1.0.0",
    "snakemake": "9.18.99",  # does not find profile.yaml
    "tensorstore": "0.1.80",  # cannot read a range of bytes
    "typer": "0.15.4",
    "zarr": "3.0.8",
}


@pytest.mark.parametrize("name", TOO_OLD)
def test_versions_known_to_fail_are_excluded(name):
    assert TOO_OLD[name] not in REQUIREMENTS[name].specifier


def test_every_requirement_has_a_lower_bound():
    assert {name for name, each in REQUIREMENTS.items() if ">=" not in str(each.specifier)} == {"emdiffuse"}


def test_workflow_requires_the_same_snakemake_as_the_package():
    (version,) = re.findall(r'min_version\("(.+)"\)', (ROOT / "workflow/Snakefile").read_text())
    major = int(version.partition(".")[0])
    assert REQUIREMENTS["snakemake"].specifier == f">={version},<{major + 1}"


@pytest.mark.parametrize(("machine", "needed"), [("aarch64", False), ("arm64", True), ("x86_64", True)])
def test_neuroglancer_is_required_only_where_it_has_wheels(machine, needed):
    assert REQUIREMENTS["neuroglancer"].marker.evaluate({"platform_machine": machine}) is needed


@pytest.mark.parametrize(("python", "has_wheel"), [("3.11", True), ("3.13", True), ("3.14", False)])
def test_formats_bring_czi_only_where_it_has_wheels(python, has_wheel):
    (czi,) = (each for each in asked(frozenset({"formats"})) if each.name == "pylibCZIrw")
    assert czi.marker.evaluate({"python_version": python}) is has_wheel


def test_conda_environment_has_the_locked_version_of_all_that_jobs_need():
    python, _, others = yaml.safe_load(CONDA.read_text())["dependencies"]
    assert python == "python =" + re.search(r"Python (3\.\d+)", LOCK.read_text())[1]
    lock = {line.partition(" ;")[0] for line in LOCK.read_text().splitlines()}
    pins = {line.partition(" ;")[0] for line in others["pip"]}
    assert pins <= lock, "run `make lock`"

    # Another Python, or another build of PyTorch, needs packages that are not locked.
    needed = {name for name in closure(CONDA_EXTRAS) if not name.startswith(CUDA)} & locked(
        LOCK.read_text()
    ).keys()
    assert {"mrcfile", "torchvision", "submitit"} <= needed
    assert needed <= {pin.partition("==")[0] for pin in pins}, "run `make lock`"
