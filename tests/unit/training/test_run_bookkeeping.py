"""What a run validates, saves, logs and tells its other processes, without a network or any data."""

import json
import signal
from contextlib import nullcontext
from math import inf
from types import SimpleNamespace

import pytest
import torch
from learning import open_patches, tiny_model

from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.training import run as bookkeeping
from emdiffuse.training.run import TrainingRun, open_run, require_matching_patches
from emdiffuse.training.state import TrainingState


class Ranks:
    """One of two processes, which agree on every value; `events` lists what it has done."""

    device = "cpu"
    size = 2

    def __init__(self, rank, events):
        self.rank = rank
        self.first = rank == 0
        self.events = events

    def gather(self, *values):
        return [[float(value) for value in values]] * 2

    def part(self, batch):
        return range(self.rank, batch, 2)

    def wait(self):
        self.events.append("waited")

    def broadcast_weights(self, network):
        self.events.append("shared")

    def require_divisible_batch(self, batch):
        self.events.append(f"divided {batch}")


@pytest.fixture
def record(monkeypatch):
    """A clock, and what has happened. The examples of a step are its number, and take 5 s to fetch."""
    record = SimpleNamespace(now=1000.0, events=[], bars=[])

    def batches(patches, model, slots, step, device):
        for number in range(step, 99):
            record.now += 5
            yield number

    def validate(state, *_):
        record.events.append(f"validated {state.step}")
        state.history.append({"step": state.step})

    def save_state(folder, identity, state):
        record.events.append(f"saved {state.step}")

    def progress(steps, *arguments):
        record.bars.append(arguments)
        return steps

    monkeypatch.setattr(bookkeeping, "time", SimpleNamespace(monotonic=lambda: record.now))
    for function in (batches, validate, save_state, progress):
        monkeypatch.setattr(bookkeeping, function.__name__, function)
    return record


@pytest.fixture
def new_run(record, tmp_path):
    def make(training=(), rank=0, examples=None, **progress):
        state = TrainingState(None, None, None, torch.nn.Linear(3, 2), None, None, None, None, **progress)
        patches = SimpleNamespace(facts=SimpleNamespace(zoom=None), validation=range(7))
        patches.blocks = SimpleNamespace(origins=range(5))
        model = tiny_model(training=training, examples=examples)
        made = stage_provenance("train", "mine", {})
        board = SimpleNamespace(add_scalar=lambda *_: None) if rank == 0 else None
        ranks = Ranks(rank, record.events)
        return TrainingRun(state, model, patches, tmp_path, made, ranks, StopRequest(), board)

    return make


def take_steps(run):
    """Return the examples and the fraction of each remaining step."""
    taken = []
    for step in run.steps():
        taken.append(step)
        run.count_step(run.mean_over_processes(1.0))
    return taken


def test_process_says_what_it_trains_and_gets_the_weights_of_the_first(new_run, record, log):
    new_run(rank=1).resume()
    assert record.events == ["shared"]
    assert log.messages == [
        "training mine on cpu, process 2 of 2: 8 weights, 5 training blocks, 7 validation patches"
    ]


@pytest.mark.parametrize(
    ("zoom", "step", "validated"), [(None, 0, [0, 4]), (3, 0, [2, 4]), (None, 1, [2, 4])]
)
def test_starting_model_of_the_same_zoom_is_scored_before_the_first_step(new_run, zoom, step, validated):
    start = SimpleNamespace(description=SimpleNamespace(zoom=zoom))
    run = new_run(start=start, step=step, history=[{"step": 2}])
    take_steps(run)
    assert [entry["step"] for entry in run.state.history] == validated


def test_each_round_counts_its_own_steps_and_ends_validated_and_saved(new_run, record, log):
    run = new_run({"steps": 4, "extra_steps": [2, 1]}, step=1, seconds=30.0)
    assert take_steps(run) == [(1, 0.25), (2, 0.5), (3, 0.75), (4, 0), (5, 0.5), (6, 0)]
    assert record.events == ["validated 4", "saved 4", "validated 6", "saved 6", "validated 7", "saved 7"]
    assert run.state.round_starts == [(0, 0), (4, 40), (6, 45)]  # the first fetch of a round does not count
    assert log.messages == [
        "continuing from step 4 for 2 more steps",
        "continuing from step 6 for 1 more steps",
    ]


def test_steps_that_a_stalled_round_left_unused_are_not_added_to_the_next(new_run):
    run = new_run({"steps": 9, "extra_steps": 2, "patience": 3}, step=4, stale=3)
    assert take_steps(run) == [(4, 0), (5, 0.5)]
    assert (run.state.unused_steps, run.stop_reason) == (5, "all 6 steps were completed")


def test_progress_counts_the_time_of_the_current_round(new_run, record, tmp_path):
    rounds = [(0, 0.0), (4, 100.0)]
    run = new_run({"extra_steps": 6, "minutes": 1}, step=5, seconds=145.0, round_starts=rounds)
    assert take_steps(run) == [(5, 0.75), (6, 0.75), (7, pytest.approx(50 / 60)), (8, pytest.approx(55 / 60))]
    assert record.bars == [(10, "training", "step", 5, 15, tmp_path / bookkeeping.TRAINING_STATUS_FILE)]
    assert run.stop_reason == "the limit of 1 minutes was reached after 9 steps"


@pytest.mark.parametrize(
    ("step", "reason"), [(4, "all 4 steps were completed"), (5, "its limit was lowered after 5 steps")]
)
def test_run_at_its_limit_fetches_no_batch_and_is_not_validated_again(new_run, record, step, reason):
    run = new_run(step=step, history=[{"step": 1}, {"step": 2}, {"step": step}])
    assert (take_steps(run), run.stop_reason) == ([], reason)
    assert (record.now, record.events) == (1000, [f"saved {step}"])


def test_share_of_the_uncertainty_is_left_for_its_round(new_run):
    assert len(take_steps(new_run({"steps": 8, "uncertainty_share": 0.25}))) == 6


def test_other_processes_take_the_steps_but_neither_validate_nor_save(new_run, record):
    run = new_run(rank=1)
    assert len(take_steps(run)) == 4 and not record.events and not run.state.losses


@pytest.mark.parametrize(
    ("seconds", "step", "stale", "is_saved"),
    [(120, 2, 0, False), (121, 2, 0, True), (0, 3, 0, True), (0, 3, 1, False)],
)
def test_state_is_saved_after_its_interval_or_with_new_best_weights(
    new_run, record, seconds, step, stale, is_saved
):
    run = new_run({"checkpoint_minutes": 2, "validate_every": 3}, step=step, stale=stale)
    run._save()
    record.events.clear()
    record.now += seconds
    run.save_if_due()
    assert record.events == ([f"saved {step}"] if is_saved else [])


def test_curve_of_the_loss_has_the_first_step_every_tenth_and_the_last(new_run):
    run = new_run({"steps": 23})
    points = []
    run.board.add_scalar = lambda name, loss, step: points.append((step, loss))
    for loss in range(1, 24):
        run.count_step(loss)
    assert points == [(1, 1), (10, 5.5), (20, 15.5), (23, 18.5)]


def test_no_process_stops_before_the_state_is_saved(new_run, record):
    run = new_run(step=3)
    run.stop.number = signal.SIGTERM
    run.mean_over_processes(1.0)
    with pytest.raises(Interrupted, match="the state after step 3 is saved"):
        run.save_if_due()
    assert record.events == ["saved 3", "waited"]


@pytest.mark.parametrize(
    ("keys", "events", "is_listed", "ending"),
    [
        ({}, ["saved 2", "waited"], True, r"failed_batch\.json"),
        ({"rank": 1}, ["waited"], False, r"failed_batch\.json"),
        ({"examples": {"recorded": {"a": 1}}}, ["saved 2", "waited"], False, "lower `learning_rate`"),
    ],
)
def test_first_process_lists_the_crops_of_a_loss_that_is_not_finite(
    new_run, record, tmp_path, monkeypatch, keys, events, is_listed, ending
):
    monkeypatch.setattr(bookkeeping, "crops_of_step", lambda *_: [])
    with pytest.raises(EmdiffuseError, match=f"the loss is inf at step 2; .*{ending}$"):
        new_run(step=2, **keys).mean_over_processes(inf)
    listed = [json.loads(file.read_text()) for file in tmp_path.glob("failed_batch.json")]
    assert (record.events, listed) == (events, [{"step": 2, "loss": "inf", "patches": []}] * is_listed)


@pytest.mark.parametrize(("step", "history", "discarded"), [(0, [], 0), (7, [{"step": 5}], 8)])
def test_curves_lose_what_an_interruption_or_other_settings_left(
    tmp_path, monkeypatch, step, history, discarded
):
    monkeypatch.setattr("torch.utils.tensorboard.SummaryWriter", lambda folder, **keys: nullcontext(keys))
    (tmp_path / "stats.jsonl").touch()
    with bookkeeping._open_tensorboard(tmp_path, SimpleNamespace(step=step, history=history)) as options:
        assert options == {"purge_step": discarded, "flush_secs": 10}
    assert (tmp_path / "stats.jsonl").exists() == bool(history)


@pytest.mark.parametrize(("file", "named"), [(None, "tensorboard"), ("state.pt", "state.pt")])
def test_full_disk_is_blamed_on_the_curves_unless_it_names_a_file(tmp_path, monkeypatch, file, named):
    monkeypatch.setattr("torch.utils.tensorboard.SummaryWriter", lambda folder, **keys: nullcontext())
    state = SimpleNamespace(step=0, history=[])
    with pytest.raises(OSError, match=named), bookkeeping._open_tensorboard(tmp_path, state):
        raise OSError(28, "No space", file)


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


@pytest.fixture
def second_process(record, monkeypatch):
    monkeypatch.setattr(bookkeeping, "process_group", lambda device: nullcontext(Ranks(1, record.events)))
    monkeypatch.setattr(bookkeeping, "new_state", lambda *_: None)
    monkeypatch.setattr(TrainingRun, "resume", lambda run: record.events.append("resumed"))


@pytest.mark.parametrize(("feed", "remarks"), [("auto", 0), ("device", 1)])
def test_other_processes_wait_for_the_first_to_prepare_the_folder(
    second_process, record, tiny_pairs, tmp_path, monkeypatch, log, feed, remarks
):
    monkeypatch.setattr(bookkeeping, "fault_notices", lambda start: ["a fault"])
    monkeypatch.setattr(bookkeeping, "width_notices", lambda model, name: ["a width"])
    with open_run(tiny_pairs, tiny_model(training={"feed": feed}), "m", tmp_path / "m", "cpu", None) as run:
        assert run.board is None and not list(run.folder.iterdir())
    assert record.events == ["divided 2", "waited", "resumed"]
    assert log.messages[:2] == ["a fault", "a width"]
    assert log.text.count("`training.feed` has no effect") == remarks


def test_run_does_not_begin_on_other_patches_or_over_foreign_files(second_process, tiny_pairs, tmp_path):
    def begin(task):
        with open_run(tiny_pairs, tiny_model(task), "m", tmp_path, "cpu", None):
            pass

    with pytest.raises(DataError, match="cut for task emdiffuse-n, but the model needs emdiffuse-r"):
        begin("emdiffuse-r")
    (tmp_path / "best").mkdir()
    (tmp_path / "best/README.md").write_text("mine")
    with pytest.raises(EmdiffuseError, match="README"):
        begin("emdiffuse-n")
    assert not (tmp_path / "run").exists()
