"""The report's text and figure for restorations that were checked without ground truth."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import imagecodecs

from emdiffuse.config import Restoration, layout
from emdiffuse.config.migrations import migrate
from emdiffuse.evaluation.checks.gaps import interpolation
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.verdict import Gain, conclusion, overall, short_verdict
from emdiffuse.runtime.mentions import Mention, respell

QUALITY = 80
"""WebP quality of the picture."""
WARNINGS = {
    "invents": "Invents detail in pure noise",
    "erases": "Erases periodic structure",
    "ineffective": "Leaves the noise in place",
}
"""Findings about a denoiser that the reader must not overlook."""


def read_check(results: Path, item: Restoration) -> dict[str, Any] | None:
    """Return the result of the stage `check` for a restoration, or None if it did not run."""
    path = layout.check(results, item.dataset, item.model)
    result = read_json(path)
    return result and migrate("evaluation", result, path)


def warning_of(check: dict[str, Any]) -> str | None:
    """Return the fault that the check of a denoiser found, if any."""
    if check["kind"] != "removed noise":
        return None
    if check.get("verdict") == "worse" and "comparisons" not in check:  # of an earlier version
        return "Worse than a Gaussian filter"
    return WARNINGS.get(check.get("verdict", ""))


def verdict_of(check: dict[str, Any]) -> str:
    """Return the result in a few words."""
    if warning := warning_of(check):
        return warning
    if measured := gains_of(check):
        test = "on left-out slices" if check["kind"] == "left-out slices" else "estimated"
        return f"{short_verdict(measured)} ({test})"
    if check.get("weakening") is None:
        return "Not measured: too little to test on"
    return f"Fine structure keeps {100 * (1 - check['weakening']):.0f} % of its contrast"


def gains_of(check: dict[str, Any]) -> list[Gain]:
    """Return the gains over the classical method; earlier versions stored only the PSNR of gaps."""
    if "comparisons" in check:
        return [Gain(**figures) for figures in check["comparisons"]]
    if check["kind"] != "left-out slices":
        return []
    return [
        Gain("PSNR", interpolation(check.get("baseline", "linear")), check["gain"], *check["interval"] or ())
    ]


def section(
    check: dict[str, Any], results: Path, item: Restoration, model: str, advise: bool
) -> dict[str, Any]:
    """Return the sentences and the figure of a check, with its advice if the report is to `advise`."""
    measured, first = gains_of(check), check.get("conclusion")
    picture = layout.check(results, item.dataset, item.model).with_suffix(".png")
    # earlier versions had another rule, whose conclusion is also drawn into their picture
    outdated = measured and "comparisons" not in check
    if outdated:
        first = conclusion(model, f"the best interpolation of {item.dataset}", measured)
    contradicts = outdated and check.get("outcome", overall(measured)) != overall(measured)
    sentences = [first, *map(str, measured), None if outdated else check["sentence"], *check["remarks"]]
    advice = check.get("advice", "")
    if advise and "with the same options" not in advice:  # the workflow has already done that
        sentences.append(respell(advice, _as_key))
    return {
        "sentences": [sentence.replace("`", "") for sentence in sentences if sentence],
        "image": _embedded(picture) if picture.exists() and not contradicts else None,
    }


def _as_key(mention: Mention) -> str | None:
    """Spell an option of `check` as the key of a configuration."""
    return {"model": f"weights: {mention.value}", "neighbours": "neighbours: true"}.get(mention.key)


def _embedded(picture: Path) -> str:
    pixels = imagecodecs.png_decode(picture.read_bytes())[..., :3]
    data = bytes(imagecodecs.webp_encode(pixels.copy(), lossless=False, level=QUALITY))
    return f"data:image/webp;base64,{base64.b64encode(data).decode()}"
