"""The examples of each step: fresh crops, and their augmentation.

Conventions
-----------
* An example has a *condition*, which the network sees, and a *target*. Its *slot* is its row in the whole
  batch, which several processes may share. `model` is the user's settings, and `patches.facts` is the
  metadata of the patch store.
* The examples of step n depend only on (seed, n), and each one on its position in the batch: neither resuming
  nor the number of processes that share a batch changes them.
* Patches are cropped (`training.crops`) and augmented on the device of the network, whatever the size of the
  store. Only the noise of augmentation differs between devices, because of their generators.
* With the setting `examples`, threads simulate examples in advance on the CPU (`pretraining.examples`).
"""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import Augmentation, Model
from emdiffuse.config.registry import PRETRAINING
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import Draws
from emdiffuse.models.devices import upload
from emdiffuse.models.microscope import disturb_gaps
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.threads import thread_count
from emdiffuse.training.augmentation import RANDOM_COLUMN_COUNT, add_scan_noise, augment
from emdiffuse.training.crops import CPU, CropSampler, PatchCrop
from emdiffuse.training.lateral import slice_axis

MAX_WORKERS = 16
"""Largest number of threads that each simulate a batch while the network works."""

# Independent streams of random numbers; see `stream_seed`.
DIFFUSION_STREAM = 1  # noise levels and noise of the diffusion process
VALIDATION_STREAM = 2  # validation samples
DROPOUT_STREAM = 3
ADDED_NOISE_STREAM = 4  # white noise added by augmentation
AUGMENTATION_STREAM = 5
MICROSCOPE_STREAM = 7  # disturbances and scan noise
CROPS_STREAM = 8  # positions of crops
SECTIONS_STREAM = 9  # `training.sections`
EXAMPLES_STREAM = 20  # `pretraining.examples`
SIMULATED_NOISE_STREAM = 21  # which pairs get simulated noise instead of their own


def stream_seed(seed: int, step: int, stream: int) -> int:
    """Return a distinct seed for a step and a stream."""
    state = np.random.SeedSequence([seed, step, stream]).generate_state(1, np.uint64)[0]
    return int(state >> np.uint64(1))  # 63 bits, which also fit a signed integer


def crops_of_step(patches: PatchStore, model: Model, step: int) -> list[PatchCrop]:
    """Return where the patches of the whole batch of a step lie."""
    random = np.random.default_rng(stream_seed(model.training.seed, step, CROPS_STREAM))
    return CropSampler(patches, model, step).choose(random, model.training.batch)


def draw_batch(
    patches: PatchStore, model: Model, step: int, slots: NDArray[np.int64], device: torch.device = CPU
) -> tuple[Batch, Tensor]:
    """Return the augmented batch and target (N, D, H, W) of a step, for these `slots` of the whole batch."""
    return _augment_batch(*_raw_examples(patches, model, step, slots, device), patches, model, step, slots)


def batches(
    patches: PatchStore, model: Model, slots: NDArray[np.int64], step: int, device: torch.device = CPU
) -> Iterator[tuple[Batch, Tensor]]:
    """Yield the augmented examples of a process, starting at `step`; `slots` are its rows of each batch."""
    if not model.examples:  # this branch never ends
        yield from (draw_batch(patches, model, number, slots, device) for number in count(step))
    workers = thread_count(MAX_WORKERS)
    with ThreadPoolExecutor(workers, "feed") as pool:
        drawn = pool.map(
            lambda n: _raw_examples(patches, model, n, slots, CPU), count(step), buffersize=workers
        )
        for number, (batch, target) in enumerate(drawn, step):
            *parts, target = (upload(part.numpy(), device) for part in (*batch, target))
            yield _augment_batch(Batch(*parts), target, patches, model, number, slots)


def _raw_examples(
    patches: PatchStore, model: Model, step: int, slots: NDArray[np.int64], device: torch.device
) -> tuple[Batch, Tensor]:
    """Return the examples of some slots before augmentation; simulated ones are on the CPU."""
    crops = CropSampler(patches, model, step)
    if model.examples:
        draw: Callable[..., tuple[Batch, Tensor]] = PRETRAINING.load("examples")
        return draw(crops, model, stream_seed(model.training.seed, step, EXAMPLES_STREAM), slots)
    chosen = crops_of_step(patches, model, step)
    return crops.cut([chosen[slot] for slot in slots], device)


def _augment_batch(
    batch: Batch, target: Tensor, patches: PatchStore, model: Model, step: int, slots: NDArray[np.int64]
) -> tuple[Batch, Tensor]:
    """Augment the examples of some slots, on their device."""
    training = model.training
    condition = batch.condition
    shape = batch.condition.shape[1:]
    settings = model.augmentation

    def draws(stream: int, device: torch.device | str = condition.device) -> Draws:
        return Draws(
            stream_seed(training.seed, step, stream), training.batch, torch.from_numpy(slots), device
        )

    axis = slice_axis(patches, model, step)  # None, unless the patches are side views of a volume
    # Replace some inputs by their targets, which then get simulated noise.
    has_clean_targets = not (patches.facts.noisy or patches.facts.noisy_targets)
    if (scan_noise := settings.scan_noise) and scan_noise.share and has_clean_targets:
        is_replaced = draws(SIMULATED_NOISE_STREAM).uniform(1, 1, 1) < scan_noise.share
        condition = torch.where(is_replaced, target, condition)
    is_clean = _is_target(condition, target)
    if axis:  # rows and columns are not interchangeable
        settings = settings.but(transposition=False)
    if axis and axis.transposed:
        condition, target = condition.mT, target.mT
    # Augment, and then add the flaws of a microscope.
    choices = draws(AUGMENTATION_STREAM, device="cpu").uniform(RANDOM_COLUMN_COUNT)
    condition, target, positions = augment(
        condition,
        target,
        batch.positions,
        settings,
        choices,
        lambda: draws(ADDED_NOISE_STREAM).normal(*shape),
    )
    batch = batch._replace(condition=condition, positions=positions)
    return _simulate_microscope(batch, is_clean, settings, draws(MICROSCOPE_STREAM)), target


def _simulate_microscope(batch: Batch, is_clean: Tensor, settings: Augmentation, draws: Draws) -> Batch:
    """Add imaging faults to a batch: disturbances to slices, or scan noise to images marked by `is_clean`."""
    condition = batch.condition
    if settings.disturbances:
        configured = None if settings.disturbances is True else settings.disturbances
        condition = disturb_gaps(condition, batch.thickness, draws, configured)
    if settings.denoiser:
        denoise = PRETRAINING.load("augmentation.denoiser")
        condition = denoise(condition, batch.condition, batch.factor, settings.denoiser, draws)
    if settings.scan_noise is not None:
        condition = torch.where(is_clean, add_scan_noise(condition, settings.scan_noise, draws), condition)
    return batch._replace(condition=condition)


def _is_target(condition: Tensor, target: Tensor) -> Tensor:
    """Return which images are their own target, (N, 1, 1, 1): only these get synthetic noise."""
    return (condition[:, :1] == target).all((1, 2, 3), keepdim=True)


def read_batch(patches: PatchStore, row: int, settings: Augmentation | None = None) -> tuple[Batch, Tensor]:
    """Return one stored patch as an unaugmented batch, and its target (1, D, H, W), NaN in absent slices.

    Of the `settings`, only scan noise and disturbances are applied; they are seeded by the row.
    """
    rows = np.array([row])
    condition, target = (torch.from_numpy(values) for values in patches.read(rows))
    columns = (patches.positions, patches.factor, patches.thickness)
    batch = Batch(condition, *(torch.from_numpy(values[rows]) for values in columns))
    if settings is not None:
        draws = Draws(stream_seed(row, 0, MICROSCOPE_STREAM), 1)
        batch = _simulate_microscope(batch, _is_target(condition, target), settings, draws)
    return batch, target
