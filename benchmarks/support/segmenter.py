"""A small segmenter of the kind of ilastik: filters at four scales, and a classifier of single voxels.

Volumes have the axes (z, y, x) and cubic voxels. The filters tell z from the other two axes, so a classifier
that is trained on thick slices can learn how they blur.
"""

from collections.abc import Iterator
from itertools import pairwise

import numpy as np
import torch
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter
from scipy.sparse import coo_array
from scipy.sparse.csgraph import connected_components
from skimage.metrics import variation_of_information
from skimage.segmentation import watershed
from torch import nn

from benchmarks.support.data import Images

SCALES = (0.7, 1.4, 2.8, 5.6)
"""Sigmas of the filters, in voxels."""
THRESHOLDS = np.linspace(0.05, 0.95, 19)
EXAMPLES, BATCH, WIDTH = 300_000, 512, 32
SCORED = np.s_[::2, ::2, ::2]
"""The voxels of a crop on which neurons are scored."""
Errors = NDArray[np.float64]


class VoxelClassifier:
    """A perceptron that is trained to find the `target` voxels of a volume."""

    def __init__(self, volume: Images, target: NDArray[np.bool_], steps: int, seed: int) -> None:
        chosen = np.random.default_rng(seed).integers(volume.size, size=EXAMPLES)
        examples = torch.from_numpy(np.stack([values.ravel()[chosen] for values in _features(volume)], 1))
        answers = torch.from_numpy(target.ravel()[chosen, None]).float()
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(seed)
            self.network = _trained_network(examples, answers, steps)

    @torch.no_grad()
    def probability(self, volume: Images) -> NDArray[np.float32]:
        """Return the probability that each voxel is a target."""
        features = torch.from_numpy(np.stack(list(_features(volume)), 1))
        planes = [self.network(plane.flatten(1).T).sigmoid() for plane in features]
        return np.asarray(torch.stack(planes).reshape(volume.shape))


def neuron_errors(membranes: Images, labels: Images) -> Errors:
    """Return the variation of information in bits at each of the `THRESHOLDS`, without the label 0.

    A watershed cuts the probability of membranes into fragments. As the threshold rises, neighbours are
    merged if the mean probability on their common border is below it.
    """
    fragments = watershed(gaussian_filter(membranes, 1))
    first, second, strength = _borders(fragments, membranes)
    is_labelled = labels[SCORED] != 0
    truth, scored = labels[SCORED][is_labelled], fragments[SCORED][is_labelled]
    neurons = np.arange(fragments.max() + 1)
    errors = []
    for threshold in THRESHOLDS:
        neurons = _merged(neurons[first], neurons[second], strength - threshold, len(neurons))[neurons]
        is_left = neurons[first] != neurons[second]
        first, second, strength = first[is_left], second[is_left], strength[is_left]
        errors.append(variation_of_information(truth, neurons[scored]).sum())
    return np.array(errors)


def mask_errors(probability: Images, labels: Images) -> Errors:
    """Return 1 minus the intersection over union at each of the `THRESHOLDS`."""
    smooth, truth = gaussian_filter(probability, 2), labels != 0
    masks = (smooth > threshold for threshold in THRESHOLDS.tolist())
    return np.array([np.sum(mask ^ truth) / max(np.sum(mask | truth), 1) for mask in masks])


def _features(volume: Images) -> Iterator[NDArray[np.float32]]:
    """Yield filtered volumes, which stay the same if the slices are rotated or reversed."""
    smooth = volume.astype(np.float32)
    for finer, scale in pairwise((0, *SCALES)):
        detailed, smooth = smooth, gaussian_filter(smooth, np.sqrt(scale**2 - finer**2))
        z, y, x = np.gradient(smooth)
        zz, zy, zx = np.gradient(z)
        yy, yx = np.gradient(y, axis=(1, 2))
        xx = np.gradient(x, axis=2)
        yield from (smooth, abs(z), np.sqrt(y**2 + x**2))
        yield from (zz, yy + xx, np.sqrt(zy**2 + zx**2), np.sqrt((yy - xx) ** 2 + 4 * yx**2))
        if finer:
            yield gaussian_filter(abs(detailed - smooth), scale, truncate=2)  # the strength of the texture


def _trained_network(examples: torch.Tensor, answers: torch.Tensor, steps: int) -> nn.Module:
    count = examples.shape[1]
    scaling = nn.BatchNorm1d(count, affine=False, momentum=None)
    scaled = scaling(examples)
    layers = nn.Sequential(
        nn.Linear(count, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH), nn.ReLU(), nn.Linear(WIDTH, 1)
    )
    optimizer = torch.optim.AdamW(layers.parameters(), fused=True)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.01, total_steps=steps)
    for batch in torch.randint(len(examples), (steps, BATCH)):
        optimizer.zero_grad()
        torch.autograd.backward(
            nn.functional.binary_cross_entropy_with_logits(layers(scaled[batch]), answers[batch])
        )
        optimizer.step()
        schedule.step()
    return nn.Sequential(scaling, layers).eval()


def _borders(fragments: Images, membranes: Images) -> tuple[Images, ...]:
    """Return the two fragments and the higher probability for all adjacent voxels of different fragments."""
    borders = []
    for axis in range(3):
        numbers, values = np.moveaxis(fragments, axis, 0), np.moveaxis(membranes, axis, 0)
        differ = numbers[:-1] != numbers[1:]
        borders.append(
            (numbers[:-1][differ], numbers[1:][differ], np.maximum(values[:-1], values[1:])[differ])
        )
    return tuple(map(np.concatenate, zip(*borders, strict=True)))


def _merged(first: Images, second: Images, excess: Images, count: int) -> Images:
    """Return new numbers for `count` regions, joining those whose border has a negative mean `excess`."""
    pairs = np.minimum(first, second), np.maximum(first, second)
    sums = coo_array((excess, pairs), shape=(count, count)).tocsr()
    return np.asarray(connected_components(sums < 0, directed=False)[1])
