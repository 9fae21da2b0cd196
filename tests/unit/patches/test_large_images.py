"""The positions of image patches in a large dataset are sampled."""

import itertools

import numpy as np
import pytest
from helpers import write_pairs

from emdiffuse.config import Model
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.origins import MAX_POSITIONS, VALIDATION


def origins(folder, side, fields):
    """Return the origins (N, 9) in pairs that claim to have this size."""

    class Large(PairSource):
        def area(self, field):
            return (0, side), (0, side)

        def sites(self):
            return list(range(fields))

        def directions(self, field):
            return (0,)

    values = np.random.default_rng(0).integers(256, size=(2, 16, 16), dtype=np.uint8)
    model = Model(task="emdiffuse-n", datasets=("a",), patches={"validation": 0.01})
    source = Large(write_pairs(folder / "a.ome.zarr", [values]), model)
    return np.array(list(source.origins(0)))


def test_small_dataset_has_every_position_in_order(tmp_path):
    training = itertools.product([0, 1], [0, 32, 64], [0, 32, 64])
    expected = [*training, *itertools.product([2], [0, 64], [0, 64])]
    np.testing.assert_array_equal(origins(tmp_path, 128, 3)[:, [1, 3, 4]], expected)


@pytest.mark.slow
def test_terabyte_has_a_bounded_and_even_sample(tmp_path):
    drawn = origins(tmp_path, 50_000, 400)
    training = drawn[drawn[:, 6] != VALIDATION]
    assert 0.98 * MAX_POSITIONS < len(np.unique(training, axis=0)) == len(training) < 1.02 * MAX_POSITIONS
    np.testing.assert_allclose(training[:, [1, 3, 4]].mean(0), [198, 25_000, 25_000], rtol=0.02)
    assert 0.98 * MAX_POSITIONS < len(drawn) - len(training) < 1.02 * MAX_POSITIONS
