"""Validation: restoration of held-out patches, in numbers and images.

Conventions
-----------
* A native network is validated by its posterior mean in one evaluation, the published one by 8 evaluations on
  fewer patches; both beside the plain estimate (the input, or linear interpolation).
* Without clean images there is no PSNR against a truth: instead the mean squared error against hidden noisy
  pixels, or against the second scan, is measured (`validation_loss`, `plain_loss`). Both include the noise
  variance, which no model can remove; they compare models on the same pixels.
* Metrics refer to [-1, 1], a range of 2. Images are uint8, with -1 black and 1 white.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import Augmentation, Sampler
from emdiffuse.core.batch import Batch, plain_estimate
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.process import Draws
from emdiffuse.evaluation.metrics import psnr, ssim
from emdiffuse.models.description import PUBLISHED_SAMPLER, DefaultSampler
from emdiffuse.models.specs import PublishedSpec
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.files.atomic import as_json_line, write_atomically
from emdiffuse.runtime.progress import clock, logger
from emdiffuse.training import checkpoints
from emdiffuse.training.blind_spot import hide
from emdiffuse.training.curve import STATS_FILE, describe_validation
from emdiffuse.training.feed import MASKING, VALIDATION, read_batch, seed_of
from emdiffuse.training.outlook import score
from emdiffuse.training.state import TrainingState

if TYPE_CHECKING:  # only installed for training
    from torch.utils.tensorboard import SummaryWriter

PATCHES = 64
"""Number of patches restored, or of network evaluations, per validation."""
MAX_PSNR = 99.0
"""PSNR that stands for identical images, so that means stay finite."""
PREVIEWS = 6
"""Number of examples in an image."""

Picture = NDArray[np.uint8]


def validate(
    state: TrainingState,
    patches: PatchStore,
    run: Path,
    board: SummaryWriter,
    device: torch.device,
    augmentation: Augmentation | None = None,
) -> None:
    """Restore validation patches, record the results, and keep the best weights.

    Updates `history`, `best` and `stale` of the state, and writes ``stats.jsonl`` and ``best.pt`` into `run`.
    """
    metrics, picture = (
        _measure_truth(state, patches, device, augmentation)
        if patches.facts.measured
        else _measure_noisy(state, patches, device)
    )
    entry: dict[str, float] = {"step": state.step, "seconds": round(state.seconds, 1)}
    if state.losses:
        entry["loss"] = float(np.mean(state.losses))
    entry |= metrics
    state.history.append(entry)
    write_atomically(run / STATS_FILE, "".join(map(as_json_line, state.history)))
    for name, value in metrics.items():
        board.add_scalar(name, value, state.step)
    board.add_image(
        "validation: input, plain estimate, restored, target", picture, state.step, dataformats="HW"
    )
    board.flush()
    logger.info("step %d (%s): %s", state.step, clock(state.seconds), describe_validation(entry))
    state.stale += 1
    if score(entry) > state.best:
        state.best, state.stale = score(entry), 0
        checkpoints.write(run / "best.pt", state.average.state_dict())


@torch.inference_mode()
def _measure_noisy(
    state: TrainingState, patches: PatchStore, device: torch.device
) -> tuple[dict[str, float], Picture]:
    """Return the mean squared error against noisy pixels of the restoration and the plain estimate."""
    assert isinstance(state.process, NativeProcess)
    spot = state.process.blind_spot
    rows = patches.validation[:: max(len(patches.validation) // PATCHES, 1)][:PATCHES]
    errors: dict[str, list[float]] = {"validation_loss": [], "plain_loss": []}
    previews: list[list[NDArray[np.float32]]] = []
    for row in rows:
        batch, target = read_batch(patches, int(row))
        noisy = target[0, 0].numpy()
        if spot is not None:
            hiding = Draws(seed_of(int(row), 0, MASKING), 1)
            condition, target = hide(batch.condition, target, spot, hiding.uniform)
            batch = batch._replace(condition=condition)
        batch, hidden = batch.to(device), ~target.isnan()
        with state.autocast:
            restored = state.process.sample(state.average, batch, Sampler(steps=1), _no_noise)
        images = {"plain": state.process.plain(batch), "validation": restored}
        images = {name: image.float().cpu() for name, image in images.items()}
        for name, image in images.items():
            errors[f"{name}_loss"].append(float((image - target)[hidden].square().mean()))
        if len(previews) < PREVIEWS:
            source = batch.condition[0, batch.condition.shape[1] // 2].cpu().numpy()
            previews.append([source, *(image[0, 0].numpy() for image in images.values()), noisy])
    return {name: float(np.mean(values)) for name, values in errors.items()}, montage(previews)


def _no_noise(step: int) -> Tensor:
    raise AssertionError("the posterior mean in one evaluation draws no noise")


@torch.inference_mode()
def _measure_truth(
    state: TrainingState, patches: PatchStore, device: torch.device, augmentation: Augmentation | None
) -> tuple[dict[str, float], Picture]:
    """Return mean PSNR and SSIM of the restoration and the plain estimate, and an image of the former."""
    published = isinstance(state.spec, PublishedSpec)
    default = PUBLISHED_SAMPLER if published else DefaultSampler(name="dpm++", steps=1)
    sampler = Sampler(name=default.name, steps=default.steps)
    assert sampler.steps is not None
    count = PATCHES // sampler.steps
    rows = patches.validation[:: max(len(patches.validation) // count, 1)][:count]
    metrics: dict[str, list[float]] = {
        k: [] for k in ("validation_psnr", "validation_ssim", "plain_psnr", "plain_ssim")
    }
    previews: list[list[NDArray[np.float32]]] = []
    for row in rows:
        batch, target = read_batch(patches, int(row), augmentation)
        batch = batch.to(device)

        def white(step: int, row: int = int(row), shape: tuple[int, ...] = batch.shape) -> Tensor:
            generator = torch.Generator().manual_seed(seed_of(row, step, VALIDATION))
            return torch.randn(shape, generator=generator).to(device)

        with state.autocast:
            restored = state.process.sample(state.average, batch, sampler, white)
        present = ~torch.isnan(target[0, :, 0, 0])
        truth = target[0][present].numpy()
        spot = state.process.blind_spot if isinstance(state.process, NativeProcess) else None
        plain = plain_estimate(batch.condition, batch.positions, spot)
        outputs = {"plain": plain, "validation": restored}
        images = {name: image[0].float().cpu()[present].numpy() for name, image in outputs.items()}
        for name, values in images.items():
            metrics[f"{name}_psnr"].append(min(psnr(values, truth, 2.0), MAX_PSNR))
            metrics[f"{name}_ssim"] += [ssim(a, b, 2.0) for a, b in zip(values, truth, strict=True)]
        if len(previews) < PREVIEWS:
            middle = len(truth) // 2
            source = batch.condition[0, len(batch.condition[0]) // 2].cpu().numpy()
            previews.append([source, *(values[middle] for values in images.values()), truth[middle]])
    return {name: float(np.mean(values)) for name, values in metrics.items()}, montage(previews)


def batch_picture(batch: Batch, target: Tensor) -> Picture:
    """Draw examples as the network sees them, one per row: the condition, then the middle of the target.

    With hidden pixels, the target is black elsewhere.
    """
    depths = (~target.isnan()).any(3).any(2).sum(1).tolist()
    rows = [
        [*source, truth[depth // 2].nan_to_num(-1.0).numpy()]
        for source, truth, depth in zip(batch.condition.numpy(), target, depths, strict=True)
    ]
    return montage(rows[:PREVIEWS])


def montage(rows: list[list[NDArray[np.float32]]], edge: int = 2) -> Picture:
    """Arrange images (H, W) in [-1, 1] in rows, separated by white edges."""
    framed = [
        np.concatenate([np.pad(image, edge, constant_values=1.0) for image in row], axis=1) for row in rows
    ]
    shades: Picture = np.rint((np.clip(np.concatenate(framed), -1, 1) + 1) * 127.5).astype(np.uint8)
    return shades
