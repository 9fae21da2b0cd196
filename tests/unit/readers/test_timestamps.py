"""Slices that are named by date and time."""

from datetime import datetime, timedelta
from pathlib import Path

import numpy as np
import pytest

from emdiffuse.readers.names import sort_slices
from emdiffuse.runtime.errors import DataError

NOTATIONS = [
    "Merlin-6257_%y-%m-%d_%H%M%S_0-0-0.dat", "%Y%m%d%H%M%S.tif", "run2_%Y%m%d_%H%M%S.tif",
    "%Y-%m-%dT%H.%M.%S.png",
    "SEM %d.%m.%Y %H-%M-%S.tif", "%m-%d-%Y_%I-%M-%S %p.tif", "%Y_%m_%d_%H_%M.tif", "%Y%m%d-%H%M%S.%f.tif",
]  # fmt: skip


def named(notation, start, seconds):
    return [Path((start + timedelta(seconds=float(offset))).strftime(notation)) for offset in seconds]


@pytest.mark.parametrize("notation", NOTATIONS)
def test_slices_are_sorted_by_time_across_midnight(notation):
    rng = np.random.default_rng(0)
    for _ in range(30):
        midnight = datetime(
            int(rng.integers(2010, 2032)), int(rng.choice([1, 3, 10])), int(rng.integers(1, 4))
        )
        seconds = rng.uniform(70, 80, rng.integers(2, 40)).cumsum() - rng.uniform(0, 1000)
        files = named(notation, midnight, seconds)
        assert sort_slices("stack", sorted(files)) == files


def test_long_pause_between_slices_is_reported(caplog):
    files = named(NOTATIONS[0], datetime(2021, 5, 20, 12), [0, 70, 140, 281, 350])
    assert sort_slices("paused", files) == files
    assert f"'{files[3].name}'" in caplog.text


@pytest.mark.parametrize("name", ["20210520_{n:04}.tif", "20210520_{n:06}.tif", "s{n}_210520_12{n:02}07.tif"])
def test_slice_number_takes_precedence_over_a_date(name):
    with pytest.raises(DataError, match="number 4;"):
        sort_slices("stack", [Path(name.format(n=n)) for n in (1, 2, 3, 5, 6)])


@pytest.mark.parametrize("delay", [0, 30])
def test_tiles_are_not_interleaved(delay):
    start, seconds = datetime(2021, 5, 20, 12), np.arange(4) * 70
    tiles = [named(f"%y-%m-%d_%H%M%S_0-0-{tile}.dat", start, seconds + tile * delay) for tile in (0, 1)]
    with pytest.raises(DataError, match="unstitched"):
        sort_slices("stack", sorted(tiles[0] + tiles[1]))
