"""The verdict on a model that enlarges images, from made-up errors."""

from dataclasses import replace

import numpy as np
import pytest
from PIL import Image
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks.binned_copy import EnlargedRegion, QuarterErrors
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.restoration.planning.probes import ProbeWindow

WINDOW = ProbeWindow(0, slice(10, 74), slice(20, 84))
SCAN = np.random.default_rng(0).normal(100, 5, (64, 64))


def region(restored=(50, 0), cubic=(200, 0), projected=(100, 0), lost=0.05, z=0):
    """Return a region with the difference from the scan, and the penalty for noise, of each method."""
    methods = {"restored": restored, "cubic": cubic, "back_projection": projected}
    errors = {name: QuarterErrors(*np.outer(terms, np.ones(4))) for name, terms in methods.items()}
    return EnlargedRegion(WINDOW._replace(z=z), SCAN, np.kron(SCAN, np.ones((3, 3))), errors, lost, (1, 3))


def check(*regions, **fields):
    return EnlargementCheck("scan", "ours", regions, **fields)


def test_result_names_the_other_baseline_and_the_worst_place():
    result = check(region(restored=(60, 0)), region(restored=(60, 0), lost=0.081234, z=3))
    over_cubic, worst_place = result.remarks
    assert f"{10 * np.log10(200 / 60):+.2f} dB" in over_cubic
    assert "slice 3, around row 11, column 23" in worst_place and "8 %" in worst_place
    stored = result.as_json()
    assert stored["gain"] == pytest.approx(10 * np.log10(100 / 60), abs=0.01)
    assert stored["worst_place"]["z"] == 3


@pytest.mark.parametrize(
    ("result", "verdict", "advice"),
    [
        (check(region(lost=0.03)), "better", "Restore it with the same options."),
        (check(region(lost=0.4)), "smooths", "Look at the marked region"),
        (check(region(restored=(100, 0))), "same", "Judge by the picture"),
        (check(region(restored=(150, 0))), "worse", "Interpolate these images"),
        (
            check(region(), shipped=check(region(restored=(40, 0)))),
            "better",
            "Restore it with `--model ours`.",
        ),
    ],
)
def test_advice_follows_from_the_verdict(result, verdict, advice):
    assert result.verdict == verdict and result.advice.startswith(advice)


def test_baseline_gains_nothing_by_keeping_the_noise_of_the_scan():
    (plain,) = check(region(projected=(100, 0))).comparisons
    (penalised,) = check(region(projected=(100, 80))).comparisons
    assert penalised.mean > plain.mean and penalised.low >= plain.low


def test_interval_spans_the_gains_with_and_without_noise_that_may_be_tissue():
    """Fine detail that is not white may be tissue, so the penalty of the baseline counts only in part."""
    smooth = gaussian_filter(SCAN, 1.5)
    (gain,) = check(replace(region(cubic=(900, 0), projected=(100, 100)), scan=smooth)).comparisons
    assert 10 * np.log10(100 / 50) - 0.01 < gain.low < gain.mean < gain.high
    assert gain.high == pytest.approx(10 * np.log10(200 / 50), abs=0.01)


def test_picture_shows_the_region_that_loses_most(tmp_path):
    """The result of that region is far too dark, and so is shown black."""
    worst = replace(region(lost=0.3), restored=np.zeros((128, 128)))
    check(region(), worst, pixel_size=4).save(tmp_path / "a.png")
    with Image.open(tmp_path / "a.png") as picture:
        scan, _, result, _ = np.array_split(np.asarray(picture), 4, axis=1)
    assert np.mean(scan == 0) < 0.1 < 0.5 < np.mean(result == 0)
