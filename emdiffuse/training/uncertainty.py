"""The last round of a training run: the variance head and, for images, the sampler of the residual.

Conventions
-----------
* The earlier rounds have trained the *mean*: the model's best estimate of the clean image. This round learns
  the errors of that estimate, the *residual*, after all its filters. The mean model is kept in ``run/mean``
  and does not change; the state of this round is in ``run/uncertainty``.
* Its networks start from those of the starting model, if it has them.
* A mean has smaller errors on its training patches than elsewhere. The standard deviation is therefore
  scaled at the end, so that the nominal 90 % interval holds 90 % of the held-out regions, restored as a
  user's would be. Measured slices that serve as the truth are noisy and thick, which
  `HeldOutTrial.voxel_errors` allows for.
* The standard deviation is never reduced for a model that is trained on simulated examples, since such a
  model serves other tissues too.
"""

from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from emdiffuse.config import Sampler, Training
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork
from emdiffuse.core.uncertainty import UncertaintyProcess
from emdiffuse.models.description import weights_hash
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.precision import autocast_for
from emdiffuse.models.networks.weights import save_model
from emdiffuse.patches.held_out import read_regions
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.mentions import filter_messages
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.status import TRAINING_STATUS_FILE
from emdiffuse.runtime.wording import plural
from emdiffuse.training.comparison import region_trials
from emdiffuse.training.finishing import TrainedModel
from emdiffuse.training.optimizers import new_optimizer
from emdiffuse.training.result import finish
from emdiffuse.training.run import TrainingRun
from emdiffuse.training.state import TrainingState, load_saved_state

NEGLIGIBLE_MEAN_FRACTION = 1e-9
"""A `mean_share` that rounds to no example of any batch; the key does not allow 0."""
ROUND_SETTINGS = {"optimizer": "muon", "learning_rate": 3e-3, "warmup": 10, "weight_decay": 0.01, "ema": 0.98}
"""The settings of the round that do not depend on those of the mean."""
SHORTENED_MINUTES = 2
"""Longest time of the round after the limits were lowered; the recipes for a GPU give it as much."""
COVERAGE = 0.9
"""Fraction of the errors that the calibrated interval must contain."""
HALF_WIDTH_SIGMAS = 1.645
"""Half width of that interval for a normal distribution, in standard deviations."""
MAX_SCALING = 4.0
"""Largest factor by which held-out regions may change the standard deviation, either way."""


@dataclass
class UncertaintyRound(TrainingRun):
    """The round, which is not validated: it ends with the moving average of its weights.

    It inherits the networks and the optimizer (`state`), the user's settings (`model`), the training data
    (`patches`), the `folder` of its saved state, and its place among the processes (`ranks`).
    """

    mean_hash: str = ""

    @classmethod
    def after(cls, run: TrainingRun) -> UncertaintyRound:
        """Write the mean model of a run whose steps are done, and begin or resume the round that follows."""
        mean_folder = run.folder / "mean"
        device = run.ranks.device
        finish(run, mean_folder)
        mean = RestorationModel.load(mean_folder, str(device))
        assert isinstance(mean.process, NativeProcess)

        # Derive the settings of this round.
        configured = run.model.training
        training = _with_limits_of_round(configured, run.state).but(**ROUND_SETTINGS)
        training = training.but(
            extra_steps=(), patience=None, mean_share=NEGLIGIBLE_MEAN_FRACTION, seed=configured.seed + 1
        )

        # Build its state, and resume from a saved one if there is any.
        torch.manual_seed(training.seed)
        network = (mean.uncertainty or UncertaintyNetwork(not mean.description.fills_gaps)).to(device)
        process = UncertaintyProcess(partial(mean.process.mean, mean.network), network)
        state = TrainingState(
            process,
            process.loss,
            mean.description.network,
            network,
            deepcopy(network).requires_grad_(False),
            new_optimizer(network, training),
            *autocast_for(device, training.precision, training=True),
        )
        folder = run.folder / "uncertainty"
        folder.mkdir(exist_ok=True)
        mean_hash = weights_hash(mean_folder)
        load_saved_state(folder, mean_hash, state)
        run.ranks.broadcast_weights(network)
        logger.info("%s: learning the errors of the mean, for the uncertainty", run.provenance.name)
        # In a reverse process, the variance refers to the first step, so draw only that step's examples.
        model = run.model.but(training=training, network=run.model.network.but(reverse_process=False))
        return cls(
            state, model, run.patches, folder, run.provenance, run.ranks, run.stop, mean_hash=mean_hash
        )

    @property
    def identity(self) -> str:
        """What the saved state must match: the weights whose errors it learns."""
        return self.mean_hash

    @property
    def status(self) -> Path:
        """The file from which ``emdiffuse progress`` reads, which is that of the earlier rounds."""
        return self.folder.with_name(TRAINING_STATUS_FILE)

    def steps(self) -> Iterator[tuple[tuple[Batch, Tensor], float]]:
        """Yield the examples of each remaining step, and the fraction of the round that has passed."""
        yield from self._steps_of_round()
        self._save()

    def finish(self, out: Path) -> None:
        """Write the mean and its uncertainty as one model."""
        if self.ranks.first:
            mean_folder = self.folder.with_name("mean")
            mean = TrainedModel.read(mean_folder)
            network = self.state.average
            mean.network.uncertainty = network
            description = mean.description.but(network=mean.description.network.but(uncertainty=True))
            # Calibrate a temporary copy; the buffer "gain" scales the predicted standard deviation.
            unscaled = self.folder / "model"
            save_model(unscaled, mean.network, description)
            network.get_buffer("gain").mul_(self._calibration_factor(unscaled))
            replace(mean, description=description).write(out)
            remove(mean_folder)
            self.status.unlink(missing_ok=True)
        self.ranks.wait()

    def _calibration_factor(self, folder: Path) -> float:
        """Return the factor that calibrates a model's uncertainty on held-out regions; remove its folder."""
        model = RestorationModel.load(folder, str(self.ranks.device))
        ratios = [np.empty(0)]
        with filter_messages(lambda record: False):  # the messages would be about temporary files
            for trial in region_trials(read_regions(self.patches.path), self.model, folder / "regions"):
                restored, deviation = trial.outputs(model, Sampler(uncertainty=True))
                is_valid = (deviation > 0) & np.isfinite(trial.truth)
                ratios.append(np.abs(trial.voxel_errors(restored))[is_valid] / deviation[is_valid])
        remove(folder)
        errors = np.concatenate(ratios)
        # These errors are in predicted standard deviations, so compare their quantile with a normal one.
        scaling = float(np.quantile(errors, COVERAGE)) / HALF_WIDTH_SIGMAS if len(errors) else 1.0
        smallest_scaling = 1 if self.model.simulates_examples else 1 / MAX_SCALING
        scaling = min(max(scaling, smallest_scaling), MAX_SCALING)
        message = "%s: the uncertainty was trained for %s, and scaled by %.2f to fit the held-out data"
        logger.info(message, model.description.name, plural(self.state.step, "step"), scaling)
        return scaling


def _with_limits_of_round(configured: Training, state: TrainingState) -> Training:
    """Return the settings with the round's share of the limits.

    If the mean alone has used up the limits, they were lowered to end the training. The round then gets its
    share of the steps that were taken, for a short time.
    """
    share = configured.uncertainty_share
    round_ends = [*state.round_starts[1:], (state.step, state.seconds)]
    steps, seconds = round_ends[0]
    if steps >= configured.steps or seconds >= 60 * (configured.minutes or inf):
        return configured.part(share).but(steps=max(round(share * steps), 1), minutes=SHORTENED_MINUTES)
    return configured.part(share)
