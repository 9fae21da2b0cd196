"""Translate the result of a check that an earlier version wrote, before it had `comparisons`."""

from __future__ import annotations

from typing import Any

WORSE_THAN_GAUSSIAN = "worse than a Gaussian"
"""The verdict of such a check of a denoiser, which stored no numbers for that comparison."""
BASELINE_NAMES = {
    "spline": "the average-preserving spline",
    "flow": "interpolation along the optical flow",
}
"""The baselines of such a check of gaps that are not simply called "... interpolation"."""


def upgrade_check(check: dict[str, Any]) -> dict[str, Any]:
    """Return the result of a check with the current keys.

    An old check of gaps drew its conclusion by another rule. Its sentences are therefore dropped, and
    `outcome_in_picture` records the outcome that its picture still shows.
    """
    if "comparisons" in check:
        return check
    if check.get("kind") == "removed noise" and check.get("verdict") == "worse":
        return check | {"verdict": WORSE_THAN_GAUSSIAN}
    if check.get("kind") != "left-out slices":
        return check
    baseline = check.get("baseline", "linear")
    low, high = check["interval"] or (None, None)
    psnr = {
        "measure": "PSNR",
        "rival": BASELINE_NAMES.get(baseline, f"{baseline} interpolation"),
        "mean": check["gain"],
        "low": low,
        "high": high,
    }
    return check | {
        "comparisons": [psnr],
        "conclusion": None,
        "sentence": None,
        "outcome_in_picture": check.get("outcome"),
    }
