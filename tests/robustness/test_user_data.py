"""User data are never deleted or overwritten: a stage replaces only the program's own outputs, and no input.

Every function that writes a folder or files is given every kind of protected path; afterwards
not a byte differs.
"""

import os
import shutil

import pytest
import tifffile
from helpers import snapshot
from learning import model_settings
from restoring import image_model, settings

from emdiffuse.acquisition.acquire import acquire, keep_every
from emdiffuse.acquisition.degradation import degrade
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config import Alignment, Degrade, Sampler
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.enhance.watch import watch
from emdiffuse.models.importing import import_model
from emdiffuse.models.sharing import export_torch
from emdiffuse.patches.cut import cut_patches
from emdiffuse.registration.pairs.align_pair import align
from emdiffuse.registration.register import register
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files import atomic
from emdiffuse.runtime.files.additions import METADATA_BACKUP
from emdiffuse.runtime.files.atomic import atomic_folder, swap_in
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.stores.volume import write_group
from pretraining.train_raft import RaftSettings, read_sources, train_raft

NOISE = Degrade(dataset="a", noise={"electrons": 20})
SIZE = (10.0, 10.0, 10.0)


VOLUME = "volume.ome.zarr"
FOLDERS = {
    "acquire slices": ("slices", lambda w, out: acquire(str(w / "slices"), SIZE, out, "a")),
    "acquire a stack": ("stack.tif", lambda w, out: acquire(str(w / "stack.tif"), SIZE, out, "a")),
    "acquire a store": (VOLUME, lambda w, out: acquire(str(w / VOLUME), SIZE, out, "a")),
    "acquire pairs": ("pairs", lambda w, out: acquire_pairs(str(w / "pairs"), SIZE, out, "a")),
    "keep every": (VOLUME, lambda w, out: keep_every(w / VOLUME, 2, out, "a")),
    "degrade": (VOLUME, lambda w, out: degrade(w / VOLUME, NOISE, out, "b", False)),
    "register": (VOLUME, lambda w, out: register_to(w, VOLUME, out)),
    "register images": ("images.ome.zarr", lambda w, out: register_to(w, "images.ome.zarr", out)),
    "register pairs": ("pairs.ome.zarr", lambda w, out: register_to(w, "pairs.ome.zarr", out)),
    "patches": (VOLUME, lambda w, out: cut_patches([w / VOLUME], model_settings(), out)),
    "enhance": ("slices/00.tif", lambda w, out: enhance(w / "slices/00.tif", out, Enhancement(w / "model"))),
}  # fmt: skip


def register_to(workspace, name, out):
    beside = workspace.parent / "beside"
    register(workspace / name, Alignment(), out, beside / "q.json", beside / "q.png")


def foreign(workspace, source):
    folder = workspace / "mine.zarr"
    shutil.copytree(workspace / "slices", folder)
    (folder / "notes.txt").write_text("years of work")
    return folder


def foreign_store(workspace, source):
    folder = workspace / "mine.zarr"
    shutil.copytree(workspace / "volume.ome.zarr", folder, ignore=shutil.ignore_patterns(METADATA_BACKUP))
    return folder


def notes_in_our_own(workspace, source):
    with atomic_folder(workspace / "mine.zarr") as partial:
        write_group(partial, {})
    (workspace / "mine.zarr/notes.txt").write_text("years of work")
    return workspace / "mine.zarr"


def a_file(workspace, source):
    (workspace / "mine.zarr").write_text("years of work")
    return workspace / "mine.zarr"


def a_link_to_a_foreign_folder(workspace, source):
    (workspace / "link.zarr").symlink_to(foreign(workspace, source))
    return workspace / "link.zarr"


def the_input(workspace, source):
    return workspace / source


def a_link_to_the_input(workspace, source):
    (workspace / "link.zarr").symlink_to(workspace / source)
    return workspace / "link.zarr"


def what_holds_the_input(workspace, source):
    workspace.rename(workspace.with_name("w.zarr"))
    workspace.symlink_to(workspace.with_name("w.zarr"))
    return workspace.with_name("w.zarr")


def a_place_in_the_input(workspace, source):
    return workspace / source / "new.zarr" if (workspace / source).is_dir() else workspace / source


VICTIMS = [
    foreign, foreign_store, notes_in_our_own, a_file, a_link_to_a_foreign_folder, the_input,
    a_link_to_the_input, what_holds_the_input, a_place_in_the_input,
]  # fmt: skip


@pytest.mark.parametrize("victim", VICTIMS, ids=lambda victim: victim.__name__)
@pytest.mark.parametrize("maker", FOLDERS)
def test_foreign_and_input_folders_are_not_replaced(workspace, maker, victim):
    source, make = FOLDERS[maker]
    out = victim(workspace, source)
    before = snapshot(workspace.parent)
    with pytest.raises(OutputError, match=out.name):
        make(workspace, out)
    shutil.rmtree(workspace.parent / "beside", ignore_errors=True)
    assert snapshot(workspace.parent) == before


@pytest.mark.parametrize("name", ["restored.ome.zarr", "tiles.zarr"])
@pytest.mark.parametrize("victim", [foreign, foreign_store, notes_in_our_own, a_file])
def test_plan_deletes_no_foreign_files(workspace, small_model, victim, name):
    (workspace / "plans").mkdir()
    victim(workspace, "").rename(workspace / "plans" / name)
    before = snapshot(workspace)
    with pytest.raises(OutputError, match=name):
        make_plan(workspace / "thin.ome.zarr", small_model, settings(), workspace / "plans/plan.json")
    assert snapshot(workspace).items() >= before.items()


def test_plan_does_not_delete_its_own_input(workspace, small_model):
    shutil.copytree(workspace / "thin.ome.zarr", workspace / "plans/restored.ome.zarr")
    before = snapshot(workspace)
    with pytest.raises(OutputError, match=r": .*the input"):
        make_plan(
            workspace / "plans/restored.ome.zarr", small_model, settings(), workspace / "plans/plan.json"
        )
    assert snapshot(workspace) == before


def train_flow(workspace, out):
    stack = workspace / "stack.tif"
    train_raft(read_sources([stack], []), out, RaftSettings(minutes=0.001, batch=1, updates=1), [stack])


ONE_CALL = Sampler(steps=1)
TASK = "emdiffuse-n"
FILES = {
    "enhance": ("scan.tif", lambda w, out: enhance(w / "scan.tif", out, Enhancement(w / "model", ONE_CALL))),
    "align, moving": ("scan.tif", lambda w, out: align(w / "scan.tif", w / "slices/00.tif", out)),
    "align, fixed": ("slices/01.tif", lambda w, out: align(w / "scan.tif", w / "slices/01.tif", out)),
    "import": ("model/model.safetensors", lambda w, out: import_model(w / "model", TASK, out.parent)),
    "export": ("model/model.json", lambda w, out: export_torch(w / "model", out, side=64)),
    "train-raft": ("stack.tif", train_flow),
}  # fmt: skip
WRITTEN = {"import": "model.safetensors", "export": "out.pt2", "train-raft": "out.safetensors"}


@pytest.mark.parametrize("maker", FILES)
@pytest.mark.parametrize("link", [None, os.symlink, os.link])
def test_input_file_is_not_replaced(workspace, maker, link):
    source, make = FILES[maker]
    out = workspace / source
    if link is not None:
        (workspace / "new").mkdir()
        out = workspace / "new" / WRITTEN.get(maker, "out.tif")
        link(workspace / source, out)
    elif maker == "train-raft":
        out = (workspace / source).rename(workspace / "stack.safetensors")
        out.rename(workspace / "stack.tif")
        os.link(workspace / "stack.tif", out)
    before = snapshot(workspace)
    with pytest.raises(OutputError, match=out.name):
        make(workspace, out)
    assert snapshot(workspace) == before


@pytest.mark.parametrize("maker", FILES)
def test_foreign_file_is_not_replaced(workspace, maker):
    _, make = FILES[maker]
    (workspace / "new").mkdir()
    out = workspace / "new" / WRITTEN.get(maker, "out.tif")
    for content in ("years of work", (workspace / "scan.tif").read_bytes().decode("latin-1"), ""):
        out.write_text(content, encoding="latin-1")
        before = snapshot(workspace)
        with (
            pytest.raises(OutputError, match=f"{out.name}: .*choose another output"),
            overwrite_option(False),
        ):
            make(workspace, out)
        assert snapshot(workspace) == before


@pytest.mark.parametrize("name", ["out.json", "out.png", "out.flow.tif", "out.mask.tif"])
def test_align_replaces_nothing_beside_its_output(workspace, name):
    (workspace / name).write_text("years of work")
    before = snapshot(workspace)
    with pytest.raises(OutputError, match=name):
        align(workspace / "scan.tif", workspace / "slices/01.tif", workspace / "out.tif")
    assert snapshot(workspace) == before


def test_own_output_is_replaced(workspace):
    made = {
        name: workspace / "made" / WRITTEN.get(name, f"{name}.tif")
        for name in FILES
        if name != "align, fixed"
    }
    for name, out in made.items():
        out.parent.mkdir(exist_ok=True)
        FILES[name][1](workspace, out)
        first = out.stat().st_ino
        FILES[name][1](workspace, out)
        assert out.stat().st_ino != first, name
    enhance(workspace / "scan.tif", workspace / "a.zarr", Enhancement(workspace / "model", ONE_CALL))
    enhance(workspace / "scan.tif", workspace / "a.zarr", Enhancement(workspace / "model", ONE_CALL))


def test_overwrite_replaces_a_file_but_never_an_input(workspace):
    settings = Enhancement(workspace / "model", ONE_CALL)
    enhance(workspace / "scan.tif", workspace / "stack.tif", settings, overwrite=True)
    assert tifffile.imread(workspace / "stack.tif").shape == (48, 48)
    with pytest.raises(OutputError, match=r": .*the input"):
        enhance(workspace / "scan.tif", workspace / "scan.tif", settings, overwrite=True)


def test_output_is_not_written_into_the_input_series(workspace):
    for name in ("2.tif", "clean.tif"):
        with pytest.raises(OutputError, match=f"{name}: .*inside"):
            enhance(
                workspace / "slices", workspace / "slices" / name, Enhancement(workspace / "model", ONE_CALL)
            )


def test_watch_skips_images_that_would_replace_a_foreign_file(workspace):
    (workspace / "out").mkdir()
    (workspace / "out/01.tif").write_text("years of work")
    (workspace / "out/02.tif").symlink_to(workspace / "slices/02.tif")
    before = snapshot(workspace)
    watch(
        workspace / "slices",
        workspace / "out",
        Enhancement(workspace / "model", ONE_CALL),
        once=True,
        settle=0,
        poll=0,
    )
    assert snapshot(workspace).items() >= before.items()
    reasons = {path.name: path.read_text() for path in (workspace / "out/failed").iterdir()}
    assert "not written" in reasons["01.tif.txt"] and "the input" in reasons["02.tif.txt"]
    assert (workspace / "out/00.tif").exists() and (workspace / "out/03.tif").exists()


@pytest.mark.parametrize("exchange", [True, False])
def test_replacement_is_atomic(tmp_path, monkeypatch, exchange):
    """Also if the file system cannot exchange paths: the old one is restored if the new one fails."""
    if not exchange:
        monkeypatch.setattr(atomic.system, "exchange_paths", lambda *_: False)
    for number in "12":
        with atomic_folder(tmp_path / "a.zarr") as partial:
            (partial / "c").mkdir()
            (partial / "c" / number).touch()
    assert [path.name for path in (tmp_path / "a.zarr/c").iterdir()] == ["2"]
    with pytest.raises(FileNotFoundError):
        swap_in(tmp_path / "nothing", tmp_path / "a.zarr")
    assert [path.name for path in (tmp_path / "a.zarr/c").iterdir()] == ["2"]
    assert [path.name for path in tmp_path.iterdir()] == ["a.zarr"]


@pytest.mark.parametrize("umask", [0o022, 0o077, 0o002])
def test_files_have_the_permissions_of_the_umask(workspace, umask):
    before = os.umask(umask)
    try:
        image_model(workspace / "best")
        enhance(workspace / "scan.tif", workspace / "out/out.tif", Enhancement(workspace / "model", ONE_CALL))
        with atomic_folder(workspace / "a.zarr") as partial:
            atomic.write_atomically(partial / "zarr.json", "{}")
    finally:
        os.umask(before)
    for path in (*(workspace / "best").iterdir(), workspace / "out/out.tif", workspace / "a.zarr/zarr.json"):
        assert path.stat().st_mode & 0o777 == 0o666 & ~umask, path
    assert (workspace / "a.zarr").stat().st_mode & 0o777 == 0o777 & ~umask
