"""Which weights a training writes, and what their description says; the scores of the models are given."""

import json
import shutil
from types import SimpleNamespace

import imagecodecs
import numpy as np
import pytest
import torch
from helpers import raw_file
from learning import TINY_NETWORK, open_patches, save_tiny_model, tiny_model

from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.imaging.noise import directional_noise_ratios, haar_noise_ratio
from emdiffuse.models.backups import backup_folder
from emdiffuse.models.description import ModelDescription, read_description, weights_hash
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.specs import MeanSpec, NativeSpec
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.errors import ModelError
from emdiffuse.runtime.interruption import StopRequest
from emdiffuse.stores.facts import LateralPlanes
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.provenance import SourceFile, stage_provenance
from emdiffuse.training import checkpoints, result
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


def is_trained(model):
    return model.directory.name == "trained"


def with_one_weight(network, *, residual_scale, blind_spot, **sizes):
    """Build a stand-in for the native network, which takes long to save and load, and is not run here."""
    torch.nn.Module.__init__(network)
    network.weight = torch.nn.Parameter(torch.zeros(1))
    network.residual_scale, network.blind_spot = residual_scale, blind_spot


@pytest.fixture
def run_of(tiny_pairs, tiny_gaps, tmp_path, monkeypatch):
    """Return a function that gives a run after 3 steps; `start` has the keys of its starting model."""
    monkeypatch.setattr(NativeNetwork, "__init__", with_one_weight)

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

    Its keywords are the scores of the models in dB, by the names of their folders. The trained model gains
    `samples` dB in its samples, and `along_z` dB on left-out slices. It keeps a `share` more of the input's
    noise, and gains `freed` dB against targets without that share.
    """

    def run_finish(run, shipped_name="shipped", samples=0, along_z=None, share=0, freed=None, **decibels):
        def scores(model, trials):
            assert not (run.folder / "comparison/left by a kill").exists()
            if "freed" in trials:
                return scores_of(freed * is_trained(model))
            if trials == ["along z"]:
                return scores_of(along_z * is_trained(model))
            if decibels[model.directory.name] is None:
                raise ModelError("its output is not finite")
            return scores_of(decibels[model.directory.name])

        if shipped_name == "shipped":
            save_tiny_model(tmp_path / "shipped", run.model.task)
        monkeypatch.setattr(result, "shipped_model_for", lambda task: str(tmp_path / shipped_name))
        monkeypatch.setattr(result, "restoration_scores", scores)
        monkeypatch.setattr(result, "sample_errors", lambda m, _: scores_of(samples * is_trained(m)).errors)
        monkeypatch.setattr(result, "kept_share", lambda *_: share)
        monkeypatch.setattr(result, "without_input_share", lambda *_: "freed")
        if along_z is not None:
            monkeypatch.setattr(result, "trials_along_z", lambda *_: ["along z"])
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
    assert written.metrics["verdict"].startswith("1.23 dB worse than the pretrained")
    assert "mine: kept: the state after step 2" in log.text and "raise the limit" not in log.text
    assert "with the shipped model" in log.text
    card = (written.folder / "README.md").read_text(encoding="utf-8")
    assert "--denoiser FOLDER" in card and written.description.neighbours
    assert imagecodecs.imread(run.folder / "batch.png").shape == (40, 40)  # 2 scans and their targets
    assert weights_hash(backup_folder(written.folder)) == weights_hash(written.folder)
    assert {file.name for file in run.folder.iterdir()} == {"best.pt", "batch.png"}


@pytest.mark.parametrize(("trained", "words"), [(20.01, "no clear gain"), (None, "diverged")])
def test_start_that_is_not_beaten_is_written_under_the_new_name(run_of, finish, tmp_path, trained, words):
    sections = {"section_sources": (SourceFile(**raw_file("z")),)}
    run = run_of(start={"sources": [raw_file("y")], "pixels": (1, 2)}, facts=sections)
    written = finish(run, shipped_name="start", trained=trained, start=20)
    assert words in written.sentences[1] and (written.kept_step, written.gain) == (0, 0)
    assert written.metrics["verdict"].startswith("no better than the pretrained")
    assert weights_hash(written.folder) == weights_hash(tmp_path / "start")
    description = written.description
    assert (description.name, description.pixels, description.shortfall) == ("mine", (1, 2), None)
    assert description.sources == tuple(SourceFile(**raw_file(name)) for name in "xzy")


def test_filter_for_lattices_is_written_with_the_weights(run_of, finish):
    run = run_of(start={"network": {"mean": MEAN.but(keep_periodic=True)}})
    written = finish(run, shipped_name="start", trained=22, filtered=21.95, start=20)
    assert written.description.network.mean.keep_periodic
    assert (written.kept_step, written.gain) == (2, pytest.approx(1.95))


@pytest.mark.parametrize(
    ("keys", "mean", "samples", "is_kept", "words"),
    [
        ({}, 0, 1, True, "samples were 1.00 dB better"),
        ({}, 1, -1, False, "samples were worse"),
        ({"training": {"mean_share": 1}}, 1, -1, True, "1.00 dB better"),  # it trains no sampler
        (SIMULATED, -0.01, 0, True, "regions of single images"),
        ({"training": {"uncertainty_share": 1}}, 1, 0, False, "only the uncertainty"),
    ],
)
def test_weights_are_kept_if_their_mean_or_their_samples_gain_and_neither_loses(
    run_of, finish, keys, mean, samples, is_kept, words
):
    written = finish(run_of(start={}, **keys), "start", samples, trained=20 + mean, start=20)
    assert written.kept_step == 2 * is_kept and words in written.sentences[1]


@pytest.mark.parametrize(("share", "freed", "gain"), [(0.01, -1, 1), (0.1, 0.5, 0.5), (0.1, -0.1, 0)])
def test_denoiser_that_keeps_more_noise_must_also_win_without_it(run_of, finish, share, freed, gain):
    written = finish(run_of(start={}), "start", share=share, freed=freed, trained=21, start=20)
    assert written.gain == pytest.approx(gain)
    assert ("only keeps more noise" in written.sentences[1]) == (not gain)


@pytest.mark.parametrize(
    ("lateral", "along_z", "roughness", "gain", "words"),
    [
        (3, 1, 1, 1, "left out along z"),
        (3, 1, 2, 0, "2.0 times as much along z"),
        (0, 1, 1, 0, "no better in lateral planes"),
        pytest.param(3, None, 1, 0, "the gain along z is unknown", marks=pytest.mark.exhaustive),
    ],
)
def test_gain_on_lateral_planes_counts_only_if_it_holds_along_z(
    run_of, finish, lateral, along_z, roughness, gain, words
):
    run = run_of(start={}, facts={"lateral": LateralPlanes(spacing=3, roughness=roughness)})
    written = finish(run, "start", along_z=along_z, trained=20 + lateral, start=20)
    assert written.gain == pytest.approx(gain) and words in written.sentences[1]
    assert written.metrics["targets"] == "estimated"


@pytest.mark.parametrize(
    ("start", "baseline"), [(60, "starting model followed by"), (0, "cubic interpolation")]
)
def test_model_of_another_zoom_is_kept_and_compared_with_the_best_baseline(run_of, finish, start, baseline):
    """Interpolating the scans gives between 20 and 30 dB."""
    run = run_of(start={}, facts={"zoom": 3}, task="emdiffuse-r")
    written = finish(run, "start", trained=40, start=start)
    assert (written.kept_step, written.description.zoom) == (2, 3) and baseline in written.sentences[1]
    if start:
        assert (written.gain, written.description.shortfall) == pytest.approx((-20, 20))
    else:
        assert 10 < written.gain < 20 and written.description.shortfall is None


def test_store_without_regions_compares_the_models_on_its_patches(run_of, finish, tmp_path, monkeypatch):
    monkeypatch.setattr(NativeProcess, "sample", lambda _, net, batch, *__: batch.condition + net.weight)
    run = run_of(start={})
    without_regions = shutil.ignore_patterns("held_out")
    run.patches = PatchStore(shutil.copytree(run.patches.path, tmp_path / "older", ignore=without_regions))
    written = finish(run, "start")  # the trained weight brightens the scan far more than that of the start
    assert (
        written.kept_step == 0
        and "worse than the pretrained start on held-out patches" in written.sentences[1]
    )


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({}, {"sampler": result.NATIVE_SAMPLER, "untrained_sampler": False, "pixels": (5, 5), "noise": None}),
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
        (
            {"start": {}, "task": "emdiffuse-r", "facts": {"pixels": (UNKNOWN_PIXEL_SIZE,) * 2}},
            {"pixels": None},
        ),
        (
            SIMULATED | {"start": {"pixels": (8, 9)}},
            {"pixels": (5, 9), "input_noise": None},
        ),
        ({"augmentation": {"scan_noise": {}}, "start": {}}, {"pixels": None, "input_noise": None}),
        ({"augmentation": {"scan_noise": {"share": 0.5}}, "start": {"pixels": (8, 9)}}, {"pixels": (5, 5)}),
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
    ("augmentation", "start", "corrects"),
    [
        ({"disturbances": True}, None, True),
        ({"denoiser": "emdiffuse-n@10"}, start_for_gaps(), True),
        ({}, start_for_gaps(corrects_slices=True), True),
        ({}, start_for_gaps(), None),
    ],
)
def test_model_for_gaps_records_how_its_slices_were_prepared(augmentation, start, corrects):
    keys = result._training_slice_keys(None, tiny_model(**GAPS, augmentation=augmentation), start)
    assert (keys.get("corrects_slices"), keys["noise"]) == (corrects, None)


@pytest.mark.parametrize("membranes", ["dark", "bright"])
def test_model_for_gaps_records_its_noisier_slices_and_the_brightness_of_their_membranes(
    run_of, finish, membranes
):
    run = run_of(start={"prefers_dark_membranes": True, "noise": 0}, **GAPS)
    slices = np.random.default_rng(0).normal(0, 0.02, (20, 4, 32, 32))
    slices[:5] *= 5
    slices[:, :, ::8] += -1 if membranes == "dark" else 1
    run.patches.training = np.arange(20)
    run.patches.condition = slices

    description = finish(run, "start", trained=21, start=20).description
    assert description.prefers_dark_membranes == (membranes == "dark")
    assert description.noise == pytest.approx(np.median(haar_noise_ratio(slices[:5, 1])), rel=0.2)


def test_specialised_denoiser_records_the_range_of_its_noise_along_each_axis(run_of, finish, specimen):
    run = run_of()
    scans = np.random.default_rng(0).normal(specimen[:20, None, :32, :32], np.c_[1:21][..., None, None]) / 100
    run.patches.training = np.arange(20)
    run.patches.condition = scans

    written = finish(run, trained=20, shipped=20)
    ratios = directional_noise_ratios(scans[:, 0])
    for along_axis, (low, high) in zip(ratios.T, written.description.input_noise, strict=True):
        assert 0.6 < np.mean((low <= along_axis) & (along_axis <= high)) < 1


def test_rising_curve_points_to_a_higher_limit_and_a_large_batch_is_shown_in_part(run_of, finish, log):
    run = run_of(training={"batch": 960})
    run.state.history = [run.state.history[0] | {"step": n, "validation_psnr": n} for n in range(1, 6)]
    written = finish(run, trained=21, shipped=20)
    assert written.verdict == "more" and "raise the limit" in log.text
    height, width = imagecodecs.imread(run.folder / "batch.png").shape
    assert 2 < height / (width / 2) < 10  # a row holds a scan and its target
