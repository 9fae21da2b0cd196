"""Any region of a restoration, read alone from its source, equals that of the stored chain, bit for bit."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import exhaustive
import numpy as np
import pytest
import tifffile
import torch
from hypothesis import HealthCheck, given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st
from learning import save_tiny_model
from made_up_plans import tissue
from restoring import image_model, run, settings
from scipy.ndimage import gaussian_filter
from torch.nn.modules.module import register_module_forward_hook

import emdiffuse
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.config.shipped import model_in_folder
from emdiffuse.decision.decision import decide
from emdiffuse.decision.request import Request
from emdiffuse.readers import open_source
from emdiffuse.restoration.output.assembly import TileValues
from emdiffuse.restoration.running.in_memory import restore_box
from emdiffuse.restoration.running.inference import WorkCancelled
from emdiffuse.restoration.running.on_demand import RestoredVolume, TileCache
from emdiffuse.runtime.progress import observe_progress
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import open_volume

KINDS = {
    "thin slices": {"slices": 9, "missing": [4], "voxel": (60, 10, 10)},
    "evened slices": {"slices": 9, "missing": [4], "voxel": (60, 10, 10), "even": True},
    "thick slices": {"slices": 5, "thickness": 0.5, "voxel": (45, 10, 10)},
    "many slices": {
        "slices": 70,
        "missing": [30, 31, 50],
        "voxel": (20, 10, 10),
        "samples": 1,
        "size": (40, 44),
    },
    "images with a smooth uncertainty": {"slices": 1, "voxel": (10, 10, 10), "smooth": True},
    "images": {"slices": 3, "voxel": (10, 10, 10)},
    "enlarged images": {"slices": 2, "voxel": (10, 10, 10), "task": "emdiffuse-r"},
}


@pytest.fixture(autouse=True)
def _one_thread():
    torch.set_num_threads(1)


def on_demand(volume, model, wanted, **options):
    z, _, x = volume.header.voxel_size
    chain = decide(Request(model_in_folder(model), wanted.sampler, alone=True), InputSurvey(True, z / x))
    return RestoredVolume(volume, chain, wanted, **options)


def volume_of(path, voxel, images=False, thickness=0.0):
    source = open_source(str(path), repair=not images, images=images)
    return SourceVolume(source, voxel, stage_provenance("test", "", {}), images, thickness)


@pytest.fixture(scope="module", params=KINDS)
def both(request, specimen, small_model, tmp_path_factory):
    """The stored outputs of a restoration, and the same restoration on demand."""
    torch.set_num_threads(1)
    folder = tmp_path_factory.mktemp("on-demand")
    known = {"missing": [], "thickness": 0.0, "samples": 2, "task": None, "even": False, "size": (70, 90)}
    kind = {**known, **KINDS[request.param]}
    images = "images" in request.param
    model = image_model(folder / "m", kind["task"] or "emdiffuse-n") if images else small_model
    height, width = kind["size"]
    values = np.resize(specimen[:, :height, :width], (kind["slices"], height, width)).copy()
    gains = 1 + 0.1 * np.sin(np.arange(len(values)))[:, None, None]  # every slice has a range of its own
    values = (values * gains).astype(np.uint16)
    values[kind["missing"]] = 7
    tifffile.imwrite(folder / "raw.tif", values, photometric="minisblack")
    store = folder / "a.ome.zarr"
    acquire(
        str(folder / "raw.tif"), kind["voxel"], store, "a", images, repair=True, thickness=kind["thickness"]
    )
    assert open_volume(store).facts.missing == tuple(kind["missing"])
    sampler = {"samples": kind["samples"], "even": kind["even"], "smooth_uncertainty": kind.get("smooth")}
    plan = run(store, model, folder, **sampler)
    stored = {name: open_volume(plan.restored / name).array[:, :, :] for name in plan.outputs}
    volume = volume_of(folder / "raw.tif", kind["voxel"], images, kind["thickness"])
    return stored, on_demand(volume, model, settings(**sampler), memory=2**20)


@pytest.mark.slow
@hypothesis_settings(
    max_examples=12 if exhaustive.enabled else 6,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(data=st.data())
def test_any_region_equals_the_stored_volume(both, data):
    stored, volume = both
    name = data.draw(st.sampled_from(sorted(stored)))
    sides = [
        data.draw(st.tuples(st.integers(0, n - 1), st.integers(1, n)).filter(lambda side: side[0] < side[1]))
        for n in stored[name].shape
    ]
    box = tuple(slice(*side) for side in sides)
    np.testing.assert_array_equal(volume.read(name, box), stored[name][box])
    assert volume.preview(name, box).shape == stored[name][box].shape


class MeasuredSparingly:
    """A lazy volume whose ranges are wrong, except for the slices that are asked for and their neighbours."""

    def __init__(self, source):
        self.source = source
        self.header = source.header

    def measured_around(self, first, last):
        volume = self.source.measured_around(first, last)
        zs = np.arange(volume.array.shape[0])
        error = 30 * ((zs < first - 1) | (zs > last + 1))
        matched = volume.intensity.matched + error
        steady = (volume.intensity.steady or volume.intensity.matched) + error
        wrong = volume.intensity.with_ranges(matched).with_matched(matched, steady)
        return replace(volume, facts=volume.facts.but(intensity=wrong))


@pytest.mark.parametrize("kind", ["evened gaps", "thick and wide", "neighbours"])
def test_slice_alone_needs_only_the_measurements_that_it_asks_for(
    kind, specimen, small_model, image_models, tmp_path
):
    is_wide = kind == "thick and wide"
    values = np.tile(specimen[:20, :16, :128], 4) if is_wide else specimen[:20, :16, :16].copy()
    values[9:11] = values[9:11] if is_wide else 0  # missing slices
    values[::3, :, 256:] += 12  # flicker in one of two cells
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    source = volume_of(tmp_path / "raw.tif", (30, 10, 10), thickness=float(is_wide))
    model, sampler = {
        "evened gaps": (small_model, {"even": True}),
        "thick and wide": (save_tiny_model(tmp_path / "m", "vemdiffuse-i", corrects_slices=True), {}),
        "neighbours": (image_models / "emdiffuse-n", {"neighbours": True}),
    }[kind]
    wanted = settings(tile=512, steps=1, samples=1, texture=None, **sampler)

    whole = on_demand(source, model, wanted)
    length, height, width = whole.plan.shape
    plan, volume = whole.around(0, length)
    assert plan.by_cell if is_wide else plan.missing == (9, 10)
    for z in (length * 2 // 5 + 1, length * 3 // 5):
        box = np.s_[z : z + 1, 0:height, 0:width]
        (expected,) = restore_box(plan, volume, whole.model, box)
        alone = on_demand(MeasuredSparingly(source), model, wanted)
        np.testing.assert_array_equal(alone.read("restored", box), expected)


def test_slices_around_a_gap_are_judged_alike_whichever_part_is_read(specimen):
    sigmas = np.reshape([0, 0, 30, 0, 30, 0, 0, 30], (8, 1, 1))
    slices = np.float32(np.random.default_rng(0).normal(specimen[:8, :48, :48], sigmas))
    volume = emdiffuse.restore(slices, "vemdiffuse", factor=2, neighbours=False, odd_slices="keep").volume
    for z in (1, 7, 13):
        plan, _ = volume.around(z, z + 1)
        seen = plan.grid.z.around(z // 2)
        assert [plan.denoised_weight(n) > 0 for n in seen] == [sigmas[n] > 0 for n in seen]


def again(volume):
    """Return a fresh copy of the restoration, with no tile computed."""
    sampler = volume.plan.sampler
    return on_demand(volume.source, volume.plan.model, settings(samples=sampler.samples, even=sampler.even))


@pytest.mark.slow
def test_threads_compute_each_tile_once(both):
    stored, volume = both
    alone = again(volume)
    whole = tuple(slice(0, n) for n in alone.plan.shape)
    tiles, evaluations = len(alone.missing(whole)), []
    with ThreadPoolExecutor(4) as pool:
        made = list(pool.map(lambda _: alone.read("restored", whole, evaluations.append), range(4)))
    assert all((item == stored["restored"]).all() for item in made)
    assert len(evaluations) == tiles * alone.model.description.calls(alone.plan.sampler)
    assert not alone.missing(whole)


def test_cancelled_tiles_are_computed_by_next_read(specimen, small_model):
    volume, alone = (
        emdiffuse.restore(specimen[:7:6, :40, :40], small_model, factor=6).volume for _ in range(2)
    )
    box = (slice(0, 7), slice(0, 8), slice(0, 8))

    def stop(tiles):
        raise WorkCancelled

    with pytest.raises(WorkCancelled):
        alone.read("restored", box, stop)
    assert alone.missing(box)
    np.testing.assert_array_equal(alone.read("restored", box), volume.read("restored", box))


@pytest.mark.slow
def test_doubtful_slice_is_restored_on_demand(specimen, small_model, tmp_path):
    values = np.resize(specimen[:, :40, :40], (80, 40, 40)).copy()
    values[70] = 0
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    volume = volume_of(tmp_path / "raw.tif", (60, 10, 10))
    restored = on_demand(volume, small_model, settings(steps=1, samples=1, texture=None))
    assert restored.read("restored", (slice(420, 421), slice(0, 40), slice(0, 40))).std() > 10


@pytest.mark.slow
def test_large_slice_is_measured_in_the_same_windows(tmp_path):
    """This also holds if the specimen covers only part of the slice."""
    rng = np.random.default_rng(0)
    values = rng.integers(0, 9, (3, 2700, 600), np.uint8)
    values[:, 300:1900] += rng.integers(50, 200, (3, 1600, 600), np.uint8)
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    acquire(str(tmp_path / "raw.tif"), (60, 10, 10), tmp_path / "a.ome.zarr", "a")
    stored = open_volume(tmp_path / "a.ome.zarr").intensity
    result = volume_of(tmp_path / "raw.tif", (60, 10, 10)).measured_around(0, 2).intensity
    np.testing.assert_array_equal(result.at(range(3)).low, stored.at(range(3)).low)
    np.testing.assert_array_equal(result.at(range(3)).high, stored.at(range(3)).high)
    assert stored.maximum == values.max() and abs(stored.high - np.percentile(values, 99.5)) < 3


def test_smooth_uncertainty_is_the_local_root_mean_square(specimen, tmp_path):
    model = image_model(tmp_path / "m")
    raw, smooth = (
        emdiffuse.restore(
            specimen[0, :64, :64], model, samples=2, steps=2, smooth_uncertainty=on
        ).uncertainty[:]
        for on in (False, True)
    )
    np.testing.assert_allclose(smooth, np.sqrt(gaussian_filter(raw**2, 8)), rtol=0.01)


def test_map_of_the_variance_head_is_not_smoothed(specimen):
    """Projects from `init` set the key for the sake of samples, and must still give the map of `enhance`."""
    plain, smooth = (
        emdiffuse.restore(specimen[0, :64, :64], uncertainty=True, smooth_uncertainty=on).uncertainty[:]
        for on in (False, True)
    )
    np.testing.assert_array_equal(smooth, plain)


def test_saving_reuses_the_tiles_of_a_partly_viewed_block(specimen, small_model, tmp_path):
    restored = emdiffuse.restore(specimen[:19:6, :32, :32], small_model, factor=6)
    layers_run = []
    with register_module_forward_hook(lambda module, *_: layers_run.append(module)):
        restored[8]
        for_one_gap = len(layers_run)
        restored.save(tmp_path / "a.tif")
    assert len(layers_run) == 3 * for_one_gap > 0
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "a.tif"), restored)


def key(number):
    return ((number, number + 1),)


def part(number):
    return TileValues((slice(number, number + 1),), torch.zeros(25))


def test_cache_evicts_the_least_recently_used_tiles_that_are_not_pinned():
    cache = TileCache(capacity=300)
    with cache.pinned([key(0)]):
        with cache.pinned([key(0), key(1)]):
            for number in range(5):
                cache.put(part(number))
            assert cache[key(1)].box == part(1).box
        assert [number for number in range(5) if key(number) in cache] == [0, 1, 4]


STACK = np.random.default_rng(0).uniform(60, 180, (5, 16, 64)).astype(np.float32)


BOX = np.s_[3:14, 2:9, 5:60]


def test_preview_interpolates_between_the_measured_slices():
    volume = emdiffuse.restore(STACK, "vemdiffuse", factor=4).volume
    linear = np.apply_along_axis(lambda line: np.interp(np.arange(17) / 4, np.arange(5), line), 0, STACK)
    np.testing.assert_allclose(volume.preview("restored", BOX), linear[BOX], atol=1e-3)
    assert not volume.preview("uncertainty", BOX).any() and volume.missing(BOX)


def test_preview_of_thick_slices_is_not_extrapolated():
    volume = emdiffuse.restore(STACK, "linear", factor=4, thickness=1).volume
    preview = volume.preview("restored", np.s_[0:20, 0:16, 0:64])
    np.testing.assert_allclose(preview[[0, -1]], STACK[[0, -1]], atol=1e-3)


def test_box_that_exceeds_the_cache_is_read_in_parts_with_the_same_result():
    roomy, cramped = (emdiffuse.restore(STACK, "linear", factor=4).volume for _ in range(2))
    cramped.cache = TileCache(capacity=0)
    np.testing.assert_array_equal(cramped.read("restored", BOX), roomy.read("restored", BOX))
    assert cramped.missing(BOX) and not roomy.missing(BOX)


def test_progress_of_a_large_read_rises_to_the_whole():
    volume = emdiffuse.restore(STACK, "linear", factor=4).volume
    reports = []
    with observe_progress(lambda label, fraction, seconds: reports.append((label, fraction))):
        values = volume.read_with_progress("restored", BOX)
    np.testing.assert_array_equal(values, volume.read("restored", BOX))
    fractions = [fraction for label, fraction in reports if label == "restoring"]
    assert fractions == sorted(fractions) and fractions[0] < fractions[-1] == 1


def test_preview_of_a_denoiser_is_the_scan_from_which_nothing_was_removed(image_models):
    volume = emdiffuse.restore(STACK, image_models / "emdiffuse-n").volume
    box = np.s_[1:4, 2:9, 5:60]
    np.testing.assert_array_equal(volume.preview("restored", box), STACK[box])
    np.testing.assert_array_equal(volume.preview("removed", box), 0 * STACK[box])


def test_lazy_result_interpolates_outside_its_mask(small_model):
    values = tissue(3, 32, 96)
    mask = np.zeros(values.shape, bool)
    mask[..., :16] = True
    restored = emdiffuse.restore(values, small_model, factor=2, tissue_mask=mask)
    change = restored[1] - values[:2].mean(0)
    assert abs(change[:, :16]).max() > 1 and abs(change[:, 64:]).max() <= 0.5


def test_lazy_read_keeps_a_scale_bar_out_of_the_slices_beside_it():
    values, bar = tissue(5, 96, 128), np.s_[80:86, 60:120]
    values[2][bar] = 255
    restored = emdiffuse.restore(values, "linear", factor=2)
    assert (restored[4][bar] == 255).all(), "the measured slice keeps it"
    # Beside it, the hidden pixels are taken to be the mean of those before and after them.
    np.testing.assert_allclose(restored[3][bar], 0.75 * values[1][bar] + 0.25 * values[3][bar], atol=2)
