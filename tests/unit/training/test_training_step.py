"""The gradients of one step, for a network of one weight, and the order of the rounds of a training."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import torch
from learning import tiny_model

from emdiffuse.core.batch import Batch
from emdiffuse.stores.facts import LateralPlanes
from emdiffuse.training import train as training
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.uncertainty import UncertaintyRound

STRIPES = torch.tensor([1.0, -1, 1]).view(1, 1, 3, 1).expand(3, 1, 3, 1)


class Gain(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.tensor(2.0))

    def forward(self, images):
        return self.weight * images


def run_at(step, lateral=None, section_loss=None, kind=SimpleNamespace):
    """Return a run whose loss is the mean squared error, and whose scaler multiplies by 8."""
    network = Gain()
    run = kind.__new__(kind)
    run.model = tiny_model(training={"batch": 3})
    run.ranks = ProcessRank(torch.device("cpu"))
    run.patches = SimpleNamespace(facts=SimpleNamespace(lateral=lateral))
    run.state = SimpleNamespace(
        step=step,
        network=network,
        process=SimpleNamespace(example=lambda batch, target, draws: ((batch.condition,), target)),
        loss=torch.nn.functional.mse_loss,
        optimizer=SimpleNamespace(zero_grad=network.zero_grad),
        autocast=nullcontext(),
        scaler=SimpleNamespace(scale=lambda loss: 8 * loss),
        section_loss=section_loss,
    )
    return run


def backward(run):
    """Return the loss and the gradient of three examples, which pass in parts of two and one."""
    loss = training._backward(run, (Batch.of_images(STRIPES), torch.zeros_like(STRIPES)), micro_batch_size=2)
    return loss.item(), run.state.network.weight.grad.item() / 8


@pytest.mark.parametrize(("step", "expected"), [(0, (10, 7)), (1, (4, 4)), (3, (4, 4)), (4, (10, 7))])
def test_every_fourth_step_also_learns_from_sections(step, expected):
    run = run_at(step, section_loss=lambda network, seed: 3 * network.weight)
    assert backward(run) == pytest.approx(expected)


@pytest.mark.parametrize(("kind", "loss"), [(SimpleNamespace, 4 / 27), (UncertaintyRound, 4)])
def test_errors_of_lateral_planes_are_averaged_along_z_except_for_the_uncertainty(kind, loss):
    run = run_at(0, LateralPlanes(spacing=3, roughness=1), kind=kind)
    assert backward(run)[0] == pytest.approx(loss)  # the averages are 0, 2/3 and 0


def test_weight_that_a_step_does_not_use_keeps_no_gradient():
    run = run_at(1)
    run.state.network.unused = unused = torch.nn.Parameter(torch.ones(()))
    unused.grad = torch.ones(())
    assert backward(run) == backward(run) and unused.grad is None


def test_dropout_depends_only_on_the_step():
    def noise(step):
        run = run_at(step)
        run.state.loss = lambda output, target: output.mean() * torch.rand(())
        return backward(run)

    assert noise(1) == noise(1) != noise(2)


def test_full_gpu_frees_its_cache_and_is_reported(monkeypatch, log):
    events = []

    def backward_of(size):
        events.append(size)
        if size > 3:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return "loss"

    monkeypatch.setattr(torch.cuda, "empty_cache", lambda: events.append("freed"))
    assert training._backward_within_memory(backward_of, 5) == ("loss", 3)
    assert events == [5, "freed", 3]
    assert log.messages == ["the GPU's memory is full; accumulating the gradients of 3 patches at a time"]


def test_processes_split_their_part_of_the_batch_and_average_their_gradients_before_the_loss(monkeypatch):
    events = []

    def mean_over_processes(loss):
        raise LookupError(events)

    ranks = SimpleNamespace(size=2, device=torch.device("cpu"), average_gradients=events.append)
    run = SimpleNamespace(state=SimpleNamespace(network="averaged"), ranks=ranks, steps=lambda: [(None, 0)])
    run.model = tiny_model(training={"batch": 14, "accumulate": 3})
    run.mean_over_processes = mean_over_processes
    monkeypatch.setattr(training, "_backward", lambda run, examples, size: events.append(size))
    with pytest.raises(LookupError, match=r"\[3, 'averaged'\]"):
        training._run_steps(run)


@pytest.mark.parametrize(
    ("share", "first", "expected"),
    [
        (0, True, ["trained mean", "wrote mean to best"]),
        (0.5, True, ["trained mean", "trained uncertainty", "wrote uncertainty to best"]),
        (0, False, ["trained mean", "wrote mean to best"]),
    ],
)
def test_last_round_writes_the_model_and_the_first_process_marks_it_as_finished(
    tmp_path, monkeypatch, share, first, expected
):
    def finish(run, folder):
        events.append(f"wrote {run.name} to {folder.relative_to(tmp_path)}")

    events = []
    run = SimpleNamespace(name="mean", folder=tmp_path, ranks=SimpleNamespace(first=first))
    last_round = SimpleNamespace(name="uncertainty", finish=lambda folder: finish(last_round, folder))
    monkeypatch.setattr(training, "open_run", lambda *_: nullcontext(run))
    monkeypatch.setattr(training, "_run_steps", lambda run: events.append(f"trained {run.name}"))
    monkeypatch.setattr(training, "finish", finish)
    monkeypatch.setattr(UncertaintyRound, "after", lambda run: last_round)
    model = tiny_model(training={"uncertainty_share": share})
    (tmp_path / "unfinished").touch()
    for _ in range(2):  # the second time, the marker is gone
        training.train(tmp_path, model, "m", tmp_path)
    assert events == 2 * expected and (tmp_path / "unfinished").exists() != first
