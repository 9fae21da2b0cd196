"""An enlarger is judged without a finer image: by its error on a binned copy, and by what it wipes out."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks.binned_copy import measure_enlargement
from emdiffuse.imaging.resampling import enlarge, enlarge_by_back_projection
from emdiffuse.restoration.planning.probes import ProbeWindow

WINDOW = ProbeWindow(0, slice(0, 128), slice(0, 160))
WHITE = np.random.default_rng(0).normal(size=(4, 128, 160))
TISSUE = 100 + 300 * gaussian_filter(WHITE[0], 5)
SCAN, SECOND_SCAN = TISSUE + 10 * WHITE[1:3]


def measured(scan, model):
    return measure_enlargement(WINDOW, scan, model, 2, lambda image: gaussian_filter(image, 2))


@pytest.mark.parametrize("sigma", [0, 1])
def test_penalised_error_is_that_against_a_scan_with_independent_noise(sigma):
    def model(image):
        return enlarge_by_back_projection(gaussian_filter(image, sigma), 2)

    region = measured(SCAN, model)
    errors = region.errors["restored"]
    assert np.allclose(errors, region.errors["back_projection"]) == (sigma == 0)
    result = model(SCAN.reshape(64, 2, 80, 2).mean((1, 3)))
    true_error = np.mean((result - SECOND_SCAN) ** 2)
    assert np.mean(errors.against_scan + errors.shared_noise) == pytest.approx(true_error, rel=0.06)


@pytest.mark.parametrize("is_wiped", [True, False])
def test_patch_of_fine_texture_is_found_if_it_is_wiped_out(is_wiped):
    scan = TISSUE + WHITE[1]
    scan[24:64, 96:136] += 60 * gaussian_filter(WHITE[3], 1)[:40, :40]
    region = measured(scan, lambda image: enlarge(gaussian_filter(image, 3 * is_wiped), 2))
    if is_wiped:
        row, column = region.centre
        assert region.lost_contrast > 0.6 and 16 < row < 72 and 88 < column < 144
    else:
        assert region.lost_contrast < 0.3
