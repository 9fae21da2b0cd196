"""Complete the checks, comparisons and findings that earlier versions have stored.

A *check* tests a model without ground truth, and its result is a dictionary. The kind "removed noise" tests a
denoiser. The kind "left-out slices" tests how well a model fills in slices, compared with a baseline.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.stores.findings import Finding, findings_for_slices
from emdiffuse.stores.provenance import Provenance

WORSE_THAN_GAUSSIAN = "worse than a Gaussian"
"""The verdict that replaces "worse" in an old check of a denoiser, which stored no numbers for it."""
BASELINE_NAMES = {
    "spline": "the average-preserving spline",
    "flow": "interpolation along the optical flow",
}
"""Descriptions of the baselines of old checks; any other baseline is called "NAME interpolation"."""
MAX_JUDGED_NOISE = 0.3
"""Fraction of the detail from which noise hides a blur. Version 0.6.0 did not consult the adjacent slices."""
MAX_KEPT_BY_BLUR = 0.6
"""Fraction of the detail that rules a blur out."""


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


def complete_comparison(saved: dict[str, NDArray[Any]]) -> dict[str, NDArray[Any]]:
    """Return the saved arrays of a `ResultComparison`, with those that are missing."""
    if not saved.get("is_doubtful", True):  # version 0.7.0 also listed slices that cannot be blurred
        return saved | {"unjudged": np.array([], int)}
    may_be_blurred = (saved["explained"] > MAX_JUDGED_NOISE) & (saved["kept"] <= MAX_KEPT_BY_BLUR)
    return {"unjudged": np.flatnonzero(may_be_blurred), "fraction": np.array(np.nan)} | saved


def recorded_corrections(made: Provenance | None) -> list[Finding]:
    """Return the findings of a conversion that has recorded its corrections only in its provenance."""
    corrections: Any = made.settings.get("corrections", {}) if made else {}
    inverted = findings_for_slices("inverted", corrections.get("inverted", ()), "inverted back")
    return inverted + findings_for_slices("damaged", corrections.get("repaired", ()), "filled in")
