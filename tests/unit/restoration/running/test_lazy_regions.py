"""Regions on demand: the slices that are measured for them, their previews, and the cache of their tiles."""

import threading
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from made_up_plans import GivenEngine, plan_for, record_calls, tissue, volume_of

from emdiffuse.config import Restoration
from emdiffuse.core.tiles import Tile
from emdiffuse.decision.steps import DenoisingStep
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.restoration.output.assembly import TileValues
from emdiffuse.restoration.running import on_demand
from emdiffuse.restoration.running.on_demand import RestoredVolume, TileCache

RESULT = tissue(17, 16, 64)
VOLUME = volume_of(RESULT[::4])


def source_of(volume, measured):
    header = SimpleNamespace(
        **{name: getattr(volume, name) for name in ("path", "array", "voxel_size", "translation", "valid")}
    )
    vars(header).update(kind="volume", made=volume.made, thickness=0, positions=(), placement=None)
    return SimpleNamespace(header=header, measured_around=lambda *ends: measured.append(ends) or volume)


@pytest.fixture
def lazy(monkeypatch):
    """Return a function that makes a restoration whose engine gives `RESULT`."""

    def create(volume=VOLUME, memory=10**6, **fields):
        record_calls(monkeypatch, on_demand, "draft_plan", plan_for(volume, **fields))
        record_calls(monkeypatch, on_demand, "Engine", GivenEngine(RESULT))
        record_calls(monkeypatch, on_demand, "read_description")
        monkeypatch.setattr(on_demand, "with_verdicts", lambda plan, *_: plan)
        restored = RestoredVolume(
            source_of(volume, []), None, Restoration(dataset="a", model="m"), memory=memory
        )
        restored.warnings = record_calls(monkeypatch, on_demand, "warn_if_noisy")
        return restored

    return create


def test_tiles_are_computed_once_and_the_noise_is_checked_once(lazy):
    restored = lazy()
    box = np.s_[5:11, 2:9, 0:20]
    assert restored.missing(box) == [np.s_[5:8, 0:16, 0:28], np.s_[9:12, 0:16, 0:28]]
    for _ in range(2):
        assert np.array_equal(restored.read("restored", box), RESULT[box])
    assert (
        restored._engine.computed
        == list(restored.computed_tiles(restored.plan))
        == [Tile(1, 0, 0), Tile(2, 0, 0)]
    )
    assert restored.missing(box) == [] and [call[2] for call in restored.warnings] == [[1]]
    denoised = lazy(denoiser="n")
    denoised.read("restored", box)
    assert denoised.warnings == []


@pytest.mark.parametrize("box", [np.s_[3:14, 1:9, 5:30], np.s_[5:7, 1:9, 7:62]])
def test_box_that_exceeds_the_cache_is_read_in_parts(box, lazy):
    restored = lazy(memory=0)
    assert np.array_equal(restored.read("restored", box), RESULT[box]) and restored.cache.snapshot() == []


@pytest.mark.parametrize(
    ("shape", "memory", "axis"),
    [
        ((6, 4, 8), 2 * 64000, None),
        ((6, 4, 8), 2 * 64000 - 1, 0),
        ((4, 16, 32), 0, None),
        ((4, 17, 33), 0, 1),
        ((4, 17, 35), 0, 2),
    ],
)
def test_box_is_split_along_the_axis_with_most_tiles(shape, memory, axis, lazy):
    """The first box and one more tile of 4 x 16 x 32 voxels take 64000 bytes for two quantities."""
    restored = lazy(memory=memory, sampler={"uncertainty": True})
    assert restored._axis_to_split(tuple(slice(1, 1 + side) for side in shape)) == axis


@pytest.mark.parametrize(("depth", "expected"), [(12, []), (16, [0.5] * 8)])
def test_progress_is_shown_from_four_tiles_on(depth, expected, lazy, monkeypatch):
    steps = []
    record_calls(monkeypatch, on_demand, "Progress", SimpleNamespace(bar=nullcontext(), advance=steps.append))
    record_calls(monkeypatch, threading, "main_thread", threading.current_thread())
    lazy().read_with_progress("restored", np.s_[0:depth, 0:16, 0:20])
    assert steps == expected


def test_preview_interpolates_without_the_network(lazy):
    volume = volume_of(np.float32(VOLUME.array))
    box = np.s_[3:10, 2:9, 5:20]
    linear = np.apply_along_axis(
        lambda line: np.interp(np.arange(17) / 4, np.arange(5), line), 0, volume.array
    )
    np.testing.assert_allclose(lazy(volume).preview("restored", box), linear[box], atol=1e-3)
    assert np.array_equal(lazy(volume).preview("uncertainty", box), np.zeros((7, 7, 15)))
    assert np.array_equal(
        lazy(volume, images=True).preview("restored", np.s_[1:3, 2:9, 5:20]), volume.array[1:3, 2:9, 5:20]
    )
    enlarged = lazy(volume, images=True, scale=2).preview("restored", np.s_[1:2, 4:32, 8:128])
    np.testing.assert_allclose(enlarged, enlarge(volume.array[1:2, 2:, 4:], 2), atol=1e-3)


def test_preview_of_thick_slices_is_not_extrapolated(lazy):
    preview = lazy(volume_of(VOLUME.array, thickness=1)).preview("restored", np.s_[0:20, 0:2, 0:3])
    assert np.array_equal(preview[[0, 19]], VOLUME.array[[0, 4], :2, :3])


@pytest.mark.parametrize(
    ("facts", "fields", "zs", "slices"),
    [
        ({}, {}, (41, 48), range(9, 14)),
        ({}, {}, (41, 49), range(9, 15)),
        ({"missing": (9, 13)}, {}, (41, 48), range(8, 15)),
        ({}, {"sampler": {"even": True}}, (41, 47), range(8, 15)),
        ({"thickness": 1}, {}, (40, 44), range(6, 15)),
        ({}, {"denoising": DenoisingStep("all", True, False)}, (41, 48), range(6, 17)),
        ({}, {"images": True}, (10, 13), range(10, 13)),
        ({"missing": (10, 12)}, {"images": True}, (10, 13), range(9, 14)),
        ({}, {"images": True, "context": 1}, (10, 13), range(9, 14)),
    ],
)
def test_slices_are_measured_as_far_as_a_range_depends_on_them(facts, fields, zs, slices):
    volume = volume_of(tissue(20, 4, 4), **facts)
    measured = []
    result = on_demand._measure_around(
        source_of(volume, measured), plan_for(volume, **fields), None, None, *zs
    )
    assert result[2] == slices and measured[-1] == (slices[0], slices[-1])


@pytest.mark.parametrize(
    ("images", "zs", "ends"),
    [
        (False, (41, 48), (4, 18)),
        (False, (1, 2), (0, 7)),
        (False, (73, 74), (12, 19)),
        (True, (10, 13), (10, 12)),
    ],
)
def test_wide_slices_are_measured_further_for_their_local_flicker(images, zs, ends):
    volume = volume_of(tissue(20, 1, 512))
    measured = []
    annotations = SimpleNamespace(with_array=lambda array: "annotations")
    _, scaled, _ = on_demand._measure_around(
        source_of(volume, measured), plan_for(volume, images), annotations, "mask", *zs
    )
    assert measured[-1] == ends and (scaled.annotations, scaled.tissue_mask) == ("annotations", "mask")


def test_verdicts_cover_all_tiles_that_a_box_may_need():
    plan = plan_for(volume_of(tissue(2, 128, 160)))
    assert on_demand._area_of_tiles(plan, np.s_[0:10, 70:90]) == np.s_[0:48, 32:128]


def test_draft_has_the_geometry_of_the_header():
    header = source_of(replace(volume_of(RESULT, valid=(1, 9, 2, 30)), translation=(1, 2, 3)), []).header
    vars(header).update(kind="images", thickness=0.5, positions=tuple(range(17)), placement=VOLUME.placement)
    draft = on_demand._draft_volume(header)
    assert (draft.valid, draft.translation, draft.made) == (np.s_[1:9, 2:30], (1, 2, 3), header.made)
    for name in ("kind", "thickness", "positions", "placement"):
        assert getattr(draft.facts, name) == getattr(header, name)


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


def test_tile_is_claimed_by_one_reader_until_it_is_released(monkeypatch):
    cache = TileCache(capacity=300)
    woken = record_calls(monkeypatch, cache._changed, "notify_all")
    monkeypatch.setattr(cache._changed, "wait", lambda: cache.put(part(0)))
    with (
        cache.claim([key(0)]) as first,
        cache.claim([key(0), key(1)]) as second,
        cache.claim([key(0)]) as third,
    ):
        assert (first, second, third) == ([key(0)], [key(1)], []) and len(woken) == 1
    assert len(woken) == 4 and not cache._claimed


def test_only_the_slices_and_tiles_around_a_box_are_judged(lazy, monkeypatch):
    restored = lazy()
    judged = record_calls(monkeypatch, on_demand, "with_verdicts", restored.plan)
    restored.read("restored", np.s_[13:15, 0:4, 0:4])
    assert [call[2:] for call in judged] == [(range(2, 5), np.s_[0:16, 0:48])]
