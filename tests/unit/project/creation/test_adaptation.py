"""Fine-tuning: the starting model is scored first, and kept if nothing better is learned."""

import filecmp
import json
import os
import shutil
import signal
from dataclasses import replace
from fractions import Fraction

import numpy as np
import pytest
import simulated
import tifffile
import torch
from dying import adapt_and_die, fork_server
from exhaustive import subset
from helpers import write_volume
from learning import model_settings, train_briefly, weights
from project_stages import run as run_command
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.enhance.one_file import Enhancement
from emdiffuse.models.description import read_description
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import cut_patches
from emdiffuse.project.creation.adaptation import adapt
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.runtime.errors import EmdiffuseError, OutputError
from emdiffuse.runtime.interruption import Interrupted
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.training import recipes
from emdiffuse.training import train as training
from emdiffuse.training.train import train


@pytest.fixture(autouse=True)
def _one_thread():
    torch.set_num_threads(1)


@pytest.fixture
def thin(specimen, tmp_path):
    """A TIFF of five slices, 60 nm apart."""
    file = tmp_path / "thin.tif"
    tifffile.imwrite(file, specimen[:25:6, :72, :36], photometric="minisblack")
    return file


@pytest.mark.slow
def test_adapted_model_restores_its_volume(thin, small_model, tmp_path, monkeypatch):
    train_briefly(monkeypatch, steps=100_000, samples=True)
    out = tmp_path / "mine"
    run = CliRunner()
    arguments = ["adapt", str(thin), "--model", str(small_model), "--factor", "6", "--minutes", "0.01"]
    done = run.invoke(app, [*arguments, "--out", str(out)], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    facts = json.loads((out / "metrics.json").read_text())
    scores = {entry["step"]: entry["validation_psnr"] for entry in facts["history"]}
    assert min(scores) == 0 < max(scores)
    assert facts["outlook"]["kept_step"] in scores and facts["outlook"]["gain"] >= 0
    assert "minutes was reached" in facts["outlook"]["ended"]
    output = run.invoke(app, ["provenance", str(out)]).output
    assert all(f"  {stage} " in output for stage in ("train", "patches", "acquire", "raw"))
    assert "the starting model" in (out / "README.md").read_text()
    arguments = ["enhance", str(thin), str(tmp_path / "out.tif"), "--factor", "6", "--model"]
    for model in (small_model, out):  # the second result replaces the first
        assert run.invoke(app, [*arguments, str(model)], catch_exceptions=False).exit_code == 0
    assert tifffile.imread(tmp_path / "out.tif").shape == (25, 72, 36)
    assert not list(tmp_path.glob(".*"))


@pytest.mark.slow
def test_interrupted_adaptation_resumes(thin, small_model, tmp_path, monkeypatch, caplog):
    settings = Enhancement(small_model, voxel_size=(60.0, 10.0, 10.0), device="cpu")
    update = training.update_average

    def interrupted(average, network, decay, step):
        update(average, network, decay, step)
        if step == 2:
            os.kill(os.getpid(), signal.SIGTERM)

    monkeypatch.setattr(training, "update_average", interrupted)
    train_briefly(monkeypatch, steps=6)
    command = f"adapt {thin} --out {tmp_path / 'mine'} --model {small_model} --voxel-size 60,10,10"
    advice = f"run `emdiffuse adapt {thin} [^`]*--minutes 0.01`"
    with pytest.raises(Interrupted, match=f"step 4.*{advice}"):
        CliRunner().invoke(app, command.split(), catch_exceptions=False)
    with pytest.raises(EmdiffuseError, match=f"its training is unfinished.*{advice}"):
        read_description(tmp_path / "mine")
    assert not (tmp_path / "mine").exists() and (tmp_path / ".mine.adapting").is_dir()
    monkeypatch.setattr(training, "update_average", update)
    monkeypatch.setattr("emdiffuse.runtime.progress.logger.propagate", True)
    caplog.set_level("INFO", "emdiffuse")
    adapt(thin, tmp_path / "mine", settings)
    assert "resumes from step 4" in caplog.text and "nothing to do" in caplog.text
    assert read_description(tmp_path / "mine").task == "vemdiffuse-a"

    train_briefly(monkeypatch, steps=8)
    adapt(thin, tmp_path / "mine", settings, minutes=20)
    assert "resumes from step 5" in caplog.text and not list(tmp_path.glob("*earlier*"))
    curves = EventAccumulator(str(tmp_path / "mine/run/tensorboard")).Reload()
    assert [point.step for point in curves.Scalars("validation_psnr")] == [0, 5, 7]
    assert not curves.Tags()["images"], "a model may be passed on without its training data"
    adapt(thin, tmp_path / "mine", settings, minutes=20, seed=1)
    assert json.loads((tmp_path / "mine-earlier-1/metrics.json").read_text())["steps"] == 7


PLACES = ["acquire_dataset", "cut_patches", "train_locally", "step 3", "mine-earlier-1", "mine", "removal"]


@pytest.mark.slow
@pytest.mark.parametrize("before", [False, True], ids=["new", "replaced"])
def test_killed_adaptation_leaves_no_broken_model_and_resumes(
    thin, small_model, tmp_path, monkeypatch, before
):
    """`mine-earlier-1` and `mine` are the renamings of the previous model and of the new one."""
    context = fork_server()
    out = tmp_path / "mine"
    train_briefly(monkeypatch, steps=6)
    if before:
        shutil.copytree(small_model, out)
    for place in subset(PLACES, 3) if before else ("step 3", "mine"):
        process = context.Process(target=adapt_and_die, args=(thin, out, small_model, place))
        process.start()
        process.join()
        assert process.exitcode == -signal.SIGKILL, place
        new = place == "removal"
        earlier = before and place != "mine" and not new
        assert out.exists() == (new or earlier)
        assert not earlier or not filecmp.dircmp(small_model, out).diff_files
        assert not new or RestorationModel.load(out)
    adapt(thin, out, Enhancement(small_model, voxel_size=(60, 10, 10), device="cpu"))
    assert read_description(out).task == "vemdiffuse-a" and RestorationModel.load(out)
    files = {"model.safetensors", "model.json", "metrics.json", "README.md", "run"}
    assert {path.name for path in out.iterdir()} == files
    assert not list(tmp_path.glob(".mine*"))


@pytest.mark.parametrize("foreign", ["model.json", "metrics.json", "notes.txt", None])
def test_foreign_folder_is_refused_and_stays(thin, small_model, tmp_path, foreign):
    out = tmp_path / "mine"
    if foreign is None:
        out.write_text("mine")
    elif foreign == "notes.txt":
        shutil.copytree(small_model, out)  # beside a model of this program's
    else:
        out.mkdir()
    if foreign is not None:
        (out / foreign).write_text("{}")
    with pytest.raises(OutputError, match=foreign or "mine: "):
        adapt(thin, out, Enhancement(small_model, voxel_size=(60, 10, 10), device="cpu"))
    assert (out / (foreign or "")).read_text() in ("{}", "mine") and not list(tmp_path.glob(".*"))


def test_file_that_is_added_during_the_training_stays(thin, small_model, tmp_path, monkeypatch):
    out = tmp_path / "mine"
    shutil.copytree(small_model, out)

    def train_while_the_user_writes(job):
        shutil.copytree(small_model, job.experiment / "best")
        (out / "notes.txt").write_text("mine")

    monkeypatch.setattr("emdiffuse.project.creation.adaptation.train_locally", train_while_the_user_writes)
    with pytest.raises(OutputError, match=r"notes\.txt: .*move it"):
        adapt(thin, out, Enhancement(small_model, voxel_size=(60, 10, 10), device="cpu"))
    assert (out / "notes.txt").read_text() == "mine"
    assert (tmp_path / ".mine.adapting/model/best/model.json").exists()


def recipe_of(monkeypatch, *arguments):
    """Return the stores and the settings with which `adapt` would cut its patches."""

    def stop(stores, model, *more):
        raise StopIteration((stores, model))

    monkeypatch.setattr("emdiffuse.project.creation.adaptation.cut_patches", stop)
    with pytest.raises(StopIteration) as stopped:
        adapt(*arguments)
    return stopped.value.value


def test_interrupted_work_keeps_its_recipe_and_takes_the_new_time(thin, tmp_path, monkeypatch, caplog):
    out = tmp_path / "mine"
    settings = Enhancement(model_ref("vemdiffuse"), factor=Fraction(6))
    _, first = recipe_of(monkeypatch, thin, out, settings, 1)

    _, second = recipe_of(monkeypatch, thin, out, settings, 20)
    assert second.patches == first.patches and "cut for less time" in caplog.text
    assert second.training.minutes == 20 and second.training.steps > first.training.steps

    _, other = recipe_of(monkeypatch, thin, out, replace(settings, thickness=1), 20)
    assert other.thickness == 1 and other.patches.limit > first.patches.limit, "other settings begin anew"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("slices", "options", "task"),
    [
        (np.s_[:25:6], {"voxel_size": (19.8, 3.3, 3.3)}, "vemdiffuse-a"),
        (np.s_[:44], {"voxel_size": (10, 10, 10)}, "vemdiffuse-i"),
        (np.s_[:8], {"voxel_size": (10, 10, 10)}, "emdiffuse-n"),
    ],
)
def test_adapt_trains_the_task_that_init_proposes(specimen, tmp_path, monkeypatch, slices, options, task):
    file = tmp_path / "volume.tif"
    tifffile.imwrite(file, specimen[slices, :64, :64], photometric="minisblack")
    _, adapted = recipe_of(monkeypatch, file, tmp_path / "mine", Enhancement(None, **options))
    proposed = initialise(
        tmp_path / "run", InitOptions((str(file),), (options["voxel_size"],), train=True)
    ).model
    assert adapted.task == proposed.task == task
    assert adapted.factors == (proposed.factors or (1,)) == ((1,) if task == "emdiffuse-n" else (6,))


@pytest.mark.exhaustive
def test_preparation_follows_the_minutes_and_the_stored_recipe_is_resumed(thin, tmp_path, monkeypatch):
    settings = Enhancement(model_folder("vemdiffuse"), factor=Fraction(6))
    _, short = recipe_of(monkeypatch, thin, tmp_path / "short", settings, 1)
    _, long = recipe_of(monkeypatch, thin, tmp_path / "long", settings, 20)
    assert long.patches.limit == 20 * short.patches.limit
    later = recipes.fine_tuning_defaults("vemdiffuse-a")
    later["training"]["optimizer"] = "adamw"  # as a later version might
    monkeypatch.setattr(recipes, "fine_tuning_defaults", lambda task: later)
    assert recipe_of(monkeypatch, thin, tmp_path / "short", settings, 1)[1] == short
    assert recipe_of(monkeypatch, thin, tmp_path / "new", settings, 1)[1] != short


@pytest.mark.parametrize(
    ("model", "slices"),
    [pytest.param("vemdiffuse", slice(0, 25, 6), marks=pytest.mark.slow), ("emdiffuse-r", 0)],
)
def test_all_stacks_or_clean_images_of_a_folder_train_one_model(
    specimen, tmp_path, monkeypatch, model, slices
):
    (tmp_path / "raw").mkdir()
    for number, name in enumerate(("control", "mutant", "rescue")):
        values = np.rot90(specimen, number, (1, 2))[slices, :, :64]
        tifffile.imwrite(tmp_path / f"raw/{name}.tif", values, photometric="minisblack")
    settings = Enhancement(model_folder(model), voxel_size=(60, 10, 10) if model == "vemdiffuse" else None)
    stores, recipe = recipe_of(monkeypatch, tmp_path / "raw", tmp_path / "mine", settings)
    assert recipe.training.init_from == model
    assert len(set(stores)) == len(recipe.datasets) == 3


def test_volume_that_is_too_small_is_refused(specimen, small_model, tmp_path):
    file = tmp_path / "a.tif"
    tifffile.imwrite(file, specimen[:5, :24, :84], photometric="minisblack")
    settings = Enhancement(small_model, voxel_size=(60, 10, 10), device="cpu")
    with pytest.raises(EmdiffuseError, match="24 x 84"):
        adapt(file, tmp_path / "mine", settings, 0.01)
    assert not (tmp_path / "mine").exists()


def test_pairs_must_be_of_one_kind_and_have_the_stated_roles(specimen, tmp_path):
    for folder, step in (("pairs", 1), ("zoom", 2)):
        for role, image in (
            ("fast", simulated.with_noise(specimen[0, ::step, ::step], 20)),
            ("slow", specimen[0]),
        ):
            (tmp_path / folder / role).mkdir(parents=True)
            tifffile.imwrite(tmp_path / folder / role / "a.tif", image)
    pairs, out = str(tmp_path / "pairs"), tmp_path / "mine"
    with pytest.raises(EmdiffuseError, match="several kinds"):
        adapt([pairs, str(tmp_path / "zoom")], out, Enhancement(None))
    with pytest.raises(EmdiffuseError, match=r"'low'.*'high'"):
        adapt(pairs, out, Enhancement(None), roles=("low", "high"))
    assert not out.exists()


def test_device_is_checked_before_the_data_are_searched(tmp_path):
    with pytest.raises(EmdiffuseError, match="cuda:99"):
        adapt(tmp_path / "missing", tmp_path / "mine", Enhancement(None, device="cuda:99"))


@pytest.mark.parametrize("box", [np.s_[:8, :100, :64], np.s_[0, :160, :96]], ids=["stack", "image"])
def test_single_noisy_scans_are_refused_with_advice(box, specimen, tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", simulated.with_noise(specimen[box], 40), photometric="minisblack")
    with pytest.raises(EmdiffuseError, match=r"a\.tif: .*scan some fields twice.*0\.8\.0 can finish"):
        adapt(tmp_path / "a.tif", tmp_path / "mine", Enhancement(model_folder("emdiffuse-n")))
    assert [path.name for path in tmp_path.iterdir()] == ["a.tif"]


@pytest.mark.slow
def test_more_time_continues_a_finished_training_and_another_seed_begins_anew(
    specimen, image_models, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("clean.tif", specimen[:3, :100, :84], photometric="minisblack")
    model = image_models / "emdiffuse-n"

    def validated_steps(steps, *options):
        train_briefly(monkeypatch, steps)
        run_command("adapt", "clean.tif", "--model", model, "--out", "mine", *options)
        return [
            entry["step"] for entry in json.loads((tmp_path / "mine/metrics.json").read_text())["history"]
        ]

    assert validated_steps(1, "--minutes", 5) == [0, 1]
    assert validated_steps(2, "--minutes", 10) == [0, 1, 2]
    assert not list(tmp_path.glob("*earlier*"))
    assert validated_steps(2, "--minutes", 10, "--seed", 1) == [0, 2]
    assert json.loads((tmp_path / "mine-earlier-1/metrics.json").read_text())["steps"] == 2

    assert "clean.tif" not in (tmp_path / "mine/run/adapting.json").read_text(), "a model may be passed on"


def test_adapt_takes_as_many_pairs_as_the_time_can_use_and_no_test_pairs(specimen, tmp_path, monkeypatch):
    def stop(store, *more):
        raise StopIteration([field.name for field in open_pairs(store).fields])

    def taken(out, minutes):
        with pytest.raises(StopIteration) as stopped:
            adapt(tmp_path / "raw", tmp_path / out, Enhancement(model_folder("emdiffuse-n")), minutes)
        return stopped.value.value

    monkeypatch.setattr("emdiffuse.project.creation.adaptation.register", stop)
    for purpose, clean in {"train": specimen[:50:5, :48, :48], "test": specimen[50::10, :48, :48]}.items():
        (tmp_path / "raw" / purpose).mkdir(parents=True)
        tifffile.imwrite(tmp_path / "raw" / purpose / "slow.tif", clean)
        tifffile.imwrite(tmp_path / "raw" / purpose / "fast.tif", simulated.with_noise(clean, 20))
    few, many = taken("short", 0.1), taken("long", 10)
    assert len(few) < len(many) == 10 and all(name.startswith("train") for name in few + many)
    assert taken("short", 10) == few  # a resumed call keeps its pairs


GAPS = model_settings().model_dump()
ANISOTROPIC = {
    **GAPS,
    "task": "vemdiffuse-a",
    "patches": {"size": 32, "validation": 0.25},
}


@pytest.mark.slow
@pytest.mark.parametrize("settings", [GAPS, ANISOTROPIC], ids=["vemdiffuse-i", "vemdiffuse-a"])
def test_fine_tuned_model_is_never_worse_than_its_start(settings, store, specimen, small_model, tmp_path):
    """At this learning rate every step is harmful: the starting model is kept."""
    if settings is ANISOTROPIC:
        volume = write_volume(tmp_path / "a.ome.zarr", specimen[:25:3, :100, :64], (30, 10, 10))
        store = tmp_path / "p.zarr"
        cut_patches([volume], Model.model_validate(settings), store)
    rate = {"learning_rate": 10.0, "ema": 0.0, "validate_every": 1, "init_from": str(small_model)}
    model = Model.model_validate({**settings, "training": {"steps": 3, "batch": 2, "warmup": 0, **rate}})
    train(store, model, "m", tmp_path, "cpu")
    facts = json.loads((tmp_path / "best/metrics.json").read_text())
    assert [entry["step"] for entry in facts["history"]] == [0, 1, 2, 3]
    assert facts["outlook"]["kept_step"] == 0 and facts["outlook"]["gain"] == 0
    before, after = RestorationModel.load(small_model).network.state_dict(), weights(tmp_path)
    assert all(torch.equal(before[name], after[name]) for name in before)
    known, kept = read_description(small_model), read_description(tmp_path / "best")
    assert (kept.factors, kept.network) == (known.factors, known.network)
    assert "the starting model, unchanged" in (tmp_path / "best/README.md").read_text()
