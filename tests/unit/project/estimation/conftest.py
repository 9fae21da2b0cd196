"""A small stack and an isotropic volume in the working directory."""

import numpy as np
import pytest
import tifffile


@pytest.fixture(autouse=True)
def _raw_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    values = np.random.default_rng(0).integers(256, size=(24, 40, 48), dtype=np.uint8)
    tifffile.imwrite("a.tif", values[:5])
    tifffile.imwrite("iso.tif", values)
