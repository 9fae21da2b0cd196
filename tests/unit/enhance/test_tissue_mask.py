"""One tissue mask restricts `enhance`, the lazy arrays, checks and training patches."""

import numpy as np
import pytest
import tifffile
from helpers import write_volume

import emdiffuse
from emdiffuse.config import Config, Model
from emdiffuse.enhance import check
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.restoration.planning.probes import spread_windows
from emdiffuse.stores.volume import open_volume

MASK = np.zeros((6, 20, 20), np.uint8)
MASK[1:5, 2:12, 8:18] = 255
"""Covers slices 8 to 40, rows 16 to 96 and columns 64 to 144 of 48 x 160 x 160 voxels."""


def lies_within(z, y, x, depth, side):
    return 8 <= z <= 40 - depth and 16 <= y <= 96 - side and 64 <= x <= 144 - side


@pytest.fixture(scope="module")
def volume(specimen, tmp_path_factory):
    return write_volume(tmp_path_factory.mktemp("a") / "a.zarr", specimen[:48, :160, :160], (10, 10, 10))


@pytest.mark.slow
def test_lazy_array_and_file_agree_and_follow_an_edited_mask(specimen, small_model, tmp_path):
    raw, mask = tmp_path / "raw.tif", tmp_path / "mask.tif"
    tifffile.imwrite(raw, specimen[:13:6, :160, :160], photometric="minisblack")
    results = []
    for drawn in (MASK[2], MASK[2].T):
        tifffile.imwrite(mask, drawn)
        results.append(emdiffuse.restore(raw, small_model, factor=6, steps=1, tissue_mask=mask))
    assert (results[0][3] != results[1][3]).any()
    results[1].save(tmp_path / "out.tif")
    from_array = emdiffuse.restore(raw, small_model, factor=6, steps=1, tissue_mask=MASK[2].T > 0)
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "out.tif"), from_array)
    np.testing.assert_array_equal(from_array[2:5, 50:70, 90:120], results[1][:][2:5, 50:70, 90:120])


def test_windows_lie_within_the_mask_and_shrink_to_fit(volume):
    windows = spread_windows(with_tissue_mask(open_volume(volume), MASK), range(48), 256, 6)
    assert len(windows) == 6 and len({(window.y.start, window.x.start) for window in windows}) > 3
    assert all(y.stop - y.start == 64 and lies_within(z, y.start, x.start, 1, 64) for z, y, x in windows)


@pytest.mark.slow
def test_check_looks_only_at_the_tissue(specimen, monkeypatch):
    monkeypatch.setattr(check, "LEFT_OUT_WINDOW_COUNT", 2)
    result = emdiffuse.check(specimen[:48:4, :160, :160], "linear", factor=4, tissue_mask=MASK)
    windows = [each.window for each in result.compared]
    assert len(windows) == 2 and all(lies_within(4 * z, y.start, x.start, 1, 64) for z, y, x in windows)


@pytest.mark.slow
def test_patches_lie_within_the_mask(volume, tmp_path):
    keys = {"task": "vemdiffuse-i", "factor": 2}
    model = Model.model_validate({"datasets": ["a"], "patches": {"size": 16, "limit": 60}, **keys})
    cut_patches([volume], model, tmp_path / "p.zarr")
    cut_patches([volume], model, tmp_path / "p.zarr", {"a": MASK})
    store = PatchStore(tmp_path / "p.zarr")
    assert len(store.training) and len(store.validation)
    for _, _, z, y, x, *_ in store.origins.tolist():
        assert lies_within(z, y, x, 7, 7)


def test_derived_datasets_inherit_the_mask_but_slices_that_are_read_again_are_restored_whole():
    config = Config.model_validate(
        {
            "datasets": {
                "a": {"source": "a.tif", "voxel_size": {"z": 8, "y": 8, "x": 8}, "tissue_mask": "m.tif"},
                "thin": {"keep_every": {"dataset": "a", "factor": 4}},
            },
            "models": {
                "clean": {"task": "emdiffuse-n", "weights": "emdiffuse-n"},
                "gaps": {"task": "vemdiffuse-i", "weights": "vemdiffuse"},
            },
            "restorations": [
                {"dataset": "thin", "model": "clean"},
                {"dataset": "thin", "model": "gaps", "real_slices": "clean"},
            ],
        }
    )
    assert [config.restoration_mask(item) for item in config.restorations] == [None, "m.tif"]


def test_restoration_that_calibrates_another_is_restored_whole():
    """Outside a mask the uncertainty is 0, which would make the intervals far too wide."""
    raw = {"source": "a.tif", "voxel_size": {"z": 8, "y": 8, "x": 8}, "tissue_mask": "m.tif"}
    thinned = {f"thin_{name}": {"keep_every": {"dataset": name, "factor": 4}} for name in "ab"}
    shared = {"model": "gaps", "sampler": {"samples": 2}}
    config = Config.model_validate(
        {
            "datasets": {"a": raw, "b": raw | {"source": "b.tif"}, **thinned},
            "models": {"gaps": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}},
            "restorations": [
                {"dataset": "thin_a", **shared},
                {"dataset": "thin_b", "calibration": {"dataset": "thin_a"}, **shared},
            ],
        }
    )
    assert [config.restoration_mask(item) for item in config.restorations] == [None, "m.tif"]
