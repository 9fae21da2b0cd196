"""An aligned store is rebuilt from its transforms, whatever a later version would estimate."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from blank_figures import draw_empty_figure
from helpers import write_volume

from emdiffuse.config import Alignment, layout
from emdiffuse.registration.provenance import registration_provenance
from emdiffuse.registration.register import move_slices, register
from emdiffuse.registration.stacks import register_volume, saved_transforms
from emdiffuse.registration.stacks.saved_transforms import SavedTransforms, with_checksum, without_checksum
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.provenance import read_provenance, stage_provenance
from emdiffuse.stores.transforms import SliceTransforms, meshes_path, rigid_matrix
from emdiffuse.stores.volume import open_volume

ACQUIRED = layout.acquired_store(Path(), "a")
STORE = layout.registered_store(Path(), "a")
QUALITY = layout.alignment_quality(Path(), "a")
SAVED = SavedTransforms(QUALITY)
ELASTIC = Alignment(method="elastic")


def run(alignment=ELASTIC):
    register(ACQUIRED, alignment, STORE, QUALITY, QUALITY.with_suffix(".png"))
    return open_volume(STORE)


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    """A project whose store was aligned by transforms that no estimate would give: its field is too small."""
    folder = tmp_path_factory.mktemp("aligned")
    values = np.random.default_rng(0).integers(20, 230, SHAPE, np.uint8)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setattr(register_volume, "draw_alignment", draw_empty_figure)
        write_volume(ACQUIRED, values, (10, 10, 10), placement=Placement(raw=VoxelGrid(shape=SHAPE)))
        QUALITY.parent.mkdir(parents=True, exist_ok=True)
        SAVED.write(SHIFTED, registration_provenance("volume", ACQUIRED, ELASTIC), "Some slices were moved.")
        assert run().facts.slices_moved
    return folder


@pytest.fixture
def project(first, tmp_path, monkeypatch):
    """Enter a copy without the store and the quality file, and return the original."""
    monkeypatch.chdir(shutil.copytree(first, tmp_path / "results"))
    monkeypatch.setattr(register_volume, "draw_alignment", draw_empty_figure)
    shutil.rmtree(STORE)
    QUALITY.unlink()
    return first


def keep_metadata(first):
    kept = layout.metadata_copy(Path(), STORE)
    kept.mkdir(parents=True)
    shutil.copy(first / STORE / "zarr.json", kept)


def require_as_before(first):
    volume = run()
    np.testing.assert_allclose(volume.array[:, :, :], open_volume(first / STORE).array[:, :, :], atol=0)
    assert volume.made == read_provenance(first / STORE)


@pytest.mark.parametrize(
    "situation",
    [
        "workers",
        pytest.param("one job", marks=pytest.mark.exhaustive),
        pytest.param("file of an earlier version", marks=pytest.mark.exhaustive),
    ],
)
def test_deleted_store_is_rebuilt_from_its_transforms(project, situation):
    if situation == "workers":
        move_slices(ACQUIRED, ELASTIC, STORE, (1, 1), measure=True)
        move_slices(ACQUIRED, ELASTIC, STORE, None)
        move_slices(ACQUIRED, ELASTIC, STORE, (1, 1))
    elif situation == "file of an earlier version":
        content = json.loads(SAVED.path.read_bytes())
        del content["alignment"]
        SAVED.path.write_text(json.dumps(content))
    before = SAVED.path.read_bytes()
    require_as_before(project)
    assert SAVED.path.read_bytes() == before
    assert "slices were moved" in json.loads(QUALITY.read_bytes())["conclusion"]


def test_lost_transforms_are_recovered_from_the_kept_metadata(project):
    keep_metadata(project)
    SAVED.path.write_bytes(b"")
    require_as_before(project)
    assert SAVED.read(read_provenance(QUALITY), SHAPE)


def test_other_settings_estimate_again(project):
    keep_metadata(project)
    assert not run(ELASTIC.but(tolerance=2.0)).facts.slices_moved


SHAPE = (2, 6, 8)
STILL = SliceTransforms.unmoved(2, SHAPE[1:])
SHIFTED = replace(STILL, matrices=np.stack([np.eye(3), rigid_matrix(SHAPE[1:], (2, -1))]))
MADE = stage_provenance("register", "a", {"method": "rigid"}, stage_provenance("raw", "", {}))
OTHER = stage_provenance("register", "a", {"method": "shift"})


@pytest.fixture
def saved(tmp_path):
    quality = layout.alignment_quality(tmp_path, "a")
    quality.parent.mkdir(parents=True)
    return SavedTransforms(quality)


def write_store(results, moved, is_deleted=True):
    """Write a store that was cropped and then shifted; of a deleted one, only the metadata are kept."""
    placement = Placement(raw=VoxelGrid(shape=(9, 9, 9))).then(GridStep(shape=SHAPE, start=(1, 1, 1)))
    placement = placement.then(GridStep(shape=SHAPE)).then(GridStep(shape=SHAPE, alignment=SHIFTED.packed()))
    store = layout.registered_store(results, "a")
    facts = {"placement": placement, "slices_moved": moved, "made": with_checksum(MADE, "old")}
    write_volume(store, np.ones(SHAPE, np.uint8), (1, 1, 1), **facts)
    if is_deleted:
        shutil.move(store, layout.metadata_copy(results, store))


def test_transforms_are_read_only_for_the_alignment_that_saved_them(saved):
    assert (saved.read(MADE, SHAPE), saved.checksum) == (None, "")
    saved.write(SHIFTED, MADE, "Moved.")
    assert saved.path.name == "a.transforms.json"
    assert (saved.conclusion, saved.checksum) == ("Moved.", SHIFTED.identity[:16])
    assert saved.read(MADE, SHAPE).identity == SHIFTED.identity
    assert saved.read(OTHER, SHAPE) is None and saved.read(MADE, (3, 6, 8)) is None


def test_file_of_an_early_version_belongs_to_the_alignment_in_the_quality_file(saved):
    SHIFTED.write(saved.path)
    saved.quality.write_text(json.dumps({"made": MADE.model_dump(mode="json")}))
    assert saved.read(MADE, SHAPE).identity == SHIFTED.identity and saved.read(OTHER, SHAPE) is None


@pytest.mark.parametrize(("entry", "is_deleted"), [({"transforms": "old"}, True), ({}, False)])
def test_same_transforms_keep_the_checksum_of_the_earlier_store(saved, tmp_path, entry, is_deleted):
    write_store(tmp_path, {"largest": 2, "slices": 1, **entry}, is_deleted)
    saved.write(SHIFTED, MADE, "")
    assert saved.checksum == entry.get("transforms", "")
    saved.write(STILL, MADE, "")
    assert saved.checksum == STILL.identity[:16]


def test_transforms_are_recovered_unless_their_meshes_may_have_been_coarsened(saved, tmp_path, monkeypatch):
    assert saved.recover(MADE) is None
    write_store(tmp_path, None)
    assert saved.recover(OTHER) is None
    size = saved.recover(MADE).bends.size
    monkeypatch.setattr(saved_transforms, "MAX_PACKED_MESH_VALUES", 99 * size)
    assert saved.recover(MADE).identity == SHIFTED.identity
    monkeypatch.setattr(saved_transforms, "MAX_PACKED_MESH_VALUES", size)
    assert saved.recover(MADE) is None


def test_discarded_transforms_leave_nothing_to_recover(saved, tmp_path):
    write_store(tmp_path, None)
    saved.write(SHIFTED, MADE, "")
    meshes_path(saved.path).mkdir()
    for _ in range(2):
        saved.discard()
    assert not saved.path.exists() and not meshes_path(saved.path).exists()
    assert saved.recover(MADE) is None


def test_transforms_that_are_estimated_again_keep_their_permissions(saved):
    saved.write(SHIFTED, MADE, "")
    saved.path.chmod(0o600)
    saved.discard()
    saved.write(STILL, MADE, "")
    assert saved.path.stat().st_mode & 0o777 == 0o600


def test_checksum_is_a_setting_that_can_be_replaced_and_removed():
    changed = with_checksum(with_checksum(MADE, "old"), "new")
    assert changed.settings == {"method": "rigid", "transforms": "new"}
    assert without_checksum(changed) == with_checksum(MADE, "") == MADE
