"""Slices that integrate over several output slices: kept, placed, and reproduced by the restoration."""

from fractions import Fraction

import numpy as np
import pytest
import torch
from helpers import write_volume
from restoring import content, image_model, run, settings

from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.restoration.corrections.consistency import smooth_profile
from emdiffuse.restoration.corrections.reach import contributing_thick_slices
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import open_volume

FACTOR = 4


@pytest.fixture(autouse=True)
def _one_thread():
    torch.set_num_threads(1)


@pytest.fixture(scope="module")
def thick(specimen, tmp_path_factory):
    """Six slices, each the mean of four."""
    folder = tmp_path_factory.mktemp("thick")
    volume = write_volume(folder / "a.ome.zarr", specimen[:25, :70, :64], (10, 10, 10), missing=[21])
    keep_every(volume, FACTOR, folder / "thick.ome.zarr", "thick", thickness=1.0)
    return folder / "thick.ome.zarr"


def test_thick_slice_is_the_mean_of_its_slab(thick, specimen, tmp_path):
    kept, facts = open_volume(thick).array[:, :, :], open_volume(thick).facts
    whole = specimen[:24, :70, :64].astype(float)
    np.testing.assert_array_equal(kept, np.rint(whole.reshape(6, 4, 70, 64).mean(1)))
    assert facts.thickness == 1.0 and facts.missing == (5,)  # slice 21 is part of the last
    volume = write_volume(tmp_path / "a.ome.zarr", specimen[:25, :70, :64], (10, 10, 10))
    keep_every(volume, 5, tmp_path / "part.ome.zarr", "part", thickness=0.5)
    part = open_volume(tmp_path / "part.ome.zarr").array[:, :, :]
    assert len(part) == 5
    mean = np.tensordot([0.4, 0.4, 0.2], specimen[5:8, :70, :64].astype(float), 1)
    assert np.abs(part[1] - mean).max() <= 0.5 + 1e-6
    keep_every(volume, 5, tmp_path / "thin.ome.zarr", "thin", thickness=0.1)
    assert open_volume(tmp_path / "thin.ome.zarr").facts.thickness == 0.0


@pytest.fixture(scope="module")
def reference(thick, small_model, tmp_path_factory):
    return run(thick, small_model, tmp_path_factory.mktemp("reference"))


def restored(plan, name="restored"):
    return Array(plan.restored / name / "0")[:, :, :]


def averages(values):
    return values.astype(float).reshape(-1, FACTOR, *values.shape[1:]).mean(1)


def test_restored_slab_averages_to_its_thick_slice(thick, reference):
    values, real = restored(reference), open_volume(thick).array[:, :, :]
    assert values.shape == (24, 70, 64) and reference.sampler.consistent
    inside = (values[:20] > 0) & (values[:20] < 255)  # what was clipped to 8 bits is lost
    whole = inside.reshape(5, FACTOR, 70, 64).all(1)
    assert np.abs(averages(values)[:5] - real[:5])[whole].max() <= 0.6  # rounded to grey levels
    assert np.abs(averages(values)[5] - real[5]).max() > 2  # of a missing slice nothing is asked
    assert (restored(reference, "uncertainty") > 0).mean() > 0.99


@pytest.mark.slow
def test_network_output_is_kept_without_consistency(thick, small_model, reference, tmp_path):
    plan = run(thick, small_model, tmp_path, consistent=False)
    free, held = restored(plan).astype(float), restored(reference).astype(float)
    assert np.abs(averages(free)[:5] - averages(held)[:5]).max() > 2
    changes = (held - free)[:20].reshape(5, FACTOR, 70, 64)
    inside = ((held > 0) & (held < 255) & (free > 0) & (free < 255))[:20].reshape(changes.shape).all(1)
    across = (changes[1:, 0] - changes[:-1, -1])[inside[1:] & inside[:-1]]
    within = (changes[:, 1] - changes[:, 0])[inside]
    assert across.std() < 1.5 * within.std(), "the correction has no step at the border of a section"


GRIDS = {
    "whole factor": SliceGrid(9, Fraction(8), thickness=Fraction(1)),
    "fractional factor": SliceGrid(9, Fraction(23, 5), thickness=Fraction(1)),
    "space between the slices": SliceGrid(9, Fraction(15, 2), thickness=Fraction(3, 5)),
    "uneven positions": SliceGrid(
        9, Fraction(6), thickness=Fraction(1), offsets=(0, 4.3, 11, 16.5, 25, 29.8, 36, 43.1, 48)
    ),
}


@pytest.mark.parametrize("grid", GRIDS.values(), ids=GRIDS)
def test_correction_keeps_the_averages_without_steps(grid):
    shares = np.zeros((grid.slices, grid.length))
    for z, row in enumerate(shares):
        first, profile = smooth_profile(grid, z)
        row[first : first + len(profile)] = profile
    for z in range(grid.slices):
        first, weights = grid.integration_weights(z)
        np.testing.assert_allclose(shares[:, first:][:, : len(weights)] @ weights, np.eye(9)[z], atol=0.01)
    assert np.abs(np.diff(shares)).max() < 3 / grid.window
    np.testing.assert_allclose(shares.sum(0), 1, err_msg="an offset of all slices is added evenly")
    for z in range(grid.length):
        assert set(np.flatnonzero(shares[:, z])) <= set(contributing_thick_slices(grid, slice(z, z + 1)))


@pytest.mark.slow
@pytest.mark.parametrize("block, workers", [((1, 1, 1), 1), ((2, 2, 1), 3)])
def test_result_is_independent_of_blocks_and_workers(thick, small_model, reference, tmp_path, block, workers):
    plan = run(thick, small_model, tmp_path, block=block, workers=workers)
    difference = restored(plan).astype(float) - restored(reference)
    assert np.abs(difference).max() <= 1 and (difference != 0).mean() < 1e-3
    if block == (2, 2, 1):
        assert content(plan.restored) == content(reference.restored)


def test_consistency_applies_only_to_thick_slices(dataset, small_model, tmp_path):
    with pytest.raises(DataError, match=r"`sampler\.consistent`"):
        make_plan(dataset, image_model(tmp_path / "n"), settings(consistent=True), tmp_path / "plan.json")
    assert make_plan(dataset, small_model, settings(), tmp_path / "plan.json").sampler.consistent is False
