"""Containers see the folders that jobs need, and their image must have the workflow's build of emdiffuse."""

import os
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest

from emdiffuse.project.running.cluster import containers
from emdiffuse.project.running.cluster.containers import (
    ContainerDidNotStart,
    ContainerImage,
    bind_folders,
    configure_apptainer,
    require_same_build,
)
from emdiffuse.runtime.errors import LaunchError
from emdiffuse.version import __version__

IMAGE = ContainerImage("mine", Path("a b.sif"))


@pytest.fixture
def root(tmp_path, monkeypatch):
    """A folder that holds the working directory `project`."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path.resolve()


@pytest.fixture
def install(root, monkeypatch):
    """A function that makes a shell script the only container program."""
    monkeypatch.setenv("PATH", str(root))
    monkeypatch.setattr(containers, "build_digest", lambda: "abc")
    IMAGE.path.touch()

    def write(script, name="apptainer"):
        (root / name).write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
        (root / name).chmod(0o755)

    return write


@pytest.mark.parametrize("program", ["apptainer", "singularity"])
def test_image_is_asked_for_its_build_with_the_options_of_the_jobs(install, program):
    install(f"printf '%s\\0' \"$@\" > arguments; printf '\\377\\nemdiffuse {__version__} abc\\n'", program)
    require_same_build(IMAGE, "--bind 'my data'")
    assert Path("arguments").read_text(encoding="utf-8").split("\0")[:-2] == shlex.split(
        f"exec --bind 'my data' --home '{Path.cwd()}' 'a b.sif' python -P -c"
    )


@pytest.mark.parametrize(
    ("script", "error", "message"),
    [
        ("echo emdiffuse 0.0 abc", LaunchError, "mine has emdiffuse 0.0, but the workflow is that of"),
        (f"echo emdiffuse {__version__} def", LaunchError, "mine has another build of emdiffuse"),
        ("printf 'a\\nno   module\\n' >&2; exit 1", LaunchError, "mine cannot run emdiffuse (no module)"),
        ("echo 'no \"python\"' >&2; exit 255", LaunchError, 'mine cannot run emdiffuse (no "python")'),
        ("echo no loop >&2; exit 255", ContainerDidNotStart, "the image mine on this machine (no loop)"),
        ("", LaunchError, "a b.sif does not exist"),
    ],
)
def test_unusable_image_is_refused_with_the_reason(install, script, error, message):
    install(script)
    if not script:
        IMAGE.path.unlink()
    with pytest.raises(LaunchError) as raised:
        require_same_build(IMAGE, "")
    assert raised.type is error and message in str(raised.value)


def config_with(*paths):
    values = {"datasets": {"a": {"files": [str(path) for path in paths], "factor": 2}}}
    return SimpleNamespace(model_dump=lambda mode: values)


def make_folders(root, *names):
    for name in names:
        (root / name).mkdir(parents=True)
    return [root / name for name in names]


def test_folders_of_files_patterns_and_links_are_bound_once(root):
    names = ("archive", "linked", "masks", "pattern", "raw", "scratch")
    archive, linked, masks, pattern, raw, scratch = folders = make_folders(root, *names)
    make_folders(root, "raw/inner", "project/inside")
    for file in (masks / "mask.tif", linked / "1.tif"):
        file.touch()
    (raw / "1.tif").symlink_to(linked / "1.tif")
    (raw / "broken").symlink_to(root / "nowhere")
    Path("results").symlink_to(scratch)
    paths = [archive / "gone/a.tif", masks / "mask.tif", pattern / "*.tif", raw, raw / "inner"]
    assert bind_folders(config_with(*paths), Path()) == folders


def test_words_addresses_and_the_working_directory_are_not_bound(root):
    make_folders(root, "project/inside", "elsewhere")
    Path("link").symlink_to(root / "elsewhere")
    texts = ("linear", "inside", "gone/a.tif", "/no such folder/a.tif", "https://example.invalid/a.zarr")
    assert bind_folders(config_with(*texts), Path()) == []


@pytest.mark.parametrize(
    ("limit", "bound"), [(4, ["a/b/1", "a/b/2", "c/1", "c/2"]), (3, ["a/b", "c/1", "c/2"]), (2, ["a", "c"])]
)
def test_deepest_of_too_many_folders_give_way_to_their_parents(root, monkeypatch, limit, bound):
    monkeypatch.setattr(containers, "MAX_BINDS", limit)
    config = config_with(*make_folders(root, "a/b/1", "a/b/2", "c/1", "c/2"))
    assert bind_folders(config, Path()) == [root / name for name in bound]


def test_environment_keeps_what_the_user_has_set(root, monkeypatch):
    monkeypatch.setattr(os, "environ", {"APPTAINER_BIND": "/mine", "SINGULARITYENV_PYTHONPATH": "/packages"})
    config = config_with(*make_folders(root, "a,b"))
    monkeypatch.setattr(containers, "NVIDIA_DRIVER_FILE", root)  # which exists
    for _ in range(2):
        configure_apptainer(config, Path())
    assert os.environ["APPTAINER_BIND"] == rf"/mine,{root}/a\,b"
    assert os.environ["SINGULARITYENV_PYTHONPATH"] == "/packages"
    assert os.environ["APPTAINERENV_PYTHONNOUSERSITE"] == "1"
    assert os.environ["APPTAINER_NV"] == "1"


def test_only_images_at_an_address_are_downloaded():
    names = ("docker://lab/emdiffuse", "file:///a.sif", "a.sif")
    assert [ContainerImage(name, Path()).is_remote for name in names] == [True, False, False]
