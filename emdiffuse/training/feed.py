"""The examples of each step: choice of patches, augmentation, and where this is done.

Conventions
-----------
* The examples of step n depend only on (seed, n), and each one on its position in the batch: neither resuming
  nor the number of processes that share a batch changes them.
* A store that fits into a GPU's memory is kept there, and examples are drawn and augmented there, because a
  GPU consumes many times more patches per second than threads can read. Otherwise threads read ahead. Only
  the noise of augmentation differs between the two, because of the device's generator.
* With the key `examples`, they are drawn by `training.examples` instead, always in threads.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from math import prod

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import Augmentation, Model, Training
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import Draws
from emdiffuse.models.devices import free_memory, pinned, upload
from emdiffuse.models.microscope import disturbed_gaps
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.threads import in_order, thread_count
from emdiffuse.stores.array import Array
from emdiffuse.training.augmentation import CHOICES, add_scan_noise, augment, behind_denoiser
from emdiffuse.training.blind_spot import blind_spot_of, hide
from emdiffuse.training.examples.mixture import draw_examples
from emdiffuse.training.lateral import slice_axis

MAX_WORKERS = 16
"""Largest number of threads that each read and augment a batch while the network works."""
DIFFUSION, AUGMENTATION, DROPOUT, VALIDATION, ADDED_NOISE, MASKING, MICROSCOPE = 1, 5, 3, 2, 4, 6, 7
"""Streams of random numbers: levels and noise, augmentation, dropout, validation samples,
augmentation noise, hidden pixels, and what a microscope adds."""
EXAMPLES, OTHER_NOISE = 20, 21
"""The streams of `training.examples`, and of the pairs that get simulated noise."""
TRANSFER_SIZE = 256
"""Number of patches copied to a device at once."""
RESIDENT = 0.5
"""Maximum fraction of a GPU's free memory for keeping a patch store there."""


def seed_of(seed: int, step: int, stream: int) -> int:
    """Return a distinct seed for a step and a stream."""
    return int(np.random.SeedSequence([seed, step, stream]).generate_state(1, np.uint64)[0] >> np.uint64(1))


def batch_rows(patches: PatchStore, training: Training, step: int) -> NDArray[np.int64]:
    """Return the patches of a step; each epoch is a new permutation."""
    size = len(patches.training)
    epochs, places = divmod(step * training.batch + np.arange(training.batch), size)
    orders = {
        epoch: np.random.default_rng([training.seed, int(epoch)]).permutation(size) for epoch in set(epochs)
    }
    rows = [orders[epoch][place] for epoch, place in zip(epochs, places, strict=True)]
    return patches.training[rows]


def resident_copy(array: Array, device: torch.device) -> Tensor:
    """Return an array (N, C, H, W) on a device, in pieces, because it may exceed the machine's memory."""
    resident = torch.empty(array.shape, dtype=torch.float16, device=device)
    for begin in range(0, len(resident), TRANSFER_SIZE):
        part = slice(begin, min(begin + TRANSFER_SIZE, len(resident)))
        resident[part] = torch.from_numpy(array[part, :, :, :]).to(device)
    return resident


def draw_batch(
    patches: PatchStore, model: Model, step: int, slots: NDArray[np.int64], resident: Sequence[Tensor] = ()
) -> tuple[Batch, Tensor]:
    """Return the augmented batch and target (N, D, H, W) of a step, for these `slots` of the whole batch.

    `resident` holds the conditions and the targets of the store, if they are kept on a device.
    """
    training = model.training
    if model.examples:
        batch, target = draw_examples(patches, model, seed_of(training.seed, step, EXAMPLES), slots)
    else:
        rows = batch_rows(patches, training, step)[slots]
        if resident:
            numbers = upload(rows, resident[0].device)
            condition, target = (images[numbers].float() for images in resident)
        else:
            condition, target = map(torch.from_numpy, patches.read(rows))
        batch = _batch(patches, rows, condition)
    condition = batch.condition
    shape = batch.condition.shape[1:]
    settings = model.augmentation

    def draws(stream: int, device: torch.device | str = condition.device) -> Draws:
        return Draws(seed_of(training.seed, step, stream), training.batch, torch.from_numpy(slots), device)

    spot = blind_spot_of(patches, training)
    axis = slice_axis(patches, model, step)
    if spot is not None:
        condition, target = hide(condition, target, spot, draws(MASKING).uniform)
    elif (scan_noise := settings.scan_noise) and scan_noise.share and not patches.facts.noisy:
        condition = torch.where(draws(OTHER_NOISE).uniform(1, 1, 1) < scan_noise.share, target, condition)
    clean = _is_target(condition, target)
    if axis or (spot and spot[0] != spot[1]):  # rows and columns are not interchangeable
        settings = settings.but(transposition=False)
    if axis and axis.transposed:
        condition, target = condition.mT, target.mT
    choices = draws(AUGMENTATION, "cpu").uniform(CHOICES)
    condition, target, positions = augment(
        condition, target, batch.positions, settings, choices, lambda: draws(ADDED_NOISE).normal(*shape)
    )
    batch = batch._replace(condition=condition, positions=positions)
    return _recorded(batch, clean, settings, draws(MICROSCOPE)), target


def _recorded(batch: Batch, clean: Tensor, settings: Augmentation, draws: Draws) -> Batch:
    """Return a batch with the disturbances of gaps, or with scan noise in the images that are `clean`."""
    condition = batch.condition
    if settings.disturbances:
        stated = None if settings.disturbances is True else settings.disturbances
        condition = disturbed_gaps(condition, batch.thickness, draws, stated)
    if settings.denoiser:
        condition = behind_denoiser(condition, batch.condition, settings.denoiser, draws)
    if settings.scan_noise is not None:
        condition = torch.where(clean, add_scan_noise(condition, settings.scan_noise, draws), condition)
    return batch._replace(condition=condition)


def _is_target(condition: Tensor, target: Tensor) -> Tensor:
    """Return which images are their own target, (N, 1, 1, 1): only these get synthetic noise."""
    middle = condition.shape[1] // 2
    return (condition[:, middle : middle + 1] == target).all((1, 2, 3), keepdim=True)


def read_batch(patches: PatchStore, row: int, settings: Augmentation | None = None) -> tuple[Batch, Tensor]:
    """Return the batch of a row without augmentation, and its target (1, D, H, W), NaN in absent slices.

    Of the `settings`, only scan noise and disturbances are applied; they are seeded by the row.
    """
    rows = np.array([row])
    condition, target = (torch.from_numpy(values) for values in patches.read(rows))
    batch = _batch(patches, rows, condition)
    if settings is not None:
        draws = Draws(seed_of(row, 0, MICROSCOPE), 1)
        batch = _recorded(batch, _is_target(condition, target), settings, draws)
    return batch, target


def _batch(patches: PatchStore, rows: NDArray[np.int64], condition: Tensor) -> Batch:
    """Return the batch of rows, with their conditions."""
    columns = (patches.positions, patches.factor, patches.thickness)
    return Batch(condition, *(upload(values[rows], condition.device) for values in columns))


def batches(
    patches: PatchStore,
    model: Model,
    slots: NDArray[np.int64],
    step: int,
    device: torch.device | str = "cpu",
) -> Iterator[tuple[Batch, Tensor]]:
    """Yield the examples of a process from a step on, prepared as set by `training.feed`."""
    target_device = torch.device(device)
    if not model.examples and _keep_on_device(patches, model.training, target_device):
        resident = [resident_copy(array, target_device) for array in (patches.condition, patches.target)]
        for number in count(step):
            yield draw_batch(patches, model, number, slots, resident)

    def read(number: int) -> tuple[Batch, Tensor]:
        batch, target = draw_batch(patches, model, number, slots)
        return Batch(*(pinned(part, target_device) for part in batch)), pinned(target, target_device)

    workers = thread_count(MAX_WORKERS)
    with ThreadPoolExecutor(workers, "feed") as pool:
        yield from in_order(pool, read, count(step), ahead=workers)


def _keep_on_device(patches: PatchStore, training: Training, device: torch.device) -> bool:
    """Return whether patches are kept in the memory of a device."""
    if training.feed != "auto":
        return training.feed == "device"
    size = sum(array.dtype.itemsize * prod(array.shape) for array in (patches.condition, patches.target))
    fits = size <= RESIDENT * free_memory(device)
    if fits:
        logger.info("keeping the patches (%.0f MB) on %s", size / 1e6, device)
    return fits
