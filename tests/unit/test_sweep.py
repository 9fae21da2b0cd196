"""General laws hold on a few draws of the sweep, and the sweep notices when they do not."""

from dataclasses import replace

import numpy as np
import pytest

from benchmarks.quality import sweep
from benchmarks.support.acquisitions import LONG, Acquisition, Draw


def test_draws_cover_rotation_large_factors_and_long_stacks():
    draws = [Draw.of(seed) for seed in range(100)]
    assert {1, 10} <= {draw.factor for draw in draws}
    assert any(draw.rotation for draw in draws)
    assert any(draw.slices == LONG and draw.jitter for draw in draws)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2, 11, 14, 19, 32])
def test_laws_hold(specimen, seed):
    draw = Draw.of(seed)
    assert not sweep.check(replace(draw, slices=min(draw.slices, 120)), specimen).violations


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "instrument"),
    [("noisy tile", "fib-sem"), ("shading", "sbf-sem"), ("flickering tiles", "sbf-sem")],
)
def test_region_of_a_strip_is_as_good_as_its_crop(specimen, kind, instrument):
    draw = Draw(seed=0, instrument=instrument, factor=4, slices=8, side=128, noise=8)
    assert sweep.loss_in_strip(draw, kind, specimen) < sweep.LARGEST_LOSS


def test_bands_and_displaced_slices_are_noticed(specimen, monkeypatch):
    draw = replace(
        Draw.of(0), instrument="sbf-sem", factor=3, noise=3, structure="", defect="", dtype="uint8"
    )
    draw = replace(draw, side=96, flicker=0, jitter=0, rotation=0)
    spoiled = Acquisition(draw, specimen).truth(range(draw.depth))
    spoiled[4] += 10
    spoiled[15:] = np.roll(spoiled[15:], 3, axis=2)
    monkeypatch.setattr(sweep, "restored", lambda *_: [spoiled])
    assert set(sweep.check(draw, specimen).violations) == {"no harm", "no bands", "in place"}
