"""Turn an evaluation against ground truth, or a check without it, into gains and sentences.

Both are the contents of JSON files. An evaluation is recognised by its key ``best``, which holds the best
classical method in each metric, and a check by its key ``kind``. A *gain* is the amount by which the
restoration scores better than a classical method.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import imagecodecs

from emdiffuse.compat.checks import WORSE_THAN_GAUSSIAN
from emdiffuse.evaluation.checks.answer import RESTORE_ADVICE
from emdiffuse.evaluation.methods import method_label, method_phrase
from emdiffuse.evaluation.report.pictures import data_uri
from emdiffuse.evaluation.verdict import (
    GAIN_FORMATS,
    Gain,
    capitalise_first,
    format_percent,
    overall_outcome,
    short_verdict,
    verdict_sentence,
)
from emdiffuse.runtime.mentions import SettingMention, respell_settings

MEASURE_NAMES = {"psnr": "PSNR", "ssim": "SSIM"}
CHECK_SUFFIXES = {
    "left-out slices": " (on left-out slices)",
    "removed noise": " (estimated)",
    "binned copy": " (on a binned copy)",
}
"""The words that follow the verdict of each kind of check."""
CHECK_PICTURE_QUALITY = 80
"""WebP quality of the picture of a check."""
ERASES_DETAIL = "Erases measured detail"
FAULT_WARNINGS = {
    "invents": "Invents detail in pure noise",
    "erases": "Erases periodic structure",
    "smooths": "Erases dense texture",
    "ineffective": "Leaves the noise in place",
    WORSE_THAN_GAUSSIAN: "Worse than a Gaussian filter",
}
"""Findings about a denoiser that the reader must not overlook."""


def result_gains(result: dict[str, Any]) -> list[Gain]:
    """Return the gains over the best classical methods, from an evaluation (in xy planes) or a check."""
    if "best" in result:
        best = {name: result["best"][key] for key, name in MEASURE_NAMES.items()}
        if "resolution" in result:
            best["resolution"] = result["resolution"]
        return [
            Gain(name, method_phrase(entry["method"]), entry["mean"], entry["low"], entry["high"])
            for name, entry in best.items()
        ]
    return [Gain(**fields) for fields in result.get("comparisons", ())]


def check_warning(result: dict[str, Any]) -> str | None:
    """Return the fault that a check found, if any."""
    if result.get("smooths"):
        return ERASES_DETAIL
    if result.get("kind") != "removed noise":
        return None
    return FAULT_WARNINGS.get(result.get("verdict", ""))


def summary_verdict(result: dict[str, Any]) -> str:
    """Return an evaluation or a check in a few words."""
    if warning := check_warning(result):
        return warning
    if gains := result_gains(result):
        return short_verdict(gains) + CHECK_SUFFIXES.get(result.get("kind", ""), "")
    if "noise_removed" in result:
        return f"Removes about {format_percent(result['noise_removed'])} of the noise; judge by the picture"
    if result.get("weakening") is None:
        return "Not measured: too little to test on" if result else "Not measured: no ground truth"
    return f"Fine structure keeps {format_percent(1 - result['weakening'])} of its contrast"


def full_verdict(evaluation: dict[str, Any]) -> str:
    """Return the full verdict from the comparison with the best classical methods."""
    gains = result_gains(evaluation)
    opening = verdict_sentence("the restoration", "the best classical method", gains)
    sentences = [capitalise_first(opening), *(str(gain) for gain in gains), evaluation.get("warning")]
    return " ".join(sentence for sentence in sentences if sentence)


def describe_better_methods(evaluation: dict[str, Any]) -> str:
    """Return a sentence that names the methods whose printed mean in xy exceeds that of the restoration."""
    methods = evaluation["methods"]
    winners = []
    for method in methods:
        better = []
        for measure, name in MEASURE_NAMES.items():
            digits, _ = GAIN_FORMATS[name]
            restored = methods["restored"]["xy"][measure]["mean"]
            baseline = methods[method]["xy"][measure]["mean"]
            # A mean of None stands for a method that equals the truth.
            if restored is not None and (
                baseline is None or round(baseline, digits) > round(restored, digits)
            ):
                better.append(name)
        if better:
            winners.append(f"{method_label(method)} ({' and '.join(better)})")
    return f"Higher on average than the restoration: {', '.join(winners)}." if winners else ""


def check_section(
    check: dict[str, Any], picture: Path, dataset: str, model: str, is_trained: bool
) -> dict[str, Any]:
    """Return the sentences and the picture of the check of a model on a dataset.

    * check: the content of the check's JSON file
    * picture: its PNG, which is left out if it shows another outcome than the text
    * is_trained: whether the user trained the model
    """
    gains = result_gains(check)
    opening = check.get("conclusion")
    if gains and opening is None:
        opening = verdict_sentence(model, f"the best interpolation of {dataset}", gains)
    pictured_outcome = check.get("outcome_in_picture")
    contradicts = pictured_outcome is not None and pictured_outcome != overall_outcome(gains)
    sentences = [opening, *(str(gain) for gain in gains), check["sentence"], *check["remarks"]]
    advice = check.get("advice", "")
    if not is_trained and advice != RESTORE_ADVICE:  # the workflow has already restored it
        sentences.append(respell_settings(advice, _spell_as_key))
    return {
        "sentences": [sentence.replace("`", "") for sentence in sentences if sentence],
        "image": _webp_data_uri(picture) if picture.exists() and not contradicts else "",
    }


def _spell_as_key(mention: SettingMention) -> str | None:
    """Spell an option of `check` as the key of a configuration."""
    return {"model": f"weights: {mention.value}", "neighbours": "neighbours: true"}.get(mention.key)


def _webp_data_uri(picture: Path) -> str:
    pixels = imagecodecs.png_decode(picture.read_bytes())[..., :3]
    return data_uri(
        bytes(imagecodecs.webp_encode(pixels.copy(), lossless=False, level=CHECK_PICTURE_QUALITY))
    )
