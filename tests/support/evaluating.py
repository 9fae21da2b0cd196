"""Tiny volumes on disk for the tests of evaluations."""

import shutil
from fractions import Fraction
from types import SimpleNamespace
from unittest.mock import patch

import numpy as np
from helpers import raw_file, volume_facts

from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.evaluate import evaluate, measure_methods
from emdiffuse.stores.array import create_image_array
from emdiffuse.stores.volume import write_image_metadata


def tissue(shape, seed=0, dtype=np.uint8):
    """Return smooth random blobs, which interpolation restores partly."""
    noise = np.random.default_rng(seed).normal(size=shape)
    spectrum = np.fft.fftn(noise) / (
        0.02 + sum(f**2 for f in np.meshgrid(*map(np.fft.fftfreq, shape), indexing="ij"))
    )
    values = np.fft.ifftn(spectrum).real
    values = (values - values.min()) / np.ptp(values)
    return (values * (250 if dtype == np.uint8 else 3000)).astype(dtype)


class Case:
    """Volumes on disk: truth, its thinned version, and a restored volume, to be measured."""

    def __init__(self, folder, truth, factor=4, restored=None):
        self.folder, self.truth, self.factor = folder, truth, factor
        self.thin = truth[::factor]
        self.grid = SliceGrid(len(self.thin), Fraction(factor))
        self.put("truth", truth)
        self.put("thin", self.thin, (10 * factor, 10, 10))
        self.put("restored", truth if restored is None else restored)

    def linear(self):
        return interpolate(self.thin, self.grid, range(self.grid.length), "linear")

    def put(self, name, values, voxel_size=(10, 10, 10), **facts):
        path = self.folder / f"{name}.ome.zarr"
        shutil.rmtree(path, ignore_errors=True)
        array = create_image_array(path / "0", values.shape, values.dtype)
        array[:, :, :] = values
        defaults = {
            "intensity": {"low": 100.0, "high": 2900.0},
            "sources": [raw_file(name)],
        }
        if name == "restored":
            defaults |= {
                "dataset": "thin",
                "model": "m",
                "estimator": "posterior mean in one network evaluation",
            }
        write_image_metadata(path, name, voxel_size, volume_facts(values, voxel_size, **defaults | facts))

    def run(self):
        paths = (self.folder / f"{name}.ome.zarr" for name in ("restored", "thin", "truth"))
        return evaluate(*paths, self.folder / "out.json")


def score_planes(metrics, image, truth, grid, *, low=0.0, data_range=255.0, voxel=10.0, lpips=None):
    """Return the scores of every plane of an array, as an evaluation measures them block by block."""
    volume = SimpleNamespace(array=truth, voxel_size=(voxel, voxel, voxel))
    data = SimpleNamespace(truth=volume, grid=grid, shape=truth.shape, low=low, data_range=data_range)
    with patch("emdiffuse.evaluation.evaluate.METRICS", metrics):
        return measure_methods(data, {"image": lambda box: image[box]}, lpips)["image"]
