"""A loss of detail in a section is noticed and located, and a section that cannot be judged says so."""

from functools import cache

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Sampler
from emdiffuse.evaluation.checks.section import RestoredSection, worst_section
from emdiffuse.restoration.planning.probes import ProbeWindow

SHAPE = (384, 384)
WINDOW = ProbeWindow(7, slice(512, 896), slice(0, 384))
PATCH = np.s_[192:288, 96:192]
"""One region of the window, whose centre lies at x = 144 and y = 752 in the slice."""


@cache
def random_field(seed, sigma):
    field = gaussian_filter(np.random.default_rng(seed).normal(size=SHAPE), sigma)
    return field / field.std()


def tissue(seed=0):
    """Return fine tissue, whose first rows are plain, on a coarse background."""
    detail = 17 * random_field(seed, 1.5)
    detail[:64] = 0
    return 128 + 30 * random_field(1, 10) + detail


def section_keeping(fraction, box=np.s_[:, :]):
    """Return a section of a clean slice that keeps only a fraction of its detail within a box."""
    measured = tissue() + 2 * random_field(2, 0)
    restored = measured.copy()
    restored[box] -= (1 - fraction) * (measured - gaussian_filter(measured, 5))[box]
    return RestoredSection(WINDOW, measured, restored)


def grainy_section(restore, adjacent_tissue):
    """Return a section in which half of the detail is grain; `restore` gets the measured slice."""
    measured = tissue() + 20 * random_field(2, 1)
    return RestoredSection(WINDOW, measured, restore(measured), adjacent_tissue + 14 * random_field(3, 1))


def advised_strength(section):
    return float(section.remedy(Sampler(), is_thick=False).split(": ")[-1].rstrip("`."))


RESULTS = {
    "the truth": lambda measured: tissue(),
    "a blur": lambda measured: gaussian_filter(measured, 2.5),
    "flat grey": lambda measured: np.full(SHAPE, 128.0),
}


@pytest.mark.parametrize(
    ("fraction", "box", "is_wiped"),
    [(0.97, np.s_[:], False), (0.9, np.s_[:], True), (0.8, PATCH, False), (0.55, PATCH, True)],
)
def test_loss_is_judged_in_the_section_and_in_each_region(fraction, box, is_wiped):
    """The manual's limits are 5 % in a slice and 30 % in a region."""
    section = section_keeping(fraction, box)
    assert section.is_smoothed == is_wiped and section.is_judged


@pytest.mark.parametrize("result", RESULTS)
def test_adjacent_slices_judge_a_grainy_section(result):
    section = grainy_section(RESULTS[result], adjacent_tissue=tissue())
    assert section.is_judged
    assert section.is_smoothed == (result != "the truth")
    if result == "a blur":
        assert f"keeps {100 * section.shared.kept:.0f} % of" in section.describe_worst_region()


def test_blur_of_a_grainy_section_between_other_tissue_is_not_judged():
    section = grainy_section(RESULTS["a blur"], adjacent_tissue=tissue(seed=4))
    assert not section.is_judged and not section.is_smoothed


@pytest.mark.parametrize("adjacent_seed", [0, 4], ids=["same tissue", "other tissue"])
@pytest.mark.parametrize("kept", [1, 0.85])
def test_section_that_keeps_most_of_its_detail_is_judged_however_grainy_it_is(kept, adjacent_seed):
    def restore(measured):
        return kept * measured + (1 - kept) * gaussian_filter(measured, 5)

    section = grainy_section(restore, tissue(adjacent_seed))
    assert section.is_judged and not section.is_smoothed


def test_section_that_is_too_small_is_not_judged():
    small = RestoredSection(ProbeWindow(0, slice(0, 10), slice(0, 14)), np.eye(10, 14), np.zeros((10, 14)))
    assert not small.is_smoothed and not small.is_judged
    assert "x = 7 and y = 5" in small.describe_worst_region()


def test_worst_region_is_named_and_shown():
    section = section_keeping(0.2, PATCH)
    assert worst_section([section_keeping(0.95), section, section_keeping(0.7, PATCH)]) is section
    assert section.kept == pytest.approx(0.2, abs=0.1)
    assert "slices 3-4, 7 " in section.describe_loss([7, 3, 4])
    assert "x = 144 and y = 752 in slice 7" in section.describe_worst_region()
    assert section.around_worst_region(96).window == (7, slice(704, 800), slice(96, 192))
    assert section.around_worst_region(500).window == WINDOW


@pytest.mark.parametrize(
    "section",
    [section_keeping(0.6), grainy_section(RESULTS["a blur"], tissue())],
    ids=["judged by its noise", "judged by the adjacent slices"],
)
def test_advised_strength_ends_the_loss(section):
    strength = advised_strength(section)
    weakened = section.measured + strength * (section.restored - section.measured)
    assert strength > 0
    assert not RestoredSection(WINDOW, section.measured, weakened, section.adjacent).is_smoothed


@pytest.mark.parametrize(
    ("sampler", "is_thick", "setting"),
    [
        (Sampler(consistent=False, even=True), True, "consistent: true"),
        (Sampler(even=True), False, "even: false"),
        (Sampler(consistent=True), True, "strength: "),
    ],
)
def test_remedy_is_the_setting_that_caused_the_loss(sampler, is_thick, setting):
    assert f"`sampler.{setting}" in section_keeping(0.6).remedy(sampler, is_thick)
