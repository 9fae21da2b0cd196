"""A retired model stays with the finished results and the trainings that it began; new work gets today's."""

import re
import shutil

import pytest
import simulated
import tifffile
from helpers import list_as_shipped
from learning import model_settings, save_tiny_model

import emdiffuse
from emdiffuse.compat.model_versions import model_identity, retired_model_in
from emdiffuse.config import json_schema, validate
from emdiffuse.config.shipped import RetiredModel, model_folder, model_ref, retired_models
from emdiffuse.enhance.one_file import Enhancement
from emdiffuse.enhance.watch import watch
from emdiffuse.models.description import model_provenance, weights_hash
from emdiffuse.models.importing import import_model
from emdiffuse.project.completion import complete_config
from emdiffuse.runtime.errors import ModelError
from emdiffuse.stores.provenance import read_provenance, stage_provenance
from emdiffuse.training.launch import TrainingJob, train_locally

TASKS = {"vemdiffuse": "vemdiffuse-i", "emdiffuse-n": "emdiffuse-n"}


@pytest.fixture
def upgrade(tmp_path, monkeypatch):
    """Install tiny models as version 1, and return a function that retires them for a version 2."""

    def install(version, retired=()):
        folder = tmp_path / f"release {version}"
        for name, task in TASKS.items():
            made = stage_provenance("train", name, {"version": version})
            save_tiny_model(folder / name, task, {"channels": 8 * version}, made=made)
        for name in ("emdiffuse-r", "linear"):
            shutil.copytree(model_folder(name), folder / name)
        list_as_shipped(folder, version, retired)
        monkeypatch.setattr("emdiffuse.config.shipped.SHIPPED_FOLDER", folder)

    def retire(name):
        link = model_provenance(model_folder(name))
        return RetiredModel(
            f"{name}@1", model_identity(link), link.hash, link.settings["weights"], "-", "blurs"
        )

    install(1)
    return lambda: install(2, [retire(name) for name in TASKS])


@pytest.mark.parametrize("name", retired_models())
def test_retired_version_is_refused_with_its_fault_and_its_successor(name):
    model = name.partition("@")[0]
    with pytest.raises(ModelError, match=f"{name} was retired, as it .*; name {model} .*install the release"):
        emdiffuse.restore(simulated.tissue((5, 32, 32)), name, factor=4)


@pytest.mark.parametrize("name", retired_models())
def test_configuration_that_names_a_retired_version_loads(name):
    task = "vemdiffuse-i" if name.startswith("vem") else name.partition("@")[0]
    dataset = {"source": "a.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}, "instrument": "fib-sem"}
    tuned = {"task": task, "datasets": ["a"], "training": {"init_from": name}}
    values = {
        "datasets": {"a": dataset},
        "models": {"tuned": tuned | {"task": "vemdiffuse-a", "factor": 4}} if name.startswith("vem") else {},
        "restorations": [{"dataset": "a", "model": name}],
    }
    assert complete_config(validate(values, require_raw=False)).models[name].weights == name


def test_no_key_gives_a_retired_version_as_its_example():
    assert set(re.findall(r"[\w-]+@\d+", str(json_schema()))).isdisjoint(retired_models())


def test_copy_of_a_retired_version_is_recognised_and_replaced(upgrade, tmp_path):
    copy = tmp_path / "experiments/given/best"
    import_model("vemdiffuse", "vemdiffuse-i", copy)
    upgrade()
    with pytest.raises(ModelError, match="its model vemdiffuse@1 was retired, as it blurs"):
        emdiffuse.restore(simulated.tissue((5, 32, 32)), copy, factor=3, denoise_first=False)
    import_model("vemdiffuse", "vemdiffuse-i", copy)
    assert retired_model_in(copy) is None


def training(store, folder, start="vemdiffuse", **keys):
    settings = model_settings(**{"steps": 2, "validate_every": 2, "init_from": start} | keys)
    return TrainingJob(store, settings, "mine", folder / "experiments/mine", "cpu")


@pytest.mark.parametrize("start", ["vemdiffuse", "vemdiffuse@1"])
def test_finished_model_is_not_trained_again(start, upgrade, store, tmp_path):
    best = tmp_path / "experiments/mine/best"
    train_locally(training(store, tmp_path, start))
    before = read_provenance(best).hash, weights_hash(best)
    shutil.rmtree(best.parent / "run")  # large, and not needed any more
    upgrade()
    for name in ("model.safetensors", "model.json", "metrics.json"):  # as Snakemake does before a job
        (best / name).unlink()
    train_locally(training(store, tmp_path, start))
    assert (read_provenance(best).hash, weights_hash(best)) == before


@pytest.mark.parametrize("start", ["vemdiffuse", "vemdiffuse@1"])
def test_stopped_training_keeps_its_progress(start, upgrade, store, tmp_path):
    experiment = tmp_path / "experiments/mine"
    train_locally(training(store, tmp_path, start))
    _, first_start = read_provenance(experiment / "best").inputs
    for folder in experiment.glob("*best*"):
        shutil.rmtree(folder)
    upgrade()
    train_locally(training(store, tmp_path, start, steps=4))
    assert read_provenance(experiment / "best").inputs[1] == first_start
    assert not (experiment / "run/earlier").exists()


def test_other_training_starts_from_the_current_version(upgrade, store, tmp_path):
    train_locally(training(store, tmp_path))
    upgrade()
    with pytest.raises(ModelError, match="vemdiffuse@1 was retired"):
        train_locally(training(store, tmp_path, "vemdiffuse@1", seed=1))
    train_locally(training(store, tmp_path, seed=1))
    _, start = read_provenance(tmp_path / "experiments/mine/best").inputs
    assert start.hash == model_provenance(model_folder("vemdiffuse")).hash


def test_watched_folder_keeps_its_results_and_gives_new_images_the_current_model(upgrade, tmp_path, caplog):
    def add_and_watch(name):
        (tmp_path / "in").mkdir(exist_ok=True)
        tifffile.imwrite(tmp_path / "in" / name, simulated.tissue()[0, :48, :48])
        settings = Enhancement(model_ref("emdiffuse-n"))
        watch(tmp_path / "in", tmp_path / "out", settings, once=True, settle=0, poll=0)
        return {file.name[0]: file.read_bytes() for file in (tmp_path / "out").glob("*.tif")}

    before = add_and_watch("a.tif")
    upgrade()
    after = add_and_watch("b.tif")
    assert after["a"] == before["a"] and b"emdiffuse-n@2" in after["b"]
    assert caplog.text.count("emdiffuse-n@1, which blurs") == 1
