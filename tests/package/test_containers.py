"""The containers: linted, consistent with each other, and named by the workflow.

They are not built here, which takes Docker, gigabytes and minutes.
"""

import re
import shutil
import subprocess

import pytest
from helpers import ROOT

from emdiffuse.version import __version__, build_digest, find_version

DOCKER = (ROOT / "Dockerfile").read_text()
APPTAINER = (ROOT / "apptainer.def").read_text()
COPIED = re.findall(r"^COPY (.+) \S+$", DOCKER, re.MULTILINE)


def test_dockerfile_passes_the_linter():
    done = subprocess.run(
        ["hadolint", "--failure-threshold", "info", "Dockerfile"], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_container_recipes_copy_the_same_existing_files():
    docker = {name for line in COPIED for name in line.split()}
    apptainer = set(re.findall(r"^    (\S+) /opt/emdiffuse/\S+$", APPTAINER, re.MULTILINE))
    assert docker == apptainer and "requirements.lock" in docker
    assert all((ROOT / name).exists() for name in docker)
    ignored = (ROOT / ".dockerignore").read_text().splitlines()
    assert "*" in ignored and {f"!{name}" for name in docker} <= set(ignored)


def test_container_recipes_install_from_the_lock_file():
    for text in (DOCKER, APPTAINER):
        installs = re.findall(r"pip install (.+)", text)
        assert len(installs) == 2 and all("--constraint requirements.lock" in line for line in installs)


def test_container_recipes_take_only_pytorch_from_its_index():
    for text in (DOCKER, APPTAINER):
        assert text.count("--index-url") == text.count("--no-deps --index-url") == 1


def test_copied_files_suffice_to_build_the_package(tmp_path):
    """As in an image, the package builds without git, and has the version and the files of this clone."""
    for line in COPIED:
        for name in line.split():
            source = ROOT / name
            copy = shutil.copytree if source.is_dir() else shutil.copy
            copy(source, tmp_path / name, **({"symlinks": True} if source.is_dir() else {}))
    command = ["pip", "wheel", "--no-deps", "--no-build-isolation", "--quiet", "--wheel-dir", "out", "."]
    left_over = tmp_path / "build/lib/emdiffuse/removed_since_the_last_build.py"
    left_over.parent.mkdir(parents=True)
    left_over.touch()
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    (wheel,) = (tmp_path / "out").iterdir()
    shutil.unpack_archive(wheel, tmp_path / "installed", format="zip")
    assert find_version(tmp_path / "installed/emdiffuse") == __version__
    assert build_digest(tmp_path / "installed/emdiffuse") == build_digest()


@pytest.mark.parametrize("section", ["%files", "%post", "%runscript", "%test", "%help"])
def test_apptainer_definition_has_all_sections(section):
    assert APPTAINER.count(f"\n{section}\n") == 1


def test_workflow_uses_the_image_of_the_definition():
    image = re.search(r'EMDIFFUSE_IMAGE"\) or "(\S+)"', (ROOT / "workflow/Snakefile").read_text())
    assert image is not None and f"apptainer build {image[1]} apptainer.def" in APPTAINER
