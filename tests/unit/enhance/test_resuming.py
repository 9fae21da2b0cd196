"""A stopped `enhance` resumes only the same request of the same release."""

from functools import partial

import numpy as np
import pytest
import simulated
import tifffile
from restoring import as_of_release

import emdiffuse
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import one_file
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.stores.array import Array


@pytest.mark.parametrize("is_same_release", [True, False])
def test_stopped_run_resumes_only_in_its_release(is_same_release, tmp_path, monkeypatch):
    scan = simulated.tissue()[:6:3, :32, :32]
    tifffile.imwrite(tmp_path / "a.tif", scan, photometric="minisblack")
    settings = with_settings(Enhancement(model_ref("linear")), {"factor": 3})
    enhance = partial(one_file.enhance, tmp_path / "a.tif", tmp_path / "b.tif", settings)
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(one_file, "write", lambda *_, **__: 1 / 0)
        enhance()
    plan = read_plan(tmp_path / ".b.tif.restoring/plan.json")
    written = Array(plan.finest_level)
    written[:, :, :] = np.full(written.shape, 7, written.dtype)
    if not is_same_release:
        as_of_release(plan, "0.7.0")

    enhance()
    expected = 7 if is_same_release else emdiffuse.restore(scan, "linear", factor=3)
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "b.tif"), expected)


@pytest.mark.parametrize("changes", [{"strength": 0.5}, {"model": "vemdiffuse"}])
def test_stopped_run_does_not_outlast_a_change_of_the_request(changes, tmp_path, monkeypatch):
    scan = simulated.with_noise(simulated.tissue()[:6:3, :32, :32], 25)
    keys = {"model": "linear", "factor": 3}
    tifffile.imwrite(tmp_path / "a.tif", scan, photometric="minisblack")
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(one_file, "write", lambda *_, **__: 1 / 0)
        emdiffuse.restore(tmp_path / "a.tif", **keys).save(tmp_path / "b.tif")
    emdiffuse.restore(tmp_path / "a.tif", **keys | changes).save(tmp_path / "b.tif")
    np.testing.assert_array_equal(
        tifffile.imread(tmp_path / "b.tif"), emdiffuse.restore(scan, **keys | changes)
    )
