"""Turn an evaluation against ground truth, or a check without it, into gains and sentences.

Both are the contents of JSON files. An evaluation is recognised by its key ``best``, which holds the best
classical method in each metric, and a check by its key ``kind``. A *gain* is the amount by which the
restoration scores better than a classical method.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.evaluation.checks.answer import RESTORE_ADVICE
from emdiffuse.evaluation.earlier_forms import WORSE_THAN_GAUSSIAN
from emdiffuse.evaluation.methods import method_phrase
from emdiffuse.evaluation.report.pictures import figure_uri
from emdiffuse.evaluation.verdict import (
    Gain,
    capitalise_first,
    format_percent,
    overall_outcome,
    verdict_sentence,
)
from emdiffuse.runtime.mentions import SettingMention, respell_settings

MEASURE_NAMES = {"psnr": "PSNR", "ssim": "SSIM"}
MEASURE_CLAUSES = {"SSIM": "Fine structure matched", "membrane overlap": "The membranes matched"}
CLEAR_GAIN_DB = 0.3
"""Smallest gain in PSNR that is not called slight; it lowers the root mean square error by 3 %."""
HEADLINES = {
    "better": "Better than {}",
    "slight": "Slightly better than {}",
    "partly": "Partly better than {}",
    "same": "About as good as {}",
    "worse": "Worse than {}",
    "mixed": "Partly better than {}, partly worse",
    "unknown": "Too little data to tell whether it is better than {}",
    "equal": "Equals the ground truth",
}
TESTS = {
    "left-out slices": ("interpolation", "As a test, some measured slices were left out and then restored."),
    "removed noise": ("a smoothing filter", "This is estimated from the noise that was removed."),
    "binned copy": ("interpolation", "As a test, a reduced copy of the image was enlarged again."),
}
"""For each kind of check, what the restoration is compared with, and how."""
TRUTH_TEST = ("classical methods", "The result was compared with a ground truth.")
ERASES_DETAIL = "Erases measured detail"
FAULT_WARNINGS = {
    "invents": "Invents detail in pure noise",
    "erases": "Erases periodic structure",
    "smooths": "Erases dense texture",
    "ineffective": "Leaves the noise in place",
    WORSE_THAN_GAUSSIAN: "Worse than a Gaussian filter",
}
"""Findings about a denoiser that the reader must not overlook."""


class PlainVerdict(NamedTuple):
    """A verdict in a few words, the key of its `mark` on the page, and sentences on its `evidence`."""

    headline: str
    mark: str
    evidence: str = ""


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
    if result.get("weave"):
        return "Invents a weave around particles"
    if result.get("smooths"):
        return ERASES_DETAIL
    if result.get("kind") != "removed noise":
        return None
    return FAULT_WARNINGS.get(result.get("verdict", ""))


def plain_verdict(result: dict[str, Any]) -> PlainVerdict:
    """Return the outcome of an evaluation or a check, which may be empty, in words that name no dataset."""
    if warning := check_warning(result):
        return PlainVerdict(warning, "fault", "A test on these data found this; compare with the raw data.")
    if gains := result_gains(result):
        rival, test = TESTS.get(result.get("kind", ""), TRUTH_TEST)
        mark = _mark_of(gains)
        sentences = [test, *_explain_gains(gains), *_explain_denoising(result)]
        headline = HEADLINES[mark]
        psnr_gain = (gains[0].mean or 0) if gains[0].measure == "PSNR" else 0
        if mark == "unknown" and psnr_gain < -CLEAR_GAIN_DB:
            headline = "Seems worse than {}, but there is too little data to be sure"
        return PlainVerdict(headline.format(rival), mark, " ".join(sentences))

    by_eye = "Only the pictures can show whether fine detail was lost."
    if "noise_removed" in result:
        headline = f"Removes about {format_percent(result['noise_removed'])} of the noise"
        return PlainVerdict(headline, "unknown", by_eye)
    if (weakening := result.get("weakening")) is not None:
        return PlainVerdict(
            f"Fine structure keeps {format_percent(1 - weakening)} of its contrast", "unknown"
        )
    reason = "The data are too small for a test." if result else "There is no ground truth to compare with."
    return PlainVerdict("Not tested", "unknown", reason)


def _mark_of(gains: list[Gain]) -> str:
    """Return the outcome of some gains; "better" needs a gain in PSNR that can be seen."""
    outcome = overall_outcome(gains)
    psnr = next((gain.mean for gain in gains if gain.measure == "PSNR"), None)
    if outcome != "better" or psnr is None or psnr >= CLEAR_GAIN_DB:
        return outcome
    return "slight" if psnr > 0 else "partly"


def _explain_gains(gains: list[Gain]) -> Iterator[str]:
    """Yield the gain in PSNR as a change of the error, and any measure that has another clear outcome."""
    first, *others = gains
    if first.measure != "PSNR" or first.mean is None:
        return
    change = format_percent(abs(1 - 10 ** (-first.mean / 20)))
    direction = "smaller" if first.mean >= 0 else "larger"
    doubt = ", which could be chance" if first.outcome == "same" else ""
    comparison = "the same as" if change == format_percent(0) else f"{change} {direction} than"
    yield f"The error was {comparison} with {first.rival}{doubt}."
    for gain in others:
        if gain.outcome in ("better", "worse") and gain.outcome != first.outcome:
            clause = MEASURE_CLAUSES.get(gain.measure, f"The {gain.measure} was")
            yield f"{clause} {gain.outcome}."


def _explain_denoising(result: dict[str, Any]) -> Iterator[str]:
    if (removed := result.get("noise_removed")) is not None:
        yield f"About {format_percent(removed)} of the noise is gone."
    if (weakening := result.get("weakening")) is not None:
        yield f"Fine structure keeps about {format_percent(min(1 - weakening, 1))} of its contrast."


def full_verdict(evaluation: dict[str, Any]) -> str:
    """Return the full verdict from the comparison with the best classical methods."""
    gains = result_gains(evaluation)
    opening = verdict_sentence("the restoration", "the best classical method", gains)
    sentences = [capitalise_first(opening), *(str(gain) for gain in gains), evaluation.get("warning")]
    return " ".join(sentence for sentence in sentences if sentence)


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
        "image": "" if contradicts else figure_uri(picture),
    }


def _spell_as_key(mention: SettingMention) -> str | None:
    """Spell an option of `check` as the key of a configuration."""
    return {"model": f"weights: {mention.value}", "neighbours": "neighbours: true"}.get(mention.key)
