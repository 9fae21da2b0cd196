"""Regions around the validation patches are stored with their raw intensities."""

import numpy as np
from helpers import write_pairs
from noise_volumes import assert_close, noise, numbered, origin_at, settings, stored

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
    assert region.truth.made.settings == {"region": "00"} and region.input is region.slices is None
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
    source.model = settings("emdiffuse-n", {"context": 1})
    assert not held_out.validation_boxes([source], patches)


def test_held_out_regions_lie_in_the_validation_part_and_have_no_missing_slice(tmp_path):
    values = numbered((160, 16, 16)) / 2
    source = GapSource(stored(tmp_path, values, missing=(135,)), settings(factor=2, patches={"axes": ["z"]}))
    write_regions(tmp_path, [source], list(source.origins(0)))
    first, last = (region.truth.array[:, :, :] for region in read_regions(tmp_path))
    assert np.array_equal(first, values[120:133]) and np.array_equal(last, values[146:159])
