"""A check or an evaluation is put into the words and the picture that the report shows."""

import base64
from dataclasses import asdict

import imagecodecs
import numpy as np
import pytest

from emdiffuse.evaluation.checks.answer import RESTORE_ADVICE
from emdiffuse.evaluation.report.verdicts import check_section, plain_verdict
from emdiffuse.evaluation.verdict import Gain

CHECK = {
    "comparisons": [asdict(Gain("PSNR", "cubic", 0.5, 0.4, 0.6))],
    "sentence": "It took `two` slices.",
    "remarks": ["", "A remark."],
}
DETAILS = ["PSNR: +0.50 dB (+0.40 to +0.60) against cubic.", "It took two slices.", "A remark."]


@pytest.mark.parametrize(
    ("result", "verdict"),
    [
        ({"smooths": True}, "Erases measured detail"),
        ({"kind": "removed noise", "verdict": "invents"}, "Invents detail in pure noise"),
        (CHECK | {"kind": "binned copy", "verdict": "invents"}, "Better than interpolation"),
        ({"noise_removed": 0.4}, "Removes about 40 % of the noise"),
        ({"weakening": 0.08}, "Fine structure keeps 92 % of its contrast"),
        ({"kind": "none"}, "Not tested"),
        ({}, "Not tested"),
    ],
)
def test_fault_takes_precedence_in_the_short_verdict(result, verdict):
    assert plain_verdict(result).headline == verdict


@pytest.mark.parametrize(
    ("keys", "is_trained", "sentences"),
    [
        ({}, False, ["net is better than the best interpolation of a in PSNR.", *DETAILS]),
        ({"conclusion": "Good.", "advice": "Train."}, False, ["Good.", *DETAILS, "Train."]),
        ({"conclusion": "Good.", "advice": "Train."}, True, ["Good.", *DETAILS]),
        ({"conclusion": "Good.", "advice": RESTORE_ADVICE}, False, ["Good.", *DETAILS]),
        ({"comparisons": []}, False, DETAILS[1:]),
    ],
)
def test_check_gives_only_advice_that_is_still_to_follow(tmp_path, keys, is_trained, sentences):
    section = check_section(CHECK | keys, tmp_path / "none.png", "a", "net", is_trained)
    assert section == {"sentences": sentences, "image": ""}


@pytest.mark.parametrize(("outcome", "is_shown"), [(None, True), ("better", True), ("worse", False)])
def test_picture_of_a_check_is_compressed_and_never_contradicts_the_text(tmp_path, outcome, is_shown):
    pixels = np.random.default_rng(0).integers(100, 120, (16, 24, 1), np.uint8).repeat(4, 2)
    (tmp_path / "a.png").write_bytes(imagecodecs.png_encode(pixels))
    image = check_section(CHECK | {"outcome_in_picture": outcome}, tmp_path / "a.png", "a", "m", True)[
        "image"
    ]
    assert bool(image) == is_shown
    if is_shown:
        shown = imagecodecs.webp_decode(base64.b64decode(image.partition(",")[2]))
        assert 0.5 < np.abs(shown.astype(int) - pixels[..., :3]).mean() < 5


def verdict_on(gain):
    comparison = asdict(Gain("PSNR", "cubic", gain, gain - 0.02, gain + 0.02))
    return plain_verdict({"kind": "left-out slices", "comparisons": [comparison]})


def test_small_gain_has_neither_the_mark_nor_the_words_of_a_large_one():
    verdicts = [verdict_on(gain) for gain in (0.9, 0.06, 0, -0.9)]
    assert [verdict.mark for verdict in verdicts] == ["better", "slight", "same", "worse"]
    assert len({verdict.headline for verdict in verdicts}) == 4


@pytest.mark.parametrize(("gain", "words"), [(6.02, "50 % smaller"), (-6.02, "100 % larger")])
def test_gain_is_explained_as_a_change_of_the_error(gain, words):
    """Halving every error raises the PSNR by 6.02 dB."""
    assert words in verdict_on(gain).evidence


def test_verdict_that_rests_on_another_measure_says_so():
    gains = Gain("PSNR", "cubic", -0.1, -0.3, 0.1), Gain("membrane overlap", "cubic", 2, 1, 3)
    verdict = plain_verdict({"kind": "left-out slices", "comparisons": [asdict(gain) for gain in gains]})
    assert verdict.headline == "Partly better than interpolation"
    assert "could be chance" in verdict.evidence and "membranes matched better" in verdict.evidence
