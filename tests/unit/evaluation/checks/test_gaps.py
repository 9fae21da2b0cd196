"""The verdict and the remarks of the check on left-out slices, from made-up errors."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from PIL import Image

from emdiffuse.evaluation.checks.gaps import GapCheck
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
    result = check(left_out(50, overlap=34), left_out(60, z=4, overlap=34))
    stored = result.as_json()
    expected = {
        "outcome": "better",
        "smooths": False,
        "baseline": "smoothed",
        "gain": 2.614,
        "interval": [-2.416, 7.645],
        "places": [window(1).as_json() | {"gain": 3.01}, window(4).as_json() | {"gain": 2.218}],
    }
    assert {key: stored[key] for key in expected} == expected
    assert result.comparisons[0].rival == "smoothed interpolation"
    assert (result.comparisons[1].mean, result.comparisons[1].rival) == (4, "linear interpolation")


def test_single_window_has_no_interval():
    result = check(left_out(50))
    assert (result.interval, result.as_json()["interval"], result.verdict) == (None, None, "unclear")
    assert result.advice == "Judge by the picture."


@pytest.mark.parametrize(("error", "gain"), [(102, None), (150, 10 * np.log10((200 - 100) / (150 - 100)))])
def test_gain_without_noise_needs_errors_above_the_noise(error, gain):
    assert check(left_out(error, 200, 300, noise=10)).clean_gain == pytest.approx(gain)


@pytest.mark.parametrize(("error", "noise", "gain"), [(50, 1, None), (50, 5, "+4.77"), (200, 5, "-3.68")])
def test_noise_is_mentioned_if_it_masks_part_of_the_gain(error, noise, gain):
    """The best interpolation has an error of 100, and a sigma of 5 takes 25 from both errors."""
    remarks = check(*2 * [left_out(error, linear=150, noise=noise)]).remarks
    assert [f"{gain} dB" in remark for remark in remarks] == ([True] if gain else [])


@pytest.mark.parametrize(
    ("errors", "is_worse"),
    [(103, False), (150, True), ([300, 100, 100, 40], False)],
)
def test_region_is_worse_only_if_it_loses_clearly_and_throughout(errors, is_worse):
    result = check(left_out(50), left_out(np.array(errors), z=2))
    assert result.worse_regions == [window(2)] * is_worse
    assert any(str(window(2)) in remark for remark in result.remarks) == is_worse


@pytest.mark.parametrize(
    ("restored", "linear", "contrast", "is_unusual"),
    [(60, 900, 10, False), (500, 900, 10, True), (900, 60, 10, False), (500, 900, 1e4, False)],
)
def test_slice_is_unusual_if_no_plain_method_restores_it(restored, linear, contrast, is_unusual):
    result = check(*BETTER, left_out(restored, 1, linear, z=8, contrast=contrast))
    assert result.unusual_regions == [window(8)] * is_unusual
    assert any(f"No method restores {window(8)}: " in remark for remark in result.remarks) == is_unusual


@pytest.mark.parametrize(
    ("result", "words"),
    [
        (check(*BETTER, factor=2), ["only 2 pixels apart"]),
        (check(*BETTER, factor=6, side=SIDE), []),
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


def test_only_the_quarter_of_a_large_window_that_is_worse_is_named():
    """The window has 6 x 7 blocks of 32 pixels, and the last blocks take the remainder."""
    errors = {name: np.full((6, 7), 100.0) for name in ("linear", "smoothed", "restored")}
    errors["restored"][:3, 3:] = 200
    large = ProbeWindow(5, slice(10, 210), slice(20, 250))
    compared = replace(
        left_out(100), window=large, measured=np.zeros((200, 230)), errors=errors, contrast=errors["linear"]
    )
    assert check(compared).worse_regions == [(5, slice(10, 10 + 96), slice(20 + 96, 250))]


def test_picture_shows_the_typical_slice_and_the_one_with_the_lowest_gain(tmp_path):
    """Each result is flat, with a grey value that equals its error."""
    measured = np.kron([[0.0, 255]], np.ones((8, 8)))
    slices = [replace(left_out(error), measured=measured) for error in (50, 150, 40, 60, 80)]
    for compared in slices:
        compared.images["restored"] = 0 * measured + compared.errors["restored"].mean()
    check(*slices).save(tmp_path / "a.png")
    with Image.open(tmp_path / "a.png") as picture:
        results = np.array_split(np.asarray(picture), 3, axis=1)[-1]
    assert [grey for grey in (40, 50, 60, 80, 150) if np.mean(results == grey) > 0.05] == [60, 150]
