"""Dark lines give a positive score, and bright ones a negative score."""

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging.polarity import membrane_darkness

FIELD = ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(40, 56)), 4)
MEMBRANES = 200 + 20 * FIELD - 100 * np.exp(-((4 * FIELD / FIELD.std()) ** 2))
EVERYWHERE = np.ones(FIELD.shape, bool)


def test_score_correlates_the_sum_and_the_difference_of_the_principal_curvatures():
    scores = []
    for sigma in (1.2, 2):
        smooth = ndimage.gaussian_filter(MEMBRANES, sigma)
        yy, xx = (ndimage.correlate1d(smooth, [1, -2, 1], axis) for axis in (0, 1))
        xy = np.gradient(np.gradient(smooth, axis=0), axis=1)
        low, high = np.linalg.eigvalsh(np.array([[yy, xy], [xy, xx]]).T[4:-4, 4:-4]).reshape(-1, 2).T
        scores.append(np.corrcoef(high + low, high - low)[0, 1])
    assert membrane_darkness(MEMBRANES, EVERYWHERE) == pytest.approx(np.mean(scores), abs=1e-3)
    assert membrane_darkness(-MEMBRANES, EVERYWHERE) == pytest.approx(-np.mean(scores), abs=1e-3)
    assert min(scores) > 0


@pytest.mark.parametrize("padding", [0, np.nan])
def test_padding_counts_as_the_mean_of_the_tissue(padding):
    tissue = np.indices(FIELD.shape)[1] < 36
    expected = membrane_darkness(np.where(tissue, MEMBRANES, MEMBRANES[tissue].mean()), tissue)
    assert membrane_darkness(np.where(tissue, MEMBRANES, padding), tissue) == pytest.approx(
        expected, abs=1e-4
    )


def test_score_needs_256_pixels_of_tissue_inside_the_margin():
    tissue = np.ones((24, 24), bool)
    assert membrane_darkness(MEMBRANES[:24, :24], tissue) != 0
    tissue[4, 4] = False
    assert membrane_darkness(MEMBRANES[:24, :24], tissue) == 0
