"""A blank patch is reported if it was stained or rich in detail, but not if it is resin."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Sampler
from emdiffuse.evaluation.checks.section import RestoredSection
from emdiffuse.restoration.planning.probes import ProbeWindow

PATCH = np.s_[96:128, 160:192]
WINDOW = ProbeWindow(3, slice(0, 256), slice(0, 256))


def field(seed, sigma):
    values = gaussian_filter(np.random.default_rng(seed).normal(size=(256, 256)), sigma)
    return values / values.std()


def section(brightness, texture=0, sign=1, strength=1):
    """Return tissue with dark membranes, whose result keeps the grain everywhere but in a patch."""
    tissue = 150 - 70 * np.exp(-((field(0, 6) / 0.25) ** 2))
    tissue[84:140, 148:204] = brightness
    grain = 14 * field(1, 1)
    grain[PATCH] += texture * field(2, 1.5)[PATCH]
    removed = 0.1 * grain
    removed[PATCH] = grain[PATCH]
    return RestoredSection(WINDOW, sign * (tissue + grain), sign * (tissue + grain - strength * removed))


@pytest.mark.parametrize("sign", [1, -1], ids=["dark membranes", "bright membranes"])
@pytest.mark.parametrize(
    ("brightness", "texture", "is_erased"),
    [(90, 0, True), (170, 45, True), (170, 0, False)],
    ids=["mitochondrion", "vesicles", "resin"],
)
def test_blank_patch_is_reported_unless_it_may_be_resin(sign, brightness, texture, is_erased):
    assert section(brightness, texture, sign).is_smoothed == is_erased


def test_patch_is_located_and_the_advised_strength_keeps_it():
    erased = section(90)
    assert "x = 176 and y = 112 in slice 3" in erased.describe_loss([3])
    assert "slice" not in erased.describe_loss([3], names_slice=False)
    strength = float(erased.remedy(Sampler(), is_thick=False).split(": ")[-1].rstrip("`."))
    assert strength > 0.3 and not section(90, strength=strength).is_smoothed
