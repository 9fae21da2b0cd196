"""The measurements on a binned copy, and the verdict on a model that enlarges images."""

from dataclasses import replace
from unittest.mock import Mock

import numpy as np
import pytest
from numpy.testing import assert_allclose

from emdiffuse.evaluation.checks import binned_copy, enlargement
from emdiffuse.evaluation.checks.binned_copy import EnlargedRegion, QuarterErrors
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.restoration.planning.probes import ProbeWindow

WINDOW = ProbeWindow(0, slice(10, 14), slice(20, 26))


def region(restored=(50, 0), cubic=(200, 0), projected=(100, 0), lost=0.05, z=0):
    """Return a region with the difference from the scan, and the penalty for noise, of each method."""
    methods = {"restored": restored, "cubic": cubic, "back_projection": projected}
    errors = {name: QuarterErrors(*np.outer(terms, np.ones(4))) for name, terms in methods.items()}
    return EnlargedRegion(WINDOW._replace(z=z), np.eye(4, 6), np.eye(12, 18), errors, lost, (1, 3))


def check(*regions, **fields):
    return EnlargementCheck("scan", "ours", regions, **fields)


@pytest.fixture(autouse=True)
def excess(monkeypatch):
    """The fraction of the apparent noise that may be tissue."""
    monkeypatch.setattr(enlargement, "excess_over_white", mock := Mock(return_value=0.75))
    return mock


@pytest.mark.parametrize(("fraction", "certain_error"), [(0.75, 120), (1.5, 100)])
def test_interval_spans_the_gains_with_all_and_with_the_certain_noise(excess, fraction, certain_error):
    excess.return_value = fraction
    (gain,) = check(region(projected=(100, 80))).comparisons
    low, high = 10 * np.log10([certain_error / 50, 180 / 50])
    assert gain.rival == "back-projection"
    assert (gain.mean, gain.low, gain.high) == pytest.approx(((low + high) / 2, low, high))


def test_result_names_the_other_baseline_and_the_worst_place():
    result = check(region(restored=(60, 0)), region(restored=(60, 0), lost=0.081234, z=3))
    assert result.remarks == [
        "The gain over cubic interpolation is +5.23 dB (+5.23 to +5.23).",
        "When the image itself is enlarged, the worst place (slice 3, around row 11, column 23) loses "
        "at least 8 % of its fine contrast; the picture marks it.",
    ]
    stored = result.as_json()
    assert (stored["gain"], stored["lost_contrast"], stored["worst_place"]["z"]) == (2.218, 0.0812, 3)
    assert "(around row 11, column 23)" in check(region()).remarks[1]


@pytest.mark.parametrize(
    ("result", "verdict", "advice"),
    [
        (check(region(lost=0.12)), "better", "Restore it with the same options."),
        (check(region(lost=0.121)), "smooths", "Look at the marked region"),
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


@pytest.mark.parametrize(("pixel_size", "shown"), [(12, 4), (None, None)])
def test_picture_has_the_pixel_size_of_the_result(monkeypatch, pixel_size, shown):
    monkeypatch.setattr(enlargement, "draw_check_picture", draw := Mock())
    replace(check(region()), pixel_size=pixel_size).save("a.png")
    _, _, (row,), size = draw.call_args.args
    assert (row[0].title, size) == ("Scan (around row 11, column 23)", shown)


def doubled(image):
    return np.kron(image, np.ones((2, 2)))


def test_errors_of_each_quarter_include_a_penalty_for_the_noise_that_passes(monkeypatch):
    """The image and the noise are constant in each bin, so the model scales both by 0.8."""
    scan = np.pad(np.kron([[10.0, 20], [30, 40]], np.ones((6, 8))), ((0, 1), (0, 1)), constant_values=99)
    usable = np.indices((12, 16))[1] < 10
    losses = np.zeros((12, 16))
    losses[3, 5] = 0.25
    monkeypatch.setattr(binned_copy, "sample_noise", lambda *_: (np.full((12, 16), 3.0), usable, 0.25))
    monkeypatch.setattr(binned_copy, "_lost_contrast", lost := Mock(return_value=losses))
    result = binned_copy.measure_enlargement(WINDOW, scan, lambda image: 0.8 * doubled(image), 2, None)
    assert list(result.errors) == ["cubic", "back_projection", "restored"]
    assert_allclose(result.errors["restored"], [[4, 16, 36, 64], [36, 18, 36, 18]], rtol=1e-4)
    assert (result.lost_contrast, result.centre) == (0.25, (3, 5))
    assert_allclose(lost.call_args.args[1], 0.2 * scan[:12, :16], rtol=1e-4)


@pytest.mark.parametrize(("removed", "lost"), [(0.3, 0.3), (-0.3, 0), (1.5, 1)])
def test_lost_contrast_is_the_removed_fraction_except_in_flat_regions(monkeypatch, removed, lost):
    """In the flat part the power is 1/100 of the median, and is replaced by half the median."""
    scan = (np.indices((8, 300)).sum(axis=0) % 2 - 0.5) * np.where(np.arange(300) < 220, 20, 2)
    monkeypatch.setattr(binned_copy, "least_removal", lambda samples: "bound")
    monkeypatch.setattr(binned_copy, "removed_texture", lambda scan, removed, bound: removed)
    losses = binned_copy._lost_contrast(scan + 100, removed * scan)
    assert_allclose(losses[4, [100, 262]], [lost, max(removed, 0) / 50], rtol=0.02)


def test_blank_scan_loses_no_contrast():
    assert not binned_copy._lost_contrast(np.zeros((16, 16)), np.zeros((16, 16))).any()
