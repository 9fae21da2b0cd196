"""The charts of the report put their values, ticks and labels at the right coordinates."""

import numpy as np
import pytest

from emdiffuse.evaluation.report import charts
from emdiffuse.evaluation.report.charts import depth_bands, depth_profile, depth_ticks, line_chart

NAN = np.nan


def test_line_chart_scales_its_lines_and_keeps_their_labels_apart():
    lines = {"a": [(10, 25), (40, 36)], "empty": [], "b": [(0, 13), (20, 20), (30, 38)]}
    assert line_chart("Title", lines, "{} steps") == {
        "title": "Title",
        "end": "40 steps",
        "ticks": [{"y": y, "text": text} for y, text in ((150, "10"), (100, "20"), (50, "30"), (0, "40"))],
        "lines": {"a": [(75, 75), (300, 20)], "b": [(0, 135), (150, 100), (225, 10)]},
        "label_y": {"b": 10, "a": 22},
        "ends": {"a": "36", "b": "38"},
    }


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


def test_coordinates_have_one_decimal_and_the_axis_reaches_at_least_one():
    chart = line_chart("", {"line": [(0, 0), (1 / 7, 3), (0.5, 1 / 7)]}, "{}")
    assert (chart["lines"]["line"], chart["end"]) == ([(0, 150), (42.9, 0), (150, 142.9)], "1")


@pytest.mark.parametrize(
    ("lines", "low", "high", "paths"),
    [
        ([[2, 12, NAN, 7, 3], [NAN, 4]], 2, 12, ["M0 100L100 300M50 700L10 900", "M20 750"]),
        ([[9, 10]], 7.5, 11.5, ["M38 250L62 750"]),
        ([[0.5, 0.5]], 0.4, 0.6, ["M50 250L50 750"]),
        ([[1, 10]], 1, 10, ["M0 250L100 750"]),
        ([[0, 0]], 0, 1, ["M0 250L0 750"]),
        ([[-10, -10]], -10, -8, ["M0 250L0 750"]),
    ],
)
def test_depth_profile_widens_a_narrow_range_and_breaks_at_gaps(lines, low, high, paths):
    assert depth_profile([np.array(line, float) for line in lines]) == {
        "paths": paths,
        "low": low,
        "high": high,
    }


def test_profile_without_values_is_omitted():
    assert depth_profile([np.full(3, NAN)]) is None


def test_each_bin_of_slices_keeps_both_extremes(monkeypatch):
    monkeypatch.setattr(charts, "MAX_DEPTH_BINS", 1)
    assert depth_profile([np.array([5.0, 10, 4, 0, 6])])["paths"] == ["M100 300L0 700"]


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


def test_training_chart_needs_only_one_line_with_two_numbers():
    history = [{"step": 0, "loss": 2}, {"step": 5, "loss": None, "psnr": 1.5}, {"step": 10, "loss": 1.0}]
    chart = charts.training_chart("", history, {"loss": "a", "psnr": "b"})
    assert chart["lines"] == {"a": [(0, 0), (300, 150)], "b": [(150, 75)]}
