"""The bookkeeping of a training run: checking its inputs, resuming, saving and stopping.

* A run consists of *rounds*: one for `steps`, and one more for each entry of `extra_steps`. Each has its own
  warm-up and decay of the learning rate, and its own `minutes` and `patience`.
* These limits may change between two starts. The current round then continues at the learning rate that its
  new length gives, or ends at once if it is past a limit.
* Several processes may train together. `ranks` describes this one, and exchanges values with the others.
"""

import math
import shlex
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
from torch import Tensor

from emdiffuse.config import Model, Training
from emdiffuse.config.removed_keys import (
    SINGLE_SCANS,
    STOPPED_TRAINING,
    refuse_removed_keys,
    require_pretraining,
)
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.models.devices import translate_device_errors
from emdiffuse.models.saving import require_model_folder
from emdiffuse.models.unfinished import resuming_advice
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.errors import DataError, EmdiffuseError, StoreError
from emdiffuse.runtime.extras import require
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.work_folders import require_short_path
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.status import TRAINING_STATUS_FILE
from emdiffuse.stores.facts import require_provenance
from emdiffuse.stores.provenance import Provenance
from emdiffuse.training import checkpoints
from emdiffuse.training.convergence import DurationEstimator
from emdiffuse.training.curve import STATS_FILE
from emdiffuse.training.feed import batches, crops_of_step
from emdiffuse.training.parallel import ProcessRank, process_group
from emdiffuse.training.provenance import provenance_to_train, training_identity
from emdiffuse.training.resuming import (
    CURVES_FOLDER,
    prepare_run_folder,
    require_resumable,
    with_current_models,
)
from emdiffuse.training.starting_model import width_notices
from emdiffuse.training.state import (
    TrainingState,
    load_saved_state,
    new_state,
    save_state,
)
from emdiffuse.training.validation import validate

if TYPE_CHECKING:  # only installed for training
    from torch.utils.tensorboard import SummaryWriter

STEPS_PER_LOSS_POINT = 10
"""Number of steps whose mean loss is one point of the curve in TensorBoard."""
NESTED_PATH_LENGTH = 150
"""Characters that the work folders of the final comparison may add to the path of an experiment."""


@contextmanager
def open_run(
    store: Path, model: Model, name: str, experiment: Path, device: str, stop: StopRequest
) -> Iterator[TrainingRun]:
    """Begin or resume a training run; the arguments are those of `train`."""
    refuse_removed_keys(model, name)
    require_pretraining(model, name)
    patches = PatchStore(store)
    if patches.facts.noisy == "hidden pixels":
        raise DataError(f"{name}: {SINGLE_SCANS}{STOPPED_TRAINING}")
    if not patches.facts.blocks:
        raise DataError(
            f"{store}: an early release cut these patches; emdiffuse 0.9.0 can finish a training on them, or "
            "delete them to begin anew"
        )
    require_matching_patches(patches, model)
    patches_provenance = require_provenance(patches.facts, store)
    provenance = provenance_to_train(model, name, patches_provenance, experiment)
    folder = experiment / "run"
    require_resumable(folder, provenance)
    model, retired_start = with_current_models(model, provenance, experiment)
    for notice in width_notices(model, name):
        logger.warning("%s", notice)
    initial = model.training.init_from
    require_model_folder(experiment / "best", [store, *([model_folder(initial)] if initial else [])])
    require_short_path(experiment, experiment, NESTED_PATH_LENGTH)
    folder.mkdir(parents=True, exist_ok=True)
    with (
        process_group(device) as ranks,
        translate_device_errors("lower `patches.size`"),
        checkpoints.training_lock(folder / "lock") if ranks.first else nullcontext(),
    ):
        if ranks.first:
            prepare_run_folder(folder, provenance)
        ranks.wait()
        state = new_state(model, patches, ranks.device, retired_start)
        run = TrainingRun(state, model, patches, folder, provenance, ranks, stop)
        run.resume()
        with _open_tensorboard(folder, state) if ranks.first else nullcontext() as run.board:
            yield run


@dataclass
class TrainingRun:
    """A training run in one process; only the first process validates and saves.

    * model: the user's settings.
    * folder: holds the saved state.
    * provenance: that of the model.
    * stop: records a signal that asks the run to stop.
    * board: the TensorBoard writer, in the first process only.
    """

    state: TrainingState
    model: Model
    patches: PatchStore
    folder: Path
    provenance: Provenance
    ranks: ProcessRank
    stop: StopRequest
    board: SummaryWriter | None = None
    stop_reason: str = ""
    _signal: int = 0
    _start_time: float = 0.0
    _seconds: float = 0.0
    _last_save_time: float = 0.0
    _batches: Iterator[tuple[Batch, Tensor]] = field(init=False, repr=False)
    _next_examples: tuple[Batch, Tensor] = field(init=False, repr=False)

    def resume(self) -> None:
        """Load the latest saved state of the same settings and data, if there is one."""
        state = self.state
        ranks = self.ranks
        load_saved_state(self.folder, self.identity, state)
        if len({step for (step,) in ranks.gather(state.step)}) > 1:
            raise StoreError(
                f"{self.folder}: the processes found different states; all nodes must share this folder"
            )
        ranks.broadcast_weights(state.network)
        logger.info(
            "training %s on %s, process %d of %d: %d weights, %d training blocks, %d validation patches",
            self.provenance.name, ranks.device, ranks.rank + 1, ranks.size,
            sum(p.numel() for p in state.network.parameters()),
            len(self.patches.blocks.origins), len(self.patches.validation),
        )  # fmt: skip

    def steps(self) -> Iterator[tuple[tuple[Batch, Tensor], float]]:
        """Yield the examples of each remaining step, and the fraction of its round that has passed."""
        state = self.state
        # Score the starting model first, unless it enlarges images by another factor (`zoom`).
        if state.start and state.start.description.zoom == self.patches.facts.zoom and state.step == 0:
            state.history.clear()
            self.validate()
        yield from self._validated_round()
        rounds = self._training.rounds
        for number in range(len(state.round_starts), len(rounds)):
            logger.info("continuing from step %d for %d more steps", state.step, rounds[number])
            state.round_starts.append((state.step, state.seconds))
            state.unused_steps = sum(rounds[:number]) - state.step
            state.stale = 0
            yield from self._validated_round()

    def draw_next_examples(self) -> None:
        """Draw the examples that `steps` yields next; every step must call this once."""
        self._next_examples = next(self._batches)

    def mean_over_processes(self, local_loss: Tensor) -> float:
        """Return the loss of the whole batch, which must be finite; signals and the time are shared too."""
        losses, signals, seconds = zip(
            *self.ranks.gather(local_loss, self.stop.number, time.monotonic() - self._start_time), strict=True
        )
        loss = sum(losses) / self.ranks.size
        self._signal = int(max(signals))
        self._seconds = seconds[0]
        if not math.isfinite(loss):
            self._fail(loss)
        return loss

    def count_step(self, loss: float) -> None:
        """Record a finished step."""
        state = self.state
        state.losses.append(loss)
        state.step += 1
        state.seconds = self._seconds
        if self.board and (state.step % STEPS_PER_LOSS_POINT == 0 or state.step in (1, self._last_step)):
            self.board.add_scalar("loss", np.mean(state.losses[-STEPS_PER_LOSS_POINT:]), state.step)

    def validate(self) -> None:
        """Validate, and share the number of validations without improvement with all processes."""
        state = self.state
        if self.board:  # only the first process has one
            validate(state, self.patches, self.model.augmentation, self.folder, self.board)
        state.losses.clear()
        state.stale = int(self._from_first_process(state.stale))

    def save_if_due(self) -> None:
        """Save the state from time to time, and after a signal, which then raises `Interrupted`."""
        is_interrupted = self._signal and self.state.step < self._last_step
        is_due = time.monotonic() - self._last_save_time > 60 * self.model.training.checkpoint_minutes
        # A run that is killed and then shortened must know the step of its best weights.
        has_new_best = self.state.step % self.model.training.validate_every == 0 and not self.state.stale
        if is_interrupted or is_due or has_new_best:
            self._save()
        if is_interrupted:
            self.ranks.wait()  # until it is saved
            raise Interrupted(
                self._signal,
                f"{self.folder}: received {signal.Signals(self._signal).name}; the state after step "
                f"{self.state.step} is saved; {resuming_advice(self.status.parent)}",
            )

    @property
    def identity(self) -> str:
        """What the saved state must match."""
        return training_identity(self.provenance)

    @property
    def status(self) -> Path:
        """The file from which ``emdiffuse progress`` reads."""
        return self.folder / TRAINING_STATUS_FILE

    @property
    def _training(self) -> Training:
        """The settings without the steps and minutes that are reserved for the uncertainty."""
        return self.model.training.part(1 - self.model.training.uncertainty_share)

    @property
    def _last_step(self) -> int:
        """The step at which the current round ends, unless another limit ends it earlier."""
        return sum(self._training.rounds[: len(self.state.round_starts)]) - self.state.unused_steps

    def _from_first_process(self, value: float) -> float:
        """Return the value that the first process passes; every process must call this."""
        (first_value,) = self.ranks.gather(value)[0]
        return first_value

    def _validated_round(self) -> Iterator[tuple[tuple[Batch, Tensor], float]]:
        """Yield the steps of the current round, and validate and save its final state."""
        state = self.state
        yield from self._steps_of_round()
        is_validated = bool(state.history) and state.history[-1]["step"] == state.step
        if not self._from_first_process(is_validated):
            self.validate()
        self._save()

    def _steps_of_round(self) -> Iterator[tuple[tuple[Batch, Tensor], float]]:
        """Yield the steps of the current round until they are used up, or another limit is reached."""
        state = self.state
        ranks = self.ranks
        training = self._training
        limit = max(self._last_step, state.step)
        first_step, first_second = state.round_starts[-1]
        allowed_seconds = 60 * (training.minutes or math.inf)
        self._batches = batches(
            self.patches, self.model, ranks.part(training.batch), state.step, ranks.device
        )
        # Fetch the first batch before the clock starts: it may need an upload, which is not training time.
        if state.step < limit:
            self.draw_next_examples()
        self._start_time = time.monotonic() - state.seconds
        self._last_save_time = time.monotonic()
        steps = range(state.step, limit)
        seconds = state.seconds - first_second
        bar = progress(steps, limit, "training", "step", state.step, allowed_seconds - seconds, self.status)
        timing = DurationEstimator(training, limit, seconds)
        self.stop_reason = f"all {limit} steps were completed"
        if limit > self._last_step:
            self.stop_reason = f"its limit was lowered after {limit} steps"
        for step in bar if ranks.first else steps:
            fraction_of_steps = (step - first_step) / (limit - first_step)
            fraction_of_time = (state.seconds - first_second) / allowed_seconds
            fraction = max(fraction_of_steps, fraction_of_time)
            if reason := _stop_reason(state, training, fraction):
                self.stop_reason = f"{reason} after {step} steps"
                return
            yield self._next_examples, fraction
            if ranks.first and (estimate := timing.after(state.step)):
                logger.info("%s", estimate)

    def _save(self) -> None:
        if self.ranks.first:
            save_state(self.folder, self.identity, self.state)
        self._last_save_time = time.monotonic()

    def _fail(self, loss: float) -> None:
        """Save the state before a step whose loss is not finite, list the patches of its batch, and raise."""
        state = self.state
        patches = self.patches
        batch_file = self.folder / "failed_batch.json"
        self._save()
        if self.ranks.first and not self.model.examples:
            crop_records = [
                crop.block._asdict()
                | {"dataset": patches.facts.datasets[crop.block.dataset], "offset": crop.offset}
                for crop in crops_of_step(patches, self.model, state.step)
            ]
            write_json(batch_file, {"step": state.step, "loss": str(loss), "patches": crop_records})
        self.ranks.wait()  # until it is saved
        check = f", or check the patches of this batch, whose origins are in {batch_file}"
        raise EmdiffuseError(
            f"{self.folder}: the loss is {loss} at step {state.step}; the state before it is saved; lower "
            f"`learning_rate`{'' if self.model.examples else check}"
        )


def require_matching_patches(patches: PatchStore, model: Model) -> None:
    """Refuse patches cut with other settings, because a model must be trained on what it claims to handle."""
    recorded = require_provenance(patches.facts, patches.path).settings
    expected = {"task": model.task, "factors": [*model.factors], "thicknesses": [*model.thicknesses]}
    for key, value in expected.items():
        if key in recorded and recorded[key] != value:
            raise DataError(
                f"{patches.path}: cut for {key} {recorded[key]}, but the model needs {value}; "
                "cut them again with `emdiffuse patches`"
            )
    if patches.facts.published_range and model.network.architecture != "unet":
        raise DataError(
            f"{patches.path}: cut in the intensity range of the published network, which this model does not "
            "have; cut them again with `emdiffuse patches`"
        )


def _stop_reason(state: TrainingState, training: Training, fraction: float) -> str | None:
    """Return why a run stops before its last step, or None."""
    if fraction >= 1:
        return f"the limit of {training.minutes:g} minutes was reached"
    if training.patience and state.stale >= training.patience:
        return f"{state.stale} validations in a row were no better than {state.best:.2f} dB (`patience`)"
    return None


@contextmanager
def _open_tensorboard(run: Path, state: TrainingState) -> Iterator[SummaryWriter]:
    """Open the TensorBoard log, without the steps that an interruption undid."""
    require("tensorboard", "workflow", "Training")
    from torch.utils.tensorboard import SummaryWriter

    folder = str(run / CURVES_FOLDER)
    logger.info("to watch the curves, run: tensorboard --logdir %s", shlex.quote(folder))
    if not state.history:
        (run / STATS_FILE).unlink(missing_ok=True)  # left by a run with other settings
    first_discarded_step = state.step + 1 if state.step else 0
    try:
        with SummaryWriter(folder, purge_step=first_discarded_step, flush_secs=10) as board:
            yield board
    except OSError as error:
        error.filename = error.filename or folder  # its writer does not name the file
        raise
