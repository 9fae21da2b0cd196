"""The decision for a restoration of a project, from a volume's metadata and the descriptions of models."""

import json
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume
from safetensors.numpy import save_file

from emdiffuse.config import Dataset, Sampler, layout
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.decision import in_project
from emdiffuse.decision.in_project import ProjectRequest, decide_restoration
from emdiffuse.decision.record import Verdict, read_decision
from emdiffuse.decision.request import Request
from emdiffuse.decision.survey import survey_source
from emdiffuse.decision.trained_models import verdict_of_training
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.survey import InputSurvey

OUT = Path("steps.json")
TASKS = {"n": "emdiffuse-n", "own_n": "emdiffuse-n", "v": "linear", "own_v": "linear", "r": "emdiffuse-r"}
SBF = {"instrument": "sbf-sem"}


def request(dataset=SBF, **keys):
    return ProjectRequest(dataset=Dataset(source="a.tif", **dataset), **keys)


@pytest.fixture
def decide(tmp_path, monkeypatch, caplog):
    """Return a function that decides in a project whose models have descriptions, but no weights."""
    monkeypatch.chdir(tmp_path)
    caplog.set_level("INFO")
    for entry, shipped in TASKS.items():
        folder = layout.model(tmp_path, entry)
        folder.mkdir(parents=True)
        description = json.loads((model_folder(shipped) / "model.json").read_text())
        (folder / "model.json").write_text(json.dumps(description | {"name": entry}))
    monkeypatch.setattr(
        in_project, "model_provenance", lambda folder: stage_provenance("model", folder.name, {})
    )

    def run(spacing=40, judge=None, facts=(), distance=None, **keys):
        write_volume(
            Path("a.zarr"), np.zeros((2, 1, 1), np.uint8), (spacing, 5, 5), dataset="cell", **dict(facts)
        )
        chosen = request(default_denoiser="n", default_filler="v", **keys)

        def compare_slices(survey, volume):
            """Take any pixel that is not black for unshared tissue."""
            survey = replace(survey, has_unshared_tissue=bool(volume.array[:].any()))
            return replace(survey, estimated_factor=distance if survey.factor == 1 else None)

        decide_restoration(Path("a.zarr"), chosen, tmp_path, OUT, compare_slices, judge)
        return read_decision(OUT)

    return run


@pytest.mark.parametrize(
    ("spacing", "keys", "entries"),
    [
        (40, {}, ("v", None)),
        (40, {"sampler": Sampler(denoise_first=True)}, ("v", "n")),
        (40, {"model": "own_v", "denoiser": "own_n"}, ("own_v", "own_n")),
        (5, {}, ("n", None)),
        (5, {"model": "own_n"}, ("own_n", None)),
        (5, {"model": "n", "denoiser": "own_n"}, ("own_n", None)),
        (5, {"model": "r", "denoiser": "own_n"}, ("r", None)),
    ],
)
def test_saved_decision_names_the_entries_of_its_models(decide, caplog, spacing, keys, entries):
    saved = decide(spacing, **keys)
    assert (saved.model, saved.denoiser, saved.made.name) == (*entries, "cell")
    assert caplog.messages[0] == "\n  ".join(["cell: the steps are", *saved.steps])
    assert ("by linear interpolation" in saved.steps[-1]) == entries[0].endswith("v")
    assert "emdiffuse-n" not in " ".join(saved.steps)


@pytest.mark.parametrize("images", [True, False])
def test_slices_that_are_later_declared_images_lose_their_neighbours(decide, images):
    facts = {"kind": "images", "survey": InputSurvey(stack=True, pixel_size=5, has_spacing=True)}
    saved = decide(5, facts=facts, dataset={"images": images}, model="n")
    assert ("neighbours" in saved.steps[-1]) != images


TRAINED = {"model": "own_v", "denoiser": "own_n", "fallbacks": (("own_n", "n"), ("own_v", "v"))}


@pytest.fixture
def train(decide, tmp_path):
    """Give all models weights, and return a function that sets the outcome of training one of them."""

    def write(entry, mean=1.0, variance=0.0, verdict="1.00 dB better", **description):
        folder = layout.model(tmp_path, entry)
        weights = {"mean": np.array([mean]), f"{UNCERTAINTY_PREFIX}variance": np.array([variance])}
        save_file(weights, folder / "model.safetensors")
        (folder / "metrics.json").write_text(json.dumps({"verdict": verdict}))
        stored = json.loads((folder / "model.json").read_text())
        (folder / "model.json").write_text(json.dumps(stored | description))

    for entry in TASKS:
        write(entry, mean=float(entry.startswith("own")))
    return write


def harming(entry):
    return lambda volume, model, *decisions: Verdict(model.folder.parent.name != entry, "so it is")


def test_winners_are_tested_against_the_steps_without_them(decide, train, caplog):
    compared = []

    def judge(volume, candidate, with_it, without_it):
        compared.append([len(with_it.models), candidate in with_it.models, candidate in without_it.models])
        return Verdict(True, "so it is")

    saved = decide(judge=judge, **TRAINED)
    assert (saved.model, saved.denoiser) == ("own_v", "own_n") and compared == [[2, True, False]] * 2
    assert caplog.messages[:2] == [f"cell: {choice}" for choice in saved.choices]


@pytest.mark.parametrize(("loser", "entries"), [("own_n", ("own_v", "n")), ("own_v", ("v", "own_n"))])
@pytest.mark.parametrize(
    "outcome",
    [
        {"mean": 0.0, "variance": 1.0},
        {"shortfall": 0.3},
        {"verdict": "not clearly better than the pretrained"},
    ],
)
def test_model_that_has_not_won_gives_way_whatever_the_specimen(decide, train, loser, entries, outcome):
    train(loser, **outcome)
    saved = decide(judge=harming(None), **TRAINED)
    assert (saved.model, saved.denoiser) == entries
    assert [choice.trained for choice in saved.choices if not choice.use_trained] == [loser]


@pytest.mark.parametrize("variance", [0.0, 1.0])
def test_model_with_the_pretrained_mean_is_used_for_an_uncertainty_of_its_own(train, variance, tmp_path):
    train("own_n", mean=0.0, variance=variance)
    folders = (layout.model(tmp_path, entry) for entry in ("own_n", "n"))
    assert verdict_of_training(*folders, Sampler(uncertainty=True)).use_trained == bool(variance)


@pytest.mark.parametrize(
    ("entry", "line"), [("own_n", "denoiser: emdiffuse-n"), ("own_v", "model: vemdiffuse")]
)
def test_specimen_can_refuse_a_winner_but_never_gets_another_model(decide, train, entry, line):
    with pytest.raises(EmdiffuseError, match=f"^cell .*'{entry}'.*so it is.*`{line}.*`overrule_test: true`"):
        decide(judge=harming(entry), **TRAINED)
    assert not OUT.exists()

    overruled = decide(judge=harming(entry), overrule_test=True, **TRAINED)
    assert (overruled.model, overruled.denoiser) == ("own_v", "own_n")
    assert [choice.trained for choice in overruled.choices if choice.overruled] == [entry]
    assert overruled.made.hash == decide(judge=harming(None), **TRAINED).made.hash


def test_key_without_effect_is_named(decide, caplog):
    decide(5, sampler=Sampler(seed=3))
    assert "cell: `seed` has no effect" in caplog.text


def test_decision_replaces_no_file_of_the_user(decide):
    OUT.write_bytes(b"my notes")
    with pytest.raises(EmdiffuseError, match=r"steps\.json"):
        decide()


def test_request_carries_over_the_settings_of_the_dataset():
    keys = {"slice_thickness": 0.5, "channel": 1, "repair": True, "instrument": "serial-sections"}
    chosen = request(keys, model="linear", sampler=Sampler(samples=3), fallbacks=(("linear", "other"),))
    assert chosen.models == ["linear", "other"]
    assert chosen.as_request(model_ref) == Request(
        model_ref("linear"),
        Sampler(samples=3),
        instrument="serial-sections",
        thickness=0.5,
        reading=chosen.dataset.reading,
        repair=True,
        align=True,
    )
    unnamed = request().as_request(model_ref)
    assert (unnamed.model_named, unnamed.align) == (False, "if-needed")


def test_provenance_ignores_the_name_of_the_source_and_the_history_of_models():
    def provenance(chosen, *history):
        model = stage_provenance("model", "m", {}, *history)
        return in_project.decision_provenance(
            "a", chosen, stage_provenance("register", "a", {}), [model]
        ).hash

    moved = request().but(dataset=request().dataset.but(source="b.tif"))
    assert provenance(request()) == provenance(moved, stage_provenance("train", "m", {}))
    assert provenance(request()) != provenance(request({}))


@pytest.mark.parametrize(
    ("weights", "pinned"),
    [(None, False), ("emdiffuse-n", False), ("emdiffuse-n@3", True), ("linear@1", False)],
)
def test_version_is_pinned_only_if_there_are_several(weights, pinned):
    assert in_project.is_pinned_version(weights) == pinned


def test_saved_decision_keeps_how_slices_are_denoised(decide, tmp_path):
    shutil.copy(model_folder("emdiffuse-n") / "model.json", layout.model(tmp_path, "own_n"))
    sections = {"dataset": {"instrument": "serial-sections"}, "denoiser": "own_n"}
    distant = decide(40, **sections).chain[-2:]
    assert (distant[0].neighbours, distant[1].returned_detail) == (False, "at structures")
    close = decide(10, **sections).chain[-2:]
    assert (close[0].neighbours, close[1].returned_detail) == (True, "at structures")


@pytest.mark.parametrize(
    ("dataset", "distance", "uses_neighbours"),
    [
        ({}, 1, True),
        ({}, 10, False),
        ({"voxel_size": "5,5,5"}, 10, False),
        ({"images": True}, 1, False),
        (SBF | {"images": True}, 1, True),
    ],
)
def test_images_of_a_stack_use_their_neighbours_if_they_are_close(
    dataset, distance, uses_neighbours, decide, tmp_path
):
    shutil.copy(model_folder("emdiffuse-n") / "model.json", layout.model(tmp_path, "own_n"))
    saved = decide(facts={"kind": "images"}, distance=distance, dataset=dataset, denoiser="own_n")
    assert (saved.model, saved.chain[-1].neighbours) == ("own_n", uses_neighbours)


def test_slices_are_compared_before_their_alignment_while_that_store_exists(decide):
    acquired = layout.acquired_store(Path(), "cell")
    write_volume(acquired, np.ones((2, 1, 1), np.uint8), (5, 5, 5), dataset="cell")
    assert not decide(5).chain[-1].neighbours
    shutil.rmtree(acquired)
    assert decide(5).chain[-1].neighbours


@pytest.mark.parametrize("facts", [{"missing": [1]}, {"positions": [0, 7]}, {"survey": InputSurvey(True, 8)}])
def test_cubic_voxels_have_gaps_if_the_store_records_some(facts, decide):
    assert decide(5, facts=facts).model == "v"


def test_steps_give_the_lengths_of_the_store(decide):
    assert "5 nm slices from 40 nm slices" in decide(40).steps[-1]


@pytest.mark.parametrize(
    ("depth", "frames", "is_stack"), [(2, False, True), (1, False, False), (2, True, False)]
)
def test_two_slices_are_a_stack_unless_they_are_frames(depth, frames, is_stack):
    source = SimpleNamespace(shape=(depth, 9, 9), frames=frames, evenly_spaced=False, missing=(1,))
    assert survey_source(source, 3, 5) == InputSurvey(
        is_stack, 3, uneven=is_stack, missing=is_stack, pixel_size=5
    )
