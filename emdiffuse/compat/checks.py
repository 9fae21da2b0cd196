"""Translate the result of a check that an earlier version wrote, before results had the key `comparisons`.

A *check* tests a model without ground truth, and its result is a dictionary. The kind "removed noise" tests a
denoiser. The kind "left-out slices" tests how well a model fills in slices, compared with a baseline.
"""

from pathlib import Path
from typing import Any

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.evaluation.provenance import needs_excerpt

WORSE_THAN_GAUSSIAN = "worse than a Gaussian"
"""The verdict that replaces "worse" in an old check of a denoiser, which stored no numbers for it."""
BASELINE_NAMES = {
    "spline": "the average-preserving spline",
    "flow": "interpolation along the optical flow",
}
"""Descriptions of the baselines of old checks; any other baseline is called "NAME interpolation"."""


def upgrade_check(check: dict[str, Any]) -> dict[str, Any]:
    """Return the result of a check with the current keys.

    An old check of left-out slices drew its conclusion by a rule that has since changed. Its conclusion and
    summary sentence are therefore dropped. Its picture still shows the old outcome, which is kept as
    `outcome_in_picture`.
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


def needs_check(config: Config, restoration: Restoration, results: Path) -> bool:
    """Return whether a run is to check a restoration.

    Up to version 0.4.0, super-resolution had no check. A deleted input is not converted again only for that.
    """
    enlarges = config.task_of(restoration).scale > 1
    is_missing = not layout.check(results, restoration.dataset, restoration.label).exists()
    if enlarges and is_missing and needs_excerpt(config, restoration, results):
        return False
    return config.is_checked(restoration)
