"""The report's section on how far to trust a restoration: sentences and curves, as plain values.

* The *reliability score* of a slice summarises its predicted uncertainty. It needs no ground truth, and comes
  from the stage `pyramid`.
* *Coverage* is the fraction of true values within the predicted intervals. *Sparsification* is the error that
  remains as the most uncertain voxels are removed. Both need ground truth; `evaluation.trust` measures them.
"""

from typing import Any

from emdiffuse.evaluation.report.charts import line_chart
from emdiffuse.evaluation.verdict import format_percent
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.facts import CalibrationMetadata, Reliability

MAX_LISTED_SLICES = 12
"""Maximum number of slices or images listed as not reliable."""
UNCALIBRATED_MESSAGE = (
    "The intervals are not calibrated: the uncertainty guarantees nothing by itself. "
    "The diagram shows how many true values Gaussian intervals of that width would contain."
)


def trust_section(
    evaluation: dict[str, Any],
    reliability: Reliability | None,
    unit: str,
    calibration: CalibrationMetadata | None = None,
) -> dict[str, Any] | None:
    """Return the section on a restoration's uncertainty, or None if it has none.

    `unit` names what is scored: "slice" or "image".
    """
    trust = evaluation.get("trust")
    if reliability is None and trust is None:
        return None
    sentences = [_describe_scores(reliability, unit)] if reliability else []
    if not trust:
        sentences += [_describe_guarantee(calibration.as_json())] if calibration else []
        return {"sentences": sentences, "charts": []}
    sentences += _describe_coverage(trust, evaluation) if trust["calibration"] else [UNCALIBRATED_MESSAGE]
    sentences.append(
        f"Does the uncertainty indicate the errors? The area between the two curves (AUSE) is "
        f"{trust['ause']:.3f}; it would be 0 if the uncertainty ranked voxels by their errors, and "
        f"{trust['ause_random']:.3f} if it ranked them at random."
    )
    charts = [_coverage_chart(trust["diagram"]), _sparsification_chart(trust["sparsification"])]
    return {"sentences": sentences, "charts": charts}


def _describe_scores(reliability: Reliability, unit: str) -> str:
    """Return a sentence on how many slices or images are reliable, and which are not."""
    scores = reliability.scores
    threshold = reliability.threshold
    slices = reliability.slices
    first_number = 1 if unit == "image" else 0  # the viewer numbers images from 1
    unreliable = [
        f"{unit} {z + first_number}" for z, score in zip(slices, scores, strict=True) if score > threshold
    ]
    text = (
        f"{reliability.reliable} of {len(slices)} {unit}s count as reliable: "
        "their score, the 99th percentile of the standard deviation as a fraction of the intensity range, is "
        f"at most {threshold:g}. The largest score is {max(scores):.3f}."
    )
    return f"{text} Not reliable: {abbreviated_list(unreliable, MAX_LISTED_SLICES)}." if unreliable else text


def _describe_guarantee(calibration: dict[str, Any]) -> str:
    """Return what the intervals promise, and what the promise is based on."""
    text = (
        f"Intervals of {calibration['scale']:.2f} standard deviations were calibrated on "
        f"{calibration['dataset']}. They promise, with {format_percent(1 - calibration['delta'])} "
        f"confidence, that at least {format_percent(1 - calibration['alpha'])} of the true values lie "
        f"inside, on average over similar fields. The promise is based on {calibration['units']} independent "
        f"units, each one {calibration['unit']}."
    )
    if "noise" not in calibration:
        return text
    return (
        f"{text} There was no ground truth: a second noisy scan ({calibration['truth']}) stood in for it. "
        f"Its noise, with a standard deviation of {calibration['noise']:.3g}, was measured from the "
        "difference of the two scans. This assumes that the noise of the second scan has zero mean, is "
        "independent of the noise of the first and equally strong, and that small errors are more frequent "
        "than large ones."
    )


def _describe_coverage(trust: dict[str, Any], evaluation: dict[str, Any]) -> list[str]:
    """Return the promised and the observed coverage, and the groups with less than promised."""
    calibration = trust["calibration"]
    overall = trust["coverage"][0]  # the first group is all voxels
    undercovered = "; ".join(trust["doubtful"])
    return [
        _describe_guarantee(calibration),
        f"On these data, which were not used for calibration, {format_percent(overall['mean'], 1)} lie "
        f"inside (95 % interval {format_percent(overall['low'], 1)} to "
        f"{format_percent(overall['high'], 1)}). The average interval is {trust['width']:.3g} wide, with an "
        f"intensity range of {evaluation['data_range']:g}.",
        f"The promise is not kept for {undercovered}. Do not trust the intervals there."
        if undercovered
        else "In no group of voxels do they contain significantly less than promised.",
    ]


def _coverage_chart(rows: list[dict[str, float]]) -> dict[str, Any]:
    """Return a chart of observed against nominal coverage, in per cent."""
    lines = {
        name: [(100 * row["nominal"], 100 * row[key]) for row in rows if key in row]
        for key, name in (("calibrated", "calibrated"), ("gaussian", "Gaussian"), ("nominal", "promised"))
    }
    return line_chart("True values within the intervals (%)", lines, "{:.0f} % promised")


def _sparsification_chart(rows: list[dict[str, float]]) -> dict[str, Any]:
    """Return a chart of the remaining error against the percentage of voxels removed."""
    lines = {key: [(100 * row["share"], row[key]) for row in rows] for key in ("uncertainty", "oracle")}
    return line_chart("Remaining relative error, most uncertain voxels removed", lines, "{:.0f} % removed")
