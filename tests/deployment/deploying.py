"""Programs from conda-forge, images, and a tiny project, all for an ordinary user."""

import os
import re
import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import mrcfile
import numpy as np
import pytest
import yaml
import zarr
from helpers import ROOT
from ordinary_user import OrdinaryUser

CONFIG = {
    "datasets": {
        "thin": {"source": "../../raw/thin.mrc", "voxel_size": {"z": 10, "y": 10, "x": 10}},
        "thick": {"source": "../../raw/thick.mrc", "voxel_size": {"z": 30, "y": 10, "x": 10}},
    },
    "models": {
        "own": {
            "task": "vemdiffuse-i",
            "datasets": ["thin"],
            "factor": 3,
            "patches": {"size": 16, "limit": 40},
            "network": {"channels": 16, "multipliers": [1, 2], "blocks": 1},
            "training": {"steps": 4, "batch": 2, "warmup": 1, "validate_every": 4},
        }
    },
    "restorations": [{"dataset": "thick", "model": "own"}],
}
"""The whole chain, from files that need the extra `formats` and lie outside the project."""
SNAKEMAKE = ("snakemake", "--profile", "profiles/local", "--cores", "1")
CONDA_SETTINGS = {"channels": ["conda-forge"], "default_channels": [], "channel_priority": "strict"}


def write_raw_data(user: OrdinaryUser, specimen: np.ndarray) -> None:
    (user.folder / "raw").mkdir()
    mrcfile.write(user.folder / "raw/thin.mrc", specimen[:30, :48, :48])
    mrcfile.write(user.folder / "raw/thick.mrc", specimen[:36:3, 100:164, 100:164].copy())


def create_project(user: OrdinaryUser, name: str) -> Path:
    user.run("emdiffuse", "init", name, "--raw", "../raw/thick.mrc", "--voxel-size", "30,10,10", "--yes")
    (user.home / name / "config.yaml").write_text(yaml.safe_dump(CONFIG))
    return user.home / name


def restored_voxels(project: Path) -> np.ndarray:
    return zarr.open_array(project / "results/restored/thick/own/restored.ome.zarr/restored/0")[:]


def install_program(user: OrdinaryUser, name: str) -> Path:
    """Install a program from conda-forge, put it last on the user's PATH, and return its prefix."""
    prefix = user.folder / name
    _create_environment("--prefix", prefix, name)
    user.environment["PATH"] += f":{prefix}/bin"
    return prefix


def _create_environment(*arguments: str | Path) -> None:
    if not shutil.which("micromamba"):
        pytest.skip("micromamba is missing")
    options = ["--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
    subprocess.run(["micromamba", "create", *options, *arguments], check=True)


def install_conda(user: OrdinaryUser) -> None:
    prefix = install_program(user, "conda")
    (prefix / ".condarc").write_text(yaml.safe_dump(CONDA_SETTINGS))


def borrowed_image(user: OrdinaryUser) -> dict[str, str]:
    """Return the variables for an image that needs no build: an empty one, which borrows the host's files."""
    image = user.folder / "empty"
    lent = [Path("/usr"), user.python_prefix, user.installation, user.dependencies]
    for name in ("dev", "etc", "proc", "sys", "tmp", "usr", "var/tmp"):
        (image / name).mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (image / name).symlink_to(f"usr/{name}")
    return {
        "EMDIFFUSE_IMAGE": str(image),
        "APPTAINER_BIND": ",".join(dict.fromkeys(map(str, lent))),
        "APPTAINERENV_PREPEND_PATH": str(user.installation / "bin"),
    }


def build_image(user: OrdinaryUser) -> Path:
    """Build apptainer.def on a Debian that is made here, so that no container registry is needed."""
    base = _bootstrap_debian(user)
    definition = (ROOT / "apptainer.def").read_text()
    definition = re.sub(r"Bootstrap: .*\nFrom: .*", f"Bootstrap: localimage\nFrom: {base}", definition)

    clone = user.folder / "clone"
    clone.mkdir()
    (clone / "apptainer.def").write_text(definition)
    copied = re.findall(r"^    (\S+) /opt/emdiffuse/", definition, re.MULTILINE)
    subprocess.run(["cp", "--recursive", *copied, clone], cwd=ROOT, check=True)

    # A folder instead of a file, which only machines that let users use FUSE can mount.
    image = user.home / "image"
    options = ["--sandbox", "--ignore-fakeroot-command", "--build-arg", "variant=cuda"]
    user.run("apptainer", "build", *options, image, "apptainer.def", cwd=clone)
    return image


def _bootstrap_debian(user: OrdinaryUser) -> Path:
    """Return a folder with Debian and Python, whose pip has the index and the certificates of ours."""
    if os.geteuid() != 0:
        pytest.skip("only root can bootstrap the base of the image")
    if not shutil.which("debootstrap"):
        pytest.skip("debootstrap is missing")
    base = user.folder / "debian"
    subprocess.run(
        ["debootstrap", "--variant=minbase", "--include=ca-certificates", "bookworm", base], check=True
    )
    python = f"python={(ROOT / '.python-version').read_text().strip()}"
    (base / "usr/local").rename(base / "usr/local.debian")  # micromamba fills only a new folder
    place = ["--prefix", base / "usr/local", "--relocate-prefix", "/usr/local", "--always-copy"]
    _create_environment(*place, python, "pip")
    subprocess.run(["find", base / "dev", "-type", "c", "-delete"], check=True)  # a user cannot copy devices

    settings = ["[global]"]
    certificates = ssl.get_default_verify_paths().cafile
    if certificates:
        shutil.copy(certificates, base / "etc/host.crt")
        settings.append("cert = /etc/host.crt")
    ask_pip = [sys.executable, "-m", "pip", "config", "get", "global.index-url"]
    index = os.environ.get("PIP_INDEX_URL") or subprocess.run(ask_pip, capture_output=True, text=True).stdout
    if index:
        settings.append(f"index-url = {index}")
    (base / "etc/pip.conf").write_text("\n".join(settings) + "\n")
    user.give(base)
    return base
