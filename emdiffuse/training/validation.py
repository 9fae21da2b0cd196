"""Validation: the curve of a training run, from held-out patches.

It selects the best state. Whether that is better than the starting model is decided by `comparison`.

Conventions
-----------
* The baseline is the *plain estimate*: the input image, or linear interpolation between the input slices.
* Our own (*native*) network is validated by its posterior mean, which takes one evaluation. The *published*
  network of the EMDiffuse paper can only sample. It draws two samples, of fewer patches, and is judged by
  their `crps`, because the PSNR of a sample favours blur.
* Without clean images there is no PSNR against a truth: instead the mean squared error against the second
  scan is measured (`validation_loss`, `plain_loss`). Both include the noise variance, which no model can
  remove; they compare models on the same pixels.
* Metrics refer to [-1, 1], a range of 2. Images are uint8, with -1 black and 1 white.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor, nn

from emdiffuse.acquisition.intensities.statistics import HIGH_PERCENTILE, LOW_PERCENTILE
from emdiffuse.config import Augmentation, Sampler
from emdiffuse.core.batch import Batch, plain_estimate
from emdiffuse.core.process import Process
from emdiffuse.core.published import PublishedProcess
from emdiffuse.evaluation.metrics import psnr, ssim
from emdiffuse.models.description import PUBLISHED_SAMPLER
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.origins import MIN_PATCH_STD
from emdiffuse.runtime.files.atomic import as_json_line, write_atomically
from emdiffuse.runtime.progress import format_clock, logger
from emdiffuse.training import checkpoints
from emdiffuse.training.convergence import validation_score
from emdiffuse.training.curve import STATS_FILE, describe_validation
from emdiffuse.training.feed import VALIDATION_STREAM, read_batch, stream_seed
from emdiffuse.training.lateral import slice_axis
from emdiffuse.training.state import TrainingState

if TYPE_CHECKING:  # only installed for training
    from torch.utils.tensorboard import SummaryWriter

PATCHES_PER_VALIDATION = 64
"""Number of patches restored, or of network evaluations, per validation."""
MAX_PSNR = 99.0
"""PSNR reported for identical images, so that means stay finite."""
PREVIEW_ROWS = 6
"""Number of examples in a preview image."""

Picture = NDArray[np.uint8]
Images = NDArray[np.float32]


class RestoredPatch(NamedTuple):
    """A restored validation patch.

    * source: (H, W), the input.
    * plain, restored: (D, H, W), the plain estimate and the network's.
    * target: (D, H, W), NaN where there is none.
    * second: a second sample if `restored` is a sample, and otherwise the same array.
    """

    source: Images
    plain: Images
    restored: Images
    target: Images
    second: Images

    @property
    def crps(self) -> float:
        """The score of the two samples; for a single estimate, this is its mean absolute error."""
        return float(np.nanmean(crps(self.restored, self.second, self.target)))

    @property
    def error_of_mean(self) -> float:
        """The squared error of the posterior mean.

        The product of the errors of two independent samples estimates it, since their random parts cancel.
        """
        return float(np.nanmean((self.restored - self.target) * (self.second - self.target)))

    def error(self, estimate: Images) -> float:
        """Return the mean squared error of one of the estimates."""
        return float(np.nanmean(np.square(estimate - self.target)))


def crps(first: NDArray[Any], second: NDArray[Any], truth: NDArray[Any]) -> NDArray[Any]:
    """Estimate the continuous ranked probability score of each pixel from two samples.

    It is lowest for samples that are distributed like the truth, so it punishes too little spread as well as
    too much (Gneiting and Raftery 2007, doi 10.1198/016214506000001437).
    """
    return np.asarray(abs(first - truth) + abs(second - truth) - abs(first - second)) / 2


def validate(
    state: TrainingState, patches: PatchStore, augmentation: Augmentation, run: Path, board: SummaryWriter
) -> None:
    """Restore validation patches, record the results, and keep the best weights.

    Before the first step, the starting model is scored instead. Updates `history`, `best` and `stale` of the
    state, and writes ``stats.jsonl`` and ``best.pt`` into `run`.
    """
    model = state.start if state.start and state.step == 0 else None
    network, process = (model.network, model.process) if model else (state.average, state.process)
    with state.autocast:
        examples = list(restored_patches(network, process, patches, augmentation))
    metrics = _validation_metrics(examples, patches.facts.measured)
    entry: dict[str, float] = {"step": state.step, "seconds": round(state.seconds, 1)}
    if state.losses:
        entry["loss"] = float(np.mean(state.losses))
    entry |= metrics
    state.history.append(entry)
    write_atomically(run / STATS_FILE, "".join(map(as_json_line, state.history)))
    for name, value in metrics.items():
        board.add_scalar(name, value, state.step)
    title = "validation: input, plain estimate, restored, target"
    board.add_image(title, _preview(examples), state.step, dataformats="HW")
    board.flush()
    # The score of the starting model is not logged. Small patches can rank two models otherwise than the
    # regions on which the verdict is measured.
    if model is None:
        logger.info("step %d (%s): %s", state.step, format_clock(state.seconds), describe_validation(entry))
        state.stale += 1
        if validation_score(entry) > state.best:
            state.best = validation_score(entry)
            state.stale = 0
            checkpoints.write(run / "best.pt", state.average.state_dict())


def restored_patches(
    network: nn.Module,
    process: Process,
    patches: PatchStore,
    augmentation: Augmentation,
    few: bool = False,
    stretch: bool = False,
) -> Iterator[RestoredPatch]:
    """Restore evenly spaced validation patches.

    * few: restore only as many patches as a published network has time for.
    * stretch: stretch the contrast of each patch to [-1, 1], for a store that is scaled as in the paper.
    """
    steps = PUBLISHED_SAMPLER.steps if isinstance(process, PublishedProcess) else 1
    sampler = Sampler(name=PUBLISHED_SAMPLER.name, steps=steps)
    count = PATCHES_PER_VALIDATION // (PUBLISHED_SAMPLER.steps if few else steps)
    device = next(network.parameters()).device
    for row in validation_rows(patches, count):
        batch, target = read_batch(patches, row, augmentation if patches.facts.measured else None)
        centre, half_range = _measured_range(batch.condition) if stretch else (0.0, 1.0)
        network_batch = batch._replace(condition=(batch.condition - centre) / half_range).to(device)
        # Draw two samples, or compute the mean if the sampler has a single step.
        with torch.inference_mode():
            sample_count = 2 if steps > 1 else 1
            noises = [partial(_sampler_noise, row, batch, device, n * steps) for n in range(sample_count)]
            samples = [process.sample(network, network_batch, sampler, noise) for noise in noises]
        is_present = ~batch.positions[0].isnan()
        plain = plain_estimate(batch.condition, batch.positions)
        estimates = [plain, *(sample.float().cpu() * half_range + centre for sample in samples)]
        if axis := slice_axis(patches):  # in side views of a volume, errors are averaged along z
            estimates = [axis.as_measured(estimate, target) for estimate in estimates]
        baseline, *restored = (image[0, is_present].numpy() for image in estimates)
        shown_channel = min(batch.condition.shape[1] // 2, 2)  # the middle image, or the slice after a gap
        source = batch.condition[0, shown_channel].numpy()
        yield RestoredPatch(source, baseline, restored[0], target[0, is_present].numpy(), restored[-1])


def _measured_range(images: Tensor) -> tuple[float, float]:
    """Return the middle of the intensity range of some images, and half its width."""
    low, high = np.percentile(images.numpy(), (LOW_PERCENTILE, HIGH_PERCENTILE)).tolist()
    return (low + high) / 2, max((high - low) / 2, MIN_PATCH_STD)


def validation_rows(patches: PatchStore, count: int = PATCHES_PER_VALIDATION) -> list[int]:
    """Return the rows of up to `count` evenly spaced validation patches."""
    stride = max(len(patches.validation) // count, 1)
    return [int(row) for row in patches.validation[::stride][:count]]


def _sampler_noise(row: int, batch: Batch, device: torch.device, offset: int, step: int) -> Tensor:
    generator = torch.Generator().manual_seed(stream_seed(row, offset + step, VALIDATION_STREAM))
    return torch.randn(batch.shape, generator=generator).to(device)


def _validation_metrics(examples: Sequence[RestoredPatch], measured: bool) -> dict[str, float]:
    """Return PSNR and SSIM of both estimates if the targets are `measured`, and else their squared errors."""
    scores: dict[str, list[float]] = defaultdict(list)
    for example in examples:
        if example.second is not example.restored:
            scores["validation_crps"].append(example.crps)
        for name, image in (("validation", example.restored), ("plain", example.plain)):
            if measured:
                scores[f"{name}_psnr"].append(min(psnr(image, example.target, 2.0), MAX_PSNR))
                scores[f"{name}_ssim"] += [
                    ssim(a, b, 2.0) for a, b in zip(image, example.target, strict=True)
                ]
            else:
                scores[f"{name}_loss"].append(example.error(image))
    return {name: float(np.mean(values)) for name, values in scores.items()}


def _preview(examples: Sequence[RestoredPatch]) -> Picture:
    """Draw the first examples."""
    rows = []
    for source, plain, restored, target, _ in examples[:PREVIEW_ROWS]:
        images = [stack[len(stack) // 2] for stack in (plain, restored, target)]
        rows.append([source, *images])
    return montage(rows)


def batch_picture(batch: Batch, target: Tensor) -> Picture:
    """Draw examples as the network sees them, one per row: the condition, then the middle of the target."""
    is_slice_present = (~target.isnan()).any(dim=3).any(dim=2)  # (N, D)
    depths = is_slice_present.sum(dim=1).tolist()
    rows = [
        [*source, truth[depth // 2].numpy()]
        for source, truth, depth in zip(batch.condition.numpy(), target, depths, strict=True)
    ]
    return montage(rows)


def montage(rows: list[list[Images]]) -> Picture:
    """Arrange images (H, W) in [-1, 1] in rows, separated by white edges."""
    framed = np.block([[np.pad(image, 2, constant_values=1.0) for image in row] for row in rows])
    return np.asarray(np.rint((np.clip(framed, -1, 1) + 1) * 127.5), np.uint8)
