"""A mask of damage is measured, and refused if it marks most of a stack or the same pixels throughout."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import damage_mask
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.journal import Journal


@pytest.fixture
def messages(monkeypatch):
    logged = []
    for name in ("announce", "warn_once"):
        monkeypatch.setattr(damage_mask, name, lambda message, *values: logged.append(message % values))
    return logged


def mask(*boxes, shape=(20, 10, 10), depth=1):
    values = np.zeros(shape, np.uint8)
    for box in boxes:
        values[box] = 1
    source = ArraySource(values, "mask.tif")
    source.block = (depth, 1, 1)
    return source


def check(*boxes, **settings):
    return damage_mask.check_damage_mask(
        ArraySource(np.zeros((20, 10, 10)), "a.tif"), mask(*boxes), **settings
    )


def test_marked_fraction_is_announced(messages):
    assert check(np.s_[3, :2], np.s_[11:13, 4, :5]) == [3, 11, 12]
    assert messages == [
        "mask.tif: 1.5 % of a.tif is marked as damaged, and is filled in from the neighbouring slices"
    ]


def test_empty_mask_gets_a_warning(messages):
    assert check() == []
    assert messages == [
        "mask.tif: this mask marks 0 % of a.tif; check that it is not 0 where there is damage"
    ]


def test_pixels_that_cannot_be_filled_in_get_a_warning(messages):
    assert check(np.s_[:9, 0, :2]) == list(range(9))
    assert messages[1:] == [
        "mask.tif: pixels stay as they are if they are also marked in the 4 slices on both sides"
    ]


@pytest.mark.parametrize(
    ("plausible", "more"),
    [([np.s_[::2]], np.s_[1, 0, 0]), ([np.s_[:9, 0], np.s_[12, :9]], np.s_[:9, 1, 0])],
    ids=["half of the stack", "half of it persistent"],
)
def test_mask_is_refused_just_beyond_the_limits(messages, plausible, more):
    assert check(*plausible)
    with pytest.raises(DataError, match=r"mask\.tif: this mask marks [\d.]+ % of a\.tif as damaged"):
        check(*plausible, more)


@pytest.mark.parametrize(
    ("count", "depth", "box", "measured"),
    [
        (20, 1, np.s_[9:, :2], (0.11, 0.09, True, list(range(9, 20)))),
        (20, 5, np.s_[9:, :2], (0.11, 0.1, True, list(range(9, 20)))),
        (5, 2, np.s_[:, :2], (0.2, 0.2, True, list(range(5)))),
        (5, 2, np.s_[1:, :2], (0.16, 0, True, list(range(1, 5)))),
    ],
)
def test_pixels_are_persistent_in_nine_slices_or_in_all(monkeypatch, count, depth, box, measured):
    monkeypatch.setattr(damage_mask, "MAX_READ_VOXELS", 100 * count)
    assert damage_mask._measure_mask(mask(box, shape=(count, 10, 10), depth=depth)) == measured


@pytest.mark.parametrize(("limit", "regions"), [(1, 3), (5 * 9 * 25, 5)])
def test_large_mask_is_sampled_in_at_least_three_regions(monkeypatch, limit, regions):
    monkeypatch.setattr(damage_mask, "MAX_READ_VOXELS", limit)
    monkeypatch.setattr(damage_mask, "SAMPLE_SIDE", 5)
    large = mask(np.s_[::9, 0], shape=(180, 2, 5))
    marked, persistent, is_exact, zs = damage_mask._measure_mask(large)
    assert (marked, persistent, is_exact, len(zs)) == (1 / 18, 0, False, regions)


def test_conversion_names_all_marked_slices_of_a_sampled_mask(messages, monkeypatch, tmp_path):
    monkeypatch.setattr(damage_mask, "MAX_READ_VOXELS", 1)
    large = mask(np.s_[::9, 0, 0], shape=(45, 10, 10))
    assert len(damage_mask.check_damage_mask(large, large)) == 3
    assert damage_mask.check_damage_mask(large, large, Journal(tmp_path)) == [0, 9, 18, 27, 36]
    assert messages[0].startswith("mask.tif: about 0.111 % of")
