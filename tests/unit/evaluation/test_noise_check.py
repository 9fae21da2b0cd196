"""The verdict, advice and picture of the check of a denoiser, from made-up measurements."""

from dataclasses import replace
from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.evaluation.checks import denoising
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.dense_texture import LostTexture
from emdiffuse.evaluation.checks.removed import GAUSSIAN_SIGMAS, DenoiserResponse, RemovalMeasurement
from emdiffuse.evaluation.checks.second_scan import ScanComparison
from emdiffuse.evaluation.checks.spectra import InventedDetail, LostLattice
from emdiffuse.restoration.planning.probes import ProbeWindow

SCAN = np.array([[13.0, 7, 10, 90]])
RESTORED = np.full((1, 4), 10.0)
RESTORE = "Restore it with the same options."
JUDGE = "Judge by the picture: the removed part should show no membranes or other tissue."


def response(loss, removed, reduction):
    """Return a response that loses contrast, removes noise, and lowers the error by some percent."""
    kept = 1 - loss
    return DenoiserResponse(
        100 * kept, 20 * kept, 16 * (1 - removed) ** 2, 0.15 * reduction, 10 - reduction / 10
    )


def region(loss=0.1, removed=0.4, reduction=70, z=0, **fields):
    """Return a region whose best Gaussian has sigma = 2, and lowers the error by 50 %."""
    measurement = RemovalMeasurement(
        window=ProbeWindow(z, slice(20, 21), slice(30, 34)),
        scan=SCAN,
        restored=RESTORED,
        usable=SCAN < 50,
        removable_fraction=0.5,
        model=response(loss, removed, reduction),
        unchanged=response(0, 0, 0),
        gaussians={s: response(s / 5, s / 4, 50 - 10 * abs(s - 2)) for s in GAUSSIAN_SIGMAS},
        lattice=None,
    )
    return replace(measurement, **fields)


def check(*regions, doubt=0.0, **fields):
    result = NoiseCheck("scan", "ours", regions or (region(),), **fields)
    vars(result)["doubt"] = doubt
    return result


def plain_region(structure=4, **fields):
    """Return a region in which only some percent of the fine detail are more than noise."""
    return region(unchanged=DenoiserResponse(100, (100 - structure) / 2, 16, 0, 10), **fields)


def texture(fraction):
    return LostTexture(ProbeWindow(3, slice(100, 101), slice(200, 204)), SCAN, RESTORED, (7, 9), fraction)


def inventing(fraction):
    return region(invention=InventedDetail(SCAN + fraction, RESTORED, fraction))


def stack_gains(volume, flat=-2.0, deep=-1.0):
    return {"volume": volume, "gaussian_2d": flat, "gaussian_3d": deep}


def figures(gain):
    return gain.mean, gain.low, gain.high


def test_text_states_the_gains_the_loss_and_the_advice():
    assert str(check()).splitlines() == [
        "ours is better than a Gaussian filter on scan in error reduction and contrast of fine structure.",
        "  Error reduction: +20.0 points (+10.0 to +25.0) against the best Gaussian (sigma = 2).",
        "  Contrast of fine structure: +22.0 points (+17.0 to +27.0) against a Gaussian with sigma = 1.6.",
        "ours removes about 40 % of the noise in scan (1 region; "
        "the removed part has sigma = 2.4 grey levels).",
        "Fine structure loses 10 % of its contrast (10 to 10 %). "
        "Some loss is unavoidable; a Gaussian with sigma = 1.6 costs 32 %.",
        RESTORE,
    ]


def test_json_has_the_rounded_measurements():
    invention = InventedDetail(SCAN, RESTORED, 0.012345)
    stored = check(region(0.123456, 0.412345, invention=invention), texture=texture(0.312345)).as_json()
    expected = {
        "outcome": "better",
        "verdict": "good",
        "noise_removed": 0.4123,
        "weakening": 0.1235,
        "limits": [0.1235, 0.1235],
        "gaussian_weakening": 0.3299,
        "invented": 0.0123,
        "lattice": None,
        "noise": 2.449,
        "better_gaussian": None,
        "better_strength": None,
        "resolutions": None,
        "places": [{"z": 0, "y": [20, 21], "x": [30, 34]}],
        "worst_place": {"z": 3, "y": [100, 101], "x": [200, 204]},
        "lost_texture": 0.3123,
    }
    assert {key: stored[key] for key in expected} == expected


def test_loss_lies_between_those_for_strong_and_for_weak_noise():
    """Of the structure, 60 - 2 * 6 of 100 - 2 * 20 remain with strong noise, and 54 of 80 with weak noise."""
    result = check(region(model=DenoiserResponse(60, 6, 4, 9, 4)))
    assert result.limits == pytest.approx((0.2, 0.325))
    assert result.weakening == pytest.approx(0.2625)


@pytest.mark.parametrize("losses", [(0.2, 0.4), (0.2, 0.3, 0.7)])
def test_limits_are_widened_by_the_standard_error_of_the_regions(losses):
    error = np.std(losses, ddof=1) / np.sqrt(len(losses))
    result = check(*map(region, losses))
    assert result.limits == pytest.approx((np.mean(losses) - error, np.mean(losses) + error))


def test_each_limit_has_its_own_standard_error():
    """The bounds of the regions are 0.2 to 0.325, and 0.4 to 0.4."""
    result = check(region(model=DenoiserResponse(60, 6, 4, 9, 4)), region(0.4))
    assert result.limits == pytest.approx((0.2, 0.4))


@pytest.mark.parametrize(("loss", "limit"), [(-0.3, 0), (1.4, 1)])
def test_losses_are_limited_to_fractions(loss, limit):
    result = check(region(loss, gaussians=dict.fromkeys(GAUSSIAN_SIGMAS, response(loss, 0.1, 5))))
    assert (result.weakening, *result.limits, result.gaussian_weakening) == (limit,) * 4


@pytest.mark.parametrize(("removed", "sigma"), [(-0.5, 0), (0.05, 0.2), (0.4, 1.6), (0.8, 2)])
def test_compared_gaussian_removes_as_much_noise_but_is_no_wider_than_the_best(removed, sigma):
    result = check(region(removed=removed))
    assert result.noise_removed == pytest.approx(max(removed, 0))
    assert (result.gaussian_sigma, result.gaussian_weakening) == pytest.approx((sigma, sigma / 5))


def test_second_scan_measures_the_loss_and_the_resolution():
    rings = np.ones((2, 5, 64))
    rings[0, 0, 10:] = 0
    result = check(plain_region(second=ScanComparison(0, kept=6.3, shared=9, rings=list(rings))))
    assert result.is_measurable and result.limits == pytest.approx((0.3, 0.3))
    assert result.gaussian_weakening == 0, "the filters are still estimated from one scan"
    assert result.remarks[1].startswith("The two scans agree down to 12.4 pixels, the restored ones to 2.0;")


@pytest.mark.parametrize(("structure", "is_measurable"), [(9, False), (10, False), (11, True)])
def test_loss_is_measured_if_a_tenth_of_the_detail_is_structure(structure, is_measurable):
    assert check(plain_region(structure)).is_measurable == is_measurable


def test_image_without_structure_gets_no_verdict():
    result = check(plain_region(reduction=10), plain_region(reduction=10), doubt=0.3)
    assert (result.verdict, result.comparisons, result.better_gaussian) == ("unclear", [], None)
    assert result.remarks == ["The image has too little fine structure beside its noise to measure any loss."]
    assert result.advice == JUDGE
    assert figures(result.gain_over(check(), "other")) == (pytest.approx(-60), None, None)


@pytest.mark.parametrize(("excess", "doubt"), [(0.2, 0.2), (0.9, 0.5)])
def test_doubt_lowers_only_the_lower_limits(monkeypatch, excess, doubt):
    monkeypatch.setattr(denoising, "excess_over_white", lambda scans: excess)
    error, contrast = NoiseCheck("scan", "ours", (region(),)).estimates
    assert figures(error) == pytest.approx((20, 10 - 100 * doubt, 25))
    assert figures(contrast) == pytest.approx((22, 17 - 100 * doubt, 27))


@pytest.mark.parametrize(
    ("loss", "reduction", "doubt", "outcomes"),
    [
        (0.1, 52, 0.1, ["same", "better"]),
        (0.1, 52, 0.11, []),
        (0.3, 90, 0.11, ["better"]),
        (0.1, 90, 0.11, ["better", "better"]),
        (0.6, 52, 0.11, ["worse"]),
    ],
)
def test_doubtful_gains_are_stated_only_if_they_are_clear(loss, reduction, doubt, outcomes):
    result = check(region(loss, reduction=reduction), doubt=doubt)
    assert [gain.outcome for gain in result.comparisons] == outcomes
    assert ("cannot tell this grain" in result.remarks[-1]) == (doubt > 0.1)


@pytest.mark.parametrize(("neighbours", "flat", "gain", "axes"), [(True, -2, 2.5, 3), (False, -0.5, 0.5, 2)])
def test_stack_is_compared_in_decibels_with_the_best_gaussian(neighbours, flat, gain, axes):
    psnr, _ = check(gains=stack_gains(1.5, flat), neighbours=neighbours, doubt=0.25).estimates
    assert psnr.rival == f"the best {axes}-D Gaussian"
    assert figures(psnr) == pytest.approx((gain, gain - 0.6 - 0.969, gain + 0.6), abs=1e-3)


@pytest.mark.parametrize(
    ("change", "strength", "better"),
    [(12, 1, None), (12.15, 1, 0.7), (18, 1, 0.5), (4.5, 0.5, 1), (18, 0, None)],
)
def test_other_strength_is_advised_if_it_gains_five_points(change, strength, better):
    """At s times the tested strength, the squared error of 15 falls by 18 s - change * s^2."""
    result = check(region(model=DenoiserResponse(90, 18, 4, change, 4)), strength=strength)
    assert result.error_reduction(strength=0.7) == pytest.approx((12.6 - 0.49 * change) / 0.15)
    assert result.better_strength == better
    assert (f"`strength: {better}`, whose estimated error" in result.advice) == bool(better)


def test_blank_image_has_no_noise_to_remove():
    nothing = DenoiserResponse(0, 0, 0, 0, 0)
    result = check(region(model=nothing, unchanged=nothing))
    assert (result.noise_removed, result.error_reduction()) == (0, 0)


@pytest.mark.parametrize(
    ("result", "outcome", "advice"),
    [
        (check(region(lattice=LostLattice(4, 0.3))), "better", RESTORE),
        (
            check(region(lattice=LostLattice(4, 0.31)), texture=texture(0.9)),
            "erases",
            "Use the model only if",
        ),
        (check(texture=texture(0.5)), "better", RESTORE),
        (check(inventing(0.1), texture=texture(0.51)), "smooths", "Look at the marked region"),
        (check(inventing(0.0404)), "better", RESTORE),
        (check(inventing(0.01), inventing(0.0406)), "invents", "Do not trust fine texture"),
        (check(region(removed=0.25)), "better", RESTORE),
        (check(region(removed=0.24)), "ineffective", "lowers the error of the scan by about 70 %"),
        (check(region(reduction=52)), "same", "lowers the error of the scan by about 52 %"),
        (check(region(0.5, reduction=5.5)), "worse", "lowers the error of the scan by about"),
        (check(region(0.5, reduction=4.5)), "worse", "cannot confirm that the model lowers the error"),
        (check(region(0.1, 0.2, 20)), "ineffective", "on these data with `emdiffuse init --train`"),
        (check(region(0.1, 0.2, 20), adaptable=True), "ineffective", "`emdiffuse adapt --model emdiffuse-n`"),
        (check(region(0.1, 0.2, 20), strength=0.9), "ineffective", "Judge by the picture;"),
        (
            check(region(0.1, 0.2, 20), shipped=check(region(reduction=5))),
            "ineffective",
            "Judge by the picture;",
        ),
        (check(shipped=check(region(reduction=66))), "better", "Restore it with `--model ours`."),
        (check(gains=stack_gains(0.3)), "better", RESTORE),
        (check(gains=stack_gains(0.31)), "better", "denoises it as a volume (about +0.31 dB)."),
        (check(gains=stack_gains(0.31), neighbours=True), "better", RESTORE),
        (check(region(removed=0.1), interpolator="gaps"), "ineffective", RESTORE),
        (check(region(0.5, reduction=20), interpolator="gaps"), "worse", "`denoise_first: false`"),
    ],
)
def test_most_serious_fault_decides_the_outcome_and_the_advice(result, outcome, advice):
    assert result.outcome == outcome
    assert result.verdict == ("good" if outcome in ("better", "same") else outcome)
    assert ("a Gaussian filter on scan" in result.conclusion) == (outcome in ("better", "same", "worse"))
    assert advice in result.advice


def test_trained_model_is_compared_with_the_shipped_one():
    result = check(shipped=check(region(reduction=62)))
    assert figures(result.over_shipped) == pytest.approx((8, 3, 13))
    assert "\n8.0 points better than the pretrained model (error reduction, +3.0 to +13.0).\n" in str(result)


def test_remarks_name_every_kind_of_damage():
    regions = region(lattice=LostLattice(9, 0.4)), region(lattice=LostLattice(4.26, 0.6)), inventing(0.0123)
    assert check(*regions, texture=texture(0.25), interpolator="gaps").remarks[1:] == [
        "Dense texture loses at least 25 % of its contrast in the region that loses most "
        "(around row 107, column 209), which the picture marks.",
        "A periodic pattern with a period of 4.3 pixels loses 60 % of its contrast.",
        "In pure noise like that of this image, the model invents detail with 1.2 % of the contrast; "
        "up to 4 % is hardly visible.",
        "The slices are less than two pixels apart, so gaps stays close to their interpolation. "
        "It uses this denoiser first, as far as they are noisy.",
    ]


def test_worst_region_loses_the_most_structure_beyond_the_weak_noise():
    """The regions lose 80 - 44 and 70 - 40; with strong noise, they would lose 60 - 38 and 40 - 0."""
    first = region(z=5, model=DenoiserResponse(50, 6, 4, 9, 4))
    second = region(unchanged=DenoiserResponse(100, 30, 16, 0, 10), model=DenoiserResponse(80, 40, 4, 9, 4))
    third = region(0.42)
    (remark,) = check(second, first, third, texture=texture(0.24)).remarks
    assert remark.endswith("Look at the region that loses most (slice 5, from row 20, column 30).")
    assert check(second, first).remarks[0].endswith("column 30).")


@pytest.mark.parametrize(
    ("result", "titles", "sigma"),
    [
        (check(region(), region(0.3, z=2), pixel_size=4), ["Scan (slice 2, from row 20, column 30)"], "1.6"),
        (check(region(reduction=20), texture=texture(0.3)), ["Scan (around row 107, column 209)"], "2"),
        (
            check(inventing(0.01), region(z=6, lattice=LostLattice(4, 0.5))),
            ["Scan (slice 6, from row 20, column 30)", "Pure noise: shapes in its result are invented"],
            "1.6",
        ),
    ],
)
def test_picture_shows_the_damage_beside_a_gaussian(monkeypatch, result, titles, sigma):
    monkeypatch.setattr(denoising, "draw_check_picture", draw := Mock())
    result.save("a.png")
    path, heading, rows, pixel_size = draw.call_args.args
    assert (path, heading, pixel_size) == ("a.png", result.conclusion, result.pixel_size)
    assert [row[0].title for row in rows] == titles
    assert [panel.title for panel in rows[0][1:3]] == [f"Gaussian filter (sigma = {sigma} pixels)", "ours"]
