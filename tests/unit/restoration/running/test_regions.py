"""Workers write shards directly, and share the tiles at their borders through strips."""

import shutil
from collections import defaultdict
from functools import partial

import numpy as np
import pytest
import tifffile
import torch
import zarr
from exhaustive import marked
from helpers import write_volume
from made_up_stores import build_pyramid
from restoring import content, flip, image_model, run, settings, volumes
from torch.nn.modules.module import register_module_forward_hook
from watched_model import WatchedModel

import emdiffuse
from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.boxes import shape_of
from emdiffuse.core.tiles import tile_support, tiles_in_box
from emdiffuse.restoration.output import stitch as summaries
from emdiffuse.restoration.output.assembly import TileValues, assemble, blend_tiles
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.output.verify import verify_restoration
from emdiffuse.restoration.planning import planner as planning
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.planning.skipping import needed_tiles
from emdiffuse.restoration.plans.plan import open_input, read_plan
from emdiffuse.restoration.running import shards
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.restoration.running.strips import pack_strip, unpack_strip
from emdiffuse.restoration.running.worker import restore
from emdiffuse.restoration.running.written import discard_chunks
from emdiffuse.runtime.errors import ConfigError, StoreError
from emdiffuse.runtime.progress import observe_progress
from emdiffuse.stores import array
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import open_volume

SHARD = (32, 64, 64)
MEAN = {"name": None, "steps": 1, "samples": 1, "texture": None}
LINEAR = model_folder("linear")


@pytest.fixture(scope="module", autouse=True)
def _small_shards():
    torch.set_num_threads(1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(array, "shard_shape", partial(array.shard_shape, shard=SHARD))
        patch.setattr(shards, "REGION_SHAPE", (2, 2, 2))
        for module in (planning, summaries):
            patch.setattr(module, "SHARD_SHAPE", SHARD)
        yield


@pytest.fixture(scope="module")
def stack(specimen, tmp_path_factory):
    """Slices that are restored to 2 x 3 x 3 shards, with an empty corner."""
    values = np.tile(specimen[:43:6], (1, 2, 2))[:, :140, :150].copy()
    values[:, 90:, 90:] = np.random.default_rng(0).integers(120, 123, values[:, 90:, 90:].shape)
    return write_volume(tmp_path_factory.mktemp("stack") / "a.ome.zarr", values, (60, 10, 10))


@pytest.fixture(scope="module")
def undisturbed(stack, tmp_path_factory):
    return run(stack, LINEAR, tmp_path_factory.mktemp("undisturbed"), **MEAN)


@pytest.fixture
def model(undisturbed):
    return WatchedModel(undisturbed, open_input(undisturbed))


@pytest.fixture
def finished(undisturbed, tmp_path):
    """The plan of a copy of the undisturbed restoration."""
    return read_plan(shutil.copytree(undisturbed.folder, tmp_path, dirs_exist_ok=True) / "plan.json")


def finish(plan, model=None):
    restore(plan, 1, 1, model=model)
    stitch(plan, 1, 1)
    pyramid(plan)


@pytest.mark.slow
def test_worker_computes_the_tiles_of_its_neighbours_last(stack, model, tmp_path):
    """Workers that began with the tiles on their common border would all compute these at the same time."""
    plan = make_plan(stack, LINEAR, settings(**MEAN), tmp_path / "plan.json")
    layout = OutputShards(plan)
    workers = len(layout.owned(1, 1)) // 2
    worker = next(n for n in range(1, workers + 1) if (0, 1, 1) in layout.owned(n, workers))
    restore(read_plan(tmp_path / "plan.json"), worker, workers, model=model)
    first = model.computed[: len(tiles_in_box(plan.grid, layout.box(layout.owned(worker, workers)[0])))]
    foreign = [layout.central_shard(tile) not in layout.owned(worker, workers) for tile in first]
    assert foreign == sorted(foreign) and set(foreign) == {False, True}


@pytest.mark.slow
def test_each_slice_is_denoised_once_across_slabs_and_gaps_of_two_depths(specimen, tmp_path, monkeypatch):
    def record(layer, inputs, output):
        if isinstance(layer, torch.nn.Conv2d):
            inputs_of[layer].append(inputs[0].numpy().tobytes())

    inputs_of = defaultdict(list)
    monkeypatch.setattr(shards, "REGION_SHAPE", (4, 4, 4))
    values = np.random.default_rng(0).normal(np.tile(specimen[:20, :48], 3)[..., :150], 20)
    volume = write_volume(tmp_path / "a.ome.zarr", values.clip(1, 254).astype(np.uint8), (45, 10, 10))
    restoration = settings(**MEAN, neighbours=False, denoise_first=True).but(denoiser="n")
    plan = make_plan(
        volume, LINEAR, restoration, tmp_path / "plan.json", denoiser=image_model(tmp_path / "n")
    )
    with register_module_forward_hook(record):
        restore(plan, 1, 1)
    assert plan.grid.x.count > 2 and plan.shape[0] > 2 * SHARD[0]
    seen, *_ = inputs_of.values()  # by the first layer of the denoiser
    probes = 1  # the mosaic of each slice
    assert len(seen) == len(set(seen)) == 20 * (plan.grid.y.count * plan.grid.x.count + probes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("facts", "sampler"),
    [
        ({}, {"even": True, "smooth_uncertainty": True}),
        ({"thickness": 1.0, "missing": [3]}, MEAN),
        ({"kind": "images"}, {}),
    ],
    ids=["even", "thick", "enlarged"],
)
def test_shards_and_strips_give_the_same_bytes(specimen, small_model, tmp_path, facts, sampler):
    images = "kind" in facts
    values = specimen[:2, :70, :70] if images else specimen[:29:4, :70, :48]
    volume = write_volume(tmp_path / "a.ome.zarr", values, (55, 10, 10), **facts)
    model = image_model(tmp_path / "model", "emdiffuse-r") if images else small_model
    alone, shared = (
        content(run(volume, model, tmp_path / name, workers=workers, **sampler).restored)
        for name, workers in (("alone", 1), ("shared", 7))
    )
    assert alone == shared


@pytest.mark.parametrize(("dtype", "invert"), [("i1", True), ("u2", False)])
def test_packed_tiles_are_small_and_give_the_same_voxels(specimen, tmp_path, dtype, invert):
    """With an empty corner, ranges that vary along z, and values beyond those of the type."""
    low, span = {"i1": (-128, 255), "u2": (30_000, 35_000)}[dtype]
    values = np.tile(specimen[:7:6], (1, 4, 4))[:, :400, :240].copy()
    values[:, 350:, 180:] = np.random.default_rng(0).integers(120, 123, (2, 50, 60))
    ranges = {"low": low, "high": low + span, "lows": [low, low + span / 9], "highs": [low + span] * 2}
    scaled = (low + values / 255 * span).astype(dtype)
    path = write_volume(tmp_path / "a.ome.zarr", scaled, (60, 10, 10), intensity=ranges | {"invert": invert})
    wanted = Restoration.model_validate({"dataset": "a", "model": "m", "sampler": {"even": True}})
    plan = make_plan(path, LINEAR, wanted, tmp_path / "plan.json")
    volume, whole = open_input(plan), tuple(slice(0, n) for n in plan.shape)
    boxes = {tile: tile_support(plan.grid, tile) for tile in tiles_in_box(plan.grid, whole)}
    torch.manual_seed(0)
    parts = {tile: TileValues(box, torch.randn(1, *shape_of(box))) for tile, box in boxes.items()}
    packed = {tile: pack_strip(plan, volume, tile, part) for tile, part in parts.items()}
    unpacked = {tile: unpack_strip(plan, arrays, torch.device("cpu")) for tile, arrays in packed.items()}
    results = (
        assemble(plan, volume, partial(blend_tiles, plan.grid, p), "restored", whole)
        for p in (parts, unpacked)
    )
    np.testing.assert_array_equal(*results)
    size = sum(array.nbytes for arrays in packed.values() for array in arrays.values())
    assert len(parts) == 2 and size < (scaled.itemsize + 1) * 5 * 416 * 240


@pytest.mark.slow
def test_stitch_finds_a_damaged_shard_and_only_that_is_recomputed(stack, undisturbed, model, tmp_path):
    plan = make_plan(stack, LINEAR, settings(**MEAN), tmp_path / "plan.json")
    restore(read_plan(tmp_path / "plan.json"), 1, 1)
    (tmp_path / "restored-1-of-1.done").touch()
    flip(plan.restored / "restored/0/c/1/2/2")
    with pytest.raises(StoreError, match=r"restored/0/c/.*shard"):
        stitch(read_plan(tmp_path / "plan.json"), 1, 1)
    assert not (tmp_path / "restored-1-of-1.done").exists()
    model.computed.clear()
    finish(plan, model)
    assert model.computed == needed_tiles(plan, open_input(plan), OutputShards(plan).box((1, 2, 2)))
    assert content(plan.restored) == content(undisturbed.restored)


def test_enhance_recomputes_a_shard_that_was_damaged_after_an_interruption(specimen, tmp_path):
    def stop_at_the_export(label, fraction, seconds):
        if "writing" in label:
            raise KeyboardInterrupt

    restored = emdiffuse.restore(specimen[:7:6, :70, :16], "linear", factor=6)
    with observe_progress(stop_at_the_export), pytest.raises(KeyboardInterrupt):
        restored.save(tmp_path / "a.tif")
    (shard,) = tmp_path.glob(".*/restored.ome.zarr/restored/0/c/0/1/0")
    flip(shard)
    restored.save(tmp_path / "a.tif")
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "a.tif"), restored)


@pytest.mark.slow
def test_repair_rewrites_lost_shards_of_every_level(finished, undisturbed, tmp_path):
    plan = finished
    for part in ("restored/0/c/0/1/1", "restored/1/c/0/1/0", "empty/0/c/1/0/0"):
        flip(plan.restored / part)
    verify_restoration(tmp_path / "plan.json", repair=True)
    finish(plan)
    assert content(plan.restored) == content(undisturbed.restored)


@pytest.mark.slow
def test_finished_volume_is_not_rewritten_by_any_worker(stack, finished, tmp_path):
    plan = finished
    before = {path: path.stat().st_mtime_ns for path in plan.restored.glob("*/*/c/*/*/*")}
    shutil.rmtree(plan.work)
    for path in (tmp_path / "plan.json", plan.restored / "zarr.json"):
        path.unlink()
    with register_module_forward_hook(lambda *_: pytest.fail("a network ran")):
        run(stack, LINEAR, tmp_path, workers=3, **MEAN)
    assert before == {path: path.stat().st_mtime_ns for path in before}


@pytest.mark.slow
def test_pyramid_keeps_attributes_that_a_user_added(finished, tmp_path):
    plan = finished
    nodes = ("", "restored", "restored/1", "empty", "empty/0")
    for node in nodes:
        zarr.open(plan.restored / node).attrs["specimen"] = node
    pyramid(read_plan(tmp_path / "plan.json"))
    (plan.restored / "zarr.json").unlink()  # as Snakemake does before it reruns the job
    pyramid(read_plan(tmp_path / "plan.json"))
    assert tuple(zarr.open(plan.restored / node, mode="r").attrs["specimen"] for node in nodes) == nodes


def test_summary_that_cannot_be_decompressed_is_computed_again(finished):
    stored = summaries.SummaryBuilder(finished, open_input(finished))
    expected = stored.summarise_part((0, 0, 0))
    path = finished.work / "summaries/0/0-0.npz"
    data = bytearray(path.read_bytes())
    data[30 + data[26] + data[28]] = 0xFF  # after the header of the ZIP entry: an invalid type of block
    path.write_bytes(data)
    assert stored.summarise_part((0, 0, 0)) == expected


def test_stitch_workers_together_build_the_first_coarse_level_and_the_empty_layer(finished, undisturbed):
    discard_chunks(finished, "stitch")
    for folder in (finished.work, finished.restored / "empty"):
        shutil.rmtree(folder)
    stitch(finished, 2, 2)
    coarse = Array(finished.restored / "restored/1")
    assert 0 < len(coarse.written()) < np.prod(coarse.grid)
    stitch(finished, 1, 2)
    for chunks in ("restored/1/c", "empty/0/c"):
        assert content(finished.restored / chunks) == content(undisturbed.restored / chunks)


def test_levels_and_empty_share_agree_with_the_whole_volume(undisturbed, tmp_path):
    shutil.copytree(undisturbed.restored / "restored/0", tmp_path / "0")
    assert len(build_pyramid(tmp_path, (1, 1, 1))) == 3
    expected, stored = (
        Array(image / "2")[:, :, :] for image in (tmp_path, undisturbed.restored / "restored")
    )
    np.testing.assert_array_equal(stored, expected)
    layer = Array(undisturbed.restored / "empty/0")[:, :, :][np.arange(43) % 6 > 0]
    share = open_volume(undisturbed.restored).restoration.empty.share
    assert share > 0.03 and share == pytest.approx(layer.mean() / 255, abs=1e-3)


@pytest.mark.parametrize("dtype", marked(["i1", "u1", "u2", "i2", "f4"], 2))
def test_linear_interpolates_without_seams(specimen, tmp_path, dtype):
    low, high = (-1e3, 1e3) if dtype == "f4" else (np.iinfo(dtype).min, np.iinfo(dtype).max)
    values = (low + specimen[:9:4, :68, :20] / 255 * (high - low)).astype(dtype)
    volume = write_volume(tmp_path / "a.ome.zarr", values, (40, 10, 10), intensity={"low": low, "high": high})
    (restored,) = volumes(run(volume, LINEAR, tmp_path, **MEAN))
    np.testing.assert_array_equal(restored[::4], values)
    expected = np.linspace(values[:-1].astype(float), values[1:].astype(float), 4, endpoint=False, axis=1)
    assert np.abs(restored[:-1] - expected.reshape(8, 68, 20)).max() < 0.52


def test_linear_refuses_samples(stack, tmp_path):
    with pytest.raises(ConfigError, match="linear"):
        make_plan(stack, LINEAR, settings(), tmp_path / "plan.json")
