"""Training: a short loop in which everything at a step depends only on (seed, step).

Conventions
-----------
* The data order, augmentation, noise levels and noise of step n are drawn by generators seeded with (seed,
  n), so that a killed and resumed training gives the same result.
* The diffusion process (`models.processes`) defines the loss of a batch, and the sampling.
* A batch is divided among processes (`training.parallel`), and each part into accumulated ones: their numbers
  only affect rounding.
* `feed` provides the examples of a step, `state` saves and resumes, `rounds` continues,
  `validation` measures.
"""

from __future__ import annotations

import math
import shlex
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import imagecodecs
import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor, nn

from emdiffuse.config import Model, Training
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import Draws
from emdiffuse.models.backups import kept_model
from emdiffuse.models.devices import device_errors
from emdiffuse.models.networks.precision import arithmetic
from emdiffuse.models.networks.weights import require_model_folder
from emdiffuse.patches.cut import ORIGIN_COLUMNS, PatchStore
from emdiffuse.runtime.errors import DataError, EmdiffuseError, StoreError
from emdiffuse.runtime.extras import require
from emdiffuse.runtime.files.atomic import replaced_file, write_json
from emdiffuse.runtime.interruption import Interrupted, Stop
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.status import TRAINING_STATUS
from emdiffuse.stores.facts import require_made
from emdiffuse.training import checkpoints
from emdiffuse.training.curve import STATS_FILE
from emdiffuse.training.feed import DIFFUSION, DROPOUT, batch_rows, batches, draw_batch, seed_of
from emdiffuse.training.outlook import Timing
from emdiffuse.training.parallel import Ranks, process_group
from emdiffuse.training.provenance import pin_starting_model, record_settings, round_links, training_link
from emdiffuse.training.rounds import keep_round, latest_round, warn_of_raised_steps
from emdiffuse.training.starting_model import with_range_of
from emdiffuse.training.state import TrainingState, finish, new_state, resume, save
from emdiffuse.training.validation import batch_picture, validate

if TYPE_CHECKING:  # only installed for training
    from torch.utils.tensorboard import SummaryWriter

LOSS_EVERY = 10
"""Number of steps whose mean loss is one point of the curve in TensorBoard."""
LARGEST_GRADIENT = 1.0
"""Norm to which gradients are clipped."""


def train(
    store: Path,
    model: Model,
    name: str,
    experiment: Path,
    device: str = "auto",
    stop: Stop | None = None,
) -> None:
    """Train a model from a patch store, or resume an interrupted training.

    In fine-tuning, the starting model is scored first, and its weights are kept if nothing better on the
    held-out part is learned.

    Parameters
    ----------
    store : Path
        Patch store of `patches.cut_patches`.
    model : Model
        Task, factors, network and training settings.
    name : str
        Name of the model, for its description.
    experiment : Path
        Folder to write: ``best/`` with ``model.safetensors``, ``model.json``, ``metrics.json`` and
        ``batch.png``; ``run/`` with the state to resume from.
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
    store, experiment = local_path(store), local_path(experiment)
    patches = PatchStore(store)
    require_cut_for(patches, model)
    patches_link = require_made(patches.facts, store)
    model = pin_starting_model(model, name, patches_link, experiment)
    provenance = training_link(model, name, patches_link)
    initial = model.training.init_from
    require_model_folder(experiment / "best", [store, *([model_folder(initial)] if initial else [])])
    run = experiment / "run"
    run.mkdir(parents=True, exist_ok=True)
    with (
        process_group(device) as ranks,
        device_errors("raise `training.accumulate`"),
        arithmetic(ranks.device, model.training.precision),
        checkpoints.training_lock(run / "lock") if ranks.first else nullcontext(),
    ):
        ranks.require_divides(model.training.batch)
        state = new_state(model, patches, ranks.device)
        rounds = round_links(model, name, patches_link)
        identities = [link.hash for link in rounds]
        first_round = int(ranks.gather(latest_round(run, identities) if ranks.first else 0)[0][0])
        resume(run, identities[first_round], state)
        if ranks.first:
            record_settings(run, rounds[0])
        if ranks.first and state.step == 0:
            warn_of_raised_steps(model, kept_model(experiment / "best"))
        if len({step for (step,) in ranks.gather(state.step)}) > 1:
            raise StoreError(f"{run}: the processes found different states; all nodes must share this folder")
        logger.info(
            "training %s on %s, process %d of %d: %d weights, %d training patches, %d validation patches",
            name, ranks.device, ranks.rank + 1, ranks.size,
            sum(p.numel() for p in state.network.parameters()),
            len(patches.training), len(patches.validation),
        )  # fmt: skip
        with _open_board(run, state, ranks) as board:
            work = _Run(state, model, patches, run, ranks, stop or Stop(), board)
            stop_reason = _train_rounds(work, identities, first_round)
        if ranks.first:
            examples = draw_batch(patches, model, 0, np.arange(model.training.batch))
            with replaced_file(experiment / "best" / "batch.png") as partial:
                partial.write_bytes(imagecodecs.png_encode(batch_picture(*examples)))
            finish(experiment, provenance, model, patches, state, ranks.device, stop_reason)
            (run / TRAINING_STATUS).unlink(missing_ok=True)
        ranks.wait()


def require_cut_for(patches: PatchStore, model: Model) -> None:
    """Refuse patches of other gaps, because a model must have seen what it claims to be trained for."""
    recorded = require_made(patches.facts, patches.path).settings
    expected = {"task": model.task, "factors": [*model.factors], "thicknesses": [*model.thicknesses]}
    for key, value in expected.items():
        if key in recorded and recorded[key] != value:
            raise DataError(
                f"{patches.path}: cut for {key} {recorded[key]}, but the model needs {value}; "
                "cut them again with `emdiffuse patches`"
            )


@dataclass
class _Run:
    """A training in progress; only the first process has a `board`, validates and saves."""

    state: TrainingState
    model: Model
    patches: PatchStore
    folder: Path
    ranks: Ranks
    stop: Stop
    board: SummaryWriter | None

    def validate(self) -> None:
        """Validate, and share the number of validations without improvement with all processes."""
        state = self.state
        if self.board:
            validate(state, self.patches, self.folder, self.board, self.ranks.device, self.model.augmentation)
        state.losses.clear()
        state.stale = int(self.ranks.gather(state.stale)[0][0])


@contextmanager
def _open_board(run: Path, state: TrainingState, ranks: Ranks) -> Iterator[SummaryWriter | None]:
    """Open the TensorBoard log in the first process, without the steps that an interruption undid."""
    if not ranks.first:
        yield None
        return
    require("tensorboard", "workflow", "Training")
    from torch.utils.tensorboard import SummaryWriter

    logger.info("to watch the curves, run: tensorboard --logdir %s", shlex.quote(str(run / "tensorboard")))
    if not state.history:
        (run / STATS_FILE).unlink(missing_ok=True)  # of a training with other settings
    undone = state.step + 1 if state.step else 0
    try:
        with SummaryWriter(str(run / "tensorboard"), purge_step=undone, flush_secs=10) as board:
            yield board
    except OSError as error:
        error.filename = error.filename or str(run / "tensorboard")  # its writer does not name the file
        raise


def _train_rounds(run: _Run, identities: list[str], first: int) -> str:
    """Train the rounds from the `first` on, and return why the last one ended."""
    state, forward = run.state, run.ranks.wrap(run.state.network)
    if state.start and state.step == 0:
        state.history.clear()
        with with_range_of(state.average, state.start.spec):
            run.validate()  # the score to beat
    for number in range(first, len(identities)):
        steps = run.model.training.rounds[number]
        if number == len(state.round_starts):
            logger.info("continuing from step %d for %d more steps", state.step, steps)
            state.round_starts.append((state.step, state.seconds))
            state.stale = 0
        stop_reason = _train_round(run, forward, identities[number], steps)
        validated = bool(state.history) and state.history[-1]["step"] == state.step
        if not run.ranks.gather(validated)[0][0]:
            run.validate()
        if run.ranks.first:
            save(run.folder, identities[number], state)
            keep_round(run.folder, number)
    return stop_reason


def _train_round(run: _Run, forward: nn.Module, identity: str, count: int) -> str:
    """Take `count` steps, unless another limit is reached or a signal arrives; return why the round ended."""
    state, ranks, training = run.state, run.ranks, run.model.training
    first_step, first_second = state.round_starts[-1]
    limit, allowed_seconds = first_step + count, 60 * (training.minutes or math.inf)
    begin, saved = time.monotonic() - state.seconds, time.monotonic()
    indices = ranks.part(training.batch)
    examples = batches(run.patches, run.model, indices, state.step, ranks.device)
    steps, seconds = range(state.step, limit), state.seconds - first_second
    bar = progress(
        steps, limit, "training", "step", state.step, allowed_seconds - seconds, run.folder / TRAINING_STATUS
    )
    timing = Timing(training, limit, state.step, seconds)
    for step in bar if ranks.first else steps:
        fraction = max((step - first_step) / count, (state.seconds - first_second) / allowed_seconds)
        if reason := _stop_reason(state, training, fraction):
            return f"{reason} after {step} steps"
        part = _backward(state, forward, training, next(examples), indices, ranks)
        gathered = ranks.gather(part, run.stop.number, time.monotonic() - begin)
        loss, received = sum(t[0] for t in gathered) / ranks.size, int(max(t[1] for t in gathered))
        if not math.isfinite(loss):
            _fail(run, identity, loss)
        _update(state, training, fraction)
        state.losses.append(loss)
        state.step, state.seconds = step + 1, gathered[0][2]
        if ranks.first and (estimate := timing.after(state.step)):
            logger.info("%s", estimate)
        if run.board and (state.step % LOSS_EVERY == 0 or state.step in (1, limit)):
            run.board.add_scalar("loss", np.mean(state.losses[-LOSS_EVERY:]), state.step)
        if state.step % training.validate_every == 0:
            run.validate()
        interrupted = received and state.step < limit
        if ranks.first and (interrupted or time.monotonic() - saved > 60 * training.checkpoint_minutes):
            save(run.folder, identity, state)
            saved = time.monotonic()
        if interrupted:
            ranks.wait()  # until it is saved
            raise Interrupted(
                received,
                f"{run.folder}: received {signal.Signals(received).name}; the state after step {state.step} "
                "is saved; start again to resume",
            )
    return f"all {limit} steps were completed"


def _stop_reason(state: TrainingState, training: Training, fraction: float) -> str | None:
    """Return why a training stops before its last step, or None."""
    if fraction >= 1:
        return f"the limit of {training.minutes:g} minutes was reached"
    if training.patience and state.stale >= training.patience:
        return f"{state.stale} validations in a row were no better than {state.best:.2f} dB (`patience`)"
    return None


def _backward(
    state: TrainingState,
    forward: nn.Module,
    training: Training,
    examples: tuple[Batch, Tensor],
    indices: NDArray[np.int64],
    ranks: Ranks,
) -> float:
    """Compute the gradients of this process's part of a batch, averaged over processes; return its loss."""
    inputs, target = examples[0].to(ranks.device), examples[1].to(ranks.device)
    device = ranks.device if ranks.device.type == "cuda" else "cpu"
    draws = Draws(
        seed_of(training.seed, state.step, DIFFUSION), training.batch, torch.from_numpy(indices), device
    )
    arguments, objective = state.process.example(inputs, target, draws)
    state.optimizer.zero_grad(set_to_none=True)
    torch.manual_seed(seed_of(training.seed, state.step, DROPOUT))
    total = 0.0
    parts = torch.arange(len(objective), device=ranks.device).chunk(training.accumulate)
    for part in parts:
        with ranks.exchanging(forward, part is parts[-1]):
            with state.autocast:
                output = forward(*(argument[part] for argument in arguments))
            loss = state.loss(output, objective[part]) * (len(part) / len(objective))
            state.scaler.scale(loss).backward()
        total += float(loss.detach())
    return total


def _update(state: TrainingState, training: Training, fraction: float) -> None:
    """Take an optimizer step, at the learning rate for this fraction of the round."""
    warm = min(1.0, (state.step - state.round_starts[-1][0] + 1) / max(training.warmup, 1))
    for group in state.optimizer.param_groups:
        group["lr"] = training.learning_rate * warm * (0.01 + 0.99 * 0.5 * (1 + math.cos(math.pi * fraction)))
    state.scaler.unscale_(state.optimizer)
    torch.nn.utils.clip_grad_norm_(state.network.parameters(), LARGEST_GRADIENT)
    state.scaler.step(state.optimizer)
    state.scaler.update()
    decay = min(training.ema, (1 + state.step) / (10 + state.step))
    with torch.no_grad():
        pairs = zip(state.average.parameters(), state.network.parameters(), strict=True)
        for average, current in pairs:
            average.lerp_(current, 1 - decay)
        for copy, buffer in zip(state.average.buffers(), state.network.buffers(), strict=True):
            copy.copy_(buffer)  # such as the running statistics of batch normalisation


def _fail(run: _Run, identity: str, loss: float) -> None:
    """Save the state before a step whose loss is not finite, list the patches of its batch, and raise."""
    state, patches, batch = run.state, run.patches, run.folder / "failed_batch.json"
    if run.ranks.first:
        save(run.folder, identity, state)
        rows = patches.origins[batch_rows(patches, run.model.training, state.step)]
        names = [patches.facts.datasets[row[0]] for row in rows.tolist()]
        origins = [
            {**dict(zip(ORIGIN_COLUMNS, row, strict=True)), "dataset": name}
            for row, name in zip(rows.tolist(), names, strict=True)
        ]
        write_json(batch, {"step": state.step, "loss": str(loss), "patches": origins})
    run.ranks.wait()  # until it is saved
    raise EmdiffuseError(
        f"{run.folder}: the loss is {loss} at step {state.step}; the state before it is saved; lower "
        f"`learning_rate`, or check the patches of this batch, whose origins are in {batch}"
    )
