"""Lower bounds, platform markers and the conda environment. `lowest.py` runs tests with the bounds."""

import re

import pytest
import yaml
from helpers import ROOT
from locking import PROJECT, PYTHON, asked, locked
from packaging.requirements import Requirement

REQUIREMENTS = asked(PROJECT["optional-dependencies"].keys() - {"test"})
CONDA = ROOT / "workflow/envs/emdiffuse.yaml"
TOO_OLD = {
    "bioimageio-spec": "0.5.10",
    "dask": "2024.9.0",  # cannot open arrays of zarr-python 3
    "opencv-python-headless": "4.10.0.82",  # built for NumPy 1
    "pynrrd": "1.0.0",
    "snakemake": "9.18.99",  # does not find profile.yaml
    "tensorstore": "0.1.80",  # cannot read a range of bytes
    "tifffile": "2026.11.16",  # does not escape the properties of ImageJ
    "typer": "0.15.4",
    "zarr": "3.0.8",
}


@pytest.mark.parametrize("name", TOO_OLD)
def test_versions_known_to_fail_are_excluded(name):
    assert TOO_OLD[name] not in REQUIREMENTS[name].specifier


def test_every_requirement_has_a_lower_bound():
    assert not {name for name, each in REQUIREMENTS.items() if ">=" not in str(each.specifier)}


def test_workflow_requires_the_same_snakemake_as_the_package():
    (version,) = re.findall(r'min_version\("(.+)"\)', (ROOT / "workflow/Snakefile").read_text())
    major = int(version.partition(".")[0])
    assert REQUIREMENTS["snakemake"].specifier == f">={version},<{major + 1}"


@pytest.mark.parametrize(("machine", "needed"), [("aarch64", False), ("arm64", True), ("x86_64", True)])
def test_neuroglancer_is_required_only_where_it_has_wheels(machine, needed):
    assert REQUIREMENTS["neuroglancer"].marker.evaluate({"platform_machine": machine}) is needed


def test_only_its_own_extra_brings_the_czi_library_which_has_no_wheel():
    extras = PROJECT["optional-dependencies"]
    assert [extra for extra in extras if "pylibczirw" in asked([extra])] == ["czi"]


def test_every_environment_has_the_same_python():
    assert PROJECT["requires-python"] == f">={PYTHON}"
    assert f"python ={PYTHON}" in yaml.safe_load(CONDA.read_text())["dependencies"]
    for recipe in ("Dockerfile", "apptainer.def"):
        assert f"{PYTHON}-slim" in (ROOT / recipe).read_text()


def test_conda_environment_has_the_locked_version_of_all_that_jobs_need():
    *_, others = yaml.safe_load(CONDA.read_text())["dependencies"]
    entries = map(Requirement, others["pip"])
    on_linux = [
        each for each in entries if not each.marker or each.marker.evaluate({"sys_platform": "linux"})
    ]
    pins = {each.name: str(each.specifier).removeprefix("==") for each in on_linux}
    assert pins.items() <= locked().items(), "run `make lock`"
    needed = {name for name, each in asked(["cluster", "formats", "pairs"]).items() if not each.marker}
    assert needed <= pins.keys(), "run `make lock`"
