"""Which weights a training writes, and what their description says; the scores of the models are given."""

import json
from types import SimpleNamespace

import imagecodecs
import numpy as np
import pytest
import torch
from helpers import raw_file
from learning import TINY_NETWORK, open_patches, save_tiny_model, tiny_model

from emdiffuse.core.published import PublishedProcess
from emdiffuse.models.backups import backup_folder
from emdiffuse.models.description import ModelDescription, read_description, weights_hash
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.specs import MeanSpec, NativeSpec
from emdiffuse.runtime.errors import ModelError
from emdiffuse.runtime.interruption import StopRequest
from emdiffuse.stores.facts import LateralPlanes
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.provenance import SourceFile, stage_provenance
from emdiffuse.training import checkpoints, result
from emdiffuse.training.choice import Improvement, Measurement
from emdiffuse.training.comparison import BlockScores
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.run import TrainingRun
from emdiffuse.training.state import new_state

CPU = torch.device("cpu")
MEAN = MeanSpec(**TINY_NETWORK)
SIMULATED = {"examples": {"simulated": {"a": 1}}}
GAPS = {"task": "vemdiffuse-i"}


def scores_of(decibels):
    return BlockScores(np.full(4, 10 ** (-decibels / 10)))


@pytest.fixture
def run_of(tiny_pairs, tiny_gaps, tmp_path):
    """Return a function that gives a run after 3 steps; `start` has the keys of its starting model."""

    def make(start=None, facts=(), task="emdiffuse-n", training=(), **keys):
        training = dict(training)
        if start is not None:
            training["init_from"] = str(save_tiny_model(tmp_path / "start", task, **start))
        model = tiny_model(task, training=training, **keys)
        patches = open_patches(
            tiny_gaps if model.volumetric else tiny_pairs, residual_scale=0.3, **dict(facts)
        )
        state = new_state(model, patches, CPU)
        state.step, state.seconds = 3, 1.26
        others = {"validation_ssim": 0.8, "plain_psnr": 19, "plain_ssim": 0.7}
        state.history = [{"step": step, "validation_psnr": 23 - step, **others} for step in (2, 3)]
        made = stage_provenance("train", "mine", {})
        folder = tmp_path / "m/run"
        return TrainingRun(
            state, model, patches, folder, made, ProcessRank(CPU), StopRequest(), None, "ended"
        )

    return make


@pytest.fixture
def finish(tmp_path, monkeypatch):
    """Return a function that finishes a run whose best weights are all 0.5, and returns what is written.

    Its keywords are the scores of the models in dB, by the names of their folders.
    """

    def run_finish(run, shipped_name="shipped", **decibels):
        def scores(model, trials):
            assert not (run.folder / "comparison/left by a kill").exists()
            if decibels[model.directory.name] is None:
                raise ModelError("its output is not finite")
            return scores_of(decibels[model.directory.name])

        if shipped_name == "shipped":
            save_tiny_model(tmp_path / "shipped", run.model.task)
        monkeypatch.setattr(result, "shipped_model_for", lambda task: str(tmp_path / shipped_name))
        monkeypatch.setattr(result, "restoration_scores", scores)
        monkeypatch.setattr(result, "sample_errors", lambda model, trials: np.ones(2))
        weights = run.state.average.state_dict()
        checkpoints.write(run.folder / "best.pt", {k: torch.full_like(w, 0.5) for k, w in weights.items()})
        result.finish(run, best := tmp_path / "m/best")
        metrics = json.loads((best / "metrics.json").read_text())
        description = read_description(best)
        return SimpleNamespace(folder=best, description=description, metrics=metrics, **metrics["outlook"])

    return run_finish


def test_best_weights_are_written_with_their_history_and_their_deficit(run_of, finish, log):
    run = run_of()
    (run.folder / "comparison/left by a kill").mkdir(parents=True)
    run.status.touch()
    written = finish(run, trained=20, shipped=21.234)
    assert all((weight == 0.5).all() for weight in RestorationModel.load(written.folder).network.parameters())
    assert (written.metrics["steps"], written.metrics["seconds"]) == (3, 1.3)
    assert (written.metrics["history"], written.kept_step, written.gain) == (run.state.history, 2, None)
    assert written.description.shortfall == 1.23 and "mine was 1.23 dB worse" in log.text
    assert "mine: kept: the state after step 2" in log.text and "raise the limit" not in log.text
    assert "with the shipped model" in log.text
    card = (written.folder / "README.md").read_text(encoding="utf-8")
    assert "--denoiser FOLDER" in card and written.description.neighbours
    assert "--exclude batch.png" in card
    assert imagecodecs.imread(written.folder / "batch.png").shape == (40, 40)  # 2 scans and their targets
    assert weights_hash(backup_folder(written.folder)) == weights_hash(written.folder)
    assert [file.name for file in run.folder.iterdir()] == ["best.pt"]


@pytest.mark.parametrize(
    ("trained", "sentence"),
    [
        (
            20.04,
            "0.04 ± 0.00 dB better than the starting model on held-out regions of single images, which is no",
        ),
        (None, "unchanged; the training diverged"),
    ],
)
def test_start_that_is_not_beaten_is_written_under_the_new_name(run_of, finish, tmp_path, trained, sentence):
    run = run_of(start={"sources": [raw_file("y")], "pixels": (1, 2)})
    written = finish(run, shipped_name="start", trained=trained, start=20)
    assert sentence in written.sentences[1] and (written.kept_step, written.gain) == (0, 0)
    assert weights_hash(written.folder) == weights_hash(tmp_path / "start")
    description = written.description
    assert (description.name, description.pixels, description.shortfall) == ("mine", (1, 2), None)
    assert description.sources == (SourceFile(**raw_file("x")), SourceFile(**raw_file("y")))


def test_picture_of_a_large_batch_shows_only_its_first_examples(run_of, finish):
    written = finish(run_of(training={"batch": 960}), trained=20, shipped=20)
    height, width = imagecodecs.imread(written.folder / "batch.png").shape
    assert 2 < height / (width / 2) < 10  # a row holds a scan and its target


def test_filter_for_lattices_is_written_with_the_weights(run_of, finish):
    run = run_of(start={"network": {"mean": MEAN.but(keep_periodic=True)}})
    written = finish(run, shipped_name="start", trained=22, filtered=21.95, start=20)
    assert written.description.network.mean.keep_periodic
    assert (written.kept_step, written.gain) == (2, pytest.approx(1.95))


def comparison_for(model=None, *, trials=("regions",), samples=0.0, start=None, **facts):
    """Return a comparison in which a model is its own score in dB, and that of the start is 20."""
    comparison = object.__new__(result._ModelComparison)
    comparison.model = model or tiny_model()
    comparison.patches = SimpleNamespace(facts=SimpleNamespace(**{"lateral": None, **facts}), path=None)
    comparison.trials, comparison.regions, comparison.work = list(trials), [], None
    comparison.start = start or 20
    comparison._scores = scores_of
    comparison._save_and_load = lambda network, description, name: network
    if samples is not None:
        comparison._gain_of_samples = lambda trained: Improvement(samples, 0.1)
    return comparison


@pytest.mark.parametrize(
    ("keys", "mean", "samples", "expected"),
    [
        ({}, 1, 0.08, (True, "", 0)),
        ({}, 0, 1, (True, "", 1)),
        ({}, 0, 0, (False, "", 0)),
        ({}, 1, -1, (False, "its samples were worse", 0)),
        ({}, -1, 1, (False, "", 0)),
        (SIMULATED, -0.08, 0, (True, "", 0)),
        (SIMULATED, -1, 0, (False, "", 0)),
        (
            {"training": {"uncertainty_share": 1, "init_from": "start"}},
            1,
            0,
            (False, "only the uncertainty was to be trained", 0),
        ),
    ],
)
def test_weights_are_kept_if_their_mean_or_their_samples_gain_and_neither_loses(
    keys, mean, samples, expected
):
    choice = comparison_for(tiny_model(**keys), samples=samples)._choose(
        None, Measurement(Improvement(mean, 0.1), "measured", "regions")
    )
    assert (choice.trained, choice.measurement.fault, choice.measurement.samples.is_clear) == expected
    assert choice.measurement.gain == (mean, 0.1)


@pytest.mark.parametrize(
    ("lateral", "along_z", "roughness", "kept", "objection"),
    [
        (1, 1, 1, True, ""),
        (1, 1, 2, False, "the tissue changes 2.0 times as much along z as sideways"),
        (1, -1, 1, False, ""),
        (0, 1, 1, False, "it was no better in lateral planes"),
        (-1, 0, 1, False, "it was no better in lateral planes"),
        (1, None, 1, False, "the gain along z is unknown, because too few slices could be left out"),
    ],
)
def test_gain_on_lateral_planes_counts_only_if_it_holds_along_z(
    monkeypatch, lateral, along_z, roughness, kept, objection
):
    def scores(model, trials):
        return BlockScores(scores_of(model).errors * ([1.01, 0.99, 1.01, 0.99] if model == 20 else 1))

    monkeypatch.setattr(result, "trials_along_z", lambda *_: [] if along_z is None else ["left-out slices"])
    monkeypatch.setattr(result, "restoration_scores", scores)
    comparison = comparison_for(lateral=LateralPlanes(spacing=3, roughness=roughness))
    trained = 20.001 + (along_z or 0)
    choice = comparison._choose_along_z(trained, Improvement(lateral, 0.1))
    assert (choice.trained, choice.measurement.fault) == (kept, objection)
    if along_z is not None:  # every voxel counts twice
        once = scores(trained, None).gain_over(scores(20, None))
        assert choice.measurement.gain == pytest.approx((once.decibels, 2**0.5 * once.error))


@pytest.mark.parametrize(
    ("learned_from", "measured", "trained", "deficit"),
    [
        (None, True, 19.9, 0.1),
        (None, True, 19.96, None),
        ("hidden pixels", True, 21, None),
        ("hidden pixels", False, 21.9, 0),  # the estimate may be that wrong
        ("hidden pixels", False, 22.1, None),
    ],
)
def test_deficit_is_recorded_unless_the_model_is_surely_no_worse(learned_from, measured, trained, deficit):
    description = SimpleNamespace(context=0, learned_from=learned_from)
    assert comparison_for(measured=measured).deficit(trained, description) == deficit


@pytest.mark.parametrize(
    ("trials", "context", "learned_from", "deficit"),
    [([], 1, None, 3), ([], 0, "hidden pixels", 3), ([], 0, None, 1), (["regions"], 1, None, 1)],
)
def test_denoisers_of_different_inputs_are_compared_as_denoisers(
    monkeypatch, trials, context, learned_from, deficit
):
    monkeypatch.setattr(result, "denoising_scores", lambda model, patches, augmentation: scores_of(3 * model))
    description = SimpleNamespace(context=context, learned_from=learned_from)
    assert comparison_for(trials=trials).deficit(19, description) == deficit


@pytest.mark.parametrize(
    ("trials", "mean_share", "start", "gain"),
    [
        (["regions"], 0.5, {}, 2),
        ([], 0.5, {}, 0),
        (["regions"], 1, {}, 0),
        (["regions"], 0.5, {"mean_only": True}, 0),
        (["regions"], 0.5, {"draws_residuals": True}, 0),
    ],
)
def test_samples_are_compared_only_if_both_models_have_a_sampler(
    monkeypatch, trials, mean_share, start, gain
):
    def model(score, mean_only=False, draws_residuals=False):
        description = SimpleNamespace(mean_only=mean_only, draws_residuals=draws_residuals)
        return SimpleNamespace(description=description, errors=scores_of(score).errors)

    monkeypatch.setattr(result, "sample_errors", lambda model, trials: model.errors)
    settings = tiny_model(training={"mean_share": mean_share})
    comparison = comparison_for(settings, trials=trials, samples=None, start=model(20, **start))
    assert comparison._gain_of_samples(model(22)) == pytest.approx((gain, 0))


@pytest.mark.parametrize(
    ("keys", "trials", "stage", "words"),
    [
        (
            {},
            ["regions"],
            "degrade",
            "degraded copies of held-out regions of single images (the gain on real scans is unknown)",
        ),
        ({}, [], "register", "held-out patches of single images"),
        ({"task": "emdiffuse-r"}, [], "register", "held-out patches"),
        ({"task": "vemdiffuse-a"}, ["regions"], "register", "left-out slices"),
        (
            {"task": "vemdiffuse-a"},
            [],
            "register",
            "held-out patches of lateral planes (the gain along z is unknown)",
        ),
        ({"task": "vemdiffuse-a", "patches": {"left_out_slices": True}}, [], "register", "held-out patches"),
    ],
)
def test_gain_names_the_data_on_which_it_was_measured(monkeypatch, keys, trials, stage, words):
    made = stage_provenance("patches", "m", {}, stage_provenance(stage, "a", {}))
    monkeypatch.setattr(result, "read_provenance", lambda path: made)
    assert str(comparison_for(tiny_model(**keys), trials=trials)._measurement(Improvement(1, 0))).endswith(
        f" on {words}"
    )


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({}, {"sampler": result.NATIVE_SAMPLER, "untrained_sampler": False, "pixels": (5, 5), "noise": None}),
        ({"training": {"mean_share": 0.9}}, {"untrained_sampler": True}),  # of 2 examples, that is both
        ({"training": {"mean_share": 1}, "start": {}}, {"untrained_sampler": True}),
        ({"training": {"mean_share": 1}, "start": {"network": {"mean": MEAN}}}, {"untrained_sampler": False}),
        (
            {"training": {"mean_share": 1}, "start": {"network": {"mean": MEAN}, "untrained_sampler": True}},
            {"untrained_sampler": True},
        ),
        (
            {"training": {"mean_share": 1}, "facts": {"noisy": "second scan"}},
            {"untrained_sampler": False, "learned_from": "second scan"},
        ),
        (
            {"network": {"reverse_process": True}, "training": {"uncertainty_share": 0.1}},
            {"sampler": result.REVERSE_SAMPLER},
        ),
        (
            {"network": {"architecture": "unet", "channels": 32}, "facts": {"published_range": True}},
            {"sampler": result.PUBLISHED_SAMPLER, "untrained_sampler": False, "published_range": True},
        ),
        ({"start": {"keeps_texture": True}}, {"keeps_texture": True, "helps_in_narrow_gaps": False}),
        ({"start": {"keeps_texture": True}, "task": "emdiffuse-r"}, {"keeps_texture": False}),
        (SIMULATED | {"start": {"pixels": (8, 9)}}, {"pixels": (5, 9), "input_noise": None}),
        ({"augmentation": {"scan_noise": {}}, "start": {}}, {"pixels": None, "input_noise": None}),
        ({"augmentation": {"scan_noise": {"share": 0.5}}, "start": {"pixels": (8, 9)}}, {"pixels": (5, 5)}),
        ({"facts": {"pixels": (UNKNOWN_PIXEL_SIZE,) * 2}, "start": {}}, {"pixels": None}),
        (
            GAPS | {"start": {"helps_in_narrow_gaps": True, "pixels": (4, 8), "noise": 7}},
            {
                "helps_in_narrow_gaps": True,
                "pixels": (4, 10),
                "noise": 7,
                "input_noise": None,
                "factors": (3,),
            },
        ),
    ],
)
def test_description_claims_what_the_training_and_its_start_justify(run_of, keys, expected):
    run = run_of(**keys)
    description = result._describe_trained_model(run)
    assert {key: getattr(description, key) for key in expected} == expected
    assert description.objective.prediction == ("flow" if description.native else "epsilon")
    assert (description.name, description.made, description.revision) == ("mine", run.provenance, 2)
    assert (description.training["ended"], description.training["seed"]) == ("ended", 5)
    assert description.augmentation == run.model.augmentation.model_dump(mode="json")
    assert description.emdiffuse == result.__version__


def start_for_gaps(sees_removed=False, **keys):
    network = NativeSpec(sees_removed=sees_removed)
    return ModelDescription(task="vemdiffuse-i", factors=[3], network=network, **keys)


@pytest.mark.parametrize(
    ("augmentation", "start", "corrects", "denoiser"),
    [
        ({"disturbances": True}, None, True, "emdiffuse-n@4"),
        (
            {"denoiser": "emdiffuse-n@7"},
            start_for_gaps(True, denoiser="emdiffuse-n@9"),
            True,
            "emdiffuse-n@7",
        ),
        ({}, start_for_gaps(True, denoiser="emdiffuse-n@9"), True, "emdiffuse-n@9"),
        ({}, start_for_gaps(corrects_slices=True, denoiser="emdiffuse-n@9"), True, "emdiffuse-n@4"),
        ({}, start_for_gaps(), None, None),
    ],
)
def test_model_for_gaps_records_how_its_slices_were_prepared(augmentation, start, corrects, denoiser):
    keys = result._training_slice_keys(None, tiny_model(**GAPS, augmentation=augmentation), start)
    assert (keys.get("corrects_slices"), keys.get("denoiser"), keys["noise"]) == (corrects, denoiser, None)


def patches_of(images, channels, channel):
    """Return a store in which one channel of the training inputs has these images, and all others none."""
    condition = np.zeros((len(images), channels, *images.shape[1:]), np.float32)
    condition[:, channel] = images
    return SimpleNamespace(condition=condition, training=np.arange(len(images)))


def test_recorded_noise_is_that_of_the_noisier_training_slices(monkeypatch):
    monkeypatch.setattr(result, "NOISE_SAMPLE_COUNT", 21)
    monkeypatch.setattr(result, "haar_noise_ratio", lambda images: images[:, 0, 0])
    levels = np.arange(41) / 100
    levels[1::2] = 9  # only every second one is measured
    patches = patches_of(levels[:, None, None], channels=4, channel=1)
    for start in (None, start_for_gaps(noise=0.1)):
        assert result._training_slice_keys(patches, tiny_model(**GAPS), start) == {
            "noise": pytest.approx(0.38)
        }


@pytest.mark.parametrize("channels", [1, 3])
def test_specialised_denoiser_records_the_range_of_its_noise_along_each_axis(monkeypatch, channels):
    monkeypatch.setattr(result, "directional_noise_ratios", lambda images: np.array([i[0] for i in images]))
    ratios = np.linspace((0, 1), (1 / 3, 3), 11)
    patches = patches_of(ratios[:, None], channels, channels // 2)
    assert result._input_noise(patches) == [[0.0333, 0.3], [1.2, 2.8]]


@pytest.mark.parametrize(
    ("preferred", "sign", "expected"), [(True, 1, True), (True, -1, False), (False, 1, False)]
)
def test_preference_for_dark_membranes_ends_with_a_training_on_bright_ones(preferred, sign, expected):
    images = np.random.default_rng(0).normal(0, 0.05, (1, 32, 32))
    images[:, ::8] -= sign
    start = start_for_gaps(prefers_dark_membranes=preferred)
    assert result._still_prefers_dark_membranes(patches_of(images, 4, channel=1), start) == expected


@pytest.mark.parametrize("restorer", [None, "vemdiffuse@8"])
def test_sources_include_those_of_the_model_that_restored_the_patches(monkeypatch, restorer):
    monkeypatch.setattr(result, "training_sources", lambda folder: [folder])
    model = tiny_model("vemdiffuse-a", patches={"restored_planes": True, "restorer": restorer})
    assert result._inherited_sources(model) == (result.model_folder(restorer or "vemdiffuse@4"),)


def test_rising_curve_points_to_a_higher_limit(run_of, finish, log):
    run = run_of(start={})
    run.state.history = [
        run.state.history[0] | {"step": step, "validation_psnr": step} for step in range(1, 6)
    ]
    assert finish(run, shipped_name="start", trained=21, start=20).verdict == "more"
    assert "raise the limit that ended it" in log.text


@pytest.mark.parametrize(
    ("architecture", "start_draws", "store_range", "model_range", "shown", "score"),
    [
        ("native", True, True, False, (False, True), 3),
        ("unet", False, True, True, (True, False), 3),
        ("unet", True, False, False, (True, False), 4),
    ],
)
def test_without_regions_models_are_scored_on_patches_in_their_own_range(
    monkeypatch, architecture, start_draws, store_range, model_range, shown, score
):
    def restored_patches(network, process, patches, augmentation, few, stretch):
        assert (few, stretch) == shown
        return [SimpleNamespace(crps=2, error_of_mean=3)]

    monkeypatch.setattr(result, "restored_patches", restored_patches)
    monkeypatch.setattr(result, "read_regions", lambda path: [] if architecture == "native" else ["too slow"])
    start = SimpleNamespace(process=object.__new__(PublishedProcess) if start_draws else None)
    patches = SimpleNamespace(path=None, facts=SimpleNamespace(published_range=store_range))
    settings = tiny_model(network={"architecture": architecture, "channels": 32})
    model = SimpleNamespace(
        network=None, process=None, description=SimpleNamespace(needs_published_range=model_range)
    )
    assert result._ModelComparison(start, settings, patches, None)._scores(model).errors.tolist() == [score]


def test_comparison_takes_the_rule_for_lateral_planes_if_the_patches_are_such():
    description = SimpleNamespace(scale=1, network=None)
    start, trained = SimpleNamespace(description=description), SimpleNamespace(description=description)
    comparison = comparison_for(start=start, lateral=LateralPlanes(spacing=3, roughness=1))
    comparison._scores = lambda model: scores_of(20 if model is start else 22)
    _, choice = comparison.choose(trained, description)
    assert not choice.trained and "the gain along z is unknown" in choice.measurement.fault
