"""Which keys of a dataset go together, and what follows from them."""

import json
from fractions import Fraction

import pytest
import yaml

from emdiffuse.config.datasets import Dataset, VoxelSize, anisotropy_factor, range_bounds, training_factors
from emdiffuse.config.reading import Crop, Reading, crops_are_disjoint
from emdiffuse.config.settings import parse
from emdiffuse.runtime.errors import ConfigError

STACK = "source: a.tif"
IMAGES = "source: a.tif, images: true"
PAIRS = "pairs: {folder: p}, voxel_size: 4"
THINNED = "keep_every: {dataset: a, factor: 2}"
DEGRADED = "degrade: {dataset: a}"


def dataset(*keys):
    return parse(Dataset, yaml.safe_load(f"{{{', '.join(keys)}}}"))


@pytest.mark.parametrize(
    ("keys", "accepting", "refusing"),
    [
        ("float32: true", [STACK], [PAIRS]),
        ("images: true", [STACK, DEGRADED], [THINNED]),
        ("channel: 1", [PAIRS], [DEGRADED]),
        ("step: 2", [STACK, PAIRS], [THINNED]),
        ("instrument: fib-sem", [STACK, IMAGES], [PAIRS, f"{IMAGES}, frames: true"]),
        ("slice_thickness: 1", [STACK], [IMAGES, THINNED]),
        (
            "alignment: {method: rigid}",
            [IMAGES, f"{STACK}, instrument: fib-sem"],
            [f"{IMAGES}, instrument: fib-sem"],
        ),
        ("tissue_mask: m.tif", [THINNED, f"{DEGRADED}, images: true"], [PAIRS, DEGRADED]),
        ("frames: true", [IMAGES], [STACK]),
        ("without: 1", [STACK, f"{IMAGES}, frames: true"], [IMAGES]),
        ("repair: true", [STACK], [IMAGES, THINNED]),
        ("repair: stripes", [IMAGES], [PAIRS]),
        ("repair: [brightness]", [STACK], [IMAGES]),
        ("invert: true", [PAIRS], [THINNED]),
        ("voxel_size: 4", [STACK], [DEGRADED]),
    ],
)
def test_key_applies_only_to_some_kinds_of_dataset(keys, accepting, refusing):
    for kind in accepting:
        dataset(kind, keys)
    for kind in refusing:
        with pytest.raises(ConfigError, match=f"`{keys.partition(':')[0]}"):
            dataset(kind, keys)


@pytest.mark.parametrize(
    ("template", "valid", "invalid", "message"),
    [
        ("%s", STACK, f"{STACK}, {THINNED}", "exactly one"),
        ("source: a.raw, %s", "images: true", "voxel_size: {y: 4, x: 4}", "lacks one"),
        ("source: a, voxel_size: {%s}", "z: 1", "unit: nm", "no side"),
        ("source: a, voxel_size: {z: %s}", 1, 0.99, "slices of 0.99 nm"),
        ("source: a, voxel_size: {z: 2, x: %s}", 0.05, 0.049, "pixels of 0.049 nm"),
        ("source: a, voxel_size: {z: %s, unit: nm}", 0.001, 0.0009, "implausible"),
        ("source: a, voxel_size: {z: %s, unit: UM}", 10000, 10001, "10001 micrometers"),
        ("source: a, voxel_size: {y: 1000, x: %s}", 1001, 1001.0005, "square"),
        ("source: a, voxel_size: {y: 4, x: 5}, square_pixels: %s", "true", "false", "square"),
        ("degrade: {dataset: a, noise: {electrons: [%s, 9]}}", 0.5, 0, "above 0"),
        ("degrade: {dataset: a, noise: {correlation: [0, %s]}}", 0.9, 1, "below 1"),
        ("source: a, alignment: {drift: remove, method: %s}", "shift", "check", "drift"),
        ("source: a, alignment: {drift: %s, method: shift, transforms: t}", "keep", "remove", "drift"),
        ("voxel_size: 4, pairs: {folder: p, scans: [a, b], scale: %s}", 1, 2, "`scale`"),
        ("voxel_size: 4, pairs: {folder: p, roles: [a, b], %s}", "scale: 2", "scans: [a, b]", "`roles`"),
        ("source: a, crop: {y: [%s, 1]}", 0, -1, "empty"),
        ("source: a, raw: {dtype: uint8, shape: [1, %s]}", "1", "0", "above zero"),
        ("source: a, raw: {dtype: uint8, shape: [1, %s]}", "2, 3", "2, 3, 4", "two or three"),
        ("source: a, data_bar: %s", 0, -1, "0 or more"),
        ("source: a, crop: '%s'", "z=0:1", "z=0", "crop: 'z=0' is not of the form"),
    ],
)
def test_value_is_refused_beyond_its_limit(template, valid, invalid, message):
    dataset(template % valid)
    with pytest.raises(ConfigError, match=message):
        dataset(template % invalid)


def test_short_forms_are_expanded():
    read = dataset(STACK, "raw: '2,3,>u2,512'", "channel: ALL", "voxel_size: {y: 2, unit: um}")
    assert dict(read.raw) == {"shape": (2, 3), "dtype": "uint16", "offset": 512, "byte_order": "big"}
    assert read.combines and read.reading.changed == ["channel", "raw"]
    assert read.voxel_size.nanometers == (None, 2000, None)
    assert Dataset(source="a", voxel_size=VoxelSize(z=3)).voxel_size.z == 3


def test_crop_tells_which_slices_are_read():
    reading = Reading(crop="z=2:5")
    assert (reading.first_slice, reading.ends_before(4), reading.ends_before(5)) == (2, False, True)
    assert (Reading().first_slice, Reading().ends_before(9)) == (0, False)
    others = [Crop(z=(0, 2)), Crop(z=(0, 3)), Crop(z=(4, 9)), Crop(z=(5, 9), y=(0, 1)), Crop(y=(5, 6)), None]
    disjoint = [crops_are_disjoint(Crop(z=(2, 5), y=(0, 9)), other) for other in others]
    assert disjoint == [True, False, False, True, False, False]


@pytest.mark.parametrize(
    ("keys", "thickness", "method", "aligned_by"),
    [
        (f"{STACK}, instrument: SBF-SEM", 1, "if-needed", None),
        (
            f"{STACK}, instrument: sbf-sem, slice_thickness: 0.5, alignment: {{method: check}}",
            0.5,
            "check",
            None,
        ),
        (f"{IMAGES}, instrument: serial-sections", 1, "elastic", "elastic"),
    ],
)
def test_instrument_supplies_defaults(keys, thickness, method, aligned_by):
    read = dataset(keys)
    assert (read.slice_thickness, read.alignment.method, read.aligned_by) == (thickness, method, aligned_by)


def test_conversion_depends_on_alignment_only_through_the_canvas():
    def conversion(*keys):
        return json.loads(dataset(*keys).for_conversion())

    plain = conversion(STACK)
    assert conversion(STACK, "tissue_mask: m", "instrument: fib-sem", "alignment: {method: check}") == plain
    aligned = conversion(STACK, "alignment: {method: shift, tolerance: 3}")
    assert aligned == conversion(STACK, "alignment: {method: rigid}")
    assert aligned.pop("alignment")["method"] == "elastic" and aligned == plain
    assert conversion(IMAGES, "instrument: fib-sem")["instrument"] == "fib-sem"


def test_only_pairs_with_targets_hold_clean_images():
    kinds = [PAIRS, DEGRADED, "pairs: {folder: p, scans: [a, b]}, voxel_size: 4", STACK]
    assert [dataset(kind).holds_clean_images for kind in kinds] == [True, True, False, False]
    assert dataset("pairs: {folder: p, only: [a]}, voxel_size: 4").pairs.selection == {"only": ["a"]}


def test_factors_to_train_for_surround_the_real_ones():
    assert training_factors([Fraction(45, 8), 1, 30]) == (2, 5, 6, 12)
    assert range_bounds((3, 1)) == (1, 3)


def test_anisotropy_factor_lies_above_one_and_up_to_twenty():
    assert anisotropy_factor((20000, 1000, 1001)) == 20
    assert anisotropy_factor((1001, 1000, 1000)) == Fraction(1001, 1000)
    assert anisotropy_factor((4, 4, 4), isotropic=True) == 1


@pytest.mark.parametrize(
    ("size", "isotropic", "message"),
    [
        ((4, 4, 4), False, "is 1, .*20; correct"),
        ((2, 4, 4), True, "is 0.5, .*20; correct"),
        ((41, 2, 2), False, "is 20.5, .*bin the pixels"),
        ((36, 1, 1), True, "is 36, .*--voxel-size 1,3,3px"),
        ((6000, 1000, 1001.0005), False, "square"),
        ((6, 1e-9, 1), False, "height of 1e-09"),
    ],
)
def test_voxel_without_gaps_to_fill_is_refused(size, isotropic, message):
    with pytest.raises(ConfigError, match=message):
        anisotropy_factor(size, **{"isotropic": True} if isotropic else {})
