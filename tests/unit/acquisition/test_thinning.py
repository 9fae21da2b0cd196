"""A thinned volume holds every n-th slab of its origin, at the right place."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import INTENSITY, raw_file, volume_facts

from emdiffuse.acquisition import acquire as acquisition
from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.config.datasets import Disturbances
from emdiffuse.models import microscope
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.volume import Volume, open_volume

VALUES = (10 * np.arange(14)[:, None, None] + np.arange(30).reshape(5, 6)).astype(np.uint8)
INHERITED = {
    "artefacts": [{"kind": "line jitter", "amount": 1, "unit": "pixels"}],
    "display": {"channel": "BSE"},
    "destriped": True,
    "evened": True,
    "valid": (0, 4, 0, 6),
}


@pytest.fixture(autouse=True)
def origin(tmp_path, monkeypatch):
    """Let every path open a volume in memory."""
    monkeypatch.chdir(tmp_path)
    facts = volume_facts(
        VALUES,
        (8, 5, 5),
        dataset="origin",
        intensity=INTENSITY | {"invert": True},
        sources=[raw_file("x")],
        missing=(2, 5, 12),
        positions=tuple(range(0, 112, 8)),
        placement=Placement(raw=VoxelGrid(shape=VALUES.shape)),
        **INHERITED,
    )
    volume = Volume(Path("origin.zarr"), VALUES, (8, 5, 5), facts, (100, 20, 30))
    monkeypatch.setattr(acquisition, "open_volume", lambda path: volume)
    return volume


@pytest.fixture(autouse=True)
def recorded(monkeypatch):
    """List the missing slices for each measurement of noise and sharpness, instead of measuring."""
    calls = []

    def statistics(array, valid, missing, digests):
        return SimpleNamespace(write=lambda *_: calls.append(missing))

    monkeypatch.setattr(acquisition, "StoredCellStatistics", statistics)
    return calls


def thinned(factor, name="thin", **options):
    keep_every(Path("origin.zarr"), factor, Path("thin.zarr"), name, **options)
    return open_volume(Path("thin.zarr"))


def test_thick_slices_lie_at_the_centres_of_their_slabs(origin, recorded):
    thin = thinned(5, thickness=0.5)
    facts = thin.facts
    np.testing.assert_array_equal(thin.array[:, :, :], VALUES[[0, 5, 10]] + 8)  # (0 + 10 + 20 / 2) / 2.5
    assert (thin.voxel_size, thin.translation) == ((40, 5, 5), (106, 20, 30))
    assert facts.placement.steps == (GridStep(shape=(3, 5, 6), start=(0.75, 0, 0), scale=(5, 1, 1)),)
    assert (facts.thickness, facts.missing, facts.positions, recorded) == (
        0.5,
        (0, 1, 2),
        (0, 40, 80),
        [[0, 1, 2]],
    )
    assert (
        all(getattr(facts, key) == getattr(origin.facts, key) for key in INHERITED) and thin.intensity.invert
    )


def test_incomplete_last_slab_is_dropped():
    facts = thinned(4, thickness=0.5 + 1 / 8).facts
    assert (facts.missing, facts.positions) == ((0, 1), (0, 32, 64))


def test_thin_slices_are_copied_once(recorded):
    thin = thinned(4, thickness=0.25)
    np.testing.assert_array_equal(thin.array[:, :, :], VALUES[::4])
    facts = thin.facts
    assert (facts.stage, facts.dataset, facts.derived_from, facts.factor) == ("acquire", "thin", "origin", 4)
    assert (facts.thickness, facts.missing, facts.sources[0].kept_every) == (0, (3,), 4)
    assert thinned(4, "renamed", thickness=0.25).facts.dataset == "renamed" and len(recorded) == 1


def test_factor_must_leave_out_slices_and_keep_two():
    with pytest.raises(ConfigError, match="leaves nothing out"):
        thinned(1)
    with pytest.raises(DataError, match="keeps only one of 14"):
        thinned(14)
    assert thinned(13).array.shape == (2, 5, 6)


def test_another_folder_is_not_replaced():
    Path("thin.zarr/mine").mkdir(parents=True)
    Path("thin.zarr/mine/notes.txt").touch()
    with pytest.raises(EmdiffuseError, match=r"thin\.zarr"):
        keep_every(Path("origin.zarr"), 2, Path("thin.zarr"), "thin")


def test_disturbances_depend_on_the_slice_and_spare_the_data_bar(origin, monkeypatch):
    monkeypatch.setattr(microscope, "disturb_slice", lambda image, settings, unit, z: image + unit / 210 * z)
    part = acquisition._read_thinned(origin, 2, np.array([0.5, 0.5]), Disturbances(), np.s_[1:3, 3:5, 2:3])
    assert part[..., 0].tolist() == [[45 + 1, 51], [65 + 2, 71]]


def test_slab_of_two_slices_has_a_thickness():
    assert thinned(2, thickness=1).facts.thickness == 1
