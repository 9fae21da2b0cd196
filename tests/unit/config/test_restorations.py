"""Which keys of a restoration go together."""

import pytest
import yaml

from emdiffuse.config.restorations import Restoration, Sampler
from emdiffuse.config.settings import parse
from emdiffuse.runtime.errors import ConfigError

CALIBRATED = "calibration: {dataset: b}, sampler: {uncertainty: true, %s}"


def restoration(keys):
    return parse(Restoration, yaml.safe_load(f"{{dataset: a, {keys}}}"))


@pytest.mark.parametrize(
    ("template", "valid", "invalid", "message"),
    [
        ("sampler: {texture: 1, steps: %s}", 2, 1, "`texture` needs"),
        ("sampler: {texture: 1, steps: 1, name: %s}", "ddim", "null", "`texture` needs"),
        ("sampler: {sharpen: 1, steps: %s}", 2, 1, "`sharpen` needs"),
        ("sampler: {sharpen: 1, texture: %s}", 0, 1, "exclude"),
        ("tiling: {block: [2, %s, 3]}", 1, 0, "`block`"),
        ("tiling: {tile: 64, blend: 8, halo: %s}", 20, 21, "too small"),
        ("tiling: {width: %s}", 112, 96, "too small"),
        ("second_scan: %s", "b", "a", "the dataset itself"),
        ("second_scan: b, truth: %s", "null", "c", "stands in"),
        (CALIBRATED, "steps: 2", "sharpen: 1", "`sampler.sharpen`"),
        (CALIBRATED, "even: false", "even: true", "`sampler.even`"),
        (CALIBRATED % "" + ", denoiser: %s", "null", "n", "`denoiser` restores"),
    ],
)
def test_conflicting_keys_are_refused(template, valid, invalid, message):
    restoration(template % valid)
    with pytest.raises(ConfigError, match=message):
        restoration(template % invalid)


@pytest.mark.parametrize(
    ("keys", "draws", "has_map", "smooths_map"),
    [
        ({"smooth_uncertainty": True}, False, False, False),
        ({"steps": 1, "uncertainty": True}, False, True, False),
        ({"steps": 2}, True, False, False),
        ({"sharpen": 0.3}, True, False, False),
        ({"samples": 2}, True, True, False),
        ({"samples": 2, "smooth_uncertainty": True}, True, True, True),
    ],
)
def test_sampler_tells_what_it_computes(keys, draws, has_map, smooths_map):
    sampler = Sampler(**keys)
    assert (sampler.draws, sampler.has_map, sampler.smooths_map) == (draws, has_map, smooths_map)


def test_exported_file_is_named_after_dataset_and_label():
    names = [restoration(keys).file_name for keys in ("model: null", "model: m", "model: m, name: n")]
    assert names == ["a", "a-m", "a-n"]
