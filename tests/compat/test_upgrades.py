"""A new version of a shipped model applies only to new work; existing results keep their version."""

import json
import shutil
from pathlib import Path

import pytest
import tifffile
from helpers import list_as_shipped
from learning import model_settings
from restoring import image_model

from emdiffuse.compat.model_versions import version_used
from emdiffuse.config.shipped import model_ref, version_names
from emdiffuse.enhance import adapt
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.enhance.resuming import ResolvedSettings
from emdiffuse.enhance.watch import watch
from emdiffuse.models.description import model_provenance, weights_hash
from emdiffuse.models.importing import import_model
from emdiffuse.project.running.folder import back_up_records
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.training.launch import TrainingJob, train_locally

PROMISED = {
    "emdiffuse-n": (
        "57eaad3cb7b906a3f459603deafb53ce",
        "6a35c5218b5abd664e316f1dd4fde99e",
        "4e8b5a225b358252022aa42dfdd5bc27",
        "3dde106c08870baf6c3b0a5229bf46c5",
        "ad9a956e88da70e63d3290034a1ea018",
        "6b5bc3116c07a01e30459141ee41583f",
        "730c1e57c9291ab9e7d9fdaa7bbfea94",
    ),
    "emdiffuse-r": (
        "6ea184e2eac1359e473e43fddc8175a3",
        "36e546f9852d254ab4bd9a30ec5b5593",
        "648bbb2c869de6e1d3c7b6b3697a4916",
        "13d19715a0be1a4aee4c12228682c8ff",
    ),
    "vemdiffuse": (
        "c2e18481187cc8c46602bc367c86d456",
        "7fd0eb875af1329d1d84fd5ae38b2327",
        "108ad4ed07aa6b24396642f3416f96df",
        "10996939a08797eb0783e49b09889e0c",
        "78bc311f818b085825aef29594377c94",
    ),
}
"""Hashes of all versions of the shipped models, which users' results record."""


@pytest.mark.parametrize("name", PROMISED)
def test_recorded_model_versions_are_still_shipped(name):
    known = {model_provenance(model_ref(version)).hash for version in version_names(name)}
    assert known >= set(PROMISED[name])


@pytest.fixture
def two_versions(small_model, tmp_path, monkeypatch):
    """Shipped models `vemdiffuse` and `emdiffuse-n` of which there are two versions."""
    image = image_model(tmp_path / "image")
    for name, maker in (
        ("vemdiffuse@1", "first"),
        ("vemdiffuse", ""),
        ("emdiffuse-n@1", "first"),
        ("emdiffuse-n", ""),
    ):
        shutil.copytree(image if name.startswith("e") else small_model, tmp_path / "weights" / name)
        file = tmp_path / "weights" / name / "model.json"
        made = {"stage": "train", "settings": {"maker": maker}}
        file.write_text(json.dumps({**json.loads(file.read_text()), "made": made}))
    list_as_shipped(tmp_path / "weights")
    monkeypatch.setattr("emdiffuse.config.shipped.SHIPPED_FOLDER", tmp_path / "weights")


def remove_outputs(model: Path) -> None:
    """Remove what Snakemake removes before a job runs again."""
    for name in ("model.safetensors", "model.json", "metrics.json"):
        (model / name).unlink(missing_ok=True)


@pytest.mark.usefixtures("two_versions")
def test_finished_model_is_not_trained_again(store, tmp_path, caplog):
    def job(start):
        settings = model_settings(steps=2, validate_every=2, init_from=start)
        return TrainingJob(store, settings, "mine", tmp_path / "experiments/mine", "cpu")

    caplog.set_level("INFO", "emdiffuse")
    best = tmp_path / "experiments/mine/best"
    train_locally(job("vemdiffuse@1"))
    identity, weights = read_provenance(best).hash, weights_hash(best)
    remove_outputs(best)
    shutil.rmtree(best.parent / "run")  # large, and not needed any more
    train_locally(job("vemdiffuse"))
    assert (read_provenance(best).hash, weights_hash(best)) == (identity, weights)
    assert "continues with vemdiffuse@1" in caplog.text and "`init_from: vemdiffuse@2`" in caplog.text
    assert job("vemdiffuse").identity == identity != job("vemdiffuse@2").identity


@pytest.mark.usefixtures("two_versions")
@pytest.mark.parametrize("remaining", ["settings.json", "state.pt"])  # earlier versions wrote only the second
def test_interrupted_training_keeps_its_starting_model(store, tmp_path, remaining):
    def job(start, steps=2, seed=0):
        settings = model_settings(steps=steps, seed=seed, validate_every=2, init_from=start)
        return TrainingJob(store, settings, "mine", tmp_path / "mine", "cpu")

    train_locally(job("vemdiffuse@1"))
    for file in [*(tmp_path / "mine").rglob("*")]:
        if file.is_file() and file.name != remaining:
            file.unlink()
    assert job("vemdiffuse").identity == job("vemdiffuse@1").identity
    assert job("vemdiffuse", steps=4).identity == job("vemdiffuse@1", steps=4).identity, "it is continued"
    assert job("vemdiffuse", seed=1).identity == job("vemdiffuse@2", seed=1).identity, "this is new work"


@pytest.mark.usefixtures("two_versions")
def test_imported_model_keeps_its_version(tmp_path, caplog):
    caplog.set_level("INFO", "emdiffuse")
    best = tmp_path / "experiments/given/best"
    import_model(model_ref("vemdiffuse@1"), "vemdiffuse-i", best)
    shutil.rmtree(best.parent / ".best.kept")  # which efc07a6 did not make
    back_up_records(tmp_path)
    before = model_provenance(best).hash
    remove_outputs(best)
    import_model(model_ref("vemdiffuse"), "vemdiffuse-i", best)
    assert model_provenance(best).hash == before and "vemdiffuse@2" in caplog.text
    remove_outputs(best)
    (best.parent / ".best.kept/model.safetensors").unlink()  # as for a forced job
    caplog.clear()
    import_model(model_ref("vemdiffuse"), "vemdiffuse-i", best)
    assert model_provenance(best).hash == before and "nothing to do" not in caplog.text
    import_model(model_ref("vemdiffuse@2"), "vemdiffuse-i", best)
    assert model_provenance(best).hash != before
    assert version_used(
        "vemdiffuse", lambda folder: read_provenance(folder).hash == read_provenance(best).hash
    )


@pytest.mark.usefixtures("two_versions")
def test_watched_folder_keeps_its_model_version(specimen, tmp_path, caplog):
    caplog.set_level("INFO", "emdiffuse")
    (tmp_path / "in").mkdir()
    tifffile.imwrite(tmp_path / "in/a.tif", specimen[0, :48, :48])
    once = {"once": True, "settle": 0, "poll": 0}
    watch(tmp_path / "in", tmp_path / "out", Enhancement(model_ref("emdiffuse-n@1")), **once)
    watch(tmp_path / "in", tmp_path / "out", Enhancement(model_ref("emdiffuse-n")), **once)
    assert "continues with emdiffuse-n@1" in caplog.text
    with pytest.raises(StoreError, match="another model"):
        watch(tmp_path / "in", tmp_path / "out", Enhancement(model_ref("emdiffuse-n@2")), **once)


@pytest.mark.usefixtures("two_versions")
def test_interrupted_restoration_keeps_its_model_version(specimen, tmp_path, monkeypatch):
    tifffile.imwrite(tmp_path / "a.tif", specimen[0, :48, :48])
    with monkeypatch.context() as patch:
        patch.setattr("emdiffuse.enhance.one_file.stitch", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            enhance(tmp_path / "a.tif", tmp_path / "b.ome.zarr", Enhancement(model_ref("emdiffuse-n@1")))
    enhance(tmp_path / "a.tif", tmp_path / "b.ome.zarr", Enhancement(model_ref("emdiffuse-n")))
    made = read_provenance(tmp_path / "b.ome.zarr")
    assert made.inputs[1].hash == model_provenance(model_ref("emdiffuse-n@1")).hash


@pytest.mark.usefixtures("two_versions")
def test_interrupted_adaptation_keeps_its_model(tmp_path):
    settings, state = Enhancement(model_ref("vemdiffuse")), tmp_path / ".mine.adapting/adapting.json"
    assert adapt.resumed_adaptation(settings, tmp_path / "mine") == settings
    state.with_name("model").mkdir(parents=True)  # without a record, as commit efc07a6 left it
    assert adapt.resumed_adaptation(settings, tmp_path / "mine").model == model_ref("vemdiffuse@1")
    older = Enhancement(model_ref("vemdiffuse@1"))
    for version, record in (
        ("vemdiffuse@1", {}),
        ("vemdiffuse@1", {"model": model_provenance(model_ref("vemdiffuse@1")).hash}),
        ("vemdiffuse@1", {"settings": ResolvedSettings.of(settings, older).as_json()}),
        ("vemdiffuse", {"model": model_provenance(model_ref("vemdiffuse")).hash}),
    ):
        state.write_text(json.dumps(record))
        assert adapt.resumed_adaptation(settings, tmp_path / "mine").model == model_ref(version)
