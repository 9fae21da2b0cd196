"""Repeated scans of a stack are averaged slice by slice, and each movie of a folder alone."""

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.discovery import DiscoveryOptions, find_datasets
from emdiffuse.acquisition.frames.sources import open_combined, open_dataset
from emdiffuse.config import Dataset
from emdiffuse.config.reading import Reading
from emdiffuse.runtime.errors import ConfigError, DataError

FRAMES = Reading(frames=True)


def scan(truth, seed):
    return np.random.default_rng(seed).normal(truth, 12).astype(np.float32)


def test_scans_that_have_drifted_are_aligned_and_others_are_not_resampled(specimen):
    truth = specimen[:2, :96, :96]
    first, still, moved = scan(truth, 0), scan(truth, 1), scan(specimen[:2, 3:99, 2:98], 1)
    np.testing.assert_allclose(
        open_combined([first, still], FRAMES).read(0, 2), (first + still) / 2, atol=1e-3
    )
    error = open_combined([first, moved], FRAMES).read(0, 2) - truth
    assert error[:, 4:, 4:].std() < 1.1 * 12 / np.sqrt(2)


def test_scans_of_other_specimens_or_sizes_are_refused(specimen):
    first = scan(specimen[:2, :64, :64], 0)
    with pytest.raises(DataError, match="same specimen"):
        open_combined([first, scan(specimen[40:42, 90:154, 90:154], 1)], FRAMES)
    with pytest.raises(DataError, match="same size"):
        open_combined([first, first[:, :48]], FRAMES)


def test_only_the_named_scans_of_a_pattern_are_averaged(specimen, tmp_path):
    scans = {name: scan(specimen[:2, :64, :64], seed) for seed, name in enumerate(("even", "odd", "mask"))}
    for name, values in scans.items():
        tifffile.imwrite(tmp_path / f"cell_{name}.tif", values, photometric="minisblack")
    dataset = Dataset(source=str(tmp_path / "cell_*.tif"), scans=("even", "odd"))
    np.testing.assert_allclose(
        open_dataset(dataset).read(0, 2), (scans["even"] + scans["odd"]) / 2, atol=1e-3
    )
    with pytest.raises(DataError, match="correct `scans`"):
        open_dataset(dataset.but(scans=("even", "second")))


@pytest.mark.parametrize(("depths", "count"), [((1, 1), 1), ((3, 3), 2), ((3, 3, 1), 3)])
def test_stacks_in_a_folder_are_movies_and_single_images_are_frames(depths, count, tmp_path):
    for number, depth in enumerate(depths):
        tifffile.imwrite(
            tmp_path / f"{number}.tif", np.ones((depth, 8, 8), np.uint8), photometric="minisblack"
        )
    assert len(find_datasets([str(tmp_path)], DiscoveryOptions(reading=FRAMES, results="each"))) == count


def test_drifting_frames_are_movies_and_the_scans_of_a_volume_are_not(specimen, tmp_path):
    def found(truth):
        for seed, name in enumerate(("even", "odd")):
            tifffile.imwrite(tmp_path / f"{name}.tif", scan(truth, seed))
        return find_datasets([str(tmp_path)], DiscoveryOptions(reading=FRAMES, results="each"))

    assert len(found(np.stack([specimen[0, 2 * z : 2 * z + 128, z : z + 128] for z in range(12)]))) == 2
    with pytest.raises(ConfigError, match="slices and not frames"):
        found(specimen[:24:2, :128, :128])
