"""Margins and their stand-ins are found near the edges alone, and equal those of a search of all pixels."""

from dataclasses import replace

import numpy as np
import pytest
from made_up_plans import DENOISING, plan_for, tissue, volume_of

from emdiffuse.restoration.corrections.margins import EDGE_TOLERANCE, common_margin_mask, substitution_weights
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.transforms import SliceTransforms, unpack_transforms

SIZE = (150, 200)


@pytest.mark.parametrize("seed", range(6))
def test_margin_is_that_of_all_pixels(seed):
    rng = np.random.default_rng(seed)
    matrix = np.eye(3)
    matrix[:2] += rng.normal(0, [0.03, 0.03, 15], (2, 3))
    bends = rng.normal(0, 2 * (seed % 2), (1, 2, 4, 5)).astype(np.float32)
    transforms = SliceTransforms(SIZE, matrix[None], bends, (0,))
    step = GridStep(shape=(1, *SIZE), alignment=transforms.packed())
    placement = Placement(raw=VoxelGrid(shape=step.shape), steps=[step])
    volume = replace(volume_of(tissue(*step.shape), placement=placement), annotations=object())
    box = tuple(slice(rng.integers(2) * 40, length - rng.integers(2) * 40) for length in SIZE)
    origins = unpack_transforms(step.alignment, step.shape).origins(0, np.r_[box[0]], np.r_[box[1]])
    last = np.reshape(SIZE, (2, 1, 1)) - 1
    expected = ((origins < -EDGE_TOLERANCE) | (origins > last + EDGE_TOLERANCE)).any(0)
    np.testing.assert_array_equal(
        common_margin_mask(plan_for(volume, **DENOISING), volume, [0], box), expected
    )


def test_nearest_slices_stand_in_only_where_some_show_the_pixel():
    masks = np.array([[0, 1, 0, 1], [0, 1, 1, 1], [0, 1, 0, 0], [0, 1, 0, 0]], bool)[:, None]
    pixels, patterns, weights = substitution_weights([4, 5, 6, 7], masks)
    assert pixels.tolist() == [2, 3]
    filled = np.einsum("tfp,f->pt", weights[:, :, patterns], [10, 20, 40, 80])
    assert filled.tolist() == [[10, 25, 40, 80], [40, 40, 40, 80]]
    assert substitution_weights([4, 5, 6, 7], masks[..., :2]) == []
