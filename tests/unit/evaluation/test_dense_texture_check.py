"""The search for dense texture and the measurement of its loss, with a known bound on the noise."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from numpy.testing import assert_allclose

from emdiffuse.evaluation.checks import dense_texture
from emdiffuse.evaluation.checks.dense_texture import TextureTest
from emdiffuse.restoration.corrections.texture import NoiseBound, band_powers
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.volume import Volume

VOLUME = Volume(
    Path("a"), np.zeros((3, 112, 208)), (1, 1, 1), VolumeMetadata(intensity={"low": 0, "high": 200})
)
WINDOW = ProbeWindow(1, slice(0, 32), slice(0, 48))
CELL = np.random.default_rng(0).normal(0, 0.2, (16, 16)).astype(np.float32)
POWERS = band_powers(torch.from_numpy(CELL)).numpy()[:4, 0, 0]
TEXTURE = 100 * np.tile(CELL, (2, 3))


def with_noise(fractions):
    """Return a test in which the noise is at most these fractions of the power of `TEXTURE` in each band."""
    test = TextureTest(VOLUME)
    bound = None if fractions is None else NoiseBound(np.zeros(4, np.float32), np.float32(fractions) * POWERS)
    test.bounds = SimpleNamespace(around=lambda *_: bound)
    return test


def keeping(fraction):
    return WINDOW, 100 + TEXTURE, 100 + fraction * TEXTURE


def test_loss_is_the_removed_power_beyond_the_noise_in_the_fine_bands():
    loss = with_noise([0.01, 0.1, 0.8, 1.5]).worst_loss([keeping(0.6), keeping(0.3), keeping(1)])
    first, second = 0.4 * POWERS[1], 0.6 * POWERS[2]
    assert loss.fraction == pytest.approx(0.6 * first / (0.9 * first + 0.2 * second), rel=1e-4)


@pytest.mark.parametrize(
    ("noise", "kept", "lost"),
    [
        ([0.01, 0.51, 0.6, 0.6], 0, None),
        ([0.6, 0.6, 0.6, 0.49], -0.5, 1),
        ([0.1] * 4, 0.95, None),
        (None, 0, None),
    ],
)
def test_loss_counts_only_where_the_power_is_twice_that_of_the_noise(noise, kept, lost):
    loss = with_noise(noise).worst_loss([keeping(kept)])
    assert (loss and loss.fraction) == lost


def test_loss_is_located_in_a_window_that_ends_within_a_cell():
    scan = 100 + 100 * np.tile(CELL, (6, 9))[:90, :140]
    restored = scan.copy()
    restored[32:48, 80:96] = 100
    assert with_noise([0.01] * 4).worst_loss([(WINDOW, scan, restored)]).centre == (40, 88)


def test_texture_beyond_the_noise_is_put_back_into_a_window_of_any_size():
    scan = 100 + TEXTURE[:30, :45]
    flat = np.full(scan.shape, 100.0)
    restored = with_noise([1e-4] * 4).restore_texture_from_context(WINDOW, scan, flat)
    assert restored.shape == scan.shape and np.std(restored - scan) < 0.7 * scan.std()
    assert with_noise([9] * 4).restore_texture_from_context(WINDOW, scan, flat) is flat


def test_window_is_mirrored_to_whole_cells():
    image = np.arange(17 * 30.0).reshape(17, 30)
    padded = TextureTest(VOLUME)._to_network_units(WINDOW, image)
    assert padded.shape == (32, 32)
    assert_allclose(padded[17, 29:], image[16, [29, 29, 28]] / 100 - 1, rtol=1e-5)


@pytest.fixture
def search(monkeypatch):
    """A test in blocks of 6 x 6 cells, whose noise has the power 3 in all slices but the last."""
    monkeypatch.setattr(dense_texture, "BLOCK_SIZE", 96)
    powers = torch.full((3, 5, 7, 13), 3.0)
    powers[:, 4] = 1.5
    powers[0, 2, 1:4, 8:11] = 15
    powers[1, 1, 2:5, 1:4] = 9
    powers[1, 3, 6:, 12:] = 6.3
    powers[0, 3, 1:4, 1:4] = 6  # no more than twice the noise
    powers[0, 0, 6:, :6] = 90  # too coarse
    powers[1, 2, 3:5, 6:12] = 90  # too thin, as a membrane is
    powers[0, 1, 6:, 6:12] = torch.nan
    powers[0, 1, 6:, 12:] = torch.inf
    bound = NoiseBound(np.full(4, 2, np.float32), np.zeros(4, np.float32))
    test = TextureTest(VOLUME)
    test.bounds = SimpleNamespace(
        around=lambda volume, z, box: bound if z < 2 else None,
        powers=lambda volume, z, y, x: powers[
            z, :, y.start // 16 : y.stop // 16, x.start // 16 : x.stop // 16
        ],
    )
    return test


def test_windows_surround_the_densest_texture_in_order(search):
    expected = [(0, *np.s_[30:50, 142:162]), (1, *np.s_[46:66, 30:50]), (1, *np.s_[92:112, 188:208])]
    assert search.densest_windows([0, 1, 2], side=20, count=9) == expected
    assert search.densest_windows([0, 1, 2], side=20, count=2) == expected[:2]


def test_texture_outside_the_tissue_mask_is_ignored(search):
    mask = SimpleNamespace(contains=lambda box: box == np.s_[1:2, 56:57, 40:41])
    search.volume = replace(VOLUME, tissue_mask=mask)
    assert search.densest_windows([0, 1], side=20, count=9) == [(1, *np.s_[46:66, 30:50])]


def test_blocks_without_a_whole_cell_are_not_searched(search):
    search.volume = replace(VOLUME, facts=VOLUME.facts.but(valid=(0, 111, 0, 208)))
    assert len(search.densest_windows([1], side=20, count=9)) == 1
    search.volume = replace(VOLUME, facts=VOLUME.facts.but(valid=(0, 112, 0, 207)))
    assert len(search.densest_windows([1], side=20, count=9)) == 1


def test_bound_on_the_noise_follows_the_finest_band():
    level = band_powers(torch.from_numpy(CELL))[-1].item()
    test = with_noise(None)
    test.bounds = SimpleNamespace(around=lambda *_: NoiseBound(0.2 * POWERS / level, 0 * POWERS))
    assert test.worst_loss([keeping(0.4)]).fraction == pytest.approx(0.4 / 0.8, rel=1e-4)
