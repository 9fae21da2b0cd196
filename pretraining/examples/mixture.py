"""The batches of a model with the key `examples`: a mixture of recorded and simulated examples.

* A *recorded* example is cropped from the data as it is. A *simulated* one is made from a clean crop, and a
  *heavy* one is simulated with heavy noise.
* The first examples of a batch train the posterior mean (`for_mean`), and the others train the sampler.
* The *teacher* is a shipped model whose results are blended into the targets.
* The *slot* of an example is its row in the whole batch. Each example has its own random generator, so it
  depends only on (seed, step, slot).
"""

from collections.abc import Mapping
from functools import partial

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.batch import Batch
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.models.inference import load_cached_model
from emdiffuse.patches.origins import Patch
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.training.crops import CropSampler
from pretraining.examples.cubes import read_cubes
from pretraining.examples.gaps import simulated_gap
from pretraining.examples.images import CoarseScanSimulator, Pair, ScanSimulator, weighted_choice

Example = tuple[Patch, float, float]
"""A patch, with its anisotropy factor and slice thickness."""
SIMULATORS_BY_SCALE = {1: ScanSimulator, 2: CoarseScanSimulator}
TEACHER_WEIGHT = 0.75
"""Weight of the teacher's result in a target; without the truth, a network cannot surpass its teacher."""


def draw_examples(
    crops: CropSampler, model: Model, seed: int, slots: NDArray[np.int64]
) -> tuple[Batch, Tensor]:
    """Return the batch and target (N, D, H, W) for some examples of a step.

    * seed: the seed of the step.
    * slots: the indices of these examples within the whole batch.
    """
    patches = crops.patches
    if patches.facts.noisy:
        raise DataError(f"{patches.path}: `examples` needs pairs with clean images; remove this key")
    assert model.examples is not None
    if patches.facts.zoom and model.simulates_examples:
        raise DataError(f"{patches.path}: `examples.simulated` needs pairs of scale 1 or 2; remove this key")
    examples = []
    teacher_rows = []
    for row, slot in enumerate(slots.tolist()):
        random = np.random.default_rng([seed, slot])
        for_mean = slot < round(model.training.mean_share * model.training.batch)
        is_heavy = _is_heavy(model, for_mean, random)
        draw = _heavy_example if is_heavy else _ordinary_example
        examples.append(draw(crops, model, for_mean, random))
        if for_mean and not is_heavy:
            teacher_rows.append(row)
    # Stack the examples into tensors.
    cuts, factors, thicknesses = zip(*examples, strict=True)
    conditions, targets, slice_positions = zip(*cuts, strict=True)
    condition, target, positions, factor, thickness = (
        torch.from_numpy(np.array(part, np.float32))
        for part in (conditions, targets, slice_positions, factors, thicknesses)
    )
    # Blend the teacher's results into the targets of the mean.
    if model.examples.teacher and teacher_rows:
        estimates = _teacher_estimates(model.examples.teacher, condition[teacher_rows])
        target[teacher_rows] = torch.lerp(target[teacher_rows], estimates, TEACHER_WEIGHT)
    return Batch(condition, positions, factor, thickness), target


@torch.no_grad()
def _teacher_estimates(teacher: str, scans: Tensor) -> Tensor:
    """Return the results of a shipped mean network without its filters, which training leaves out too."""
    network = load_cached_model(model_folder(teacher), "cpu").network.mean
    if not isinstance(network, MeanNetwork):
        raise ConfigError(f"examples.teacher: {teacher} has no mean network; name a later version")
    return scans - network.residual(scans)


def _is_heavy(model: Model, for_mean: bool, random: np.random.Generator) -> bool:
    """Choose whether an example comes from `examples.heavy`."""
    examples = model.examples
    if examples is None or not examples.heavy:
        return False
    if model.network.reverse_process and not for_mean:
        return True
    other_weight = sum(examples.simulated.values()) + sum(examples.recorded.values())
    return weighted_choice(random, {True: sum(examples.heavy.values()), False: other_weight})


def _heavy_example(crops: CropSampler, model: Model, for_mean: bool, random: np.random.Generator) -> Example:
    assert model.examples is not None
    _, clean = _recorded_pair(crops, _weights_by_dataset_number(model, model.examples.heavy), random)
    scans = SIMULATORS_BY_SCALE[TASKS[model.task].scale](clean, real_pair=None, random=random)
    return _image_example(*scans.draw_heavy(for_mean))


def _ordinary_example(
    crops: CropSampler, model: Model, for_mean: bool, random: np.random.Generator
) -> Example:
    assert model.examples is not None
    simulated = _weights_by_dataset_number(model, model.examples.simulated)
    recorded = _weights_by_dataset_number(model, model.examples.recorded)
    if weighted_choice(random, {True: sum(recorded.values()), False: sum(simulated.values())}):
        return _recorded_example(crops, recorded, random)
    task = TASKS[model.task]
    if task.volumetric:
        cubes = read_cubes(crops.patches)[weighted_choice(random, simulated)]
        cube = cubes[random.integers(len(cubes))]
        return simulated_gap(cube, model, depth=crops.patches.target.shape[1], random=random)
    real_pair = partial(_recorded_pair, crops, recorded, random) if recorded else None
    _, clean = _recorded_pair(crops, simulated, random)
    scans = SIMULATORS_BY_SCALE[task.scale](clean, real_pair, random)
    return _image_example(*scans.draw(for_mean))


def _weights_by_dataset_number(model: Model, weights: Mapping[str, float]) -> dict[int, float]:
    return {number: weights[name] for number, name in enumerate(model.datasets) if name in weights}


def _image_example(scan: NDArray[np.float32], target: NDArray[np.float32]) -> Example:
    return Patch(scan[None], target[None]), 1, 0  # an image has factor 1, and no slice thickness


def _recorded_example(
    crops: CropSampler, weights: Mapping[int, float], random: np.random.Generator
) -> Example:
    """Return a crop from a dataset that is drawn by weight; `weights` is keyed by dataset number."""
    batch, target = crops.cut(crops.choose(random, count=1, dataset=weighted_choice(random, weights)))
    cut = Patch(batch.condition[0].numpy(), target[0].numpy(), batch.positions[0].numpy())
    return cut, batch.factor.item(), batch.thickness.item()


def _recorded_pair(crops: CropSampler, weights: Mapping[int, float], random: np.random.Generator) -> Pair:
    patch, _, _ = _recorded_example(crops, weights, random)
    return patch.condition[0], patch.target[0]
