"""The workflow with real conda and real Apptainer, run by an ordinary user from a read-only installation.

The environment and the image take minutes and 7 GB each, so only `make test-all` builds them.
"""

import json

import deploying
import numpy as np
import pytest
from deploying import SNAKEMAKE, create_project, restored_voxels
from locking import locked
from ordinary_user import ordinary_user
from packaging.utils import canonicalize_name

from emdiffuse.version import __version__

HOST_PACKAGES = "import os\nif 'APPTAINER_CONTAINER' in os.environ:\n    os._exit(1)\n"
"""A `sitecustomize.py` that ends any Python that imports it in a container."""


@pytest.fixture(scope="module")
def user(specimen):
    with ordinary_user() as user:
        deploying.write_raw_data(user, specimen)
        yield user


@pytest.fixture(scope="module")
def borrowed_image(user):
    """The variables for an image that needs no build. Skips the test where users cannot start containers."""
    deploying.install_program(user, "apptainer")
    variables = deploying.borrowed_image(user)
    done = user.attempt("apptainer", "exec", "--contain", variables["EMDIFFUSE_IMAGE"], "true", **variables)
    if done.returncode:
        pytest.skip(f"this machine does not let users start containers: {done.stdout.strip()}")
    return variables


@pytest.fixture(scope="module")
def expected(user):
    """The voxels that the virtual environment gives."""
    project = create_project(user, "virtual")
    user.run(*SNAKEMAKE, cwd=project)
    return restored_voxels(project)


def write_host_packages(folder):
    """Return a harmful value for PYTHONPATH, inside a folder that containers see."""
    (folder / "modules").mkdir()
    (folder / "modules/sitecustomize.py").write_text(HOST_PACKAGES)
    return str(folder / "modules")


def run_in_container(user, project, *options, **variables):
    """Run the workflow in containers that see nothing by default, with a harmful PYTHONPATH on the host."""
    variables |= {"APPTAINER_CONTAIN": "1", "PYTHONPATH": write_host_packages(project)}
    return user.run(*SNAKEMAKE, "--sdm", "apptainer", *options, cwd=project, **variables)


def assert_locked(pip_list):
    """Check the output of `pip list --format json`."""
    installed = {canonicalize_name(each["name"]): each["version"] for each in json.loads(pip_list)}
    lock = locked()
    unlocked = {name for name, version in installed.items() if lock.get(name) != version}
    assert "torch" in installed and unlocked <= {"emdiffuse", "pip", "wheel"}


def test_containers_see_the_raw_data_but_not_the_packages_of_the_host(user, borrowed_image):
    project = create_project(user, "borrowed")
    printed = run_in_container(user, project, "--printshellcmds", "--until", "train", **borrowed_image)
    assert (
        printed.count("Activating singularity image") == printed.count("Finished jobid") >= 2
    )  # a batch, and the training
    assert (project / "experiments/own/best/model.json").exists()


@pytest.mark.exhaustive
@pytest.mark.usefixtures("borrowed_image")
def test_image_gives_the_voxels_of_the_virtual_environment(user, expected):
    image = deploying.build_image(user)
    modules = write_host_packages(user.home)
    printed = user.run("apptainer", "--silent", "run", image, "--version", PYTHONPATH=modules)
    assert printed == f"emdiffuse {__version__}\n"
    assert_locked(
        user.run("apptainer", "--silent", "exec", image, "pip", "list", "--format", "json", "--no-cache-dir")
    )

    project = create_project(user, "apptainer")
    run_in_container(user, project, EMDIFFUSE_IMAGE=str(image))
    np.testing.assert_array_equal(restored_voxels(project), expected)


@pytest.mark.exhaustive
def test_conda_gives_the_voxels_of_the_virtual_environment(user, expected):
    deploying.install_conda(user)
    project = create_project(user, "conda")
    # conda's pip takes this for an installed package, but jobs do not see it.
    version = locked()["mrcfile"]
    metadata = project / f"modules/mrcfile-{version}.dist-info/METADATA"
    metadata.parent.mkdir(parents=True)
    metadata.write_text(f"Metadata-Version: 2.1\nName: mrcfile\nVersion: {version}\n")

    options = ("--sdm", "conda", "--conda-prefix", user.home / "environments")
    user.run(*SNAKEMAKE, *options, cwd=project, PYTHONPATH=str(project / "modules"))
    np.testing.assert_array_equal(restored_voxels(project), expected)
    (python,) = user.home.glob("environments/*/bin/python")
    assert_locked(user.run(python, "-m", "pip", "list", "--format", "json", "--no-cache-dir"))
