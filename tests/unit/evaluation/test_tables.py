"""The tables that summarise the scores of planes, on made-up scores."""

import numpy as np
import pytest

from emdiffuse.evaluation.tables import (
    as_csv,
    comparison_table,
    csv_rows,
    mean_interval,
    resolution_gain,
    summarise_values,
)

GROUPS = np.array([0, 1])


def scores(psnr=(1, 1), ssim=(1, 1), resolution=(1, 1)):
    return {
        "xy": {
            "psnr": np.array(psnr, float),
            "ssim": np.array(ssim, float),
            "frc_resolution": np.array(resolution, float),
        }
    }


def test_groups_are_drawn_whole_and_weighted_by_their_size():
    """Of the samples of three groups, 1/27 draw only the lowest, and as many only the highest."""
    assert mean_interval(np.array([1.0, 3, 5, 9, 9, 12]), np.array([0, 0, 2, 5, 5, 5])) == (2, 10)


def test_one_group_has_no_interval_and_no_finite_value_no_mean():
    assert summarise_values(np.array([1.0, 3, np.nan]), np.array([0, 0, 1])) == {
        "mean": 2,
        "low": None,
        "high": None,
    }
    assert summarise_values(np.full(2, np.inf), GROUPS) == {
        "mean": None,
        "low": None,
        "high": None,
        "identical": 2,
    }


@pytest.mark.filterwarnings("error")
def test_restoration_is_compared_with_the_reference_and_with_the_best_baseline():
    methods = {
        "input": scores((10, 12), (0.5, 0.5), (40, 0)),
        "linear": scores((20, 24), (0.25, 0.25), (30, 0)),
        "exact": scores((np.inf, np.inf), (0, 0)),
        "restored": scores((23, np.inf), (0.25, 0.25), (10, 0)),
    }
    table = comparison_table(methods, {"xy": GROUPS}, ["input", "linear", "exact"], "linear")
    assert table["methods"]["restored"]["xy"]["frc_ratio"]["mean"] == 0.25
    assert table["gain"]["psnr"] == {"mean": 3, "low": None, "high": None}
    assert table["beats"] == {"psnr": True, "ssim": False}
    assert table["best"]["psnr"]["method"] == "exact"
    assert table["best"]["ssim"] == {"method": "input", "mean": -0.25, "low": -0.25, "high": -0.25}


def test_resolution_is_compared_on_the_images_that_all_methods_resolve():
    resolutions = {"cubic": (50, 1), "nearest": (40, 90), "restored": (30, np.nan)}
    methods = {name: scores(resolution=values) for name, values in resolutions.items()}
    assert resolution_gain(methods, GROUPS, ["cubic", "nearest"]) == {
        "method": "nearest",
        "mean": 25,
        "low": None,
        "high": None,
    }
    methods["restored"] = scores(resolution=(np.nan, np.nan))
    assert resolution_gain(methods, GROUPS, ["nearest", "cubic"]) is None


def test_csv_has_the_named_columns_and_no_formulas():
    result = {"methods": {"-5deg": {"+xy": {"psnr": {"mean": -1.5, "low": 0}}}}, "units": {"psnr": "dB"}}
    heading = "method,plane,unit,mean,identical"
    assert as_csv(heading, csv_rows(result)) == f"{heading}\n'-5deg,'+xy,dB,-1.5,0\n"
