"""The batches of a model with the key `examples`: a mixture of recorded and simulated examples.

Each example has its own random generator, so it depends only on (seed, step, slot).
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import Model
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.batch import Batch
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.origins import ORIGIN_COLUMNS, Cut
from emdiffuse.runtime.errors import DataError
from emdiffuse.training.examples.gaps import simulated_gap
from emdiffuse.training.examples.images import CoarseScans, Pair, Scans, choose

Example = tuple[Cut, float, float]
"""A patch, with its anisotropy factor and slice thickness."""


def draw_examples(
    patches: PatchStore, model: Model, seed: int, slots: NDArray[np.int64]
) -> tuple[Batch, Tensor]:
    """Return the batch and target (N, D, H, W) of some slots, given the seed of their step."""
    if patches.facts.noisy:
        raise DataError(f"{patches.path}: `examples` needs pairs with clean images; remove this key")
    if patches.facts.zoom and model.examples and model.examples.simulated:
        raise DataError(f"{patches.path}: `examples.simulated` needs pairs of scale 1 or 2; remove this key")
    examples = (
        _example(patches, model, slot, np.random.default_rng([seed, slot])) for slot in slots.tolist()
    )
    cuts, factors, thicknesses = zip(*examples, strict=True)
    condition, target, positions, factor, thickness = (
        torch.from_numpy(np.array(part, np.float32))
        for part in (*zip(*cuts, strict=True), factors, thicknesses)
    )
    return Batch(condition, positions, factor, thickness), target


def _example(patches: PatchStore, model: Model, slot: int, random: np.random.Generator) -> Example:
    assert model.examples is not None
    simulated, recorded = (
        {number: shares[name] for number, name in enumerate(model.datasets) if name in shares}
        for shares in (model.examples.simulated, model.examples.recorded)
    )
    if choose(random, {True: sum(recorded.values()), False: sum(simulated.values())}):
        return _stored(patches, recorded, random)
    task = TASKS[model.task]
    if task.volumetric:
        blocks = patches.blocks[choose(random, simulated)]
        return simulated_gap(blocks[random.integers(len(blocks))], model, patches.target.shape[1], random)
    real_pair = partial(_pair, patches, recorded, random) if recorded else None
    kind = Scans if task.scale == 1 else CoarseScans
    scans = kind(_pair(patches, simulated, random)[1], real_pair, random)
    scan, target = scans.draw(for_mean=slot < round(model.training.mean_share * model.training.batch))
    return Cut(scan[None], target[None], np.array([0.5], np.float32)), 1, 0


def _stored(patches: PatchStore, shares: Mapping[int, float], random: np.random.Generator) -> Example:
    """Return a training patch from one of the datasets, which are given by their numbers."""
    dataset = choose(random, shares)
    rows = patches.training[patches.origins[patches.training, ORIGIN_COLUMNS.index("dataset")] == dataset]
    if not len(rows):
        raise DataError(
            f"{patches.path}: `examples` names {patches.facts.datasets[dataset]}, which has no training "
            "patch; raise `patches.limit`, or lower `patches.size`"
        )
    row = random.choice(rows)
    condition, target = patches.read(np.array([row]))
    return Cut(condition[0], target[0], patches.positions[row]), patches.factor[row], patches.thickness[row]


def _pair(patches: PatchStore, shares: Mapping[int, float], random: np.random.Generator) -> Pair:
    (condition, target, _), _, _ = _stored(patches, shares, random)
    return condition[0], target[0]
