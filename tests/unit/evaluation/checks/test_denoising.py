"""The verdict and the advice of the check of a denoiser, from made-up measurements."""

from dataclasses import replace

import numpy as np
import pytest
from PIL import Image
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.dense_texture import LostTexture
from emdiffuse.evaluation.checks.removed import GAUSSIAN_SIGMAS, DenoiserResponse, RemovalMeasurement
from emdiffuse.evaluation.checks.second_scan import ScanComparison
from emdiffuse.evaluation.checks.spectra import InventedDetail, LostLattice
from emdiffuse.evaluation.checks.stack_denoising import StackGain
from emdiffuse.restoration.planning.probes import ProbeWindow

SCAN = np.array([[13.0, 7, 10, 90]])
RESTORED = np.full((1, 4), 10.0)
RAMP = np.tile(np.arange(-16.0, 272, 8).clip(0, 255), (8, 1))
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


def check(*regions, **fields):
    return NoiseCheck("scan", "ours", regions or (region(),), **fields)


def grainy(**fields):
    """Return a region whose grain is not white, so that much of it may be tissue."""
    scan = gaussian_filter(np.random.default_rng(0).normal(size=(64, 64)), 0.7)
    return region(scan=scan, restored=0 * scan, usable=scan < np.inf, **fields)


def plain_region(structure=4, **fields):
    """Return a region in which only some percent of the fine detail are more than noise."""
    return region(unchanged=DenoiserResponse(100, (100 - structure) / 2, 16, 0, 10), **fields)


def texture(fraction):
    return LostTexture(ProbeWindow(3, slice(100, 101), slice(200, 204)), SCAN, RESTORED, (7, 9), fraction)


def inventing(fraction):
    return region(invention=InventedDetail(SCAN + fraction, RESTORED, fraction))


def stack(decibels, *regions, **fields):
    return check(*regions, stack_gain=StackGain(decibels, 3), **{"neighbours": True} | fields)


def figures(gain):
    return gain.mean, gain.low, gain.high


def test_text_states_the_loss_and_the_advice_and_a_gain_only_for_a_stack():
    image, volume = str(check(region(loss=0.1, removed=0.4))), str(stack(2.5))
    assert all(part in image and part in volume for part in ("40 % of the noise", "loses 10 %", RESTORE))
    assert "shows no fault" in image and "better" not in image and " points" not in image
    assert "is better than a Gaussian" in volume and "+2.50 dB" in volume and "3-D" in volume


def test_json_has_the_rounded_measurements():
    invention = InventedDetail(SCAN, RESTORED, 0.012345)
    stored = check(region(0.123456, 0.412345, invention=invention), texture=texture(0.312345)).as_json()
    expected = {
        "outcome": "good",
        "verdict": "good",
        "noise_removed": 0.4123,
        "weakening": 0.1235,
        "limits": [0.1235, 0.1235],
        "invented": 0.0123,
        "lattice": None,
        "better_gaussian": None,
        "resolutions": None,
        "places": [{"z": 0, "y": [20, 21], "x": [30, 34]}],
        "worst_place": {"z": 3, "y": [100, 101], "x": [200, 204]},
        "lost_texture": 0.3123,
    }
    assert {key: stored[key] for key in expected} == expected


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


@pytest.mark.parametrize(("structure", "is_measurable"), [(3, False), (30, True)])
def test_loss_is_measured_only_if_enough_of_the_detail_is_structure(structure, is_measurable):
    assert check(plain_region(structure)).is_measurable == is_measurable


def test_image_without_structure_gets_no_verdict():
    result = check(plain_region(reduction=10), plain_region(reduction=10))
    assert (result.verdict, result.comparisons, result.better_gaussian) == ("unclear", [], None)
    assert result.remarks == ["The image has too little fine structure beside its noise to measure any loss."]
    assert result.advice == JUDGE
    assert figures(result.gain_over(check(), "other")) == (pytest.approx(-60), None, None)


def test_blank_image_has_no_noise_to_remove():
    nothing = DenoiserResponse(0, 0, 0, 0, 0)
    result = check(region(model=nothing, unchanged=nothing))
    assert (result.noise_removed, result.error_reduction()) == (0, 0)


@pytest.mark.parametrize(
    ("result", "outcome", "advice"),
    [
        (check(region(lattice=LostLattice(4, 0.1))), "good", RESTORE),
        (
            check(region(lattice=LostLattice(4, 0.7)), texture=texture(0.9)),
            "erases",
            "Use the model only if",
        ),
        (check(texture=texture(0.3)), "good", RESTORE),
        (check(inventing(0.1), texture=texture(0.8)), "smooths", "Look at the marked region"),
        (check(inventing(0.02)), "good", RESTORE),
        (check(inventing(0.01), inventing(0.08)), "invents", "Do not trust fine texture"),
        (check(region(removed=0.12)), "ineffective", JUDGE),
        (check(region(reduction=52)), "good", JUDGE),
        (check(region(0.5, reduction=15)), "worse", JUDGE),
        (check(region(0.1, 0.2, 20)), "ineffective", "scan some fields twice"),
        (check(region(0.1, 0.2, 20), strength=0.9), "ineffective", "a higher `strength`"),
        (
            check(region(0.1, 0.2, 20), shipped=check(region(reduction=5))),
            "ineffective",
            JUDGE,
        ),
        (check(shipped=check(region(reduction=66))), "good", "Restore it with `--model ours`."),
        (stack(2), "better", RESTORE),
        (stack(0.1), "same", JUDGE),
        (stack(-2), "worse", JUDGE),
        (stack(2, neighbours=False), "better", "`--neighbours`"),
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
    assert result.over_shipped.mean == pytest.approx(70 - 62)
    assert "better than the pretrained model" in str(result)
    assert result.as_json()["over_shipped"]["mean"] == result.over_shipped.mean


def test_remarks_name_every_kind_of_damage():
    regions = region(lattice=LostLattice(9, 0.4)), region(lattice=LostLattice(4.26, 0.6)), inventing(0.0123)
    remarks = check(*regions, texture=texture(0.4), interpolator="gaps").remarks[1:]
    expected = ["row 107, column 209", "period of 4.3 pixels loses 60 %", "1.2 % of the contrast", "gaps"]
    assert all(part in remark for part, remark in zip(expected, remarks, strict=True))


def test_range_of_the_loss_widens_if_the_regions_disagree():
    low, high = check(region(0.2), region(0.4)).limits
    assert low < 0.3 < high and check(region(0.3), region(0.3)).limits == pytest.approx((0.3, 0.3))


@pytest.mark.parametrize(("decibels", "outcomes"), [(0.8, []), (4, ["better"]), (-2, ["worse"])])
def test_gain_is_stated_only_if_it_exceeds_the_doubt_about_the_noise(decibels, outcomes):
    result = stack(decibels, grainy(loss=0.3))
    assert [gain.outcome for gain in result.comparisons] == outcomes
    assert "cannot tell this grain" in result.remarks[-1]


def test_region_that_loses_most_is_named():
    assert (
        "slice 5, from row 20, column 30" in check(region(0.1), region(0.3, z=5), region(0.2, z=2)).remarks[0]
    )


@pytest.mark.parametrize(
    ("fields", "lost", "shown"),
    [
        ({}, None, {60}),
        ({}, LostTexture(region().window, RAMP, RAMP * 0 + 120, (4, 9), 0.8), {120}),
        ({"lattice": LostLattice(4, 0.7)}, None, {90}),
        ({"invention": InventedDetail(RAMP, RAMP * 0 + 120, 0.01)}, None, {60, 120}),
    ],
    ids=["largest loss", "texture", "lattice", "invention"],
)
def test_picture_shows_the_region_that_decides(tmp_path, fields, lost, shown):
    """Each result is flat, and so is known by its grey value."""
    worst = region(loss=0.3, scan=RAMP, restored=RAMP * 0 + 60)
    other = region(loss=0.1, scan=RAMP, restored=RAMP * 0 + 90, **fields)
    check(other, worst, texture=lost).save(tmp_path / "a.png")
    with Image.open(tmp_path / "a.png") as picture:
        results = np.array_split(np.asarray(picture), 4, axis=1)[2]
    assert {grey for grey in (60, 90, 120) if np.mean(results == grey) > 0.05} == shown
