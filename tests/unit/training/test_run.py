"""The training loop on a clock of its own: its schedule, its limits, and what it saves and records."""

import json
import re
import shutil
import signal
from contextlib import nullcontext
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from learning import open_patches, save_tiny_model, tiny_model
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from torch.utils.tensorboard import SummaryWriter

from emdiffuse.core.flow import NativeProcess
from emdiffuse.models.networks.build import build_network
from emdiffuse.patches.cut import PatchStore
from emdiffuse.project.running.status.progress import read_stages
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.runtime.status import TRAINING_STATUS_FILE, Status
from emdiffuse.training import checkpoints, validation
from emdiffuse.training import train as training
from emdiffuse.training.curve import latest_validation
from emdiffuse.training.feed import crops_of_step
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.run import TrainingRun, require_matching_patches
from emdiffuse.training.state import save_state

STEP_SECONDS = 20


class OneLayer(torch.nn.Conv2d):
    """A stand-in for the native network, whose many weights take longer to save than a step takes."""

    def __init__(self, *_):
        super().__init__(2, 1, kernel_size=3, padding=1)

    def forward(self, x, gamma, condition, *_):
        return super().forward(torch.cat([x, condition], 1))


class NoCurves(nullcontext):
    """A stand-in for TensorBoard's writer."""

    def __init__(self, *_, **__):
        super().__init__(self)

    add_scalar = add_image = flush = lambda *_, **__: None


@pytest.fixture
def train(tiny_pairs, tmp_path, monkeypatch):
    """Return a function that trains without writing a model, and returns a record of the run.

    Its `scores` are the PSNRs of successive validations, and `stop_after` steps a signal arrives.
    """
    clock = SimpleNamespace(now=1000.0)
    monkeypatch.setattr("emdiffuse.training.run.time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr("torch.utils.tensorboard.SummaryWriter", NoCurves)
    share_loss, update = TrainingRun.mean_over_processes, training.optimizer_step

    def run(folder="m", scores=(), stop_after=None, network=(), **settings):
        record = SimpleNamespace(rates=[], gradients=[], losses=[], validated=[], run=None)
        record.folder = tmp_path / folder / "run"
        stop, remaining_scores = StopRequest(), iter(scores)

        def timed_loss(run, loss):
            clock.now += STEP_SECONDS
            if len(record.rates) + 1 == stop_after:
                stop.number = signal.SIGTERM
            record.losses.append(loss.item())
            return share_loss(run, loss)

        def recorded_update(network, optimizer, *others):
            update(network, optimizer, *others)
            record.rates.append(optimizer.param_groups[0]["lr"])
            record.gradients.append(torch.cat([weight.grad.flatten() for weight in network.parameters()]))

        def restored_patches(network, *_):
            record.validated.append({name: value.clone() for name, value in network.state_dict().items()})
            truth = np.zeros((1, 12, 12))
            restored = truth + 2 * 10 ** (-next(remaining_scores, 20) / 20)
            yield validation.RestoredPatch(truth[0], truth + 1, restored, truth, restored)

        monkeypatch.setattr(
            "emdiffuse.training.state.build_network", build_network if "init_from" in settings else OneLayer
        )
        monkeypatch.setattr("emdiffuse.training.state.new_process", lambda *_, noisy: NativeProcess(0.2))
        monkeypatch.setattr(TrainingRun, "mean_over_processes", timed_loss)
        monkeypatch.setattr(training, "optimizer_step", recorded_update)
        monkeypatch.setattr(training, "finish", lambda run, best: setattr(record, "run", run))
        monkeypatch.setattr(validation, "restored_patches", restored_patches)
        model = tiny_model(network=network, training={"learning_rate": 0.01, **settings})
        clock.now += 500  # which passed between two starts
        try:
            training.train(tiny_pairs, model, "m", tmp_path / folder, "cpu", stop)
        except Interrupted as interrupted:
            record.interrupted = interrupted
        record.saved = torch.load(record.folder / "state.pt", weights_only=True)
        record.validated_steps = [entry["step"] for entry in record.saved["history"]]
        return record

    return run


def test_each_round_has_its_own_warm_up_and_decay_however_it_is_resumed(train):
    first_round = [0.005, 0.008550, 0.00505, 0.001550]
    second_round = [0.005, 0.007525, 0.002575]
    at_once = train("at once", extra_steps=[3, 1], validate_every=3)
    assert at_once.rates == pytest.approx([*first_round, *second_round, 0.005], rel=1e-3)
    assert at_once.validated_steps == [3, 4, 6, 7, 8]
    assert "all 8 steps" in at_once.run.stop_reason

    assert train(validate_every=3).rates == at_once.rates[:4]
    stopped = train(extra_steps=3, validate_every=3, stop_after=1)
    continued = train(extra_steps=[3, 1], validate_every=3)
    assert stopped.rates + continued.rates == at_once.rates[4:]
    for part in ("network", "average"):
        torch.testing.assert_close(continued.saved[part], at_once.saved[part], rtol=0, atol=0)
    assert continued.saved["history"] == at_once.saved["history"]
    assert train(extra_steps=[3, 1], validate_every=3).rates == []


def test_each_round_has_its_minutes_and_time_between_starts_does_not_count(train):
    settings = {"steps": 1000, "extra_steps": 1000, "minutes": 1, "warmup": 0}
    stopped, resumed = train(stop_after=2, **settings), train(**settings)
    assert stopped.rates + resumed.rates == pytest.approx([0.01, 0.007525, 0.002575] * 2)
    assert [(entry["step"], entry["seconds"]) for entry in resumed.saved["history"]] == [(3, 60), (6, 120)]
    assert re.search("1 minutes.* 6 steps", resumed.run.stop_reason)


def test_stalled_round_ends_with_its_best_weights_and_the_next_is_patient_again(train):
    settings = {"steps": 100, "validate_every": 1, "patience": 2}
    stalled = train(scores=[20, 19, 22, 22, 21], **settings)
    assert "22.00 dB (`patience`) after 5 steps" in stalled.run.stop_reason
    best = torch.load(stalled.folder / "best.pt", weights_only=True)
    torch.testing.assert_close(best, stalled.validated[2], rtol=0, atol=0)
    torch.testing.assert_close(stalled.saved["average"], stalled.validated[-1], rtol=0, atol=0)
    assert train(**settings).rates == []
    assert train(extra_steps=100, **settings).saved["step"] == 7


def test_signal_saves_the_state_unless_it_comes_in_the_last_step(train):
    stopped = train(steps=3, stop_after=2, checkpoint_minutes=60)
    assert (stopped.run, stopped.saved["step"], stopped.interrupted.exit_code) == (None, 2, 143)
    assert "received SIGTERM; the state after step 2 is saved" in str(stopped.interrupted)
    assert train(steps=3, stop_after=1).run.state.step == 3


def test_state_is_saved_whenever_its_minutes_have_passed(train, monkeypatch):
    steps = []
    monkeypatch.setattr(
        "emdiffuse.training.run.save_state",
        lambda folder, identity, state: (steps.append(state.step), save_state(folder, identity, state)),
    )
    train(steps=7, checkpoint_minutes=0.99)
    assert steps == [3, 6, 7]


@pytest.mark.parametrize(
    ("limits", "further_steps"),
    [
        ({"steps": 1}, 0),
        ({"minutes": 1.5}, 2),
        pytest.param({"patience": 3}, 1, marks=pytest.mark.exhaustive),
        ({"steps": 1, "extra_steps": 2}, 2),
    ],
)
def test_stopped_training_continues_up_to_its_new_limits(train, limits, further_steps):
    settings = {"steps": 6, "validate_every": 1}
    stopped = train(scores=[22, 21, 20], stop_after=3, **settings)
    assert "set `training.steps: 3`" in str(stopped.interrupted)
    resumed = train(**settings | limits)
    assert len(resumed.rates) == further_steps and resumed.validated_steps == [*range(1, 4 + further_steps)]
    best = torch.load(resumed.folder / "best.pt", weights_only=True)
    torch.testing.assert_close(best, stopped.validated[0], rtol=0, atol=0)


@pytest.mark.parametrize(
    ("ended", "raised", "further_steps"),
    [
        ({"minutes": 0.5}, {"minutes": 1}, 1),
        ({"patience": 1}, {"patience": None}, 2),
        ({"steps": 2, "extra_steps": 1}, {"steps": 4, "extra_steps": 1}, 2),
        pytest.param({"steps": 2, "extra_steps": 1}, {"steps": 5}, 2, marks=pytest.mark.exhaustive),
        pytest.param({"steps": 2, "extra_steps": 1}, {"steps": 2}, 0, marks=pytest.mark.exhaustive),
    ],
)
def test_finished_training_continues_when_its_limit_is_raised(train, ended, raised, further_steps):
    finished = train(validate_every=1, **ended)
    continued = train(validate_every=1, **raised)
    assert len(continued.rates) == further_steps
    assert continued.saved["step"] == finished.saved["step"] + further_steps


@pytest.mark.exhaustive
def test_other_settings_begin_anew_and_the_old_ones_find_their_state_again(train, log):
    first = train(validate_every=2, stop_after=3)
    other = train(seed=1, stop_after=1)
    assert other.saved["step"] == 1 and latest_validation(other.folder) == ""
    assert "was made with other settings or data; it is kept in" in log.text
    assert not (other.folder / "best.pt").exists()

    again = train(validate_every=2, scores=[19])
    assert len(again.rates) == 1 and again.validated_steps == [2, 4]
    best = torch.load(again.folder / "best.pt", weights_only=True)
    torch.testing.assert_close(best, first.validated[0], rtol=0, atol=0)
    assert len(train(seed=1).rates) == 3


def test_losses_and_scores_can_be_watched(train, tmp_path, monkeypatch, log):
    monkeypatch.setattr("torch.utils.tensorboard.SummaryWriter", SummaryWriter)
    monkeypatch.setattr("emdiffuse.training.run.STEPS_PER_LOSS_POINT", 3)
    monkeypatch.setattr("emdiffuse.training.convergence.TIMED_SECONDS", 0)
    stopped = train(steps=7, validate_every=6, stop_after=3)
    resumed = train(steps=7, validate_every=6, scores=[21, 23])
    losses = stopped.losses + resumed.losses
    history = resumed.saved["history"]
    assert [entry["loss"] for entry in history] == pytest.approx([np.mean(losses[:6]), losses[6]])
    assert [json.loads(line) for line in (resumed.folder / "stats.jsonl").read_text().splitlines()] == history

    board = EventAccumulator(str(resumed.folder / "tensorboard"), {"images": 0, "scalars": 0}).Reload()
    assert {point.step: point.value for point in board.Scalars("loss")} == pytest.approx(
        {1: losses[0], 3: np.mean(losses[:3]), 6: np.mean(losses[3:6]), 7: losses[6]}
    )
    scores = {point.step: point.value for point in board.Scalars("validation_psnr")}
    assert scores == pytest.approx({6: 21, 7: 23})
    assert [image.step for image in board.Images(*board.Tags()["images"])] == [6, 7]

    latest = f"loss {losses[6]:.4g}, validation PSNR 23.00 dB (input 6.02)"
    assert f"step 7 (2:20): {latest}" in log.text
    for message in ("tensorboard --logdir", "process 1 of 1", "resumes from step 3", "steps per second here"):
        assert message in log.text
    running = shutil.copytree(resumed.folder, tmp_path / "project/experiments/m/run")
    Status("training", 0.5, 3).write(running / TRAINING_STATUS_FILE)
    (stage,) = read_stages(tmp_path / "project", tmp_path / "project/results")
    assert str(stage).startswith(f"train running, 50 %, 3 s left (step 7: {latest}")


def test_starting_model_is_scored_first_but_is_no_candidate(train, tmp_path, log):
    start = save_tiny_model(tmp_path / "start")
    tuned = train(scores=[30, 20], steps=1, init_from=str(start), network={"channels": 16})
    assert tuned.validated_steps == [0, 1] and "loss" not in tuned.saved["history"][0]
    assert tuned.saved["best"] == pytest.approx(20)
    torch.testing.assert_close(tuned.validated[0], tuned.run.state.start.network.state_dict())
    assert "network.channels has no effect" in log.text


def test_moving_average_moves_towards_the_weights_of_each_step(train):
    before, after = (train(ema=0.15, stop_after=1).saved for _ in range(2))
    for name, average in after["average"].items():
        torch.testing.assert_close(average, 0.15 * before["average"][name] + 0.85 * after["network"][name])


def test_gradients_do_not_depend_on_how_memory_is_saved(train, tmp_path):
    settings = {"steps": 1, "batch": 3, "init_from": str(save_tiny_model(tmp_path / "start"))}
    plain = train("plain", **settings)
    saving = train("saving", accumulate=2, network={"checkpointing": True}, **settings)
    assert saving.losses == pytest.approx(plain.losses, rel=1e-4)
    torch.testing.assert_close(saving.gradients, plain.gradients, atol=1e-4, rtol=0)


def test_float16_gives_the_gradients_of_float32(train):
    full, half = (
        torch.cat(train(name, steps=2, precision=name).gradients) for name in ("float32", "float16")
    )
    assert 0 < (half - full).norm() < 0.02 * full.norm()


def test_batch_that_no_longer_fits_is_split(train, monkeypatch):
    whole = train("whole", steps=3, batch=5)
    forward, sizes = OneLayer.forward, []

    def limited(network, *arguments):
        output = forward(network, *arguments)
        sizes.append(len(output))
        if len(sizes) > 1 and len(output) > 3:
            output.sum().backward()  # a failed pass leaves gradients behind
            raise RuntimeError("GET was unable to find an engine to execute this")
        return output

    monkeypatch.setattr(OneLayer, "forward", limited)
    split = train("split", steps=3, batch=5)
    assert sizes == [5, 5, 3, 2, 3, 2]
    torch.testing.assert_close(split.gradients, whole.gradients, atol=1e-4, rtol=0)


@pytest.mark.parametrize(
    ("error", "tried"),
    [(torch.OutOfMemoryError("CUDA out of memory"), [3, 2, 1]), (RuntimeError("bug"), [3])],
)
def test_error_that_splitting_cannot_cure_is_raised(train, monkeypatch, error, tried):
    sizes = []

    def fail(network, images, *_):
        sizes.append(len(images))
        assert len(sizes) < 9
        raise error

    monkeypatch.setattr(OneLayer, "forward", fail)
    with pytest.raises((EmdiffuseError, RuntimeError), match=r"`patches.size`|bug"):
        train(batch=5, accumulate=2)
    assert sizes == tried


def test_loss_that_is_not_finite_saves_the_state_before_it_and_names_its_patches(
    train, tiny_pairs, tmp_path, monkeypatch
):
    factors = iter([1, torch.inf])
    monkeypatch.setattr(
        NativeProcess, "loss", lambda _, output, wanted: next(factors) * (1 + output.square().mean())
    )
    with pytest.raises(EmdiffuseError, match=r"the loss is inf at step 1; .*failed_batch.json"):
        train(checkpoint_minutes=60)
    assert checkpoints.peek(tmp_path / "m/run/state.pt")["step"] == 1
    listed = json.loads((tmp_path / "m/run/failed_batch.json").read_text())["patches"]
    assert [(patch["dataset"], tuple(patch["offset"])) for patch in listed] == [
        ("a", crop.offset) for crop in crops_of_step(PatchStore(tiny_pairs), tiny_model(), 1)
    ]


def test_processes_share_their_mean_loss_any_signal_and_the_first_clock(tmp_path, monkeypatch):
    monkeypatch.setattr(ProcessRank, "gather", lambda *_: [[1.0, 0, 50], [2.0, signal.SIGINT, 70]])
    state = SimpleNamespace(step=0, losses=[], round_starts=[(0, 0)], unused_steps=0, stale=0)
    second = ProcessRank(torch.device("cpu"), rank=1, size=2)
    run = TrainingRun(state, tiny_model(), None, tmp_path, [], second, StopRequest())
    run.count_step(run.mean_over_processes(torch.tensor(2.0)))
    assert (state.losses, state.seconds) == ([1.5], 50)
    with pytest.raises(Interrupted, match="SIGINT"):
        run.save_if_due()
    assert not list(tmp_path.iterdir())  # only the first one saves


def test_patches_in_the_published_range_are_only_for_the_published_network(tiny_pairs):
    patches = open_patches(tiny_pairs, published_range=True)
    require_matching_patches(patches, tiny_model(network={"architecture": "unet", "channels": 32}))
    with pytest.raises(DataError, match="range of the published network"):
        require_matching_patches(patches, tiny_model())


def test_path_that_would_grow_too_long_is_refused_before_any_step(train, tmp_path, monkeypatch):
    monkeypatch.setattr("emdiffuse.runtime.system.is_path_too_long", lambda folder, nested: nested > 100)
    with pytest.raises(EmdiffuseError, match="cannot be written"):
        train()
    assert not (tmp_path / "m").exists()


def test_processes_that_found_different_states_do_not_train(train, monkeypatch):
    monkeypatch.setattr(ProcessRank, "gather", lambda ranks, value: [[value], [value + 1]])
    with pytest.raises(EmdiffuseError, match="all nodes must share this folder"):
        train()


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"factor": 4}, r"cut for factors \[3\], but the model needs \[4\]"),
        ({"thickness": 1}, "cut for thicknesses"),
    ],
)
def test_patches_of_another_geometry_are_refused(tiny_gaps, keys, message):
    with pytest.raises(DataError, match=message):
        require_matching_patches(open_patches(tiny_gaps), tiny_model("vemdiffuse-i", **keys))


def test_run_does_not_begin_over_foreign_files(train, tmp_path):
    (tmp_path / "m/best").mkdir(parents=True)
    (tmp_path / "m/best/README.md").write_text("mine")
    with pytest.raises(EmdiffuseError, match="README"):
        train()
    assert not (tmp_path / "m/run").exists()


def test_full_disk_in_the_writer_of_the_curves_names_their_folder(train, monkeypatch):
    def fail(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("torch.utils.tensorboard.SummaryWriter.add_scalar", fail)
    with pytest.raises(OSError, match="tensorboard"):
        train()
