"""The charts of the report put their values, ticks and labels at the right coordinates."""

import numpy as np
import pytest

from emdiffuse.evaluation.report.charts import (
    PLOT_HEIGHT,
    depth_bands,
    depth_profile,
    depth_ticks,
    line_chart,
)

NAN = np.nan


@pytest.mark.parametrize(
    ("low", "high", "ticks"),
    [
        (1, 5, "1 2 3 4 5"),
        (1, 5.5, "0 2 4 6"),
        (2, 10, "2 4 6 8 10"),
        (2, 10.5, "0 5 10 15"),
        (-0.25, 0.04, "-0.3 -0.2 -0.1 0.0 0.1"),
        (200, 200, "200.0 200.1"),
        (0.1, 0.17, "0.10 0.12 0.14 0.16 0.18"),
        (0.52, 0.54, "0.52 0.53 0.54"),
    ],
)
def test_ticks_are_round_and_enclose_the_values(low, high, ticks):
    chart = line_chart("", {"line": [(0, low), (1, high)]}, "")
    assert [tick["text"].replace("-0.0", "0.0") for tick in chart["ticks"]] == ticks.split()
    assert (chart["ticks"][0]["y"], chart["ticks"][-1]["y"]) == (PLOT_HEIGHT, 0)


def test_profile_without_values_is_omitted():
    assert depth_profile([np.full(3, NAN)]) is None


def test_bands_cover_runs_of_marked_slices():
    assert depth_bands([1, 2, 5], 7) == [(14.3, 28.6), (71.4, 14.3)]
    assert depth_bands([500, 503, 504], 1000) == [(50.0, 0.8)]


@pytest.mark.parametrize(
    ("count", "max_ticks", "step"),
    [(4, 4, 1), (5, 4, 2), (9, 4, 5), (21, 4, 10), (41, 4, 20), (81, 4, 50), (100, 8, 20), (1200, 12, 100)],
)
def test_depth_ticks_take_the_smallest_round_step(count, max_ticks, step):
    assert list(depth_ticks(count, max_ticks)) == list(range(0, count, step))


def test_depth_ticks_lie_at_the_centres_of_their_slices():
    assert depth_ticks(7, 4) == {0: 7.14, 2: 35.71, 4: 64.29, 6: 92.86}


def test_larger_values_lie_higher_and_labels_do_not_overlap():
    chart = line_chart("", {"a": [(0, 25), (40, 36)], "empty": [], "b": [(0, 13), (40, 36.1)]}, "{} steps")
    (left, low), (right, high) = chart["lines"]["a"]
    assert list(chart["lines"]) == ["a", "b"] and left < right and high < low
    ticks = [(tick["y"], float(tick["text"])) for tick in reversed(chart["ticks"])]
    assert np.interp([low, high], *zip(*ticks, strict=True)) == pytest.approx([25, 36], abs=0.1)
    assert chart["end"] == "40 steps" and chart["label_y"]["a"] - chart["label_y"]["b"] > 8


def test_depth_profile_spans_its_values_and_breaks_at_gaps():
    profile = depth_profile([np.array([2, 12, NAN, 7, 3])])
    # In a plot of 100 x 1000, the centres of the five slices lie at 100, 300, 500, 700 and 900.
    assert profile == {"low": 2, "high": 12, "paths": ["M0 100L100 300M50 700L10 900"]}


@pytest.mark.parametrize("value", [0.0, 0.5, -10.0])
def test_profile_of_equal_values_has_a_range(value):
    profile = depth_profile([np.full(2, value)])
    assert profile["low"] <= value < profile["high"]
