"""Dark lines give a positive score, and bright ones a negative score."""

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging.polarity import membrane_darkness

FIELD = ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(40, 56)), 4)
MEMBRANES = 200 + 20 * FIELD - 100 * np.exp(-((4 * FIELD / FIELD.std()) ** 2))
EVERYWHERE = np.ones(FIELD.shape, bool)


@pytest.mark.parametrize("padding", [0, np.nan])
def test_padding_counts_as_the_mean_of_the_tissue(padding):
    tissue = np.indices(FIELD.shape)[1] < 36
    expected = membrane_darkness(np.where(tissue, MEMBRANES, MEMBRANES[tissue].mean()), tissue)
    assert membrane_darkness(np.where(tissue, MEMBRANES, padding), tissue) == pytest.approx(
        expected, abs=1e-4
    )


def test_score_has_the_sign_of_the_lines_whatever_their_contrast():
    score = membrane_darkness(MEMBRANES, EVERYWHERE)
    assert score > 0.1
    assert membrane_darkness(50 - 3 * MEMBRANES, EVERYWHERE) == pytest.approx(-score, abs=1e-3)
    assert membrane_darkness(MEMBRANES.T, EVERYWHERE.T) == pytest.approx(score, abs=1e-3)


def test_too_little_tissue_has_no_score():
    assert membrane_darkness(MEMBRANES[:16, :16], EVERYWHERE[:16, :16]) == 0
