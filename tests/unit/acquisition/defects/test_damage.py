"""Each kind of damage that is planted in one of three slices is found, and intact tissue is not."""

import numpy as np
import pytest
import simulated
from scipy import ndimage

from emdiffuse.acquisition.defects.appearance import appearance_of
from emdiffuse.acquisition.defects.damage import find_damage

TISSUE = simulated.tissue()[20:26:2].astype(np.float32)
Y, X = np.indices(TISSUE.shape[1:])
SPOT = np.hypot(Y - 60, X - 110) < 18
BAND = abs(X - 90) < 15
LINE = abs(0.8 * Y - 0.6 * X - 10) < 1.5
CURVE = abs(X - 120 + (Y - 90) ** 2 / 2000) < 2
PATCH = np.hypot(Y - 100, X - 80) < 30
RIGHT = X > 110


def noise(level):
    return np.random.default_rng(0).normal(level, 2, X.shape)


DAMAGE = {
    "dark debris": (SPOT, noise(10)),
    "bright debris": (SPOT, noise(250)),
    "debris with texture": (PATCH, TISSUE[1].T - 170),
    "tear": (BAND, noise(np.percentile(TISSUE, 97))),
    "dark crease": (LINE, noise(10)),
    "bright, curved crease": (CURVE, noise(255)),
    "displaced tissue": (RIGHT, np.roll(TISSUE[1], -40, axis=1)),
}
"""The region of each kind of damage, and what it shows instead of the tissue."""


def found_in(stack, **options):
    return find_damage([appearance_of(np.float32(image)) for image in stack], binning=2, **options)


def with_damage(kind, index=1):
    region, content = DAMAGE[kind]
    stack = TISSUE.copy()
    stack[index, region] = content[region]
    return stack


@pytest.mark.parametrize("kind", DAMAGE)
def test_damage_is_covered_and_little_else(kind):
    planted, _ = DAMAGE[kind]
    before, damaged, after = with_damage(kind)
    # The neighbours are neither aligned with the slice nor as bright.
    stack = [np.roll(before, 4, axis=0) + 20, damaged, 0.9 * np.roll(after, -5, axis=1)]
    found = np.any([region.mask for region in found_in(stack)], axis=0)
    assert found[planted].mean() > 0.8
    assert ndimage.distance_transform_edt(~planted)[found].max() < (25 if kind == "displaced tissue" else 12)


@pytest.mark.parametrize("kind", ["bright debris", "debris with texture"])
def test_what_the_neighbours_show_too_is_no_damage(kind):
    region, content = DAMAGE[kind]
    assert found_in(np.where(region, content, TISSUE)) == []


@pytest.mark.parametrize(
    "change",
    [
        lambda image: 1.5 * image + 40,
        lambda image: image + 40 * RIGHT,
        lambda image: ndimage.shift(image, (6, -9), mode="reflect"),
        lambda image: image * (X > 30),
        lambda image: image - 100 * (np.hypot(Y - 60, X - 110) < 6),
    ],
    ids=["flicker", "brighter tile", "shift", "padding", "small organelle"],
)
def test_intact_tissue_is_not_damaged_by_other_changes(change):
    assert found_in([TISSUE[0], change(TISSUE[1]), TISSUE[2]]) == []


@pytest.mark.parametrize("index", range(3))
def test_damage_is_certain_only_between_two_neighbours(index):
    regions = found_in(with_damage("tear", index), index=index)
    assert {region.is_certain for region in regions} == {index == 1}


def test_separate_pieces_are_uncertain_if_a_neighbour_shows_other_tissue():
    damaged = np.where(SPOT | SPOT.T, noise(10), TISSUE[1])
    other = 128 + 150 * ndimage.gaussian_filter(np.random.default_rng(1).normal(size=X.shape), 2)
    regions = found_in([TISSUE[0], damaged, other])
    assert [region.is_certain for region in regions] == [False, False]


@pytest.mark.parametrize(("core", "is_found"), [(np.s_[:90, 90:], True), (np.s_[120:, :], False)])
def test_block_keeps_only_damage_that_reaches_its_core(core, is_found):
    assert bool(found_in(with_damage("dark debris"), core=core)) == is_found


def test_tiny_slices_are_not_searched():
    assert found_in(with_damage("dark debris")[:, 30:60, 80:140]) == []
