"""The decision for a restoration of a project, from a volume's metadata and the descriptions of models."""

import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config import Dataset, Sampler, layout
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.decision import in_project
from emdiffuse.decision.in_project import ProjectRequest, decide_restoration
from emdiffuse.decision.record import ModelChoice, Verdict, read_decision
from emdiffuse.decision.request import Request
from emdiffuse.decision.survey import survey_source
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
        decide_restoration(Path("a.zarr"), chosen, tmp_path, OUT, lambda _: distance, judge)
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
    assert caplog.messages == ["\n  ".join(["cell: the steps are", *saved.steps])]
    assert ("by linear interpolation" in saved.steps[-1]) == entries[0].endswith("v")
    assert "emdiffuse-n" not in " ".join(saved.steps)


@pytest.mark.parametrize(("use_trained", "entries"), [(True, ("own_v", "own_n")), (False, ("v", "n"))])
def test_trained_models_are_used_only_if_they_beat_their_fallbacks(decide, caplog, use_trained, entries):
    compared = []

    def judge(volume, candidate, with_it, without_it):
        compared.append([len(with_it.models), candidate in with_it.models, candidate in without_it.models])
        return Verdict(use_trained, "so it is")

    fallbacks = (("n", "v"), ("own_v", "v"), ("own_n", "n"))
    saved = decide(model="own_v", denoiser="own_n", fallbacks=fallbacks, judge=judge)
    assert (saved.model, saved.denoiser) == entries and compared == [[2, True, False]] * 2
    assert saved.choices == tuple(
        ModelChoice(trained=trained, fallback=fallback, use_trained=use_trained, reason="so it is")
        for trained, fallback in fallbacks[1:]
    )
    assert caplog.messages[:2] == [f"cell: {choice}" for choice in saved.choices]
    assert str(saved.choices[0]).startswith(
        "The trained model 'own_v' is used" if use_trained else "v is used"
    )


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
    distant = decide(40, **sections).denoising
    assert (distant.neighbours, distant.returned_detail) == (False, "at structures")
    close = decide(10, **sections).denoising
    assert (close.neighbours, close.returned_detail) == (True, "at structures")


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
    assert (saved.model, saved.denoising.neighbours) == ("own_n", uses_neighbours)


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
