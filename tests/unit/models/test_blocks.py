"""A block of slices is made isotropic in memory."""

from fractions import Fraction

import numpy as np

from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.models.blocks import restore_block


def test_block_keeps_its_real_slices_and_fills_each_gap_from_padded_ones(small_model, monkeypatch):
    batches = []

    def mean(process, network, batch):
        batches.append(batch)
        return 100 + batch.condition[:, 1:2].expand(batch.shape)

    monkeypatch.setattr(NativeProcess, "mean", mean)
    slices = np.arange(45, dtype=np.float32).reshape(3, 3, 5)
    block = restore_block(small_model, slices, SliceGrid(3, Fraction(2), offsets=(0, 1, 4)))
    np.testing.assert_array_equal(block, [*slices[:2], 100 + slices[1], 100 + slices[1], slices[2]])
    assert [(batch.shape, batch.factor, batch.thickness) for batch in batches] == [((1, 2, 4, 8), 3, 0)]
    restore_block(small_model, slices, SliceGrid(3, Fraction(4), thickness=Fraction(1, 2)))
    assert batches[-1].thickness == 0.5
