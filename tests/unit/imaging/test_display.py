"""Central crops, display ranges and scale bars."""

import numpy as np
import pytest

from emdiffuse.core.boxes import central_box, central_slice
from emdiffuse.imaging.figures import display_range, scale_bar


def test_central_slice_is_centred_and_within_the_axis():
    for length, size in np.ndindex(12, 12):
        part = central_slice(length, size)
        assert part.stop - part.start == min(length, size)
        assert length - part.stop - part.start in (0, 1)
    assert central_box((3, 10), 4) == (slice(0, 3), slice(3, 7))


def test_display_range_ignores_outliers_and_non_finite_values():
    values = np.concatenate([np.linspace(10, 20, 1000), [1e9, np.inf, np.nan]])
    assert display_range(values) == pytest.approx((10, 20), abs=0.1)
    assert display_range(np.full((2, 2), np.nan)) == (0, 0)


@pytest.mark.parametrize(
    ("width", "pixel_size", "fraction", "label"),
    [(300, 1.0, 1 / 3, "100 nm"), (1000, 8.0, 0.25, "2 µm"), (200, None, 0.25, "50 pixels")],
)
def test_scale_bar_has_a_round_length(width, pixel_size, fraction, label):
    assert scale_bar(width, pixel_size) == (pytest.approx(fraction), label)
