"""The tissue that is mirrored into padding for a network never reaches a result."""

import numpy as np
import pytest

import emdiffuse


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"instrument": "sbf-sem"}, {"instrument": "fib-sem"}, {"model": "vemdiffuse", "thickness": 1}]
)
def test_a_missing_part_is_empty_or_filled_from_the_neighbours(options, specimen):
    whole = specimen[:12:2, :64, :128].clip(1)
    slices, part = whole.copy(), np.s_[:, 8:-8, :24]
    slices[2, :, :32] = 0
    expected, restored = (
        emdiffuse.restore(each, factor=2, align=False, odd_slices="keep", **options)[part]
        for each in (whole, slices)
    )
    drawn = [(a.ravel(), b.ravel()) for a, b in zip(expected, restored, strict=True) if b.any()]
    assert len(drawn) >= len(expected) - 1 and min(np.corrcoef(*pair)[0, 1] for pair in drawn) > 0.8
    assert max(abs(a.mean() - b.mean()) for a, b in drawn) < 8
