"""The verdict on a restored section and its remedy, from made-up losses in its cells."""

import numpy as np
import pytest

from emdiffuse.config import Sampler
from emdiffuse.evaluation.checks.section import RestoredSection, worst_section
from emdiffuse.imaging.kept_detail import CELL_SIDE, Detail
from emdiffuse.restoration.planning.probes import ProbeWindow

SHAPE = (192, 576)


def section(lost=0.0, patch=None, noise=0.0, power=1.0):
    """Return a section that loses a fraction of its detail, and another in one region of its twelve."""
    result = RestoredSection(
        ProbeWindow(7, slice(1000, 1192), slice(2000, 2576)), np.zeros(SHAPE), np.zeros(SHAPE)
    )
    losses = np.full(SHAPE, float(lost))
    losses[96:, 192:288] = lost if patch is None else patch
    losses = losses[::CELL_SIDE, ::CELL_SIDE]
    vars(result)["cells"] = Detail(np.full_like(losses, power), losses, np.full_like(losses, noise))
    return result


def test_severity_is_the_larger_loss_relative_to_its_limit():
    sections = [section(0.04), section(patch=0.36), section(patch=0.27)]
    assert [item.severity for item in sections] == pytest.approx([0.8, 1.2, 0.9])
    assert [item.is_smoothed for item in sections] == [False, True, False]
    assert worst_section(sections) is sections[1]


def test_worst_region_is_described_in_the_coordinates_of_the_slice():
    result = section(0.1, patch=0.7, noise=0.05)
    assert result.kept == pytest.approx(0.3)
    assert result.describe_worst_region() == (
        "around x = 2240 and y = 1144 in slice 7, the result keeps 30 % of the fine detail, "
        "of which at most 5 % is noise"
    )


def test_part_around_the_worst_region_stays_within_the_section():
    assert section(patch=0.5).around_worst_region(500).window == (7, slice(1000, 1192), slice(2000, 2500))


def test_section_that_is_too_small_to_compare_has_lost_nothing():
    small = RestoredSection(ProbeWindow(0, slice(0, 10), slice(0, 14)), np.eye(10, 14), np.zeros((10, 14)))
    assert small.worst_region == ((1, 0, 0), (5, 7))
    assert small.severity < 0 and not small.is_smoothed


def test_section_without_a_comparable_region_is_judged_whole():
    assert section(power=0).worst_region[1] == (96, 288)


@pytest.mark.parametrize(
    ("sampler", "is_thick", "setting"),
    [
        (Sampler(consistent=False, even=True), True, "consistent: true"),
        (Sampler(even=True), False, "even: false"),
        (Sampler(consistent=True), True, "strength: 0.35"),
        (Sampler(strength=0.6), False, "strength: 0.2"),
    ],
)
def test_remedy_is_the_setting_that_caused_the_loss(sampler, is_thick, setting):
    """In the worst region, 0.2 + 0.025 of the loss of 0.6 are safe."""
    assert (
        section(0.3, patch=0.6, noise=0.2)
        .remedy(sampler, is_thick, None)
        .endswith(f"use `sampler.{setting}`.")
    )


def test_only_an_earlier_version_of_a_model_is_advised_to_be_replaced(monkeypatch):
    names = {"ours": ["ours@3", "ours@2"]}
    monkeypatch.setattr("emdiffuse.evaluation.checks.section.version_names", names.get)
    assert section(0.3).remedy(Sampler(), False, "ours@2").startswith("Try the newer model ours@3. To keep")
    assert section(0.3).remedy(Sampler(), False, "ours@3").startswith("To keep")


def test_advised_strength_is_rounded_down_to_a_twentieth():
    assert section(0.5, noise=0.22).remedy(Sampler(), False, None).endswith("strength: 0.45`.")
