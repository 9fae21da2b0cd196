"""Training: a short loop in which everything at a step depends only on (seed, step).

Conventions
-----------
* Every random generator is seeded anew at each step, so that a resumed run gives the same result.
* The diffusion process (`core.process`) defines the loss of a batch, and the sampling.
* A batch is divided among processes (`training.parallel`), and each part into micro-batches, whose gradients
  are accumulated. The numbers of processes and of micro-batches only affect rounding.
* A step synchronises with a GPU once, to read the loss, and in float16 once more, to look for overflows.
* `feed` provides the examples of a step, `run` does the bookkeeping, `state` holds the weights, and
  `validation` measures them. A last round in the same loop learns the errors of the result (`uncertainty`).
"""

from collections.abc import Callable
from functools import partial
from math import ceil
from pathlib import Path

import torch
from torch import Tensor

from emdiffuse.config import Model
from emdiffuse.core.batch import Batch
from emdiffuse.core.devices import to_device
from emdiffuse.core.process import Draws
from emdiffuse.models.devices import may_be_out_of_memory
from emdiffuse.models.networks.precision import arithmetic_settings
from emdiffuse.models.private_data import move_training_picture
from emdiffuse.runtime.interruption import StopRequest
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import logger
from emdiffuse.training.feed import DIFFUSION_STREAM, DROPOUT_STREAM, SECTIONS_STREAM, stream_seed
from emdiffuse.training.lateral import slice_axis
from emdiffuse.training.optimizers import learning_rate, optimizer_step, update_average
from emdiffuse.training.provenance import UNFINISHED_MARKER
from emdiffuse.training.result import finish
from emdiffuse.training.run import TrainingRun, open_run
from emdiffuse.training.sections import STEPS_PER_EXAMPLE
from emdiffuse.training.uncertainty import UncertaintyRound


def train(
    store: Path,
    model: Model,
    name: str,
    experiment: Path,
    device: str = "auto",
    stop: StopRequest | None = None,
) -> None:
    """Train a model from a patch store, or resume an interrupted training.

    In fine-tuning, the starting model is scored first, and its weights are kept if nothing better on the
    held-out part is learned. The settings `steps`, `minutes` and `patience` may change between two calls.
    If one of them is already reached, the model is finished with the best weights so far.

    Parameters
    ----------
    store : Path
        Patch store of `patches.cut_patches`.
    model : Model
        Task, factors, network and training settings.
    name : str
        Name of the model, for its description.
    experiment : Path
        Folder to write: ``best/`` with ``model.safetensors``, ``model.json`` and ``metrics.json``;
        ``run/`` with the state to resume from, and ``batch.png``, a picture of the first examples.
    device : str
        "auto", "cpu" or a CUDA device.
    stop : Stop, optional
        Checked after each step: after a signal, the state is saved and the training stops.

    Raises
    ------
    Interrupted
        If stopped by a signal; the state is saved.
    DataError
        If the patches were cut for another task, other factors or another thickness.
    EmdiffuseError
        If the loss becomes NaN, naming the step; or if the starting model has another network.
    """
    experiment = local_path(experiment)
    best = experiment / "best"
    with open_run(local_path(store), model, name, experiment, device, stop or StopRequest()) as run:
        if run.ranks.first:
            move_training_picture(best, run.folder)
        _run_steps(run)
        if model.training.uncertainty_share:
            last_round = UncertaintyRound.after(run)
            _run_steps(last_round)
            last_round.finish(best)
        else:
            finish(run, best)
        if run.ranks.first:
            (run.folder / UNFINISHED_MARKER).unlink(missing_ok=True)


def _run_steps(run: TrainingRun) -> None:
    state = run.state
    training = run.model.training
    ranks = run.ranks
    micro_batch_size = ceil(training.batch / ranks.size / training.accumulate)
    # These settings are released before `finish` runs, whose threads need the GPU.
    with arithmetic_settings(ranks.device, training.precision):
        for examples, fraction in run.steps():
            local_loss, micro_batch_size = _backward_within_memory(
                partial(_backward, run, examples), micro_batch_size
            )
            run.draw_next_examples()  # while a GPU still works on the backward pass
            ranks.average_gradients(state.network)
            loss = run.mean_over_processes(local_loss)
            first_step_of_round, _ = state.round_starts[-1]
            rate = learning_rate(training, state.step - first_step_of_round, fraction)
            optimizer_step(state.network, state.optimizer, rate, state.scaler)
            update_average(state.average, state.network, training.ema, state.step)
            run.count_step(loss)
            if state.step % training.validate_every == 0:
                run.validate()
            run.save_if_due()


def _backward_within_memory(backward: Callable[[int], Tensor], micro_batch_size: int) -> tuple[Tensor, int]:
    """Halve the number of patches in a pass until it fits the device; return the loss and that number."""
    while True:
        try:
            return backward(micro_batch_size), micro_batch_size
        except RuntimeError as error:
            if micro_batch_size == 1 or not may_be_out_of_memory(error):
                raise
        torch.cuda.empty_cache()  # cuDNN also needs memory outside PyTorch's cache
        micro_batch_size = ceil(micro_batch_size / 2)
        logger.info(
            "the GPU's memory is full; accumulating the gradients of %d patches at a time", micro_batch_size
        )


def _backward(run: TrainingRun, examples: tuple[Batch, Tensor], micro_batch_size: int) -> Tensor:
    """Compute the gradients of this process's part of a batch, and return its loss."""
    state = run.state
    training = run.model.training
    ranks = run.ranks
    # If the patches are side views of a volume, errors are averaged along their z axis (`training.lateral`).
    axis = None if isinstance(run, UncertaintyRound) else slice_axis(run.patches, run.model, state.step)
    inputs = examples[0].to(ranks.device)
    target = to_device(examples[1], ranks.device)
    device = ranks.device if ranks.device.type == "cuda" else "cpu"
    rows = torch.from_numpy(ranks.part(training.batch))
    draws = Draws(stream_seed(training.seed, state.step, DIFFUSION_STREAM), training.batch, rows, device)
    # The diffusion process provides the arguments of the network, and the output that it should give.
    arguments, objective = state.process.example(inputs, target, draws)
    state.optimizer.zero_grad(set_to_none=True)
    torch.manual_seed(stream_seed(training.seed, state.step, DROPOUT_STREAM))
    losses = []
    micro_batches = [tensor.split(micro_batch_size) for tensor in (*arguments, objective)]
    for *part, part_objective in zip(*micro_batches, strict=True):
        with state.autocast:
            output = state.network(*part)
        output = axis.as_measured(output, part_objective) if axis else output
        share = ranks.weight(training.batch) * len(part_objective) / len(objective)
        loss = state.loss(output, part_objective) * share
        state.scaler.scale(loss).backward()
        losses.append(loss.detach())
    # This example is the same in every process, so that their number does not matter.
    if state.section_loss and state.step % STEPS_PER_EXAMPLE == 0:
        with state.autocast:
            loss = state.section_loss(state.network, stream_seed(training.seed, state.step, SECTIONS_STREAM))
        state.scaler.scale(loss).backward()
        losses.append(loss.detach())
    return torch.stack(losses).sum()
