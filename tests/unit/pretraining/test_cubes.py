"""The cubes in which gaps are simulated hold only intact tissue, and need the plug-in."""

import numpy as np
import pytest
from noise_volumes import assert_close, masked, noise, numbered, settings, stored

from emdiffuse.config.registry import PRETRAINING
from emdiffuse.patches.cut import cut_patches
from emdiffuse.patches.gaps import GapSource
from emdiffuse.runtime.errors import ConfigError, DataError
from pretraining.examples import cubes
from pretraining.examples.cubes import cut_cubes


def test_cubes_leave_out_blank_padded_and_masked_tiles(tmp_path, monkeypatch):
    monkeypatch.setattr(cubes, "MAX_BLOCK_SIDE", 20)
    tiles = noise(10, 6, 20, 20)
    tiles[[1, 7]] *= 0.03
    tiles[2, 1, 5, 3] = np.nan  # a speck
    tiles[[4, 6], 1, 5:9, 3:8] = np.nan  # much of one slice, but little of the block
    source = GapSource(stored(tmp_path, np.concatenate(tiles, 2)), settings(), validated=False)
    source.volume = masked(source.volume, np.s_[:, :, np.arange(200) != 185])
    assert_close(np.sort(cut_cubes(source)[:, 0, 0, 0]), np.sort(tiles[[0, 2, 3, 5, 8], 0, 0, 0]), 1e-3)

    monkeypatch.setattr(cubes, "MAX_CUBES", 2)
    assert cut_cubes(source).shape == (2, 6, 20, 20)
    source.volume = masked(source.volume, np.s_[:, :, 20:40])
    with pytest.raises(DataError, match="no block of up to 20 voxels"):
        cut_cubes(source)


def test_cubes_divide_a_volume_evenly_and_the_largest_are_kept(tmp_path, monkeypatch):
    monkeypatch.setattr(cubes, "MAX_BLOCK_SIDE", 30)
    values = noise(2, 20, 40)  # two blocks of 20 columns, of which the first loses its margin
    values[:, :, :2] = np.nan
    source = GapSource(stored(tmp_path, values), settings(), validated=False)
    assert_close(cut_cubes(source), values[None, :, :, 20:], 1e-3)


def test_cubes_are_equal_and_free_of_margins_and_missing_slices(tmp_path, monkeypatch):
    monkeypatch.setattr(cubes, "MAX_BLOCK_SIDE", 40)
    values = numbered((90, 40, 40))
    values[:, :, :12] = np.nan
    source = GapSource(stored(tmp_path, values, missing=(31,)), settings(factor=3), validated=False)
    blocks = cut_cubes(source)
    assert blocks.shape == (2, 30, 40, 28)
    assert sorted(round(100 * float(block[0].mean())) for block in blocks) == [0, 60]


def test_cubes_are_refused_without_the_plugin(tmp_path, monkeypatch):
    monkeypatch.setattr(PRETRAINING, "is_available", lambda name: False)
    model = settings(factor=2, examples={"simulated": {"a": 1}})
    with pytest.raises(ConfigError, match="`examples` needs a plug-in"):
        cut_patches([stored(tmp_path, noise(20, 16, 16))], model, tmp_path / "p.zarr")
    assert not (tmp_path / "p.zarr").exists()
