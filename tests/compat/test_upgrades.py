"""A retired model stays with its finished results and stopped training runs; new work gets today's."""

import re
import shlex
import shutil
from pathlib import Path

import pytest
import simulated
import tifffile
from forking import forked_commands
from helpers import list_as_shipped
from learning import model_settings, save_tiny_model
from small_project import Project, snakemake

import emdiffuse
from emdiffuse.config import json_schema, shipped, validate
from emdiffuse.config.shipped import RetiredModel, model_folder, model_ref, retired_models
from emdiffuse.enhance.one_file import Enhancement
from emdiffuse.enhance.watch import watch
from emdiffuse.models.description import model_provenance, weights_hash
from emdiffuse.models.importing import import_model
from emdiffuse.models.retired import model_identity, retired_model_in
from emdiffuse.project.completion import complete_config
from emdiffuse.runtime.errors import ModelError
from emdiffuse.stores.provenance import read_provenance, stage_provenance
from emdiffuse.training.launch import TrainingJob, train_locally

TASKS = {"vemdiffuse": "vemdiffuse-i", "emdiffuse-n": "emdiffuse-n"}
REVERSE_PROCESS = {
    "mean": {"channels": 8, "multipliers": [1], "blocks": 1},
    "uncertainty": True,
    "reverse_process": True,
}


@pytest.fixture
def upgrade(tmp_path, monkeypatch):
    """Install tiny models as version 2, and return a function that retires them for a version 3."""

    def install(version, retired=()):
        folder = tmp_path / f"release {version}"
        for name, task in TASKS.items():
            made = stage_provenance("train", name, {"version": version})
            network = {"channels": 8 * (version - 1)} | (REVERSE_PROCESS if name == "emdiffuse-n" else {})
            save_tiny_model(folder / name, task, network, made=made)
        for name in ("emdiffuse-r", "linear"):
            shutil.copytree(model_folder(name), folder / name)
        list_as_shipped(folder, version, retired)
        monkeypatch.setattr("emdiffuse.config.shipped.SHIPPED_FOLDER", folder)

    def retire(name):
        link = model_provenance(model_folder(name))
        return RetiredModel(
            f"{name}@2", model_identity(link), link.hash, link.settings["weights"], "-", "blurs"
        )

    install(2)
    return lambda: install(3, [retire(name) for name in TASKS])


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


@pytest.mark.parametrize("start", ["emdiffuse-n@2", "entry", "copy"])
def test_model_that_began_from_a_retired_version_competes_with_the_current_one(start, upgrade, tmp_path):
    import_model("emdiffuse-n", "emdiffuse-n", tmp_path / "copy")
    upgrade()
    training = {"init_from": str(tmp_path / start) if start == "copy" else start}
    values = {
        "datasets": {"pairs": {"pairs": "pairs"}, "a": {"source": "a.tif", "images": True}},
        "models": {
            "entry": {"task": "emdiffuse-n", "weights": "emdiffuse-n@2"},
            "mine": {"task": "emdiffuse-n", "datasets": ["pairs"], "training": training},
        },
        "restorations": [{"dataset": "a", "model": "mine"}],
    }
    project = complete_config(validate(values, require_raw=False))
    assert project.requests["a/mine"].fallbacks == (("mine", "emdiffuse-n"),)


def test_no_key_gives_a_retired_version_as_its_example():
    assert set(re.findall(r"[\w-]+@\d+", str(json_schema()))).isdisjoint(retired_models())


def test_copy_of_a_retired_version_is_recognised_and_replaced(upgrade, tmp_path):
    copy = tmp_path / "experiments/given/best"
    import_model("vemdiffuse", "vemdiffuse-i", copy)
    upgrade()
    with pytest.raises(ModelError, match="its model vemdiffuse@2 was retired, as it blurs"):
        emdiffuse.restore(simulated.tissue((5, 32, 32)), copy, factor=3, denoise_first=False)
    import_model("vemdiffuse", "vemdiffuse-i", copy)
    assert retired_model_in(copy) is None


def training(store, folder, start="vemdiffuse", **keys):
    settings = model_settings(**{"steps": 2, "validate_every": 2, "init_from": start} | keys)
    return TrainingJob(store, settings, "mine", folder / "experiments/mine", "cpu")


@pytest.mark.parametrize("start", ["vemdiffuse", "vemdiffuse@2"])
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


@pytest.mark.parametrize("start", ["vemdiffuse", "vemdiffuse@2"])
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
    with pytest.raises(ModelError, match="vemdiffuse@2 was retired"):
        train_locally(training(store, tmp_path, "vemdiffuse@2", seed=1))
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
    assert after["a"] == before["a"] and b"emdiffuse-n@3" in after["b"]
    assert caplog.text.count("emdiffuse-n@2, which blurs") == 1


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    """The environment of commands that run as the release which `RELEASE` names."""
    script = Path(__file__).with_name("as_release.py")
    with forked_commands(tmp_path_factory.mktemp("commands"), script) as environment:
        yield environment


def upgraded_project(config, folder, releases, upgrade):
    """Finish a project on images with the first models, and then install their successors."""
    for index, name in enumerate(("clean", "scan", "later")):
        tifffile.imwrite(folder / f"{name}.tif", simulated.tissue()[8 * index, :96, :96])
    project = Project.existing(folder, config, releases | {"RELEASE": str(shipped.SHIPPED_FOLDER)})
    project.run("--cores", "1")
    upgrade()
    project.commands["RELEASE"] = str(shipped.SHIPPED_FOLDER)
    return project


def images(name):
    return {name: {"source": f"{name}.tif", "images": True}}


def shards(project, dataset):
    files = (project.folder / "results/restored" / dataset).glob("*/restored.ome.zarr/restored/0/c/*/*/*")
    return [(file.stat().st_mtime_ns, file.read_bytes()) for file in files]


def cited_versions(project, dataset):
    (record,) = (project.folder / "results/restored" / dataset).glob("*/restored.ome.zarr/zarr.json")
    return set(re.findall(r"emdiffuse-n@\d+", record.read_text()))


def follow_notice(project, said):
    """Run the last line of a notice; `snakemake` checks that nothing is left to do afterwards."""
    command = shlex.split(said.splitlines()[-1])
    done = snakemake(command, cwd=project.folder, env=project.commands)
    assert done.returncode == 0 and "Retired" not in done.stderr, done.stderr


def test_project_keeps_its_result_until_the_notice_is_followed(releases, upgrade, tmp_path):
    config = {"datasets": images("scan"), "restorations": [{"dataset": "scan"}]}
    project = upgraded_project(config, tmp_path, releases, upgrade)
    before = shards(project, "scan")
    project.config["datasets"] |= images("later")
    project.config["restorations"].append({"dataset": "later"})

    said = project.run("--cores", "1", "--", "all").stderr
    assert said.count("scan: emdiffuse-n@2, which blurs") == 1
    assert before and shards(project, "scan") == before
    assert cited_versions(project, "later") == {"emdiffuse-n@3"}

    later = shards(project, "later")
    follow_notice(project, said)
    assert cited_versions(project, "scan") == {"emdiffuse-n@3"}
    assert shards(project, "scan") not in ([], before)
    assert shards(project, "later") == later


def test_project_that_names_a_retired_version_is_refused_only_new_work(releases, upgrade, tmp_path):
    config = {"datasets": images("scan"), "restorations": [{"dataset": "scan", "model": "emdiffuse-n@2"}]}
    project = upgraded_project(config, tmp_path, releases, upgrade)
    before = shards(project, "scan")
    assert "replace emdiffuse-n@2 by emdiffuse-n@3" in project.run("--cores", "1").stderr

    project.config["datasets"] |= images("later")
    project.config["restorations"].append({"dataset": "later", "model": "emdiffuse-n@2"})
    refused = project.run("--cores", "1", check=False)
    assert refused.returncode and "emdiffuse-n@2 was retired, as it blurs" in refused.stderr
    assert before and shards(project, "scan") == before and not shards(project, "later")


def fine_tuning(start):
    pairs = {"degrade": {"dataset": "clean", "noise": {"gaussian": 0.05}}}
    model = {
        "task": "emdiffuse-n",
        "datasets": ["pairs"],
        "patches": {"size": 32, "validation": 0.35, "limit": 4},
        "training": {"init_from": start, "steps": 1, "batch": 1, "warmup": 0},
    }
    return {
        "datasets": images("clean") | images("scan") | {"pairs": pairs},
        "models": {"mine": model},
        "restorations": [{"dataset": "scan", "model": "mine"}],
    }


def test_project_continues_a_training_from_a_retired_version_but_begins_none(releases, upgrade, tmp_path):
    project = upgraded_project(fine_tuning("emdiffuse-n@2"), tmp_path, releases, upgrade)
    experiment = tmp_path / "experiments/mine"
    refused = project.run("--cores", "1", "--forcerun", "train", check=False)
    assert refused.returncode and "emdiffuse-n@2 was retired" in refused.stderr
    _, start = read_provenance(experiment / "best").inputs

    for folder in experiment.glob("*best*"):
        shutil.rmtree(folder)
    shutil.rmtree(tmp_path / "results/restored")
    project.config["models"]["mine"]["training"]["steps"] = 2
    project.run("--cores", "1")
    assert read_provenance(experiment / "best").inputs[1] == start
    assert not (experiment / "run/earlier").exists()


def test_notice_remakes_a_fine_tuned_model_and_its_result_in_one_run(releases, upgrade, tmp_path):
    project = upgraded_project(fine_tuning("emdiffuse-n"), tmp_path, releases, upgrade)
    best = tmp_path / "experiments/mine/best"
    before = weights_hash(best), shards(project, "scan")

    said = project.run("--cores", "1").stderr
    assert "the starting weights of mine: emdiffuse-n@2" in said
    assert (weights_hash(best), shards(project, "scan")) == before

    follow_notice(project, said)
    _, start = read_provenance(best).inputs
    assert model_identity(start) == model_identity(model_provenance(model_folder("emdiffuse-n")))
    assert (tmp_path / "results/restored/scan/mine/steps.json").exists()
