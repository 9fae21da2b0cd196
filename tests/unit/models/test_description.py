"""What follows from the description of a model: its abilities, its samplers and its warnings."""

import json
from fractions import Fraction

import pytest
import torch

from emdiffuse.config import Sampler
from emdiffuse.models.description import (
    PUBLISHED_SCHEDULE,
    ModelDescription,
    Objective,
    descriptions_read_once,
    read_description,
    training_sources,
    verified_sha256,
)
from emdiffuse.models.specs import LinearSpec, NativeSpec, PluginSpec, UnetSpec
from emdiffuse.runtime.errors import ConfigError, ModelError
from emdiffuse.runtime.files.work_folders import work_folder
from emdiffuse.stores.provenance import stage_provenance


def denoiser(network=None, **keys):
    spec = NativeSpec(**{"conditions": 1, **(network or {})})
    return ModelDescription(**{"task": "emdiffuse-n", "network": spec, **keys})


def volume(network=None, **keys):
    spec = NativeSpec(**network or {})
    return ModelDescription(**{"task": "vemdiffuse-i", "network": spec, "factors": (4, 6), **keys})


MODELS = {
    "denoiser": denoiser(),
    "variance": denoiser({"uncertainty": True, "mean": {}}, untrained_sampler=True),
    "reverse": denoiser({"uncertainty": True, "mean": {}, "reverse_process": True}),
    "context": denoiser({"conditions": 3}),
    "noisy": denoiser(learned_from="second scan"),
    "untrained": denoiser(untrained_sampler=True, name="mine"),
    "enlarger": denoiser(task="emdiffuse-r"),
    "volume": volume(),
    "corrector": volume({"uncertainty": True, "sees_removed": True}, corrects_slices=True),
    "linear": ModelDescription(task="vemdiffuse-i", network=LinearSpec()),
    "published": ModelDescription(task="emdiffuse-n", network=UnetSpec(in_channels=2)),
    "plugin": ModelDescription(
        task="emdiffuse-n", network=PluginSpec(name="net", in_channels=1, stride=1, halo=0)
    ),
}


@pytest.mark.parametrize(
    ("ability", "models"),
    [
        ("denoises_images", "denoiser variance reverse noisy untrained plugin"),
        ("replaces_denoiser", "denoiser variance reverse untrained plugin"),
        ("prefers_scans_along_rows", "denoiser variance reverse untrained corrector plugin"),
        ("has_variance", "variance reverse corrector"),
        ("draws_residuals", "variance reverse"),
        ("has_reverse_process", "reverse"),
        ("sees_removed", "corrector"),
        ("mean_only", "noisy untrained linear plugin"),
        ("context", "context"),
        ("needs_published_range", ""),
    ],
)
def test_abilities_of_each_kind_of_model(ability, models):
    assert [name for name, model in MODELS.items() if getattr(model, ability) == 1] == models.split()
    assert all(getattr(model, ability) in (0, 1) for model in MODELS.values())


@pytest.mark.parametrize(
    ("model", "changes", "message"),
    [
        ("denoiser", {"task": "vemdiffuse-i"}, "`network` does not match"),
        ("denoiser", {"zoom": 3}, "`zoom` is for"),
        ("denoiser", {"published_range": True}, "`published_range` is for"),
        *((name, {"learned_from": "second scan"}, "`learned_from` is") for name in ("enlarger", "published")),
        ("denoiser", {"learned_from": "hidden pixels"}, "`network.blind_spot` is required"),
        ("volume", {"factors": ()}, "`factors` is missing"),
    ],
)
def test_contradictory_description_is_refused(model, changes, message):
    with pytest.raises(ValueError, match=message):
        ModelDescription(**dict(MODELS[model]) | changes)


def test_zoom_replaces_the_scale_of_the_task():
    assert [denoiser(task="emdiffuse-r", zoom=zoom).scale for zoom in (None, 3)] == [2, 3]


def test_imported_checkpoints_need_the_published_range_even_without_its_key():
    published, objective = MODELS["published"], Objective(prediction="epsilon")
    assert published.but(published_range=True).needs_published_range
    assert published.but(objective=objective.but(schedule=PUBLISHED_SCHEDULE)).needs_published_range
    assert not published.but(objective=objective).needs_published_range


@pytest.mark.parametrize(
    ("training", "transposes"),
    [
        ({"augmentation": {"transposition": False}}, False),
        ({"augmentation": {"transposition": True}}, True),
        ({"augmentation": {"transposition": False, "scan_noise": {}}}, True),
        ({"augmentation": {"transposition": False}, "examples": {}}, True),
    ],
)
def test_denoiser_of_recorded_scans_keeps_their_direction(training, transposes):
    assert denoiser(made=stage_provenance("train", "", training)).prefers_scans_along_rows == transposes


def test_noisy_slices_are_discounted_by_a_correcting_model_or_after_denoising():
    cases = [("volume", False), ("volume", True), ("corrector", False)]
    assert [MODELS[name].discounts_noisy_slices(step) for name, step in cases] == [False, True, True]


@pytest.mark.parametrize(
    ("keys", "factor", "sampler", "expected"),
    [
        ({}, 1.99, {}, True),
        ({}, 1.9999, {}, False),
        ({"helps_in_narrow_gaps": True}, 1.5, {}, True),
        ({"factors": (1, 6)}, 1.5, {}, False),
        ({}, 1.5, {"texture": 0.5}, False),
        ({}, 1.5, {"sharpen": 0.5}, False),
    ],
)
def test_narrow_untrained_gaps_are_interpolated_unless_grain_is_wanted(keys, factor, sampler, expected):
    model, sampler = volume(**keys), Sampler(**sampler)
    assert model.interpolates(factor, sampler) == expected


def test_model_is_trained_for_all_factors_between_its_own():
    trained = [volume().is_trained_for(Fraction(halves, 2)) for halves in (7, 8, 10, 12, 13)]
    assert trained == [False, True, True, True, False] and MODELS["linear"].is_trained_for(Fraction(9))


@pytest.mark.parametrize(
    ("model", "asked", "resolved", "calls"),
    [
        ("denoiser", {}, ("ddim", 1, 1, 0, "mark"), 1),
        ("denoiser", {"empty": "restore"}, ("ddim", 1, 1, 0, "restore"), 1),
        ("denoiser", {"steps": 1, "samples": 3}, ("ddim", 1, 1, 0, "mark"), 1),
        ("denoiser", {"steps": 3, "name": "heun"}, ("heun", 3, 1, 1, "plain"), 5),
        ("denoiser", {"samples": 2}, ("ddim", 8, 2, 0, "mark"), 17),
        ("denoiser", {"texture": 0.5}, ("ddim", 8, 1, 0.5, "plain"), 9),
        ("denoiser", {"sharpen": 0.5}, ("ddim", 8, 1, 0, "plain"), 9),
        ("reverse", {"name": "heun", "texture": 1}, ("ddim", 8, 1, 1, "plain"), 9),
        ("reverse", {"steps": 200, "samples": 2}, ("ddim", 8, 2, 0, "mark"), 17),
        ("reverse", {"steps": 200, "samples": 2, "texture": 1}, ("ddim", 200, 2, 1, "plain"), 401),
        ("volume", {}, ("ddim", 1, 1, 0, "plain"), 1),
        ("corrector", {"texture": 1, "uncertainty": True}, ("ddim", 8, 1, 1, "plain"), 9),
        ("published", {"name": "ddpm", "texture": 0.5}, ("ddpm", 1000, 1, 0, "plain"), 1000),
        ("published", {"steps": 1, "samples": 2}, ("ddim", 1, 2, 0, "plain"), 2),
        ("published", {"samples": 2}, ("ddim", 8, 2, 0, "plain"), 16),
    ],
)
def test_defaults_of_a_sampler_and_its_network_evaluations(model, asked, resolved, calls):
    sampler = MODELS[model].resolve(Sampler(**asked))
    assert (sampler.name, sampler.steps, sampler.samples, sampler.texture, sampler.empty) == resolved
    assert MODELS[model].calls(Sampler(**asked)) == calls


@pytest.mark.parametrize(
    ("model", "asked", "message"),
    [
        ("linear", {"steps": 2}, "this model only interpolates, so"),
        ("untrained", {"steps": 2}, "mine was trained with `mean_share: 1`, so"),
        ("noisy", {"steps": 2}, "this model learned from noisy images alone, so"),
        ("plugin", {"steps": 2}, "this model has a plug-in network, so"),
        ("untrained", {"uncertainty": True}, "mine has no variance head; use another model"),
        ("denoiser", {"uncertainty": True}, "this model has no variance head; set `samples`"),
        ("published", {"sharpen": 0.3}, "this model is a published network"),
    ],
)
def test_unsupported_sampler_is_refused_with_the_reason(model, asked, message):
    with pytest.raises(ConfigError, match=message):
        MODELS[model].resolve(Sampler(**asked))


@pytest.mark.parametrize(
    ("model", "asked", "phrase"),
    [
        ("linear", {}, "linear interpolation"),
        ("plugin", {}, "network net"),
        ("noisy", {}, "noisy images alone"),
        ("denoiser", {"texture": 1, "samples": 2}, "first of 2 samples"),
        ("denoiser", {"sharpen": 0.3}, "noise of level 0.3"),
        ("published", {"samples": 2, "texture": 0.5}, "0.5 of the texture of the first"),
        ("published", {}, "one sample of 8 network evaluations (ddim)"),
        ("published", {"samples": 2}, "mean of 2 samples"),
        ("denoiser", {}, "posterior mean"),
        ("denoiser", {"texture": 0.5}, "0.5 of the texture"),
        ("denoiser", {"samples": 2, "uncertainty": True}, "uncertainty from 2 samples"),
        ("variance", {"uncertainty": True}, "variance head"),
        ("reverse", {"sharpen": 0.3}, "sharpened by 0.3"),
    ],
)
def test_description_of_the_estimator_names_what_is_computed(model, asked, phrase):
    assert phrase in MODELS[model].estimator(Sampler(**asked))


def test_pixels_far_beyond_the_training_range_get_a_warning():
    model = denoiser(pixels=(5, 10), name="mine")
    assert model.pixel_size_warning(4) is model.pixel_size_warning(12) is None
    assert denoiser().pixel_size_warning(99) is None
    too_fine, too_coarse = model.pixel_size_warning(1), model.pixel_size_warning(50)
    assert "mine learned from pixels of 5 to 10 nm" in too_coarse
    assert "bin the images" in too_fine and "bin the images" not in too_coarse


def test_noise_far_beyond_that_of_the_training_gets_a_warning():
    assert volume().noise_warning(9) is volume(noise=0.25).noise_warning(0.3) is None
    assert "noisier than what mine" in volume(noise=0.25, name="mine").noise_warning(1)


@pytest.mark.parametrize(
    ("noise", "difference"),
    [((2, 15), None), ((0.5, 15), "less"), ((2, 50), "more"), ((0.5, 50), "another kind of")],
)
def test_noise_unlike_that_of_the_training_scans_gets_a_warning(noise, difference):
    warning = denoiser(input_noise=((1.3, 3), (10, 20))).input_noise_warning(noise)
    assert warning.startswith(f"it has {difference} noise than the model") if difference else warning is None
    assert denoiser().input_noise_warning(noise) is None


@pytest.mark.parametrize(("shortfall", "outcome"), [(0.25, "0.25 dB worse"), (0, "not clearly better")])
def test_model_that_is_no_better_than_the_shipped_one_gets_a_warning(shortfall, outcome):
    warning = denoiser(name="mine", shortfall=shortfall).underperformance_warning
    assert warning.startswith(f"mine was {outcome} than the pretrained emdiffuse-n")


@pytest.mark.parametrize(
    ("name", "advice"), [("Vemdifuse", r"did you mean vemdiffuse\?"), ("other", "give a folder with a model")]
)
def test_unknown_model_gets_a_suggestion(name, advice, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ModelError, match=f"there is no model '{name}'; {advice}"):
        read_description(name)


def test_missing_folder_is_not_told_to_use_its_own_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ModelError, match="no model 'vemdiffuse' at this path; for the pretrained one"):
        read_description("vemdiffuse")


def test_stopped_training_is_told_how_to_finish(tmp_path):
    work = work_folder(tmp_path / "adapted", "adapting")
    for run in (tmp_path / "trained/run", work / "model/run"):
        run.mkdir(parents=True)
        torch.save({"step": 7}, run / "state.pt")
    for name in ("trained", "trained/best"):
        with pytest.raises(ModelError, match=r"unfinished.* set `training.steps: 7`"):
            read_description(tmp_path / name)
    with pytest.raises(ModelError, match=r"unfinished.* repeat `emdiffuse adapt`"):
        read_description(tmp_path / "adapted")
    (work / "adapting.json").write_text(json.dumps({"finish": "the command"}))
    with pytest.raises(ModelError, match=r"unfinished.* run `the command`"):
        read_description(tmp_path / "adapted")


def test_damaged_list_of_sources_and_missing_weights_are_named(tmp_path):
    (tmp_path / "sources.json").write_text("[1]")
    with pytest.raises(ModelError, match=r"sources\.json cannot be read"):
        training_sources(tmp_path)
    with pytest.raises(ModelError, match=r"weights cannot be read.*train or import the model first"):
        verified_sha256(tmp_path / "weights", None)


def test_description_is_kept_within_a_block_but_not_for_the_next_job(tmp_path):
    def write(name):
        description = ModelDescription(name=name, task="vemdiffuse-i", network=LinearSpec())
        (tmp_path / "model.json").write_text(json.dumps(description.as_json()))

    write("first")
    with descriptions_read_once():
        assert read_description(tmp_path).name == "first"
        write("second")
        with descriptions_read_once():
            assert read_description(tmp_path).name == "first"
    with descriptions_read_once():
        assert read_description(tmp_path).name == "second"
