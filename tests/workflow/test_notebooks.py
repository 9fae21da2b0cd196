"""The example notebooks train a model, show its results and save them."""

import os
import sysconfig
from pathlib import Path

import nbformat
import numpy as np
import pytest
import tifffile
from helpers import ROOT
from nbclient import NotebookClient

from emdiffuse.stores.volume import open_volume


@pytest.fixture(autouse=True)
def _command_on_path(monkeypatch):
    monkeypatch.setenv("PATH", sysconfig.get_path("scripts"), prepend=os.pathsep)


def copy_region(samples: Path, name: str, folder: Path, region: tuple[slice, ...]) -> np.ndarray:
    """Copy a part of a sample file, with its calibration, to where the notebooks look for it."""
    with tifffile.TiffFile(samples / name) as file:
        values, resolution = file.asarray()[region], file.pages.first.resolution
        metadata = {key: file.imagej_metadata.get(key, 1) for key in ("unit", "spacing")}
    path = folder / "samples" / name
    path.parent.mkdir(parents=True, exist_ok=True)
    metadata["axes"] = "ZYX"[-values.ndim :]
    tifffile.imwrite(path, values, imagej=True, resolution=resolution, metadata=metadata)
    return values


def run_notebook(name: str, folder: Path) -> Path:
    """Run a notebook with the shortest training, and return the folder of its outputs."""
    notebook = nbformat.read(ROOT / "notebooks" / name, as_version=4)
    assert not any(cell.get("outputs") for cell in notebook.cells), "a notebook is kept without its outputs"
    settings = next(cell for cell in notebook.cells if "MINUTES = " in cell.source)
    settings.source += "\nMINUTES = 0.01"
    (place := folder / "notebooks").mkdir()
    NotebookClient(notebook, timeout=900, resources={"metadata": {"path": place}}).execute()
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", [])]
    assert sum("image/png" in output.get("data", {}) for output in outputs) >= 2
    return place / "work"


def test_notebook_for_images_trains_and_denoises(tmp_path, samples):
    for name in ("noisy/0", "clean/0", "noisy/1", "clean/1"):
        copy_region(samples, f"pairs/{name}.tif", tmp_path, np.s_[:128, :128])
    truth, noisy = (
        copy_region(samples, name, tmp_path, np.s_[:64, :64]) for name in ("slow_scan.tif", "scan.tif")
    )
    clean = tifffile.imread(run_notebook("images.ipynb", tmp_path) / "clean.tif")
    errors = [float(np.std(image.astype(float) - truth)) for image in (clean, noisy)]
    assert errors[0] < 0.8 * errors[1], "closer to the slow scan"


def test_notebook_for_volumes_trains_and_fills_gaps(tmp_path, samples):
    slices = copy_region(samples, "sbf.tif", tmp_path, np.s_[:3, :96, :32])
    restored = open_volume(run_notebook("volumes.ipynb", tmp_path) / "isotropic.ome.zarr")
    assert restored.array.shape == (18, 96, 32)
    voxels = restored.array[:, :, :].astype(float)
    assert np.corrcoef(voxels.reshape(3, 6, -1).mean(1).ravel(), slices.ravel())[0, 1] > 0.9
