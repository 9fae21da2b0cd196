"""Tables from the scores of planes: means, intervals, gains, and the table as CSV."""

from __future__ import annotations

import csv
import io
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from math import inf
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.metrics import RELATIVE, Scores, Vector

COMPARED = ("psnr", "ssim")
"""Metrics by which a restoration is compared, in xy."""
RESAMPLES = 2000
"""Number of bootstrap samples behind an interval."""
Summary = dict[str, float | int | None]


@lru_cache(maxsize=16)
def _draws(groups: int) -> NDArray[np.float64]:
    """Return the number of times that each bootstrap sample draws each group, (RESAMPLES, groups)."""
    uniform = np.full(groups, 1 / groups)
    return np.random.default_rng(0).multinomial(groups, uniform, RESAMPLES).astype(np.float64)


def mean_interval(sums: NDArray[Any], counts: NDArray[Any]) -> tuple[float, float]:
    """Return the 95 % bootstrap interval of a mean, from the sum and count of each group's values.

    Groups are resampled whole, since values within one (neighbouring planes, a block's voxels) are
    correlated.
    """
    draws = _draws(len(counts))
    low, high = np.percentile(draws @ sums / (draws @ counts), (2.5, 97.5))
    return float(low), float(high)


def summary(values: Vector, groups: NDArray[np.int64]) -> Summary:
    """Return the mean of the finite values, and its 95 % bootstrap interval.

    Infinite values are counted as ``identical``, and NaN is ignored. `groups` labels the planes that are
    resampled together; with fewer than two groups the interval is None.
    """
    finite = np.isfinite(values)
    result: Summary = {"mean": None, "low": None, "high": None}
    if finite.any():
        result["mean"] = float(values[finite].mean())
        _, members = np.unique(groups[finite], return_inverse=True)
        sums = np.bincount(members, values[finite])
        counts = np.bincount(members)
        if len(counts) > 1:
            result["low"], result["high"] = mean_interval(sums, counts)
    if np.isinf(values).any():
        result["identical"] = int(np.isinf(values).sum())
    return result


def table(
    scores: Mapping[str, Scores],
    groups: Mapping[str, NDArray[np.int64]],
    baselines: Sequence[str],
    reference: str,
) -> dict[str, Any]:
    """Summarize the scores of all planes, and compare the restored volume with classical methods.

    `baselines` starts with the unprocessed input. Returns ``methods[method][orientation][metric]``, the
    paired ``gain`` over the ``reference``, whether the restoration ``beats`` it, and the ``best`` classical
    method per metric with the gain over it.
    """
    with np.errstate(divide="ignore", invalid="ignore"):
        input_resolution = scores[baselines[0]]["xy"]["frc_resolution"]
        for entry in scores.values():
            entry["xy"][RELATIVE.name] = entry["xy"]["frc_resolution"] / input_resolution
    methods = {
        method: {
            name: {measure: summary(values, groups[name]) for measure, values in entry.items()}
            for name, entry in orientations.items()
        }
        for method, orientations in scores.items()
    }

    def mean(method: str, measure: str) -> float:
        value = methods[method]["xy"][measure]["mean"]
        return inf if value is None else float(value)

    def gain(method: str, measure: str) -> Summary:
        restored, baseline = (scores[name]["xy"][measure] for name in ("restored", method))
        with np.errstate(invalid="ignore"):
            return summary(np.where(np.isfinite(restored), restored - baseline, np.nan), groups["xy"])

    best = {measure: max(baselines, key=lambda name: mean(name, measure)) for measure in COMPARED}
    return {
        "methods": methods,
        "reference": reference,
        "gain": {measure: gain(reference, measure) for measure in COMPARED},
        "beats": {measure: mean("restored", measure) > mean(reference, measure) for measure in COMPARED},
        "best": {measure: {"method": best[measure], **gain(best[measure], measure)} for measure in COMPARED},
    }


def as_csv(heading: str, rows: Iterable[Sequence[object]]) -> str:
    """Return rows as CSV, below a line of headings."""
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows([heading.split(","), *rows])
    return text.getvalue()


def csv_rows(result: dict[str, Any]) -> Iterator[list[object]]:
    """Yield a row for each method, orientation and metric of an evaluation."""
    for method, orientations in result["methods"].items():
        for plane, measures in orientations.items():
            for measure, value in measures.items():
                unit = result.get("units", {}).get(measure, "")
                numbers = [value.get(key) for key in ("mean", "low", "high")]
                yield [plane, measure, unit, method, *numbers, value.get("identical", 0)]
