"""`adapt` hands the right data to each stage, and keeps the state of its work; nothing is really trained."""

import json
import logging
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import ANY, Mock, call

import numpy as np
import pytest
import tifffile

from emdiffuse.config import Alignment, Model
from emdiffuse.config.datasets import Degrade
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import adapt
from emdiffuse.enhance.resuming import ResolvedSettings
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import model_provenance
from emdiffuse.models.unfinished import ADAPTATION_FILE
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.runtime.errors import DataError, OutputError, StoreError
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.runtime.files.work_folders import work_folder
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.training.launch import TrainingJob

SETTINGS = Enhancement(model_ref("emdiffuse-n"), device="cpu", tissue_mask="mask.tif")
VOLUMES = (Path("work/input.ome.zarr"), Path("work/1-input.ome.zarr"))
PAIRS = (Path("work/pairs.zarr"), Path("work/1-pairs.zarr"))


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(adapt, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


def job_of(**model):
    return TrainingJob(Path("work/patches.zarr"), Mock(**model), "mine", Path("work/model"))


def listing(*names, **more):
    return SimpleNamespace(pairs=[SimpleNamespace(name=name, page=None) for name in names], **more)


def datasets(*paths):
    return [Mock(typed_path=path) for path in paths]


def test_pairs_are_counted_registered_trained_on_and_tested_as_stacks(stub, log, tmp_path):
    pairs = listing("a")
    stub("_find_datasets", [Mock(pairs=[pairs], source="pairs")])
    data = SimpleNamespace(typed_path="pairs", shape=(5, 30, 40), size=(1, 1, 1))
    stub("describe_pairs", data)
    stub("_proposal", Mock(sources=[data]))
    stub("proposed_model", Model(task="emdiffuse-n", datasets=["a"]))
    stub("read_description", Mock(usage_option="--denoiser"))
    required, short = stub("require_torchvision"), stub("require_short_path")
    counted, registered, trained = (
        stub("usable_pair_count", 12),
        stub("_register_pairs", "store"),
        stub("_train"),
    )
    stub("held_out_pages", "pages")
    chosen = stub("choose_on_pages")
    folder = stub("_adaptation_folder", Mock(__enter__=lambda _: tmp_path, __exit__=lambda *_: None))
    out = tmp_path / "mine"
    adapt.adapt("pairs", out, replace(SETTINGS, reading=Reading(without=(2,))), minutes=3)
    assert required.called and short.called
    assert counted.call_args == call(3, 1200, replace(SETTINGS, reading=Reading(without=(2,))))
    assert registered.call_args == call(data, pairs, 12, ANY, ANY)
    assert (trained.call_args, chosen.call_args) == (call(ANY, ["store"]), call("pages", ANY))
    assert folder.call_args.kwargs == {"continues": False}
    *warnings, last = log.messages
    assert [text.split()[0] for text in warnings] == ["`--without`", "`--tissue-mask`"]
    assert last.startswith(f"{out}: use it with `--denoiser ")


def test_options_for_volumes_are_named_as_ineffective_for_stacks_of_pairs(caplog):
    reading = Reading(without=(2,), channel=1, square_pixels=True)
    adapt._warn_of_volume_options(Enhancement(None, reading=reading, thickness=0.5), stacks=True)
    assert [text.split()[0] for text in caplog.messages] == ["`--square-pixels`", "`--thickness`"]


def test_pairs_must_be_alone_and_have_the_stated_roles(stub):
    pairs = Mock(source="both", pairs=[Mock(roles=("fast", "slow"))])
    found = stub("find_datasets", [pairs])
    assert adapt._find_datasets(["x"], SETTINGS, ("fast", "slow"), Reading()) == [pairs]
    assert found.call_args.args[1].any_names is False
    with pytest.raises(DataError, match="x: no two names differ only in 'low' and 'high'"):
        adapt._find_datasets(["x"], SETTINGS, ("low", "high"), Reading())
    found.return_value = [Mock(pairs=[]), pairs]
    with pytest.raises(DataError, match="both: image pairs cannot be adapted to together"):
        adapt._find_datasets(["x"], SETTINGS, None, Reading())


@pytest.mark.parametrize(("model", "is_volume"), [("linear", True), ("emdiffuse-n", False)])
def test_slices_of_a_volume_are_searched_and_opened_on_a_canvas(model, is_volume, stub):
    settings = Enhancement(model_ref(model), voxel_size=(24, 4, 4) if is_volume else None)
    found, described = stub("find_datasets", []), stub("describe_dataset", [])
    adapt._find_datasets(["x"], settings, None, Reading())
    adapt._survey(["x"], settings)
    options = found.call_args.args[1]
    assert (options.canvas, options.pairs.has_slices) == (is_volume, is_volume)
    assert options.pairs.is_declared_otherwise == options.explicit
    assert described.call_args.args[2] == SourceOptions(size=settings.voxel_size, canvas=is_volume)


@pytest.mark.parametrize(
    ("factor", "known", "spacing", "is_sized"),
    [(1.5, False, 6, True), (1, True, 4, True), (1, False, 4, False), (0.5, True, 4, False)],
)
def test_volume_has_a_voxel_size_only_if_it_is_known_to_be_cubic_or_coarser_along_z(
    factor, known, spacing, is_sized, stub, tmp_path
):
    tifffile.imwrite(tmp_path / "a.tif", np.random.default_rng(0).integers(0, 255, (5, 8, 9), np.uint8))
    stub("OpenedInput", Mock(size=(2, 4, 5), known=(known, True), survey=Mock(factor=factor)))
    settings = Enhancement(None, voxel_size=(24, 4, 4), thickness=0.5, instrument="sbf-sem")
    (data,) = adapt._survey(
        adapt._find_datasets([str(tmp_path / "a.tif")], settings, None, Reading()), settings
    )
    assert (data.size, data.has_voxel_size) == ((spacing, 4, 4), is_sized)
    assert (data.instrument, data.thickness) == ("sbf-sem", 0.5)


def test_proposal_is_logged_with_its_first_datasets(stub, log):
    proposed = stub("propose", Mock(sources=datasets(*"abcde"), reason="they are noisy"))
    adapt._proposal([], SETTINGS)
    assert proposed.call_args.args[1].for_project is False
    (message,) = log.messages
    assert message.startswith("a, b, c") and ", d" not in message and message.endswith(": they are noisy")


@pytest.mark.parametrize("interpolates", [False, True])
def test_opening_warns_of_what_the_training_ignores(interpolates, stub, caplog):
    opened = Mock(decision=Mock(unused=[("drift", "nothing is aligned")]), is_displaced=lambda: True)
    stub("OpenedInput", opened)
    hinted = stub("log_hint")
    stub("read_description", Mock(only_interpolates=lambda *_: interpolates))
    stub("_uses_distillation", True)
    assert adapt._open_dataset(Mock(typed_path="a", shape=(8, 2, 2)), SETTINGS, None) is opened
    hinted.assert_called_once_with(opened, displaced=True)
    warning = ["a: its gaps are only interpolated, so this model will not restore it"] if interpolates else []
    assert caplog.messages == ["`--drift` has no effect, because nothing is aligned", *warning]
    with pytest.raises(DataError, match="needs 8 or more"):
        adapt._open_dataset(Mock(typed_path="a", shape=(7, 20, 20)), SETTINGS, None)


@pytest.mark.parametrize(
    ("stated", "in_file", "pixel"), [((9, 8, 7), 5, 7), (None, 5, 5), (None, None, UNKNOWN_PIXEL_SIZE)]
)
def test_pairs_are_acquired_with_the_users_settings_and_registered(stated, in_file, pixel, stub):
    acquired, registered = stub("acquire_pairs"), stub("register")
    pairs = listing("train/a", "test/b", unpaired=["c"], roles=("fast", "slow"))
    settings = Enhancement(None, voxel_size=stated, override=True, reading=Reading(channel=1))
    data = Mock(typed_path="folder", size=(1, 1, in_file))
    assert adapt._register_pairs(data, pairs, 5, job_of(), settings) == PAIRS[0]
    options = {"selection": {"only": ["train/a"]}, "roles": ("fast", "slow"), "reading": Reading(channel=1)}
    acquired.assert_called_once_with(
        "folder", (pixel, pixel, pixel), VOLUMES[0], "pairs", keep_going=True, override=True, **options
    )
    outputs = (Path("work/registration.json"), Path("work/registration.png"))
    registered.assert_called_once_with(VOLUMES[0], Alignment(equal_brightness=True), PAIRS[0], *outputs)


def test_surplus_pairs_are_dropped_in_the_same_way_by_every_version(log):
    (data,), pairs = datasets("folder"), listing(*"abcdefgh")
    assert adapt._select_pairs(data, pairs, 8) == {} and not log.messages
    # Interrupted work resumes only if this selection stays the same.
    assert adapt._select_pairs(data, pairs, 3) == {"only": ["d", "g", "h"]}
    assert log.messages == ["folder: 3 of the 8 pairs are taken at random; more `--minutes` would use more"]


def test_clean_data_are_degraded_into_pairs(stub):
    degraded, trained, chosen = stub("degrade"), stub("_train"), stub("choose_on_targets")
    inputs, job = [Mock(), Mock()], job_of()
    derived = [SimpleNamespace(name=name, keys={"degrade": {}}) for name in "ab"]
    stub("parse", "noise")
    adapt._train_without_pairs(inputs, Mock(derived=derived), job, SETTINGS)
    assert [data.acquire.call_args for data in inputs] == [call(volume) for volume in VOLUMES]
    assert degraded.call_args == call(VOLUMES[1], "noise", PAIRS[1], "b", images=False)
    assert adapt.parse.call_args == call(Degrade, {})
    assert (trained.call_args, chosen.call_count) == (call(job, PAIRS), 1)


@pytest.mark.parametrize("is_new", [False, True])
def test_noisy_volume_is_trained_on_estimated_targets_and_only_new_weights_are_tested(is_new, stub, log):
    for name in ("open_volume", "with_tissue_mask", "RestorationModel"):
        stub(name)
    stub("_uses_distillation", True)
    stub("has_new_weights", is_new)
    stub("write_pairs", side_effect=lambda volume, start, out: out)
    trained = stub("_train", side_effect=lambda *_: logger.info("about a temporary store"))
    estimated, chosen = stub("estimate_gain", "gain"), stub("choose", "choice")
    applied, logged = stub("apply_choice"), stub("log_choice")
    adapt._train_without_pairs([Mock(), Mock()], Mock(derived=[]), job := job_of(), SETTINGS)
    assert trained.call_args == call(job, list(PAIRS)) and not log.messages
    if is_new:
        assert estimated.call_args.args[2] == Path("work/model/best")
        assert (chosen.call_args, applied.call_args) == (call("noisy stack", "gain"), call("choice", job))
    assert (applied.called, logged.called) == (is_new, not is_new)


@pytest.mark.parametrize("volumetric", [False, True])
def test_self_supervised_training_uses_the_tissue_of_the_data_themselves(volumetric, stub):
    cut, trained, chosen = stub("cut_patches"), stub("train_locally"), stub("choose_on_targets")
    stub("_uses_distillation", False)
    job = job_of(volumetric=volumetric, datasets=["a", "b"])
    adapt._train_without_pairs([Mock(), Mock()], Mock(derived=[]), job, SETTINGS)
    cut.assert_called_once_with(list(VOLUMES), job.model, job.store, {"a": "mask.tif", "b": "mask.tif"})
    assert (trained.call_args, chosen.called) == (call(job), volumetric)


@pytest.mark.parametrize(
    ("task", "expected"),
    [
        ("emdiffuse-n", [("first", VOLUMES[0]), ("second", VOLUMES[1])]),
        ("vemdiffuse-i", [("second", VOLUMES[1]), ("c", ("c", True)), ("d", ("d", True))]),
    ],
)
def test_targets_are_the_first_three_datasets_that_the_model_restores(task, expected, stub):
    for name in ("open_volume", "with_tissue_mask", "OpenedInput", "volume_to_test"):
        stub(name, side_effect=lambda first, *_: first)
    stub("Restored", side_effect=lambda path, settings, quiet: (path, quiet))
    proposal = Mock(sources=datasets(*"ab"), restored=datasets(*"bcde"))
    assert list(adapt._targets(["first", "second"], proposal, job_of(task=task), SETTINGS)) == expected


def save_model(folder, name):
    (folder / "run").mkdir(parents=True, exist_ok=True)
    (folder / "model.json").write_text(name)
    (folder / "run" / ADAPTATION_FILE).write_text("{}")


@pytest.mark.parametrize("continues", [False, True])
def test_new_model_moves_into_place_and_another_training_is_kept(continues, stub, tmp_path):
    save_model(out := tmp_path / "mine", "old")
    copied = stub("copy_states")
    stub("is_own_output", True)
    stub("require_model_folder")
    stub("_is_continuation", continues)
    with adapt._adaptation_folder(out, {"data": "x", "finish": "command"}, continues) as work:
        assert adapt._interrupted_state(out)["finish"] == "command"
        save_model(work / "model/best", "new")
        save_model(work / "earlier", "left by a killed run")
    resumed = [call(out / "run", work / "model/run")] if continues else []
    assert copied.call_args_list == [*resumed, call(work / "model/run", work / "model/best/run")]
    assert (out / "model.json").read_text() == "new"
    assert [path.read_text() for path in tmp_path.glob("mine-*/model.json")] == ([] if continues else ["old"])
    state = json.loads((out / "run" / ADAPTATION_FILE).read_bytes())
    assert (state["data"], state["finish"]) == ("x", None)


def test_saved_state_is_not_replaced_on_resuming_and_added_files_stay(stub, tmp_path):
    out, copied = tmp_path / "mine", stub("copy_states")
    with pytest.raises(OutputError, match="notes"), adapt._adaptation_folder(out, {}, False) as work:
        save_model(work / "model", "new")
        save_model(work / "model/best", "new")
        (work / "model/run/state.pt").touch()
        out.mkdir()
        (out / "notes").touch()
    (out / "notes").unlink()
    copied.reset_mock()
    with adapt._adaptation_folder(out, {}, True):
        assert not copied.called


@pytest.mark.parametrize(
    ("identities", "metrics", "expected"),
    [
        ("aa", ({"steps": 5}, {"steps": 5}), True),
        ("aa", ({"steps": 4}, {"steps": 5}), False),
        ("aa", ({}, {"steps": 1}), False),
        ("ab", ({"steps": 9}, {"steps": 5}), False),
        (StoreError("unreadable"), ({}, {}), False),
    ],
)
def test_continuation_is_the_same_training_with_no_fewer_steps(identities, metrics, expected, stub):
    stub("read_provenance")
    stub("training_identity", side_effect=identities)
    stub("json_or_empty", side_effect=metrics)
    assert adapt._is_continuation(Path("new"), Path("old")) is expected


def recipe(limit, task="emdiffuse-n", **training):
    return Model(task=task, datasets=["a"], patches={"limit": limit}, training=training)


def state_of(model, settings=SETTINGS):
    return {
        "settings": ResolvedSettings.of(settings, settings).as_json(),
        "recipe": model.model_dump(mode="json"),
    }


@pytest.mark.parametrize(
    ("minutes", "limit", "steps", "warns"), [(2, 200, 700, False), (5, 200, 900, False), (5, 201, 900, True)]
)
def test_recorded_recipe_is_resumed_with_the_new_time_and_seed(
    minutes, limit, steps, warns, caplog, tmp_path
):
    recorded = state_of(recipe(100, minutes=2, steps=700, seed=1, warmup=11))
    proposed = recipe(limit, minutes=minutes, steps=900, seed=3, warmup=22)
    model = adapt._with_recorded_recipe(proposed, recorded, SETTINGS, tmp_path / "mine")
    assert model == recipe(100, minutes=minutes, steps=steps, seed=3, warmup=11)
    assert ("cut for less time" in caplog.text) is warns


def test_recipe_of_other_settings_or_another_task_is_ignored(tmp_path):
    other_settings = state_of(recipe(100), replace(SETTINGS, factor=Fraction(2)))
    for recorded in (other_settings, state_of(recipe(100, "emdiffuse-r"))):
        assert adapt._with_recorded_recipe(recipe(150), recorded, SETTINGS, tmp_path / "mine") == recipe(150)


def test_finished_training_continues_only_with_the_same_data_and_settings(tmp_path):
    save_model(tmp_path, "old")
    (tmp_path / "run" / ADAPTATION_FILE).write_text(json.dumps(state_of(recipe(100)) | {"data": "x"}))
    assert adapt._finished_state(tmp_path, SETTINGS, "x")["data"] == "x"
    assert adapt._finished_state(tmp_path, SETTINGS, "y") is None
    assert adapt._finished_state(tmp_path, replace(SETTINGS, repair=True), "x") is None
    with overwrite_option(True):
        assert adapt._finished_state(tmp_path, SETTINGS, "x") is None


@pytest.mark.parametrize("has_settings", [False, True])
def test_interrupted_adaptation_resumes_with_the_version_of_its_model(has_settings, tmp_path):
    earlier = replace(SETTINGS, model=model_ref("emdiffuse-n@3"))
    state = (
        state_of(recipe(100), earlier) if has_settings else {"model": model_provenance(earlier.model).hash}
    )
    (work := work_folder(tmp_path / "mine", "adapting")).mkdir()
    (work / ADAPTATION_FILE).write_text(json.dumps(state))
    assert adapt.resumed_adaptation(SETTINGS, tmp_path / "mine").model.folder == earlier.model.folder


def test_device_is_checked_before_the_data_are_searched(stub, tmp_path):
    stub("resolve_device", side_effect=DataError("no such device"))
    with pytest.raises(DataError, match="no such device"):
        adapt.adapt("missing", tmp_path / "mine", SETTINGS)
