"""The noise of tiles is the Box-Muller transform of NumPy's Philox generator, on any device."""

import numpy as np
import pytest
import torch

from emdiffuse.restoration.inputs.noise import device_noise, noise_field, tile_noise


def test_cell_is_the_box_muller_transform_of_the_words_of_its_counter():
    counter = np.array([0, 2**31 - 4, (2**31 + 2) * 2**32 + 2**31 - 1, 3 * 2**32 + 5], np.uint64)
    first, second = np.random.Philox(key=7, counter=counter).random_raw(2048).view("<u4").reshape(2, -1)
    points = np.sqrt(-2 * np.log((np.float32(first) + 1).astype(float) / 2**32)) * np.exp(
        2j * np.pi * second / 2**32
    )
    field = noise_field(7, 3, 5, (-4, 128, -64), (1, 64, 64))
    np.testing.assert_allclose(field.ravel(), np.r_[points.real, points.imag], atol=2e-6)


@pytest.mark.parametrize(("seed", "sample"), [(7, 3), (2**70 + 2**63 + 7, 2**31 + 3)])
def test_device_draws_the_same_bits_for_tiles_that_span_several_cells(seed, sample):
    origins, shape = [(3, 61, -10), (-2, -70, 190)], (2, 5, 70)
    expected = tile_noise(seed, origins, shape, torch.device("cpu"))(sample, 9)
    assert torch.equal(device_noise(seed, sample, 9, origins, shape, "cpu"), expected)
