"""Summarise the scores of planes in tables of means, intervals and gains, and write them as CSV.

Scores are nested as ``scores[method][orientation][metric]``, with one value per plane. A method is "restored"
or a classical baseline, and an orientation is a set of parallel planes, such as "xy". A *gain* is the
difference between the restoration and a baseline on the same planes.
"""

import csv
import io
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from math import inf
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.metrics import RELATIVE, Scores, Vector

COMPARED_METRICS = ("psnr", "ssim")
"""Metrics by which a restoration is compared, in xy."""
BOOTSTRAP_RESAMPLES = 2000
"""Number of bootstrap samples behind an interval."""
ScoreSummary = dict[str, float | int | None]


@lru_cache(maxsize=16)
def _bootstrap_counts(group_count: int) -> NDArray[np.float64]:
    """Return how often each bootstrap sample draws each group, (samples, groups)."""
    uniform = np.full(group_count, 1 / group_count)
    return np.random.default_rng(0).multinomial(group_count, uniform, BOOTSTRAP_RESAMPLES).astype(np.float64)


def mean_interval(values: NDArray[Any], groups: NDArray[np.int64]) -> tuple[float, float]:
    """Return the 95 % bootstrap interval of the mean of some values, given the group of each.

    Groups are resampled whole, since values within one (neighbouring planes, a block's voxels) are
    correlated.
    """
    counts = np.bincount(groups)
    sums = np.bincount(groups, weights=values)
    (present,) = counts.nonzero()
    draws = _bootstrap_counts(len(present))
    resampled_means = draws @ sums[present] / (draws @ counts[present])
    low, high = np.percentile(resampled_means, (2.5, 97.5))
    return float(low), float(high)


def summarise_values(values: Vector, groups: NDArray[np.int64]) -> ScoreSummary:
    """Return the mean of the finite values, and its 95 % bootstrap interval.

    An infinite value is the PSNR of a plane that equals the truth, and is counted as ``identical``. NaN is
    ignored. `groups` labels the planes that are resampled together; with fewer than two groups the interval
    is None.
    """
    finite = np.isfinite(values)
    mean = None
    low = None
    high = None
    if finite.any():
        mean = float(values[finite].mean())
    if len(set(groups[finite])) > 1:
        low, high = mean_interval(values[finite], groups[finite])
    result: ScoreSummary = {"mean": mean, "low": low, "high": high}
    if identical := int(np.isinf(values).sum()):
        result["identical"] = identical
    return result


def map_scores(convert: Callable[[Any, str], Any], methods: Mapping[str, Any]) -> dict[str, Any]:
    """Apply ``convert(values, orientation)`` to the values of each method, orientation and metric."""
    return {
        method: {
            orientation: {name: convert(values, orientation) for name, values in measures.items()}
            for orientation, measures in scores.items()
        }
        for method, scores in methods.items()
    }


def comparison_table(
    scores: Mapping[str, Scores],
    groups: Mapping[str, NDArray[np.int64]],
    baselines: Sequence[str],
    reference: str,
) -> dict[str, Any]:
    """Summarize the scores of all planes, and compare the restored volume with classical methods.

    * scores: the per-plane scores, by method
    * groups: the bootstrap group of each plane, by orientation
    * baselines: the names of the classical methods, starting with the unprocessed input
    * reference: the name of the standard baseline

    Returns ``methods[method][orientation][metric]``, the paired ``gain`` over the ``reference``, whether the
    restoration ``beats`` it, and the ``best`` classical method per metric with the gain over it.
    """
    # Add one more metric: the resolution (by Fourier ring correlation) relative to that of the input.
    with np.errstate(divide="ignore", invalid="ignore"):
        input_resolution = scores[baselines[0]]["xy"]["frc_resolution"]
        for entry in scores.values():
            entry["xy"][RELATIVE.name] = entry["xy"]["frc_resolution"] / input_resolution
    methods = map_scores(lambda values, orientation: summarise_values(values, groups[orientation]), scores)

    def mean(method: str, measure: str) -> float:
        value = methods[method]["xy"][measure]["mean"]
        return inf if value is None else float(value)  # no finite value counts as a perfect score

    def gain(method: str, measure: str) -> ScoreSummary:
        restored, baseline = (scores[name]["xy"][measure] for name in ("restored", method))
        with np.errstate(invalid="ignore"):
            return summarise_values(
                np.where(np.isfinite(restored), restored - baseline, np.nan), groups["xy"]
            )

    best = {measure: max(baselines, key=lambda name: mean(name, measure)) for measure in COMPARED_METRICS}
    return {
        "methods": methods,
        "reference": reference,
        "gain": {measure: gain(reference, measure) for measure in COMPARED_METRICS},
        "beats": {
            measure: mean("restored", measure) > mean(reference, measure) for measure in COMPARED_METRICS
        },
        "best": {
            measure: {"method": best[measure], **gain(best[measure], measure)} for measure in COMPARED_METRICS
        },
    }


def resolution_gain(
    scores: Mapping[str, Scores], groups: NDArray[np.int64], baselines: Sequence[str]
) -> dict[str, Any] | None:
    """Return by how many percent the restoration resolves finer detail than the best classical method.

    The resolution is measured by Fourier ring correlation with the truth, which mere smoothing or sharpening
    does not change. The result is None if the images are blank.
    """
    resolutions = {name: entry["xy"]["frc_resolution"] for name, entry in scores.items()}
    measured = np.isfinite(np.array(list(resolutions.values()))).all(axis=0)
    if not measured.any():
        return None
    best = min(baselines, key=lambda name: resolutions[name][measured].mean())
    gains = 100 * (1 - resolutions["restored"] / resolutions[best])
    return {"method": best, **summarise_values(gains, groups)}


def as_csv(heading: str, rows: Iterable[Mapping[str, object]]) -> str:
    """Return rows as CSV, with the columns that a line of headings names."""
    text = io.StringIO()
    writer = csv.DictWriter(text, heading.split(","), extrasaction="ignore", lineterminator="\n")
    writer.writerows({name: _escape_cell(value) for name, value in row.items()} for row in rows)
    return f"{heading}\n{text.getvalue()}"


def _escape_cell(value: object) -> object:
    """Escape a CSV cell that a spreadsheet would take for a formula, such as ``-5deg``."""
    return f"'{value}" if isinstance(value, str) and value.startswith(("=", "+", "-", "@", "\t")) else value


def csv_rows(result: dict[str, Any]) -> Iterator[dict[str, object]]:
    """Yield a row for each method, orientation and metric of an evaluation."""
    for method, orientations in result["methods"].items():
        for plane, measures in orientations.items():
            for measure, value in measures.items():
                unit = result.get("units", {}).get(measure, "")
                yield {
                    "plane": plane,
                    "measure": measure,
                    "unit": unit,
                    "method": method,
                    "identical": 0,
                } | value
