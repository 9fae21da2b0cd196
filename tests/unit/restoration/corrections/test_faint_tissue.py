"""Very faint tissue beside a bright edge is stretched for the network, and nothing else is."""

import numpy as np
import pytest
import torch

import emdiffuse
from emdiffuse.restoration.corrections.faint_tissue import faint_exposure


def with_contrast(values, contrast):
    return np.float32(contrast * (values - values.mean()) / values.std())


@torch.inference_mode()
def test_only_faint_tissue_is_stretched(specimen):
    tissue = np.float32(specimen[:8:2, :96, :128])
    faint = with_contrast(tissue, 0.02) - 0.9
    faint[..., :24] = 1
    stretched = faint_exposure(torch.from_numpy(faint)).stretch(torch.from_numpy(faint), 4)
    assert 0.2 < stretched[..., 48:].std() < 0.5 and (stretched[..., :12] == 1).all()
    resin = np.random.default_rng(0).normal(size=tissue.shape)
    for other in (with_contrast(resin, 0.02), with_contrast(tissue + 10 * resin, 0.4), 0 * tissue):
        assert faint_exposure(torch.from_numpy(other)) is None


@pytest.mark.slow
def test_faint_tissue_gets_no_checkerboard_and_beats_interpolation(real_medulla):
    truth = 15000 + with_contrast(np.float32(real_medulla[:13, :96, :128]), 500)
    truth[..., :24] = np.random.default_rng(0).normal(64000, 250, (13, 96, 24))
    restored = emdiffuse.restore(np.uint16(truth[::4]), instrument="fib-sem", factor=4, align=False)
    measured, wanted, middles = (each[..., 40:] for each in (truth[::4], truth[2::4], restored[2::4]))
    phases = [middles[:, row::2, column::2].mean() for row in (0, 1) for column in (0, 1)]
    assert np.ptp(phases) < 0.03 * 500
    assert np.mean((middles - wanted) ** 2) < np.mean(((measured[1:] + measured[:-1]) / 2 - wanted) ** 2)
