"""One rule gives every verdict, and no verdict contradicts the figures beside it."""

import re
from itertools import product

import numpy as np
import pytest
from exhaustive import subset
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.evaluation.checks.left_out import LeftOutSlice
from emdiffuse.evaluation.checks.removed import measure_removal
from emdiffuse.evaluation.checks.stack_denoising import StackGain
from emdiffuse.evaluation.earlier_forms import upgrade_check
from emdiffuse.evaluation.metrics.structures import membrane_overlap
from emdiffuse.evaluation.report.verdicts import full_verdict, plain_verdict, result_gains
from emdiffuse.evaluation.verdict import Gain, verdict_against_shipped, verdict_sentence
from emdiffuse.restoration.planning.probes import ProbeWindow

MEANS, SPREADS = (-2, -0.3, -0.02, 0, 0.004, 0.02, 0.3, 2), (0.001, 0.1, 2)
WORDS = {"better than": "better", "worse than": "worse", "not clearly different from": "same"}


def read_figures(text: str) -> dict[str, str]:
    """Judge each measure as a reader would, from the printed interval alone."""
    figures = re.findall(r"(?:^|\. ) *([A-Z][\w ]+): \S+(?: \w+)? \((\S+) to (\S+)\)", text, re.MULTILINE)
    return {
        name.lower(): "better" if float(low) > 0 else "worse" if float(high) < 0 else "same"
        for name, low, high in reversed(figures)
    }


def read_claims(sentence: str) -> dict[str, str]:
    """Return what a conclusion says of each measure."""
    claims = re.findall(rf"({'|'.join(WORDS)}) .+? in (.+?)(?:, and |, but |\.$)", sentence)
    return {name.lower(): WORDS[words] for words, names in claims for name in names.split(" and ")}


def gap_check(psnr=0.0, overlap=0.0, spread=0.001, model="vemdiffuse", linear=1.0, **fields) -> GapCheck:
    """Return a check with these gains over smoothed interpolation, which beats `linear` by some dB."""
    one, window = np.ones((1, 1)), ProbeWindow(1, slice(0, 1), slice(0, 1))
    regions = []
    for offset in np.linspace(-spread, spread, 6):
        levels = {"restored": -psnr - offset, "smoothed": 0, "linear": linear}
        errors = {name: one * 10 ** (level / 10) for name, level in levels.items()}
        overlaps = {"restored": 30 + overlap + offset, "smoothed": 30, "linear": 25}
        regions.append(LeftOutSlice(window, one, {}, errors, overlaps, one, 0, ("linear", 1)))
    return GapCheck("stack", model, 6, tuple(regions), **fields)


@pytest.fixture(scope="module")
def noise_checks(specimen):
    """Checks of filters from too weak to too strong, on single images and on stacks."""
    clean = gaussian_filter(specimen[20, :96, :96].astype(float), 0.7)
    scan = clean + np.random.default_rng(0).normal(0, 15, clean.shape)
    window, reference = ProbeWindow(0, slice(0, 96), slice(0, 96)), lambda image: gaussian_filter(image, 1)
    filters = [lambda image, s=s: gaussian_filter(image, s) for s in (0.3, 0.6, 1, 2, 4)]
    filters.append(lambda image: clean + 0.1 * (image - clean))
    removals = [measure_removal(window, scan, denoise, reference) for denoise in filters]
    stacks = [None, *(StackGain(decibels, 3) for decibels in (2, 1, -0.5, -0.604, -3.1))]
    return [
        NoiseCheck("scan", "emdiffuse-n", (removal,), gains, neighbours)
        for removal, gains, neighbours in product(removals, stacks, (False, True))
    ]


@pytest.mark.exhaustive
def test_verdict_on_gaps_follows_from_the_printed_figures_in_check_and_report():
    outcomes = set()
    for psnr, overlap, spread in subset(product(MEANS, MEANS, SPREADS), 5):
        result = gap_check(psnr, overlap, spread)
        figures = read_figures(str(result))
        assert len(figures) == 2 and read_claims(result.conclusion) == figures, str(result)
        stored = result.as_json()
        assert result_gains(stored) == result.comparisons
        for word in ("better", "worse"):
            assert (word in plain_verdict(stored).headline.lower()) == (word in figures.values())
        assert ("Restore it with the same" in result.advice) == (result.verdict == "better")
        assert "adapt" not in str(result)
        outcomes.add(result.outcome)
    assert outcomes == {"better", "worse", "same", "mixed"}


@pytest.mark.exhaustive
def test_verdict_on_denoising_follows_from_the_printed_figures(noise_checks):
    for result in noise_checks:
        if result.outcome == "ineffective":
            assert "Gaussian" not in result.conclusion and result.noise_removed < 0.25
            continue
        figures = read_figures(str(result))
        assert len(figures) == len(result.comparisons), str(result)
        assert read_claims(result.conclusion) == figures, str(result)
        assert result_gains(result.as_json()) == result.comparisons
    assert {result.outcome for result in noise_checks} == {"better", "worse", "same", "good", "ineffective"}


def test_verdict_against_ground_truth_follows_from_the_printed_figures():
    for psnr, ssim, spread in subset(product(MEANS, MEANS, SPREADS), 2):
        best = {
            key: {"method": "linear", "mean": mean, "low": mean - reach, "high": mean + reach}
            for key, mean, reach in (("psnr", psnr, spread), ("ssim", ssim / 10, spread / 10))
        }
        text = full_verdict({"best": best})
        assert read_claims(text[: text.index(". ") + 1]) == read_figures(text) != {}, text
        assert text.count("against linear interpolation") == 2


def test_check_of_an_earlier_version_is_judged_by_its_figures():
    stored = {"kind": "left-out slices", "outcome": "same", "gain": 0.4, "interval": [0.1, 0.6]}
    assert plain_verdict(upgrade_check(stored | {"baseline": "smoothed"})).mark == "better"


@pytest.mark.parametrize(
    ("figures", "words"),
    [
        ((0.5, 0.4, 0.6), "0.50 dB better than the pretrained model (PSNR, +0.40 to +0.60)"),
        ((0.5, -0.1, 1.1), "No better than the pretrained model (PSNR +0.50 dB, -0.10 to +1.10): use the"),
        ((0.003, 0.002, 0.004), "No better"),
        ((0.0, 0.0, 0.0), "No better than the pretrained model (the scores are identical): use the"),
        ((-0.1, -0.15, -0.05), "Worse than the pretrained model (PSNR -0.10 dB, -0.15 to -0.05): use the"),
        ((0.5,), "Too little data"),
        ((None,), "Not compared"),
    ],
)
def test_verdict_on_a_trained_model(figures, words):
    assert verdict_against_shipped(Gain("PSNR", "the pretrained model", *figures)).startswith(words)


@pytest.mark.parametrize(
    ("result", "words"),
    [
        (gap_check(displaced=True), "`--align`"),
        (gap_check(-2, -2), "`--model linear`"),
        (gap_check(-0.5, -2), "still beats plain interpolation"),
        (gap_check(-2, -2, model="linear"), "`--model vemdiffuse`"),
        (gap_check(1, 1, model="adapted", shipped=gap_check(1.2)), "`--model vemdiffuse`"),
        (gap_check(1, 1, model="adapted", shipped=gap_check(0.5)), "the same options"),
    ],
)
def test_advice_on_gaps_follows_from_a_measurement(result, words):
    assert words in result.advice and f"--model {result.model}" not in str(result)


@pytest.mark.exhaustive
@pytest.mark.each_value_once
@pytest.mark.parametrize("sigma", [3, 10, 30])
@pytest.mark.parametrize("width", [0, 1, 2])
def test_grain_does_not_improve_the_overlap_of_membranes(specimen, sigma, width):
    """Grain of any size is added to a blurred estimate, which it makes look sharper."""
    random, changes = np.random.default_rng(0), []
    for z in range(6, 54, 4):
        measured = specimen[z] + random.normal(0, 8, specimen[z].shape)
        estimate = gaussian_filter((specimen[z - 4] / 2 + specimen[z + 4] / 2), 1.5)
        grain = gaussian_filter(random.normal(size=estimate.shape), width)
        grainy = estimate + sigma * grain / grain.std()
        changes.append(membrane_overlap(grainy, measured) - membrane_overlap(estimate, measured))
    assert np.mean(changes) < 0


def test_overlap_of_membranes_ignores_contrast_but_not_position(specimen):
    plane = specimen[20].astype(float)
    assert membrane_overlap(0.5 * plane + 40, plane) > 0.95
    assert membrane_overlap(np.roll(plane, (4, 4), (0, 1)), plane) < 0.3


BETTER, WORSE, SAME = (
    Gain("PSNR", "x", 2, 1, 3),
    Gain("SSIM", "x", -2, -3, -1),
    Gain("resolution", "x", 0, -1, 0),
)
PERFECT, UNKNOWN = Gain("contrast", "x", None), Gain("overlap", "x", 1.26)


@pytest.mark.parametrize(
    ("gains", "sentence"),
    [
        ([BETTER, BETTER], "A is better than x in PSNR and PSNR."),
        ([WORSE, BETTER], "A is better than x in PSNR, but worse than it in SSIM."),
        ([SAME, WORSE], "A is worse than x in SSIM, and not clearly different from it in resolution."),
        ([SAME], "A is not clearly different from x in resolution."),
        ([BETTER, PERFECT], "A is equal to the ground truth in contrast, and better than x in PSNR."),
        ([PERFECT], "A is equal to the ground truth in contrast."),
        ([UNKNOWN], "There is too little data to tell whether A is better than x."),
    ],
)
def test_verdict_names_the_outcome_of_each_measure(gains, sentence):
    assert verdict_sentence("A", "x", gains) == sentence


def test_gain_is_printed_with_what_is_known_of_it():
    assert str(UNKNOWN) == "Overlap: +1.3 points against x."
    assert str(PERFECT) == "Contrast: equal to the ground truth."
    assert Gain("PSNR", "x", 1, low=0.5).outcome == "unknown"
    assert verdict_against_shipped(UNKNOWN).endswith("(overlap +1.3 points, no interval)")


def test_interval_of_regions_follows_student():
    gain = Gain.from_regions("PSNR", "x", [1, 2, 6])
    assert (gain.mean, gain.low, gain.high) == pytest.approx((3, 3 - 6.572, 3 + 6.572), abs=1e-3)


def test_report_reads_the_gains_that_a_check_has_stored():
    result = gap_check(1, -2)
    assert result_gains(result.as_json()) == result.comparisons
