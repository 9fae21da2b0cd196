"""Slices that were scanned along their columns are restored as well as those scanned along their rows."""

import numpy as np
import pytest
import simulated
from scipy.ndimage import gaussian_filter1d

import emdiffuse
from emdiffuse.imaging.noise import is_scanned_along_columns

SECTIONS = simulated.tissue()[:36].reshape(12, 3, 184, 184).mean(1)


def scanned_along_rows():
    slices = SECTIONS[8:, :64, :96]
    noise = gaussian_filter1d(np.random.default_rng(0).normal(size=slices.shape), 0.6)
    return (slices + 10 * noise / noise.std()).astype(np.float32)


def in_both_directions(model, **options):
    """Return the restoration of a scan along rows, and that of the transposed scan."""
    slices = scanned_along_rows()
    return (emdiffuse.restore(each, model, align=False, **options) for each in (slices, slices.mT.copy()))


def difference(result, transposed):
    return np.std(np.asarray(transposed).mT - np.asarray(result))


def test_only_noise_that_is_correlated_along_columns_counts():
    image = scanned_along_rows()[0]
    white = np.random.default_rng(0).normal(size=(64, 64))
    assert is_scanned_along_columns(image.T)
    assert not any(map(is_scanned_along_columns, (image, white, np.zeros((64, 64)), image.T[:3])))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "options"),
    [
        ("vemdiffuse", {"factor": 3, "instrument": "fib-sem"}),
        ("vemdiffuse", {"factor": 3, "instrument": "sbf-sem"}),
        ("emdiffuse-n", {"neighbours": True}),
        ("emdiffuse-n", {"neighbours": False}),
    ],
)
def test_transposed_scan_gives_the_transposed_result_and_map(model, options):
    along_rows, along_columns = in_both_directions(model, uncertainty=True, **options)
    assert difference(along_rows, along_columns) < 0.1
    assert difference(along_rows.uncertainty, along_columns.uncertainty) < 0.1
