"""A stopped `enhance` takes its steps from its stored plan, unless the request has changed."""

import json

import numpy as np
import pytest
import simulated
import tifffile

import emdiffuse
from emdiffuse.config.shipped import model_ref
from emdiffuse.decision import decision
from emdiffuse.enhance import one_file
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.restoration.planning.plan import read_plan


@pytest.mark.parametrize(
    ("model", "options", "has_record"),
    [
        pytest.param(
            "vemdiffuse", {"instrument": "sbf-sem", "factor": 3, "align": False}, True, marks=pytest.mark.slow
        ),
        ("linear", {"factor": 3}, True),
        pytest.param("emdiffuse-n", {}, False, marks=pytest.mark.slow),
    ],
)
def test_new_defaults_leave_a_stopped_run_alone(model, options, has_record, tmp_path, monkeypatch):
    scan = simulated.with_noise(simulated.tissue((5, 32, 32)), 25)
    tifffile.imwrite(tmp_path / "a.tif", scan)
    work = tmp_path / ".b.tif.restoring"
    monkeypatch.setattr(one_file, "write", lambda *_, **__: 1 / 0)

    def stopped(**changes):
        request = with_settings(Enhancement(model_ref(model)), options | changes)
        with pytest.raises(ZeroDivisionError):
            one_file.enhance(tmp_path / "a.tif", tmp_path / "b.tif", request)
        if not has_record:
            (work / "settings.json").unlink()
        plan = read_plan(work / "plan.json")
        return plan, (plan.finest_level / "c/0/0/0").stat().st_mtime_ns

    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(decision, "_complete_sampler", lambda sampler, chain: sampler)
        earlier_version.setattr(decision, "SHIPPED_DENOISER", model_ref("emdiffuse-n@7"))
        begun, written = stopped()
    plan, now = stopped()
    assert (plan.as_json(), now) == (begun.as_json(), written)
    other, _ = stopped(empty="restore")
    assert other.sampler.hide_annotations and not begun.sampler.hide_annotations


def test_edited_plan_of_an_earlier_model_keeps_its_shards(tmp_path, monkeypatch):
    tifffile.imwrite(tmp_path / "a.tif", simulated.with_noise(simulated.tissue((5, 32, 32)), 25))
    work = tmp_path / ".b.tif.restoring"
    monkeypatch.setattr(one_file, "write", lambda *_, **__: 1 / 0)

    def stopped():
        request = with_settings(Enhancement(model_ref("linear")), {"factor": 3, "strength": 0.9})
        with pytest.raises(ZeroDivisionError):
            one_file.enhance(tmp_path / "a.tif", tmp_path / "b.tif", request)
        return (read_plan(work / "plan.json").finest_level / "c/0/0/0").stat().st_mtime_ns

    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(decision, "SHIPPED_DENOISER", model_ref("emdiffuse-n@9"))
        written = stopped()
    plan = json.loads((work / "plan.json").read_text())
    (work / "plan.json").write_text(json.dumps(plan | {"model": "/moved/linear"}))
    assert stopped() == written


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
