"""The weight of the restored voxels falls from a tissue mask outwards, in every direction."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch

from emdiffuse.restoration.corrections import tissue_border
from emdiffuse.restoration.corrections.fades import pixel_weights
from emdiffuse.restoration.corrections.tissue_border import TissueBorder
from emdiffuse.stores.tissue import TissueMask

CELLS = np.zeros((20, 30, 30), bool)
CELLS[10, :, :10] = True
MASK = TissueMask(CELLS, cell=(1, 4, 4), made=None)


def plan(kind="volume", neighbours=False, factor=1.2, scale=1):
    facts, denoising = SimpleNamespace(kind=kind), SimpleNamespace(neighbours=neighbours)
    return SimpleNamespace(facts=facts, denoising=denoising, factor=factor, scale=scale)


@pytest.mark.parametrize(
    ("keys", "fades"),
    [({}, True), ({"kind": "images"}, False), ({"kind": "images", "neighbours": True}, True)],
)
def test_only_separate_images_do_not_fade_along_z(keys, fades):
    assert (tissue_border.fading_gap_count(plan(**keys)) > 0) == fades


def test_weight_is_whole_beside_the_tissue_and_falls_with_the_distance():
    border = TissueBorder(plan(), MASK, np.s_[0:120, 0:120])
    along_x = border.weights([9, 10])[5]
    assert (along_x[:11] == 1).all() and (np.diff(along_x) <= 0).all() and 0 < along_x[11] < 1
    assert along_x[-1] == 0
    along_z = [border.weights([z, z + 1])[5, 0] for z in range(3, 17)]
    assert along_z == pytest.approx(along_z[::-1]) and along_z[0] == 0
    assert 0 < along_z[4] < along_z[5] < along_z[6] == 1  # the last is the gap that ends at the tissue
    turned = TissueBorder(plan(), TissueMask(CELLS.mT, MASK.cell, None), np.s_[0:120, 0:120])
    assert np.array_equal(turned.weights([9, 10]).T, border.weights([9, 10]))


def test_box_has_the_weights_of_the_whole_field():
    def weights(box):
        return pixel_weights(TissueBorder(plan(scale=2), MASK, box), [10], torch.device("cpu"))

    box = np.s_[75:96, 101:120]
    assert weights(box).equal(weights(np.s_[0:240, 0:240])[box]) and weights(box).any()


def test_every_tile_with_some_weight_is_near_the_tissue_and_distant_ones_are_not():
    def is_near(z, box):
        return tissue_border.is_near_tissue(plan(), MASK, [z, z + 1], box)

    for z in range(19):
        weights = TissueBorder(plan(), MASK, np.s_[0:120, 0:120]).weights([z, z + 1])
        assert all(is_near(z, np.s_[0:4, 4 * x : 4 * x + 4]) for x in np.flatnonzero(weights[0]))
    assert not is_near(0, np.s_[0:16, 0:16]) and not is_near(9, np.s_[0:16, 100:116])


def test_enlarged_part_of_the_input_equals_that_of_the_whole_and_has_no_nan():
    values = np.random.default_rng(0).random((2, 20, 20), np.float32)
    values[1, 9, 9] = np.nan
    intensity = SimpleNamespace(at=lambda z: SimpleNamespace(low=2, high=8))
    volume = SimpleNamespace(array=values, intensity=intensity)
    assert tissue_border.read_enlarged_input(plan(), volume, 1, np.s_[9:10, 9:10]) == 5
    whole, part = (
        tissue_border.read_enlarged_input(plan(scale=2), volume, 1, box)
        for box in (np.s_[0:40, 0:40], np.s_[13:21, 10:19])
    )
    assert part == pytest.approx(whole[13:21, 10:19], abs=1e-5)
