"""The flicker of a part of a wide slice is measured, removed and put back."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import simulated
import tifffile
from made_up_plans import plan_for

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.decision.steps import FillGaps
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.restoration.corrections.flicker import read_without_flicker
from emdiffuse.restoration.corrections.local_flicker import local_flicker
from emdiffuse.stores.intensity import to_network_units
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import open_volume

ROWS, WIDTH = 32, 1024
FIRST_CELL = (slice(0, ROWS), slice(0, 128))
LAST_CELL = (slice(0, ROWS), slice(WIDTH - 128, WIDTH))


def strip():
    """Return seven slices that show the same tissue in every cell, each with its own noise."""
    cell = np.pad(simulated.tissue()[30, :ROWS, :128], ((0, 0), (0, 128)), "symmetric")
    return simulated.with_noise(np.tile(cell, (7, 1, WIDTH // 256)), 2).astype(np.float32)


def stored(values, folder):
    tifffile.imwrite(folder / "a.tif", values, photometric="minisblack")
    acquire(folder / "a.tif", (30, 10, 10), folder / "a.ome.zarr", "a", thickness=1)
    return open_volume(folder / "a.ome.zarr")


def in_network_units(volume, z, box):
    return to_network_units(volume.array[(slice(z, z + 1), *box)], volume.intensity.at([z]))[0]


def test_values_are_interpolated_between_the_centres_of_cells():
    grid = CellGrid((slice(10, 522), slice(0, 900)))
    assert grid.shape == (2, 4)
    values = np.float32([[0, 1, 2, 3], [10, 11, 12, 13]])
    rows, columns = np.array([10, 137.5, 201.5, 521]), np.array([0, 255.5, 639.5, 736.5, 899])
    expected = np.add.outer([0, 0, 2.5, 10], [0, 0.5, 2, 2.5, 3])
    assert grid.interpolate(values, grid.whole, rows, columns) == pytest.approx(expected)
    part = (slice(0, 2), slice(2, 4))
    assert grid.interpolate(values[part], part, rows, columns[2:]) == pytest.approx(expected[:, 2:])


def test_boxes_of_equal_size_each_get_their_own_flicker(tmp_path):
    values = strip()
    values[3, :, :256] -= 20
    values[3, :, -256:] += 20
    volume = stored(values, tmp_path)
    volume = replace(volume, record=cell_statistics(volume))  # which all tiles of a worker share

    def correction(box):
        flicker = local_flicker(SimpleNamespace(by_cell=True), volume, 3, box)
        return flicker.correction(in_network_units(volume, 3, box), *(np.r_[side] for side in box)).mean()

    assert correction(FIRST_CELL) > 0
    assert correction(LAST_CELL) == pytest.approx(-correction(FIRST_CELL), rel=0.3)


def test_flicker_of_one_tile_is_removed_and_can_be_put_back(tmp_path):
    values = strip()
    values[3, :, -256:] = 0.85 * values[3, :, -256:] + 45
    volume = stored(values, tmp_path)
    pixels = [np.r_[side] for side in LAST_CELL]
    measured, neighbour = (in_network_units(volume, z, LAST_CELL) for z in (3, 2))

    flicker = local_flicker(SimpleNamespace(by_cell=True), volume, 3, LAST_CELL)
    corrected = measured + flicker.correction(measured, *pixels)
    assert (corrected - neighbour).std() < 0.8 * (measured - neighbour).std()
    assert abs((corrected - neighbour).mean()) < 0.2 * abs((measured - neighbour).mean())
    factor, offset = flicker.inverse(*pixels)
    assert corrected + factor * corrected + offset == pytest.approx(measured, abs=1e-5)
    assert local_flicker(SimpleNamespace(by_cell=False), volume, 3, LAST_CELL) is None

    # In the result, the strength says how much of the jump in brightness is removed.
    def jump(strength):
        plan = plan_for(volume, filling=FillGaps(removed_flicker=strength), by_cell=True, trust=0.0)
        before, flickering = (read_without_flicker(plan, volume, z, LAST_CELL) for z in (2, 3))
        return (flickering - before).mean()

    assert abs(jump(1)) < 0.2 * jump(0) and jump(0.5) == pytest.approx(jump(0) / 2, rel=0.25)
