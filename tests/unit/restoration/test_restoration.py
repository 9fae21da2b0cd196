"""The invariants of restoration: the same volume however the work is split, killed, damaged or repeated."""

import json
import shutil
from fractions import Fraction

import numpy as np
import pytest
import torch
from exhaustive import marked
from helpers import INTENSITY, write_volume
from restoring import image_model, run, settings, shard_files, volumes

from emdiffuse.core.networks.unet import UNet
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UnetSpec
from emdiffuse.restoration.output.intervals import interval_bounds, uncertainty_floor
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import ConfigError, ModelError, StoreError
from emdiffuse.stores.facts import CalibrationMetadata
from emdiffuse.stores.provenance import digest, stage_provenance
from emdiffuse.stores.volume import open_volume


@pytest.fixture(autouse=True)
def _one_thread():
    torch.set_num_threads(1)


def test_real_slices_pass_unchanged_and_generated_ones_are_not_interpolated(reference, specimen):
    restored, uncertainty = volumes(reference)
    assert restored.shape == (25, 100, 84) and restored.dtype == np.uint8
    np.testing.assert_array_equal(restored[::6], specimen[:25:6, :100, :84])
    assert (uncertainty[::6] == 0).all()
    generated = np.arange(25) % 6 != 0
    assert (uncertainty[generated] > 0).mean() > 0.99
    assert len(np.unique(restored[generated])) > 50


@pytest.mark.slow
@pytest.mark.parametrize("block", marked([(1, 1, 1), (4, 3, 2), (3, 1, 2)], 2))
def test_voxels_do_not_depend_on_the_shape_of_blocks(dataset, small_model, reference, tmp_path, block):
    plan = run(dataset, small_model, tmp_path, block=block)
    for ours, theirs in zip(volumes(plan), volumes(reference), strict=True):
        difference = np.abs(ours.astype(np.float64) - theirs)
        assert difference.max() <= (1 if ours.dtype == np.uint8 else 1e-3)  # a value may round the other way
        assert (difference > 1e-3).mean() < 1e-4


@pytest.mark.slow
def test_texture_blends_between_mean_and_sample(dataset, small_model, reference, tmp_path):
    """The uncertainty does not depend on which of them is the output."""
    mean, spread = volumes(run(dataset, small_model, tmp_path / "mean", texture=None))
    once = volumes(run(dataset, small_model, tmp_path / "once", steps=None, samples=1, texture=None))
    np.testing.assert_array_equal(mean, once[0])
    np.testing.assert_array_equal(spread, volumes(reference)[1])
    sharp = volumes(run(dataset, small_model, tmp_path / "sharp", samples=1))[0]
    np.testing.assert_array_equal(sharp, volumes(reference)[0])
    of_two = run(dataset, small_model, tmp_path / "first", texture=1)
    alone = run(dataset, small_model, tmp_path / "alone", samples=1, texture=None)
    assert of_two.facts.estimator == "first of 2 samples of 2 network evaluations (dpm++)"
    assert alone.facts.estimator == "one sample of 2 network evaluations (dpm++)"
    first, spread_of_two = volumes(of_two)
    np.testing.assert_array_equal(first, volumes(alone)[0])
    np.testing.assert_array_equal(spread_of_two, spread)
    assert (first != sharp).mean() > 0.1
    between = (mean.astype(float) + first) / 2
    assert np.abs(sharp - between).max() <= 1.5, "both are rounded, and what is outside the range is clipped"
    assert (sharp != mean).mean() > 0.1
    message = (
        "plus 0.5 of the texture of a sample of 2 network evaluations (dpm++); uncertainty from 2 samples"
    )
    assert message in reference.facts.estimator


@pytest.mark.slow
def test_sharpen_applies_to_a_volume(dataset, small_model, reference, tmp_path):
    plan = run(dataset, small_model, tmp_path, texture=None, sharpen=0.5)
    message = "sharpened from noise of level 0.5 in 2 network evaluations (dpm++); uncertainty from 2 samples"
    assert message in plan.facts.estimator
    assert (volumes(plan)[0] != volumes(reference)[0]).mean() > 0.1
    np.testing.assert_array_equal(volumes(plan)[1], volumes(reference)[1])


@pytest.mark.slow
def test_single_step_needs_no_noise_and_has_no_uncertainty(dataset, small_model, tmp_path):
    plan = run(dataset, small_model, tmp_path / "a", steps=1, samples=1, texture=None, seed=1)
    assert (
        plan.quantities == ("restored",)
        and plan.facts.estimator == "posterior mean in one network evaluation"
    )
    other = run(dataset, small_model, tmp_path / "b", steps=1, samples=1, texture=None, seed=2)
    np.testing.assert_array_equal(volumes(plan)[0], volumes(other)[0])


def test_restoration_with_other_settings_is_not_resumed(dataset, small_model, reference, tmp_path):
    plan = read_plan(shutil.copytree(reference.folder, tmp_path, dirs_exist_ok=True) / "plan.json")
    old = (tmp_path / "plan.json").read_text()
    make_plan(dataset, small_model, settings(steps=3), tmp_path / "plan.json")
    assert not any(path.exists() for path in shard_files(plan))
    assert not (plan.restored / "zarr.json").exists()
    (tmp_path / "plan.json").write_text(old)  # a worker of the old plan must not write into the new stores
    with pytest.raises(StoreError, match=r"restored/0: .*settings"):
        restore(read_plan(tmp_path / "plan.json"), 1, 1, "cpu")


def test_model_without_weights_is_refused(dataset, small_model, tmp_path):
    model = shutil.copytree(small_model, tmp_path / "model")
    (model / "model.safetensors").unlink()
    with pytest.raises(ModelError, match=r"model\.safetensors"):
        make_plan(dataset, model, settings(), tmp_path / "plan.json")


def published(folder, task, **network):
    torch.manual_seed(0)
    spec = {"base_channels": 16, "multipliers": [1, 2], "blocks": 1, **network}
    net = UNet(**spec)
    with torch.no_grad():
        for parameter in net.parameters():
            parameter.add_(0.02 * torch.randn_like(parameter))
    save_model(folder, net, ModelDescription(task=task, network=UnetSpec(**spec)))
    return folder


@pytest.mark.slow
def test_published_network_fills_gaps_slice_by_slice(dataset, tmp_path):
    model = published(tmp_path / "m", "vemdiffuse-i", in_channels=3, slice_index=True)
    plan = run(dataset, model, tmp_path / "out", name="ddim", steps=2, samples=1)
    assert plan.facts.estimator == "one sample of 2 network evaluations (ddim)"
    values = open_volume(plan.restored / "restored").array[:, :, :]
    assert values.shape == plan.shape and values[1].std() > 0 and not np.array_equal(values[1], values[2])


@pytest.mark.slow
@pytest.mark.parametrize(("task", "scale"), [("emdiffuse-n", 1), ("emdiffuse-r", 2)])
def test_images_are_restored_by_the_same_stages(specimen, tmp_path, task, scale):
    """A stack of images: restored separately, on the finer grid for super-resolution, in any tiling."""
    stack = write_volume(tmp_path / "s.ome.zarr", specimen[:2, :72, :90], (50, 4, 4))
    image_model(tmp_path / "m", task)
    plan = run(stack, tmp_path / "m", tmp_path / "out", name="dpm++", steps=3, samples=2)
    restored = open_volume(plan.restored / "restored")
    assert restored.array.shape == (2, 72 * scale, 90 * scale)
    assert restored.voxel_size == (50, 4 / scale, 4 / scale)
    again = run(stack, tmp_path / "m", tmp_path / "whole", tile=192, name="dpm++", steps=3, samples=2)
    one, other = (open_volume(p.restored / "restored").array[:, :, :].astype(float) for p in (plan, again))
    assert np.abs(one - other).max() <= 2 and one.std() > 5


@pytest.mark.each_value_once
@pytest.mark.parametrize("shape", [(2, 40, 40), (2, 10, 130), (3, 17, 65)])
@pytest.mark.parametrize("voxel", [(45, 8, 8), (20, 10, 10), (120, 10, 10)])
def test_any_shape_and_factor_is_covered(specimen, small_model, tmp_path, shape, voxel):
    values = np.resize(specimen, shape)
    path = write_volume(tmp_path / "a.ome.zarr", values, voxel)
    plan = run(path, small_model, tmp_path / "out", steps=1, samples=1)
    volume = open_volume(plan.restored)
    factor = Fraction(voxel[0], voxel[1])
    assert volume.array.shape == (int((shape[0] - 1) * factor) + 1, *shape[1:])
    assert volume.voxel_size == (voxel[1],) * 3
    restored = volume.array[:, :, :]
    grid = plan.grid.z
    for z in range(grid.length):
        real = grid.real(z)
        if real is not None:
            np.testing.assert_array_equal(restored[z], values[real])


def test_isotropic_input_and_damaged_plans_are_refused(specimen, small_model, tmp_path):
    path = write_volume(tmp_path / "a.ome.zarr", specimen[:9, :40, :40], (10, 10, 10))
    with pytest.raises(ConfigError, match=r"a\.ome\.zarr: .*anisotropy"):
        make_plan(path, small_model, settings(), tmp_path / "plan.json")
    (tmp_path / "plan.json").write_text(json.dumps({"hash": "1"}))
    with pytest.raises(StoreError, match=r"plan\.json: .*again"):
        read_plan(tmp_path / "plan.json")


def test_edited_plan_is_refused(dataset, small_model, tmp_path):
    path = tmp_path / "plan.json"
    make_plan(dataset, small_model, settings(), path)
    written = json.loads(path.read_text())
    assert digest({key: value for key, value in written.items() if key != "checksum"}) == written["checksum"]
    path.write_text(json.dumps({**written, "blocks": written["blocks"] + 1}))
    with pytest.raises(StoreError, match=r"plan\.json: .*checksum"):
        read_plan(path)


def calibration_for(plan, folder, scale=2.0):
    """Write a calibration of the plan's model and sampler, from other data."""
    made = stage_provenance("calibrate", "other", {})
    facts = CalibrationMetadata(made=made, scale=scale, sampler=plan.sampler, weights=plan.facts.weights)
    path = folder / "calibration.json"
    path.write_text(json.dumps(facts.as_json()))
    return path


@pytest.mark.slow
def test_calibrated_restoration_holds_intervals(dataset, small_model, tmp_path):
    """Bounds enclose the restored value, and equal it at real slices."""
    mean = run(dataset, small_model, tmp_path / "mean", texture=None)
    path = calibration_for(mean, tmp_path)
    plan = make_plan(dataset, small_model, settings(texture=None), tmp_path / "plan.json", path)
    for stage in (restore, stitch):
        stage(read_plan(tmp_path / "plan.json"), 1, 1)
    pyramid(read_plan(tmp_path / "plan.json"))
    assert plan.outputs == ("restored", "uncertainty", "lower", "upper")
    made = {name: open_volume(plan.restored / name).array[:, :, :] for name in plan.outputs}
    restored, uncertainty = volumes(mean)
    np.testing.assert_array_equal(made["restored"], restored)
    floor = uncertainty_floor(plan.intensity.at())
    bounds = interval_bounds(restored, uncertainty, 2.0, floor)
    for name, bound in zip(("lower", "upper"), bounds, strict=True):
        np.testing.assert_array_equal(made[name][1:6], bound[1:6])
        np.testing.assert_array_equal(made[name][::6], restored[::6])
    with pytest.raises(StoreError, match=r"calibration\.json: .*sampler"):
        make_plan(dataset, small_model, settings(steps=3), tmp_path / "plan.json", path)


def test_every_generated_slice_is_scored(reference):
    """The score is the 99th percentile of the uncertainty, as a fraction of the robust range, to 1/1000."""
    reliability = open_volume(reference.restored).facts.reliability
    _, uncertainty = volumes(reference)
    generated = [z for z in range(25) if z % 6]
    span = INTENSITY["high"] - INTENSITY["low"]
    wanted = np.percentile(uncertainty[generated], 99, axis=(1, 2)) / span
    np.testing.assert_allclose(reliability.scores, wanted, atol=1.5e-3)
    assert reliability.threshold == 0.12
    assert list(reliability.slices) == generated
    assert reliability.reliable == (np.array(reliability.scores) <= 0.12).sum()


@pytest.mark.slow
def test_batches_hold_gaps_of_one_depth(specimen, small_model, tmp_path):
    path = write_volume(
        tmp_path / "a.ome.zarr", specimen[:4, :100, :40], (25, 10, 10)
    )  # 2 and 2 and 3 slices
    alone = run(path, small_model, tmp_path / "alone", samples=1)
    batched = run(path, small_model, tmp_path / "batched", samples=1, batch=8)
    difference = np.abs(volumes(alone)[0].astype(int) - volumes(batched)[0])
    assert difference.max() <= 1 and volumes(alone)[0].std() > 5


@pytest.mark.slow
def test_missing_slices_are_restored_from_the_good_ones_on_both_sides(specimen, small_model, tmp_path):
    """Slices 2 and 3 of 6 are lost: a gap of 18 slices, in which copies of a neighbour are not used."""
    values = specimen[:31:6, :64, :48].copy()
    lost = write_volume(tmp_path / "a.ome.zarr", values, (60, 10, 10), missing=[2, 3])
    plan = run(lost, small_model, tmp_path / "a", samples=1)
    restored = volumes(plan)[0]
    assert restored.shape[0] == 31
    for real in (0, 1, 4, 5):
        np.testing.assert_array_equal(restored[6 * real], values[real])
    assert all((restored[6 * real] != values[real]).mean() > 0.5 for real in (2, 3))
    values[2:4] = 99
    other = write_volume(tmp_path / "b.ome.zarr", values, (60, 10, 10), missing=[2, 3])
    np.testing.assert_array_equal(volumes(run(other, small_model, tmp_path / "b", samples=1))[0], restored)
    complete = write_volume(tmp_path / "c.ome.zarr", values, (60, 10, 10))
    assert run(complete, small_model, tmp_path / "c", samples=1).hash != plan.hash


def test_isotropic_volume_is_restored_where_slices_are_missing(specimen, small_model, tmp_path, caplog):
    values = specimen[:12, :64, :48]
    path = write_volume(tmp_path / "a.ome.zarr", values, (10, 10, 10), missing=[0, 6, 7])
    plan = run(path, small_model, tmp_path / "a", block=(2, 1, 1), samples=1)
    restored = volumes(plan)[0]
    made = [z for z in range(12) if not np.array_equal(restored[z], values[z])]
    assert made == [6, 7]
    assert "slice 0 cannot be filled in" in caplog.text
    assert "without slices 6-7, one gap is 30 nm wide, but" in caplog.text
    assert ",)" not in caplog.text
