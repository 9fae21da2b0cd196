"""An aligned store is rebuilt from its transforms, whatever a later version would estimate."""

import json
import shutil
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Alignment, layout
from emdiffuse.registration.register import move_slices, register
from emdiffuse.registration.stacks import register_volume
from emdiffuse.registration.stacks.saved_transforms import SavedTransforms
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.stores.volume import open_volume

ACQUIRED = layout.acquired_store(Path(), "a")
STORE = layout.registered_store(Path(), "a")
QUALITY = layout.alignment_quality(Path(), "a")
SAVED = SavedTransforms(QUALITY)
ELASTIC = Alignment(method="elastic")


class Estimated(Exception):
    pass


def run(alignment=ELASTIC):
    register(ACQUIRED, alignment, STORE, QUALITY, QUALITY.with_suffix(".png"))
    return open_volume(STORE)


@pytest.fixture(scope="module")
def first(tmp_path_factory, specimen):
    folder = tmp_path_factory.mktemp("aligned")
    slices = specimen[:5, :96, :96].copy()
    slices[2] = specimen[2, 5:101, 3:99]
    tifffile.imwrite(folder / "a.tif", slices)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        acquire("a.tif", (10, 10, 10), ACQUIRED, "a")
        assert run().facts.slices_moved
    return folder


@pytest.fixture(autouse=True)
def _cleaned(first, tmp_path, monkeypatch):
    """Enter a copy without the store and the quality file, in which nothing can be estimated."""
    monkeypatch.chdir(shutil.copytree(first, tmp_path / "results"))
    shutil.rmtree(STORE)
    QUALITY.unlink()
    monkeypatch.setattr(register_volume, "aligned", mock.Mock(side_effect=Estimated))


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
def test_deleted_store_is_rebuilt_from_its_transforms(first, situation):
    if situation == "workers":
        move_slices(ACQUIRED, ELASTIC, STORE, (1, 1), measure=True)
        move_slices(ACQUIRED, ELASTIC, STORE, None)
        move_slices(ACQUIRED, ELASTIC, STORE, (1, 1))
    elif situation == "file of an earlier version":
        content = json.loads(SAVED.path.read_bytes())
        del content["alignment"]
        SAVED.path.write_text(json.dumps(content))
    before = SAVED.path.read_bytes()
    require_as_before(first)
    assert SAVED.path.read_bytes() == before
    assert "slices were moved" in json.loads(QUALITY.read_bytes())["conclusion"]


def test_lost_transforms_are_recovered_from_the_kept_metadata(first):
    keep_metadata(first)
    SAVED.path.write_bytes(b"")
    require_as_before(first)
    assert SAVED.read(read_provenance(QUALITY), (5, 96, 96))


def test_other_settings_and_forced_runs_estimate_again(first):
    keep_metadata(first)
    with pytest.raises(Estimated):
        run(ELASTIC.but(tolerance=2.0))
    SAVED.discard()
    with pytest.raises(Estimated):
        run()
