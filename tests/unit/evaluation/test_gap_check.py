"""The verdict, remarks and picture of the check on left-out slices, from made-up errors."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.evaluation.checks import gaps
from emdiffuse.evaluation.checks.gaps import GapCheck, _list_windows
from emdiffuse.evaluation.checks.left_out import LeftOutSlice
from emdiffuse.restoration.planning.probes import ProbeWindow

IMAGE = np.arange(6.0).reshape(2, 3)
SIDE = dict.fromkeys(("input", "smoothed", "restored"), IMAGE)


def window(z):
    return ProbeWindow(z, slice(10, 12), slice(20, 23))


def left_out(restored, smoothed=100, linear=200, z=1, contrast=1e4, noise=0.0, overlap=30):
    """Return a slice with these squared errors in its four blocks."""
    blocks = np.ones((1, 4))
    errors = {"linear": linear * blocks, "smoothed": smoothed * blocks, "restored": restored * blocks}
    overlaps = {"linear": 30, "smoothed": 20, "restored": overlap}
    images = dict.fromkeys(errors, IMAGE)
    return LeftOutSlice(window(z), IMAGE, images, errors, overlaps, contrast * blocks, noise, ("linear", 1))


def check(*slices, model="ours", factor=6, **fields):
    return GapCheck("stack", model, factor, slices, **fields)


def section(is_smoothed):
    return SimpleNamespace(
        window=window(7),
        measured=IMAGE,
        restored=IMAGE,
        is_smoothed=is_smoothed,
        describe_loss=lambda slices: f"{slices} lost it",
    )


BETTER = (left_out(50), left_out(50))
SAME = (left_out(100), left_out(100))


def test_json_has_the_gains_over_the_best_interpolation_in_each_measure():
    """The gains are 3.0103 and 2.2185 dB, and t(0.975, 1) = 12.706."""
    result = check(left_out(50, noise=1, overlap=34), left_out(60, z=4, noise=5.2468, overlap=34))
    stored = result.as_json()
    expected = {
        "outcome": "better",
        "smooths": False,
        "baseline": "smoothed",
        "gain": 2.614,
        "interval": [-2.416, 7.645],
        "clean_gain": round(10 * np.log10((100 - 3.1234**2) / (55 - 3.1234**2)), 3),
        "noise": 3.123,
        "places": [window(1).as_json() | {"gain": 3.01}, window(4).as_json() | {"gain": 2.218}],
    }
    assert {key: stored[key] for key in expected} == expected
    assert result.comparisons[0].rival == "smoothed interpolation"
    assert (
        str(result.comparisons[1])
        == "Membrane overlap: +4.0 points (+4.0 to +4.0) against linear interpolation."
    )


def test_single_window_has_no_interval():
    result = check(left_out(50))
    assert (result.interval, result.as_json()["interval"], result.verdict) == (None, None, "unclear")
    assert result.advice == "Judge by the picture."


@pytest.mark.parametrize(("error", "gain"), [(109, None), (110, 10), (120, 6.9897)])
def test_gain_without_noise_needs_errors_a_tenth_above_the_noise(error, gain):
    assert check(left_out(error, 200, 300, noise=10)).clean_gain == pytest.approx(gain)


@pytest.mark.parametrize(("error", "noise", "gain"), [(50, 2.4, None), (50, 2.6, "+3.34"), (200, 5, "-3.68")])
def test_noise_is_mentioned_if_it_masks_three_tenths_of_a_decibel(error, noise, gain):
    remarks = check(*2 * [left_out(error, linear=150, noise=noise)]).remarks
    sentence = (
        f"The noise of the measured slices (sigma = {noise}) masks part of the difference; "
        f"corrected for it, the gain in PSNR is {gain} dB."
    )
    assert remarks == ([sentence] if gain else [])


@pytest.mark.parametrize(
    ("errors", "is_worse"),
    [
        (110, False),
        (111, True),
        ([130, 130, 130, 70], False),
        ([130, 130, 130, 89], False),
        ([130, 130, 130, 91], True),
    ],
)
def test_region_is_worse_by_a_tenth_and_by_two_standard_errors(errors, is_worse):
    """Three excess errors of 30 and one of x have a mean of two standard errors if x = -10."""
    result = check(left_out(50), left_out(np.array(errors), z=2))
    assert result.worse_regions == [window(2)] * is_worse
    assert result.remarks == [f"Interpolation has the smaller error in {window(2)}."] * is_worse


@pytest.mark.parametrize(("errors", "is_worse"), [([120], True), ([140, 100], False)])
def test_standard_error_needs_two_blocks(errors, is_worse):
    blocks = np.ones((1, len(errors)))
    small = replace(
        left_out(1), errors={"restored": errors * blocks, "linear": 100 * blocks}, contrast=blocks
    )
    assert bool(check(small).worse_regions) == is_worse


@pytest.mark.parametrize(
    ("restored", "linear", "contrast", "is_unusual"),
    [
        (125, 900, 10, False),
        (126, 900, 10, True),
        (900, 125, 10, False),
        (200, 900, 250, False),
        (200, 900, 249, True),
    ],
)
def test_slice_is_unusual_if_no_plain_method_restores_it(restored, linear, contrast, is_unusual):
    result = check(*BETTER, left_out(restored, 1, linear, z=8, contrast=contrast))
    assert result.unusual_regions == [window(8)] * is_unusual
    assert any(f"No method restores {window(8)}: " in remark for remark in result.remarks) == is_unusual


def test_at_most_three_regions_are_named():
    assert _list_windows(list("abc")) == "a; b; c"
    assert _list_windows(list("abcd")) == "a; b; c; and 1 more regions"


@pytest.mark.parametrize(
    ("result", "words"),
    [
        (check(*BETTER, factor=2.5), ["with slices only 2.5 pixels apart, expect a much smaller gain"]),
        (check(*BETTER, factor=3, side=SIDE), []),
        (check(*SAME, factor=2), []),
        (check(*SAME, side=SIDE), ["The model may look sharper"]),
        (check(*SAME, side=SIDE, model="linear"), []),
    ],
)
def test_remarks_qualify_the_verdict(result, words):
    assert all(part in remark for part, remark in zip(words, result.remarks, strict=True))


@pytest.mark.parametrize(
    ("model", "is_smoothed", "erases"),
    [("ours", True, True), ("ours", False, False), ("linear", True, False)],
)
def test_network_that_erases_measured_detail_is_reported(model, is_smoothed, erases):
    result = check(*BETTER, model=model, section=section(is_smoothed), wiped=(2,), remedy="Use less.")
    assert result.conclusion.endswith(". But it erases measured detail, as [2, 7] lost it.") == erases
    assert (result.advice == "Look at what was removed. Use less.") == erases


@pytest.mark.parametrize(
    ("result", "titles"),
    [
        (
            check(left_out(50), left_out(80), left_out(200), left_out(10), side=SIDE, displaced=True),
            [
                "ours: +3.0 dB (typical); largest errors marked",
                "ours: -3.0 dB (lowest gain); largest errors marked",
            ],
        ),
        (
            check(left_out(50), side=SIDE, section=section(False), pixel_size=4),
            [
                "Removed, which should show no anatomy (±1 grey levels)",
                "ours",
                "ours: +3.0 dB (typical); largest errors marked",
            ],
        ),
    ],
)
def test_picture_shows_a_typical_slice_and_the_worst(monkeypatch, result, titles):
    monkeypatch.setattr(gaps, "draw_check_picture", draw := Mock())
    result.save("a.png")
    path, heading, rows, pixel_size = draw.call_args.args
    assert (path, pixel_size) == ("a.png", result.pixel_size)
    assert heading.startswith(result.conclusion) and ("not aligned" in heading) == result.displaced
    assert [row[-1].title for row in rows] == titles
