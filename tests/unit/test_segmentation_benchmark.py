"""The benchmark of segmentations scores planted objects, and tunes on other voxels than it scores."""

from types import SimpleNamespace

import numpy as np
import pytest

from benchmarks.quality.segmentation import METHODS, Labelled, Scan, Specimen, compare, neurons
from benchmarks.support.segmenter import mask_errors, neuron_errors

Z, Y, X = np.indices((20, 48, 48))
CELLS = 1 + Y // 12 * 4 + (X + Z // 4) // 12 % 4
"""Oblique columns."""


def test_lost_membrane_costs_one_bit_where_it_joins_two_equal_neurons():
    labels = 1 + X // 24
    membrane = np.exp(-((X - 23.5) ** 2) / 4)
    assert neuron_errors(membrane, labels).min() == 0
    assert neuron_errors(membrane / 100, labels).min() == pytest.approx(1)


def test_half_of_a_mask_has_half_the_error():
    assert mask_errors(np.float32(X < 12), X < 24)[9] == pytest.approx(0.5)


def test_threshold_is_not_chosen_on_the_scored_crops():
    test = Labelled(np.where(Y < 24, 0.9, 0.5) - 0.45 * (X >= 24), Y < 24)
    specimen = Specimen("a", test, test, (20, 48, 24), np.asarray, mask_errors)
    fainter = specimen.scores(SimpleNamespace(probability=np.asarray), test.volume)
    assert fainter.tolist() == [1]


@pytest.mark.parametrize("factor", [1, 3])
def test_interpolations_lie_on_the_voxels_of_the_labels(factor):
    scan = Scan(10 * Z, factor, 0, np.random.default_rng(0))
    for volume in scan.smoothed():
        assert volume.shape == Z.shape
        np.testing.assert_allclose(volume[8:12], 10 * Z[8:12], atol=1)


@pytest.mark.slow
def test_every_method_separates_clear_cells():
    borders = neurons("a", Labelled(CELLS, CELLS), Labelled(CELLS, CELLS), CELLS.shape).test.labels == 0
    cells = Labelled(np.random.default_rng(0).normal(180 - 100 * borders, 4), CELLS)
    specimen = neurons("a", cells, cells, (20, 24, 24))
    sound = specimen.segmenter(cells.volume, steps=100, seed=0)
    errors = compare(specimen, sound, factor=2, noise=10, steps=100, seed=0)
    assert tuple(errors) == METHODS
    assert all(len(crops) == 2 and crops.max() < 0.2 for crops in errors.values())
