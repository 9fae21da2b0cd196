"""Windows for statistics lie in the tissue."""

import numpy as np
import pytest
from awkward import DEPTH, KINDS, awkward
from simulated import with_noise

from emdiffuse.core.boxes import central_box
from emdiffuse.imaging import sampling
from emdiffuse.imaging.sampling import central_windows, tissue_windows
from emdiffuse.imaging.voxels import LazyVoxels


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize(("noise", "grain"), [(8, 0), (6, 0.7)])
@pytest.mark.parametrize("kind", KINDS)
def test_windows_lie_in_the_tissue(kind, noise, grain):
    volume = awkward(kind, noise=noise, grain=grain)
    for choose in (tissue_windows, central_windows):
        windows = choose(volume.values, range(DEPTH), 192, 5)
        assert len(windows) == 5
        assert min(map(volume.share_of_tissue, windows)) > 0.7
        assert min(volume.values[window].size for window in windows) >= 64 * 64
        assert windows[0][0] < DEPTH // 2 and windows[-1][0] >= DEPTH - 3


@pytest.mark.parametrize("noise", [0, 8, 40])
def test_windows_of_an_ordinary_volume_stay_in_place(specimen, noise):
    values = with_noise(specimen[:DEPTH], noise)
    centre = central_box(values.shape[1:], 100)
    assert central_windows(values, range(DEPTH), 100, 3) == [(z, *centre) for z in (0, 5, 11)]


def test_pure_noise_is_measured_in_place_and_a_blank_volume_is_not():
    noise = np.random.default_rng(0).normal(100, 10, (2, 300, 300))
    assert central_windows(noise, [0, 1], 100, 2) == [(z, *central_box((300, 300), 100)) for z in (0, 1)]
    for blank in (np.zeros_like(noise), np.full_like(noise, np.nan)):
        assert not tissue_windows(blank, [0, 1], 100, 2)
    assert not tissue_windows(noise, [], 100, 2) and not central_windows(noise, [], 100, 2)


@pytest.mark.parametrize("shape", [(1, 1), (3, 500), (31, 33), (64, 40)])
def test_a_small_image_is_one_window(shape):
    values = np.random.default_rng(0).normal(100, 10, (1, *shape))
    assert tissue_windows(values, [0], 512, 3) == [(0, *central_box(shape, 512))]


def test_windows_avoid_the_data_bar(specimen):
    assert all(y.stop <= 120 for _, y, _ in tissue_windows(specimen, [0, 1], 100, 4, np.s_[0:120, 0:184]))


def test_large_slices_are_surveyed_only_where_needed_and_in_bands(specimen, monkeypatch):
    monkeypatch.setattr(sampling, "MAX_READ_PIXELS", 2**19)
    tissue, sizes = np.tile(specimen[:1], (1, 13, 13)), []

    def read(box):
        sizes.append(tissue[box].size)
        return tissue[box]

    lazy = LazyVoxels(tissue.shape, tissue.dtype, read)
    assert central_windows(lazy, [0], 256, 1) and sum(sizes) <= 256 * 256
    tissue[:, 400:] = tissue[:, :, :2000] = 0
    ((_, y, x),) = central_windows(lazy, [0], 256, 1)
    assert y.stop <= 400 and x.start >= 2000 and max(sizes) <= 2**19
