"""Patches of every task: several factors in one store, lateral gaps, and image pairs."""

import numpy as np
import pytest
import torch
from helpers import INTENSITY, write_pairs, write_volume
from noise_volumes import assert_close, noise, settings, stored

from emdiffuse.config import Model
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.origins import ORIGIN_COLUMNS, TRAINING, PatchOrigin
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import Array
from emdiffuse.stores.pairs import finish_pairs, open_pairs
from emdiffuse.training.feed import read_batch
from pretraining.examples.cubes import cut_cubes

PATCHES = {"size": 32, "overlap": 0.5, "validation": 0.25}


def model(task, **more):
    return Model.model_validate({"task": task, "datasets": ["a"], "patches": PATCHES} | more)


def unit(values):
    return (values.astype(np.float32) - INTENSITY["low"]) / (INTENSITY["high"] - INTENSITY["low"]) * 2 - 1


def table(store):
    rows = Array(store / "origin")[:, :]
    return {name: rows[:, i] for i, name in enumerate(ORIGIN_COLUMNS)}


def test_fixed_patches_of_every_factor_and_axis_are_the_slices_at_their_origin(tmp_path):
    values = noise(34, 16, 16)
    several = settings(factor=[4, 2], patches={"axes": ["z", "y", "x"], "limit": 14})
    cut_patches([stored(tmp_path, values)], several, tmp_path / "p.zarr")
    patches = PatchStore(tmp_path / "p.zarr")
    origins = [PatchOrigin(*row) for row in patches.origins.tolist()]
    assert patches.facts.factors == (2, 4) and {origin.axis for origin in origins} == {0, 1, 2}

    for row, (_, axis, z, y, x, factor, *_) in enumerate(origins):
        stack = np.moveaxis(values[z:, y:, x:], axis, 0)[: 3 * factor + 1, :16, :16]
        batch, target = read_batch(patches, row)
        assert_close(batch.condition[0], stack[::factor], 1e-3)
        assert_close(target[0, : factor - 1], stack[factor + 1 : 2 * factor], 1e-3)
        assert_close(batch.positions[0, : factor - 1], np.arange(1, factor) / factor)
        assert target[0, factor - 1 :].isnan().all() and batch.factor == factor


@pytest.mark.slow
@pytest.mark.parametrize(("factor", "thickness"), [(6, 1.0), (6, 0.5), (4, 0.6), (5, 1.0), (5, 0.1)])
def test_thick_slice_is_the_centred_mean_of_its_slab(tmp_path, factor, thickness, monkeypatch):
    """In a volume whose values are z, a slice's value is the position of its centre."""
    monkeypatch.setattr("emdiffuse.patches.origins.MIN_PATCH_STD", 0.0)
    monkeypatch.setattr("emdiffuse.patches.origins.MAX_PADDING_FRACTION", 1.0)
    depth = np.arange(80, dtype=np.float32)
    ramp = np.broadcast_to(depth[:, None, None], (80, 64, 64)) + np.eye(64, dtype=np.float32)
    volume = write_volume(tmp_path / "a.ome.zarr", ramp.astype(np.float32), (10, 10, 10))
    keys = {"patches": PATCHES, "factor": factor, "thickness": thickness}
    cut_patches([volume], model("vemdiffuse-i", **keys), tmp_path / "p.zarr")
    patches, origins = PatchStore(tmp_path / "p.zarr"), table(tmp_path / "p.zarr")
    span = (INTENSITY["high"] - INTENSITY["low"]) / 2
    window = max(factor * thickness, 1)
    ends = {int(end): row for row, end in enumerate(origins["end"])}
    assert set(ends) == ({0, 1} if window > 1 else {0})
    for end, row in ends.items():
        batch, target = read_batch(patches, row)
        z = (torch.cat([batch.condition[0], target[0]])[:, 0, 9] + 1) * span + INTENSITY["low"]
        real, slices = z[:4].numpy() - origins["z"][row], z[4:].numpy() - origins["z"][row]
        whole, part = int(window), window - int(window)
        mean = (sum(range(whole)) + part * whole) / window  # of the voxels 0, 1, ... with their weights
        np.testing.assert_allclose(real[end:], np.arange(end, 4) * factor + mean, atol=0.05)
        assert not end or real[0] == real[1]
        positions = patches.positions[row]
        present = np.isfinite(positions)
        assert np.isfinite(slices[present]).all() and np.isnan(slices[~present]).all()
        centre = factor + (window - 1) / 2
        np.testing.assert_allclose((slices[present] - centre) / factor, positions[present], atol=0.02)
        spacing = np.diff(slices[present])
        np.testing.assert_allclose(spacing, 1, atol=0.1)
        assert (positions[present].min() < 0) == bool(end) and positions[present].max() <= 1
        assert len(slices[present]) >= (factor if window > 1 else factor - 1)
        assert batch.thickness[0] == pytest.approx(thickness if window > 1 else 0)


@pytest.mark.slow
def test_small_volumes_are_used_whole_with_the_factors_that_fit(specimen, tmp_path):
    deep = np.concatenate([specimen, specimen[:39]])[:, :64, :64]
    large = write_volume(tmp_path / "a.ome.zarr", deep, (10, 10, 10))
    small = write_volume(tmp_path / "b.ome.zarr", specimen[:20, :64, :64], (10, 10, 10))
    keys = {
        "datasets": ["a", "b"],
        "factor": [2, 6, 8],
        "patches": PATCHES | {"validation_datasets": ["a"], "limit": 200},
    }
    cut_patches([large, small], model("vemdiffuse-i", **keys), tmp_path / "p.zarr")
    origins = table(tmp_path / "p.zarr")
    of_small = origins["dataset"] == 1
    assert set(origins["factor"][of_small]) == {2, 6} and set(origins["split"][of_small]) == {TRAINING}
    assert set(origins["factor"]) == {2, 6, 8}
    assert 0.1 < of_small.mean() < 0.4  # a sixteenth of the places
    middling = write_volume(tmp_path / "c.ome.zarr", specimen[:45, :64, :64], (10, 10, 10))
    with pytest.raises(DataError, match=r"c\.ome\.zarr: .*factor 12"):
        cut_patches([middling], model("vemdiffuse-i", factor=[2, 12]), tmp_path / "q.zarr")


@pytest.mark.slow
def test_anisotropic_volume_gives_lateral_gaps(specimen, tmp_path):
    """Depth is y or x; the coarse z axis is interpolated to the lateral pixel size."""
    coarse = specimen[::4][:10]
    volume = write_volume(tmp_path / "a.ome.zarr", coarse, (40, 10, 10))
    cut_patches([volume], model("vemdiffuse-a", factor=4), tmp_path / "p.zarr")
    patches, origins = PatchStore(tmp_path / "p.zarr"), table(tmp_path / "p.zarr")
    assert set(origins["axis"]) == {1, 2}
    for axis in (1, 2):
        row = int(np.flatnonzero(origins["axis"] == axis)[3])
        z, y, x = (int(origins[n][row]) for n in "zyx")
        # row 8 of the stretched axis is slice z + 2; row 6 is half way between z + 1 and z + 2
        place = [slice(y, y + 32), slice(x, x + 32)]
        place[axis - 1] = slice(place[axis - 1].start, place[axis - 1].start + 13, 4)
        real = unit(coarse[(slice(z, z + 10), *place)])
        condition = patches.read(np.array([row]))[0][0]
        np.testing.assert_allclose(condition[:, 8], np.moveaxis(real[2], axis - 1, 0), atol=2e-3)
        np.testing.assert_allclose(
            condition[:, 6], np.moveaxis((real[1] + real[2]) / 2, axis - 1, 0), atol=2e-3
        )
    y_end = origins["y"] + np.where(origins["axis"] == 1, 13, 32)
    training = origins["split"] == TRAINING
    assert y_end[training].max() + 4 <= origins["y"][~training].min()


@pytest.mark.slow
def test_volume_thinner_than_a_patch_is_mirrored(specimen, tmp_path):
    volume = write_volume(tmp_path / "a.ome.zarr", specimen[:24:6, :96, :96], (60, 10, 10))
    cut_patches([volume], model("vemdiffuse-a", factor=2), tmp_path / "p.zarr")
    condition, _ = PatchStore(tmp_path / "p.zarr").read(np.array([0]))
    assert np.isfinite(condition).all() and condition.shape[2:] == (32, 32)


def test_one_field_is_split_by_region_and_masked_patches_are_left_out(specimen, tmp_path):
    image = specimen[0, :110, :70]
    store = write_pairs(tmp_path / "a.ome.zarr", [(image, image)])
    mask = np.ones((1, *image.shape), np.uint8)
    mask[:, :, :20] = 0
    mask[0, 40, 62] = 0
    write_volume(store / "0000" / "mask", mask, (5, 5, 5))
    cut_patches([store], model("emdiffuse-n"), tmp_path / "p.zarr")
    origins = table(tmp_path / "p.zarr")
    training = origins["split"] == TRAINING
    assert origins["x"].min() == 20 and len(origins["x"]) > 2  # the grid begins where the mask does
    for y, x in zip(origins["y"], origins["x"], strict=True):
        assert mask[0, y : y + 32, x : x + 32].all()
    assert (origins["y"][training] + 32).max() + 16 <= origins["y"][~training].min()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["vemdiffuse-i", "vemdiffuse-a", "pairs"])
def test_no_patch_reaches_into_padding(specimen, tmp_path, kind):
    values, path = specimen[: 24 if kind == "vemdiffuse-i" else 4, :96, :80].copy(), tmp_path / "a.ome.zarr"
    values[:, :, :10] = 0
    if kind == "pairs":
        write_pairs(path, [(image, image) for image in values[:2]])
    else:
        write_volume(path, values, (20 if kind == "vemdiffuse-a" else 10, 10, 10))
    chosen = model(kind, factor=2) if kind.startswith("v") else model("emdiffuse-n")
    cut_patches([path], chosen, tmp_path / "p.zarr")
    assert 10 <= table(tmp_path / "p.zarr")["x"].min() <= 16
    if kind == "vemdiffuse-i":
        (block,) = cut_cubes(GapSource(path, chosen))
        np.testing.assert_allclose(block, unit(values[: len(block), :, 10:]), atol=2e-3)


def test_data_that_does_not_suit_the_task_is_refused(specimen, tmp_path):
    image = specimen[0, :32, :32]
    store = write_pairs(tmp_path / "a.ome.zarr", [(image, image)])
    volume = write_volume(tmp_path / "v.ome.zarr", specimen[:2, :32, :32], (10, 10, 10))
    with pytest.raises(DataError, match=r"a\.ome\.zarr: .*scale 1"):
        cut_patches([store], model("emdiffuse-r"), tmp_path / "p.zarr")
    with pytest.raises(DataError, match=r"v\.ome\.zarr: .*pairs"):
        cut_patches([volume], model("emdiffuse-r"), tmp_path / "p.zarr")
    pairs = open_pairs(store)
    excluded = (pairs.fields[0].model_copy(update={"excluded": "blurred"}),)
    finish_pairs(store, pairs.facts.model_copy(update={"fields": excluded}))
    with pytest.raises(DataError, match=r"a\.ome\.zarr: .*excluded"):
        cut_patches([store], model("emdiffuse-n"), tmp_path / "p.zarr")
    assert not (tmp_path / "p.zarr").exists()
