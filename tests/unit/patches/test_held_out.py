"""Regions around the validation patches are stored with their raw intensities."""

import numpy as np
import pytest
from helpers import write_pairs
from noise_volumes import assert_close, noise, numbered, origin_at, settings, slice_numbers, stored

from emdiffuse.patches import held_out
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.held_out import read_regions, write_regions
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.origins import VALIDATION
from emdiffuse.stores.metadata import is_finished


def test_region_of_a_volume_has_the_range_of_its_first_slice(tmp_path):
    values = noise(12, 18, 20)
    intensity = {"low": 0, "high": 1, "lows": list(range(12)), "highs": list(range(20, 32)), "invert": True}
    path = stored(tmp_path, values, intensity=intensity, thickness=0.25, kind="images")
    patches = [origin_at(), origin_at(z=3, y=1, x=2, split=VALIDATION)]
    source = GapSource(path, settings())
    assert held_out.validation_boxes([source], patches) == {(0, 0): [np.s_[3:12, 1:17, 2:18]]}
    held_out.write_regions(tmp_path, [source], patches)
    (region,) = held_out.read_regions(tmp_path)
    assert_close(region.truth.array[:, :, :], values[3:, 1:17, 2:18])
    assert region.truth.intensity.as_json() == {"low": 3, "high": 23, "invert": True}
    facts = region.truth.facts
    assert (facts.kind, facts.thickness, facts.stage) == ("images", 0.25, "register")
    assert region.input is region.slices is None
    assert is_finished(tmp_path / "held_out") and is_finished(tmp_path / "held_out/00")


def test_regions_of_pairs_are_spread_from_the_first_to_the_last(tmp_path, monkeypatch):
    monkeypatch.setattr(held_out, "MAX_IMAGE_REGIONS", 2)
    pairs = [(noise(10, 11, seed=seed), noise(20, 22, seed=seed)) for seed in range(3)]
    source = PairSource(write_pairs(tmp_path / "p", pairs, 2), settings("emdiffuse-r"))
    patches = [origin_at(field, y=2, x=4, split=VALIDATION) for field in range(3)]
    held_out.write_regions(tmp_path, [source], patches)
    for region, (coarse, fine) in zip(held_out.read_regions(tmp_path), pairs[::2], strict=True):
        assert_close(region.input.array[:, :, :], coarse[None, 1:9, 2:10])
        assert_close(region.truth.array[:, :, :], fine[None, 2:18, 4:20])
        assert (region.input.voxel_size, region.truth.voxel_size) == ((10, 10, 10), (5, 5, 5))


def regions_around(folder, source, patches):
    write_regions(folder, [source], patches)
    return [region.truth.array[:, :, :] for region in read_regions(folder)]


@pytest.mark.parametrize(("missing", "kept"), [(7, [0, 14]), (13, [0, 14]), (6, [7, 14])])
def test_shallow_regions_cover_the_patches_unless_a_slice_is_missing(tmp_path, monkeypatch, missing, kept):
    monkeypatch.setattr(held_out, "MAX_REGION_GAPS", 2)  # 7 slices at the larger factor
    source = GapSource(stored(tmp_path, numbered((24, 16, 16)), missing=(missing,)), settings(factor=[2, 3]))
    patches = [origin_at(z=z, factor=2, split=VALIDATION) for z in (0, 7, 14)]
    regions = regions_around(tmp_path, source, patches)
    assert [slice_numbers(region) for region in regions] == [list(range(z, z + 7)) for z in kept]


@pytest.mark.parametrize(("gaps", "depths"), [(3, [7]), (2, [3, 4])])
def test_gap_of_an_anisotropic_region_is_two_slices_whatever_the_factor(tmp_path, monkeypatch, gaps, depths):
    monkeypatch.setattr(held_out, "MAX_REGION_GAPS", gaps)
    model = settings("vemdiffuse-a", {"restored_planes": False}, factor=4)
    source = GapSource(stored(tmp_path, noise(7, 16, 16), spacing=25), model)  # a patch spans all slices
    regions = regions_around(tmp_path, source, [origin_at(axis=1, factor=4, split=VALIDATION)])
    assert [len(region) for region in regions] == depths


def test_wide_area_is_divided_and_parts_without_a_patch_are_left_out(tmp_path, monkeypatch):
    monkeypatch.setattr(held_out, "MAX_REGION_SIDE", 24)
    values = noise(10, 16, 64)
    patches = [origin_at(x=x, split=VALIDATION) for x in (4, 48)]
    left, right = regions_around(tmp_path, GapSource(stored(tmp_path, values), settings()), patches)
    assert np.array_equal(left, values[..., 4:24]) and np.array_equal(right, values[..., 44:])
