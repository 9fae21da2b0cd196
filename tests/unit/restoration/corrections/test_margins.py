"""Margins and their stand-ins are found near the edges alone, and equal those of a search of all pixels."""

import numpy as np
import pytest

from emdiffuse.restoration.corrections.margins import EDGE_TOLERANCE, _margin, substitution_weights
from emdiffuse.stores.transforms import SliceTransforms

SIZE = (150, 200)


@pytest.mark.parametrize("seed", range(12))
def test_margin_is_that_of_all_pixels(seed):
    rng = np.random.default_rng(seed)
    matrix = np.eye(3)
    matrix[:2] += rng.normal(0, [0.03, 0.03, 15], (2, 3))
    bends = rng.normal(0, 2 * (seed % 2), (1, 2, 4, 5)).astype(np.float32)
    transforms = SliceTransforms(SIZE, matrix[None], bends, (0,))
    rows, columns = (np.arange(rng.integers(2) * 40, length - rng.integers(2) * 40) for length in SIZE)
    origins = transforms.origins(0, rows, columns)
    last = np.reshape(SIZE, (2, 1, 1)) - 1
    expected = ((origins < -EDGE_TOLERANCE) | (origins > last + EDGE_TOLERANCE)).any(0)
    np.testing.assert_array_equal(_margin(transforms, SIZE, 0, rows, columns), expected)


def test_nearest_slices_stand_in_only_where_some_show_the_pixel():
    masks = np.array([[0, 1, 0, 1], [0, 1, 1, 1], [0, 1, 0, 0], [0, 1, 0, 0]], bool)[:, None]
    pixels, patterns, weights = substitution_weights([4, 5, 6, 7], masks)
    assert pixels.tolist() == [2, 3]
    filled = np.einsum("tfp,f->pt", weights[:, :, patterns], [10, 20, 40, 80])
    assert filled.tolist() == [[10, 25, 40, 80], [40, 40, 40, 80]]
    assert substitution_weights([4, 5, 6, 7], masks[..., :2]) == []
