"""Blank canvas and what lies outside a tissue mask need no network, and change no voxel of the tissue."""

import shutil
from dataclasses import replace
from unittest import mock

import numpy as np
import pytest
import simulated
import tifffile
import torch
from helpers import write_volume
from made_up_plans import mask_of, plan_for, tissue, volume_of
from restoring import image_model, settings, small_shards, volumes
from torch.nn.modules.module import register_module_forward_hook
from watched_model import WatchedModel

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.tiles import Tile
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning import skipping
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import open_input, read_plan
from emdiffuse.restoration.running import regions
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.array import Array
from emdiffuse.stores.pyramid import average_box

MEAN = {"name": None, "steps": 1, "samples": 1, "texture": None}
LINEAR = model_folder("linear")
RANGE = {"low": 20, "high": 235}


@pytest.fixture
def computed():
    """The layers of networks that have run, whose number is proportional to that of the computed tiles."""
    torch.set_num_threads(1)
    layers = []
    with register_module_forward_hook(lambda layer, *_: layers.append(layer)):
        yield layers


def on_canvas(canvas, dtype="u1", shape=(5, 40, 230), tissue=np.s_[:2, :, :50]):
    values = np.full(shape, canvas, dtype)
    values[tissue] = simulated.tissue(values[tissue].shape, 0)
    return values


def planned(volume, model, folder, mask=None, **sampler):
    with small_shards():
        return make_plan(volume, model, settings(**sampler), folder / "plan.json", tissue_mask=mask)


def restored(volume, model, folder, mask=None, workers=1, **sampler):
    plan = planned(volume, model, folder, mask, **sampler)
    for worker in range(1, workers + 1):
        restore(read_plan(folder / "plan.json"), worker, workers, "cpu")
    return volumes(plan)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("canvas", "dtype", "facts", "sampler"),
    [
        (0, "u1", {}, {"even": True, "smooth_uncertainty": True}),
        (255, "u1", {"thickness": 1.0}, MEAN | {"empty": "mark"}),
        (np.nan, "f4", {"missing": [2]}, MEAN),
        (128, "u1", {}, MEAN | {"empty": "plain"}),
        (128, "u1", {"thickness": 1.0}, MEAN | {"empty": "mark"}),
        (0, "u2", {"kind": "images"}, MEAN | {"hide_annotations": True}),
    ],
    ids=["samples", "thick", "nan", "grey", "marked grey", "enlarged"],
)
def test_blank_canvas_is_skipped_without_changing_a_voxel(
    small_model, computed, tmp_path, canvas, dtype, facts, sampler
):
    volume = write_volume(
        tmp_path / "a.zarr", on_canvas(canvas, dtype), (30, 10, 10), intensity=RANGE, **facts
    )
    model = image_model(tmp_path / "model", "emdiffuse-r") if "kind" in facts else small_model
    with (
        mock.patch.object(skipping, "is_computed", lambda *_: True),
        mock.patch.object(regions, "canvas_value", lambda *_: None),
    ):
        expected = restored(volume, model, tmp_path / "all", **sampler)
    every = len(computed)
    for ours, theirs in zip(restored(volume, model, tmp_path / "some", **sampler), expected, strict=True):
        np.testing.assert_array_equal(ours, theirs)
    fraction = 0.6 if "thickness" in facts else 0.45  # the correction of thick slices reaches one gap further
    assert 0 < len(computed) - every < fraction * every


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize("canvas", [0, 128])
@pytest.mark.parametrize(
    ("model", "options"),
    [("emdiffuse-n", {"neighbours": True}), ("vemdiffuse", {"factor": 4, "thickness": 1})],
    ids=["denoised", "filled"],
)
def test_shipped_models_skip_the_canvas_around_a_tiny_clipped_specimen(computed, canvas, model, options):
    values = np.full((3, 1024, 1024), canvas, np.uint8)
    values[:, :64, :64] = np.clip(2.0 * simulated.tissue((3, 64, 64), 0) - 128, 0, 255)
    restored = emdiffuse.restore(values, model, tile=128, **options)
    computed.clear()  # the survey has looked at the specimen
    assert (restored[1, 512:, 512:] == canvas).all() and not computed
    assert restored[1, :64, :64].std() > 20 and computed


@pytest.fixture(scope="module")
def corner(tmp_path_factory):
    """A volume of 3 x 16 shards, of which six hold tissue."""
    values = on_canvas(0, shape=(3, 192, 1024), tissue=np.s_[:, :, :128])
    return write_volume(tmp_path_factory.mktemp("corner") / "a.zarr", values, (30, 10, 10), intensity=RANGE)


@pytest.mark.slow
@pytest.mark.parametrize("workers", [3, 7])
def test_workers_get_equal_shares_of_the_computed_tiles(corner, tmp_path, workers):
    plan, counts = planned(corner, LINEAR, tmp_path, **MEAN), []
    model = WatchedModel(plan, open_input(plan))
    for worker in range(1, workers + 1):
        (plan.work / "expected.npz").write_bytes(b"")  # each worker must then come to the same shares
        restore(read_plan(tmp_path / "plan.json"), worker, workers, model=model)
        counts.append(len(model.computed) - sum(counts))
    Array(plan.restored / "restored/0").require_whole()
    assert min(counts) > 0.4 * max(counts)
    assert 1 - plan.skipped == pytest.approx(sum(counts) / skipping.expected_tiles(plan).size)
    assert not OutputShards(plan).work[:, :, 3:].any()


@pytest.mark.slow
def test_blank_shards_are_small_and_a_missing_one_is_an_error(corner, tmp_path):
    plan = planned(corner, LINEAR, tmp_path, **MEAN)
    restore(read_plan(tmp_path / "plan.json"), 1, 1)
    finest = Array(plan.restored / "restored/0")
    assert finest.chunk_path((0, 1, 9)).stat().st_size < 1000 and finest.uniform_value((0, 1, 9)) == 0
    finest.chunk_path((0, 1, 9)).unlink()
    with pytest.raises(StoreError, match=r"c/0/1/9: .*missing"):
        stitch(read_plan(tmp_path / "plan.json"), 1, 1)
    for stage in (restore, stitch):
        stage(read_plan(tmp_path / "plan.json"), 1, 1)
    pyramid(read_plan(tmp_path / "plan.json"))
    coarser = Array(plan.restored / "restored/1")
    whole = tuple(slice(0, n) for n in coarser.shape)
    np.testing.assert_array_equal(coarser[whole], average_box(finest, whole, (2, 2, 2)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "facts", "sampler"),
    [
        (None, {}, {"even": True, "smooth_uncertainty": True}),
        (None, {"thickness": 1.0}, MEAN),
        (None, {}, MEAN),
        ("emdiffuse-n", {}, MEAN),
        ("emdiffuse-r", {"kind": "images"}, MEAN),
    ],
    ids=["samples", "thick", "thin", "denoised", "enlarged"],
)
def test_mask_keeps_the_voxels_inside_and_the_cheap_estimate_outside(
    small_model, computed, tmp_path, task, facts, sampler
):
    values = simulated.tissue((5, 40, 200), 0)
    volume = write_volume(tmp_path / "a.zarr", values, (30, 10, 10), **facts)
    model = image_model(tmp_path / "model", task) if task else small_model
    mask = np.zeros((5, 5, 25), bool)
    mask[0, :, :6] = True
    full = restored(volume, model, tmp_path / "full", **sampler)
    every = len(computed)
    alone = restored(volume, model, tmp_path / "alone", mask, **sampler)
    assert len(computed) - every < 0.6 * every
    scale = alone[0].shape[2] // 200
    inside, outside = np.s_[: 1 if task else 3, :, : 48 * scale], np.s_[:, :, 72 * scale :]
    shared = restored(volume, model, tmp_path / "shared", mask, workers=5, **sampler)
    for ours, from_strips, unmasked in zip(alone, shared, full, strict=True):
        np.testing.assert_array_equal(ours, from_strips)
        np.testing.assert_array_equal(ours[inside], unmasked[inside])
    if task:
        np.testing.assert_array_equal(
            alone[0][outside], np.rint(enlarge(values, scale)).clip(0, 255)[outside]
        )
    elif sampler is MEAN and not facts:
        linear = np.linspace(values[:-1].astype(float), values[1:], 3, endpoint=False, axis=1).reshape(
            12, 40, -1
        )
        assert np.abs(alone[0][:-1] - linear)[outside].max() <= 0.5
    assert not any(uncertainty[outside].any() for uncertainty in alone[1:])


def test_restored_voxels_fade_out_without_a_step(tmp_path):
    """A stand-in for the network adds 60 grey levels, which shows its weight."""
    volume = write_volume(tmp_path / "a.zarr", simulated.tissue()[:9, :96, :96] // 2, (10, 10, 10))
    mask = np.zeros((9, 12, 12), bool)
    mask[4, 5:7, 5:7] = True
    plan = planned(volume, image_model(tmp_path / "model"), tmp_path, mask, **MEAN, empty="restore")

    class Brighter(RestorationModel):
        def restore(self, batch, *_):
            return batch.condition + 120 / plan.intensity.span, 0 * batch.condition

    restore(plan, 1, 1, model=Brighter.load(plan.model))
    added = volumes(plan)[0].astype(int) - open_input(plan).array[:, :, :]
    assert (added[4, 40:56, 40:56] == 60).all() and not added[0].any() and not added[:, :16].any()
    along_z, *lateral = (np.abs(np.diff(added, axis=axis)).max() for axis in range(3))
    assert along_z <= 60 / 4 and max(lateral) <= 60 / 20 + 1


def test_changed_mask_gives_another_plan(dataset, tmp_path):
    hashes = []
    for columns in (4, 4, 5):
        mask = np.zeros((25, 21), np.uint8)
        mask[:, :columns] = len(hashes) + 1
        tifffile.imwrite(tmp_path / "mask.tif", mask)
        plan = planned(dataset, LINEAR, tmp_path, tmp_path / "mask.tif", **MEAN)
        hashes.append(plan.hash)
    assert hashes[0] == hashes[1] != hashes[2]
    plan.tissue_file.write_bytes(b"")
    with pytest.raises(StoreError, match=r"plan\.tissue\.npz"):
        restore(read_plan(tmp_path / "plan.json"), 1, 1)


def test_expected_tiles_follow_the_gaps_around_a_missing_slice():
    grid = plan_for(volume_of(tissue(6, 4, 4), missing=(1,))).grid  # the gaps are 0-2, 2-3, 3-4 and 4-5
    mask = mask_of(np.arange(6)[:, None, None] == 3)
    assert skipping.tiles_near_tissue(grid, 1, mask, fading=0).ravel().tolist() == [0, 1, 1, 0]


@pytest.mark.parametrize(
    ("canvas", "empty", "is_skipped"),
    [(0, "restore", True), (128, "plain", True), (128, "restore", False), ((100, 110, 120), "plain", False)],
)
def test_plan_expects_no_tiles_on_a_canvas_that_stays_as_it_is(canvas, empty, is_skipped, tmp_path):
    values = np.zeros((3, 16, 1024), np.uint8)
    values.T[:] = canvas
    values[..., 960:] = tissue(3, 16, 64)
    volume = write_volume(tmp_path / "a.zarr", values, (30, 10, 10), intensity=RANGE)
    plan = planned(volume, LINEAR, tmp_path, **MEAN, empty=empty)
    expected = skipping.expected_tiles(plan)
    assert expected[..., -2:].all() and expected[..., : plan.grid.x.count // 2].any() != is_skipped
    assert plan.skipped == pytest.approx(1 - expected.mean())
    shutil.rmtree(plan.work, ignore_errors=True)
    np.testing.assert_array_equal(skipping.expected_tiles(plan), expected)


def test_workers_share_the_shards_with_tissue_evenly(tmp_path):
    """The result has 2 x 3 x 4 shards of 32 x 64 x 64 voxels, with tissue in a corner of the second slab."""
    volume = write_volume(tmp_path / "a.zarr", tissue(9, 192, 256), (70, 10, 10))
    mask = np.zeros((9, 6, 8), bool)
    mask[7:, :2, 4:] = True
    shards = OutputShards(planned(volume, LINEAR, tmp_path, mask, **MEAN))
    assert not shards.work[0].any() and not shards.work[:, 2].any() and not shards.work[..., 0].any()
    assert 0.5 < shards.work[1, 0, 3] / (25 * 64 * 64) <= 1
    first, second = (shards.owned(worker, 2) for worker in (1, 2))
    assert sorted(first + second) == list(np.ndindex(2, 3, 4)) and abs(len(first) - len(second)) <= 4
    assert abs(sum(shards.work[n] for n in first) - shards.work.sum() / 2) <= shards.work.max() / 2


def canvas(first, second, width):
    """Return two slices that are uniform in their first columns; the first tile has 28 of them."""
    values = tissue(2, 16, 128)
    values[0, :, :width] = first
    values[1, :, :width] = second
    return volume_of(values)


@pytest.mark.parametrize(
    ("first", "second", "width", "empty", "is_computed", "value"),
    [
        (19, 19, 28, "restore", False, 19),
        (19, 19, 27, "restore", True, None),
        (19, 18, 128, "restore", True, None),
        (20, 20, 128, "restore", True, None),
        (90, 90, 80, "plain", False, None),
        (90, 90, 40, "plain", True, None),
        (90, 90, 100, "mark", False, 90),
        (90, 90, 40, "mark", True, None),
    ],
)
def test_uniform_tile_is_skipped_if_it_is_copied_or_interpolated(
    first, second, width, empty, is_computed, value
):
    volume = canvas(first, second, width)
    plan = plan_for(volume, sampler={"empty": empty})
    assert skipping.is_computed(plan, volume, Tile(0, 0, 0)) == is_computed
    assert skipping.canvas_value(plan, volume, np.s_[0:5, 0:16, 0:28]) == value


def test_padding_needs_a_long_run_outside_the_range_of_every_slice():
    volume = canvas(10, 10, 128)
    plan = plan_for(volume)
    assert [skipping.canvas_value(plan, volume, np.s_[0:5, 0:4, 0:side]) for side in (4, 64)] == [None, 10]
    volume = volume_of(volume.array, intensity={"low": 20, "high": 220, "lows": (20, 0), "highs": (220, 220)})
    assert skipping.canvas_value(plan, volume, np.s_[0:5, 0:4, 0:64]) is None


@pytest.mark.parametrize(
    ("scale", "images", "gaps", "columns"), [(1, False, (2, 7), (2, 6)), (2, True, (1, 9), (4, 12))]
)
def test_tiles_near_the_tissue_are_those_that_are_computed(scale, images, gaps, columns):
    cells = np.zeros((5, 2, 32))
    cells[2, 1, 17] = 1
    volume = replace(volume_of(tissue(10, 8, 128)), tissue_mask=mask_of(cells, (2, 4, 4)))
    plan = plan_for(volume, images=images, scale=scale)
    near = skipping.tiles_near_tissue(plan.grid, scale, volume.tissue_mask, 3 if images else 1)
    expected = [Tile(gap, 0, column) for column in range(*columns) for gap in range(*gaps)]
    assert skipping.needed_tiles(plan, volume, tuple(slice(0, side) for side in plan.shape)) == expected
    assert np.argwhere(near).tolist() == sorted(map(list, expected))
