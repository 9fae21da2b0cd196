"""The example notebook runs and writes its outputs."""

import nbformat
import numpy as np
import tifffile
from helpers import ROOT
from nbclient import NotebookClient

from emdiffuse.stores.volume import open_volume


def test_notebook_restores_shows_and_saves(tmp_path, samples):
    truth, noisy = (tifffile.imread(samples / name)[:96, :96] for name in ("slow_scan.tif", "scan.tif"))
    (tmp_path / "samples").mkdir()
    tifffile.imwrite(tmp_path / "samples/scan.tif", noisy)
    tifffile.imwrite(tmp_path / "samples/fib.tif", tifffile.imread(samples / "fib.tif")[:19, :96, :96])
    (tmp_path / "notebooks").mkdir()
    notebook = nbformat.read(ROOT / "notebooks/restore.ipynb", as_version=4)
    assert not any(cell.get("outputs") for cell in notebook.cells), "a notebook is kept without its outputs"
    NotebookClient(notebook, timeout=900, resources={"metadata": {"path": tmp_path / "notebooks"}}).execute()
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", [])]
    assert sum("image/png" in output.get("data", {}) for output in outputs) >= 2
    clean = tifffile.imread(tmp_path / "notebooks/clean.tif")
    errors = [float(np.std(image.astype(float) - truth)) for image in (clean, noisy)]
    assert errors[0] < 0.8 * errors[1], "closer to the slow scan"
    assert open_volume(tmp_path / "notebooks/isotropic.ome.zarr").array.shape == (19, 96, 96)
