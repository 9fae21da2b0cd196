"""The steps around the networks give the same result in any number of threads."""

import re

import numpy as np
import pytest
import tifffile
from project_stages import run


@pytest.mark.slow
def test_voxels_and_warnings_do_not_depend_on_the_threads(specimen, tmp_path, monkeypatch):
    shifts = np.random.default_rng(0).integers(0, 20, (12, 2))
    stack = np.stack([specimen[2 * z, y : y + 160, x : x + 160] for z, (y, x) in enumerate(shifts)])
    stack[3] = 255 - stack[3]
    stack[6] = np.rot90(stack[6])
    stack[9, 70:82] = 3
    options = ["--model", "linear", "--instrument", "serial-sections", "--voxel-size", "20,10,10"]
    monkeypatch.chdir(tmp_path)
    results = []
    for threads in ("1", "5"):
        monkeypatch.setenv("OMP_NUM_THREADS", threads)
        tifffile.imwrite(f"{threads}.tif", stack, photometric="minisblack")
        said = run("enhance", f"{threads}.tif", f"out{threads}.tif", *options)
        warnings = re.findall(r"WARNING \S+ (.*)", said)
        results.append((tifffile.imread(f"out{threads}.tif"), warnings))
    (voxels, warnings), (shared_voxels, shared_warnings) = results
    np.testing.assert_array_equal(shared_voxels, voxels)
    assert shared_warnings == warnings and "inverted" in str(warnings)
