"""The check of super-resolution on the user's own images, without a finer one."""

import json

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.evaluation.checks.binned_copy import measure_enlargement
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.evaluation.report.verdicts import plain_verdict
from emdiffuse.imaging.resampling import block_means, enlarge, enlarge_by_back_projection
from emdiffuse.restoration.planning.probes import ProbeWindow

SIDE = 160
GRANULES = np.s_[16:64, 96:144]


def grain(sigma, seed):
    field = gaussian_filter(np.random.default_rng(seed).standard_normal((SIDE, SIDE)), sigma)
    return field / field.std()


def checked(scan, model, scale=2, denoising=1.5):
    window = ProbeWindow(0, slice(0, SIDE), slice(0, SIDE))
    region = measure_enlargement(window, scan, model, scale, lambda image: gaussian_filter(image, denoising))
    return EnlargementCheck("scan", "model", (region,))


@pytest.mark.parametrize("scale", [2, 3])
def test_back_projection_gives_the_scan_back_when_binned(scale):
    scan = 40 * grain(1, 0)
    errors = [
        np.std(block_means(method(scan, scale), scale) - scan)
        for method in (enlarge, enlarge_by_back_projection)
    ]
    assert errors[1] < errors[0] / 20


def test_removing_noise_counts_as_a_gain_although_the_scan_has_that_noise():
    scan = 128 + 30 * grain(8, 0) + 20 * grain(0, 1)
    result = checked(scan, lambda image: enlarge(gaussian_filter(image, 1), 2))
    errors = result.regions[0].errors
    assert errors["restored"].against_scan.mean() > errors["cubic"].against_scan.mean()
    assert (result.verdict, result.baseline) == ("better", "cubic")


@pytest.mark.parametrize("scale", [2, 3])
def test_blurring_a_clean_image_loses_to_back_projection(scale):
    scan = 128 + 30 * grain(2.5, 0)
    result = checked(scan, lambda image: enlarge(gaussian_filter(image, 1), scale), scale, denoising=0.4)
    assert result.comparisons[0].outcome == "worse" and result.baseline == "back_projection"


def test_erased_texture_is_named_and_shown(tmp_path):
    scan = 128 + 30 * grain(6, 0) + 4 * grain(0, 1)
    scan[GRANULES] += 20 * grain(0.6, 2)[GRANULES]
    erased = checked(scan, lambda image: enlarge(gaussian_filter(image, 1.5), 2))
    row, column = erased.worst_region.centre
    assert erased.verdict == "smooths" and 16 <= row < 64 and 96 <= column < 144
    assert f"around row {row}, column {column}" in str(erased)
    assert plain_verdict(erased.as_json()).headline == "Erases measured detail"
    assert checked(scan, lambda image: enlarge_by_back_projection(image, 2)).lost_contrast < 0.01


def test_blank_image_loses_nothing():
    result = checked(np.full((SIDE, SIDE), 7.0), lambda image: enlarge(image, 2))
    assert result.lost_contrast == 0 and result.verdict == "same"


@pytest.mark.slow
def test_command_does_not_warn_of_a_model_that_keeps_texture(real_data, tmp_path):
    section = tifffile.imread(real_data / "more/fly_sections_real_fold_3x1000.tif")[0, 300:622, 300:620]
    tifffile.imwrite(tmp_path / "scan.tif", np.rint(block_means(section, 2)).astype(np.uint8))
    arguments = [tmp_path / "scan.tif", "--model", "emdiffuse-r", "--json", tmp_path]
    result = CliRunner().invoke(app, ["check", *map(str, arguments)], catch_exceptions=False)
    assert "back-projection" in result.output and (tmp_path / "scan.check.png").exists()
    assert json.loads((tmp_path / "scan.check.json").read_text())["verdict"] in ("same", "better")
