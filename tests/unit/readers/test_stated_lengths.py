"""Lengths and intervals from the metadata of files."""

import numpy as np
import pytest

from emdiffuse.readers import sizes
from emdiffuse.readers.contents import Axis


@pytest.mark.parametrize(("unit", "length"), [(b"nm\0", 1), ("\\u00B5m", 1000), (2.5, 2.5), (b"\xff", None)])
def test_units_have_many_spellings(unit, length):
    assert sizes.unit_in_nanometers(unit) == length


def test_plausible_sizes_include_their_limits():
    assert [sizes.plausible_size(n) for n in (0.0049, 0.005, 10_000, 10_001)] == [None, 0.005, 10_000, None]


@pytest.mark.parametrize(
    ("steps", "units", "size"),
    [
        ([1, None, "1"], ["um"] * 3, None),
        ([1, 1, 1], ["um", "um", 1.0], (2000, 2000, 2)),
        ([3, "inf", None], ["nm"] * 3, (6, None, None)),
        ([0, 3, "no"], ["nm"] * 3, (None, 6, None)),
        ([3, 3, 3], ["pixel", None, "nm"], (None, None, 6)),
        ([3, 3, 3], ["m"] * 3, None),
        ([np.float32(4.1), 4.12345678, 4], ["nm"] * 3, (8.2, 8.24691356, 8)),
    ],
)
def test_voxel_size_is_the_step_times_unit_and_factor(steps, units, size):
    axes = [Axis(None, step, unit, factor=2) for step, unit in zip(steps, units, strict=True)]
    assert sizes.voxel_size_from_axes(axes) == size


def test_coarser_level_begins_at_the_same_edge():
    axes = [
        Axis("z", 3, "um", 5, factor=4),
        Axis("y", 3, "nm", None, factor=np.nan),
        Axis("x", 3, "pixel", 5),
    ]
    assert sizes.origin_from_axes(axes) == (9500, 0, 0)


@pytest.mark.parametrize(
    ("step", "unit", "seconds"),
    [(0.5, "min", 30), (0.5, "s", 0.5), (0, "s", None), (None, "s", None), (2, "nm", None)],
)
def test_interval_is_a_positive_time(step, unit, seconds):
    assert sizes.frame_interval(Axis("t", step, unit)) == seconds
