"""Weave that is planted around a particle is found, and the check of a restoration reports it."""

import numpy as np
import pytest
from made_up_plans import volume_of
from scipy.ndimage import gaussian_filter, maximum_filter

import emdiffuse
from emdiffuse.evaluation.checks.weave import find_weave
from emdiffuse.evaluation.report.verdicts import check_warning

GROUND = np.random.default_rng(0).normal(1000, 10, (192, 320))
Y, X = np.indices(GROUND.shape)
SCAN = np.float32(GROUND + 20_000 * gaussian_filter(np.float64(np.hypot(Y - 120, X - 270) < 8), 0.7))


def weaving(amplitude):
    """Return a restoration that draws a checkerboard around anything very bright."""

    def restore(image):
        checkerboard = (-1) ** np.indices(image.shape).sum(0)
        return gaussian_filter(image, 1) + amplitude * checkerboard * maximum_filter(image > 5000, 65)

    return restore


def test_planted_weave_is_found_and_measured():
    weave = find_weave(volume_of(SCAN[None]), [0], weaving(6))
    assert weave.strength == pytest.approx(6 / 10, rel=0.15)
    assert weave.window.x.start < 270 < weave.window.x.stop


def test_sound_result_has_no_weave():
    assert find_weave(volume_of(SCAN[None]), [0], weaving(0)) is None


def test_image_without_particles_is_not_restored():
    scan = np.float32(GROUND)
    scan[50, 50] = 60_000  # a hot pixel
    assert find_weave(volume_of(scan[None]), [0], lambda _: pytest.fail("it was restored")) is None


@pytest.mark.slow
@pytest.mark.parametrize("model", ["emdiffuse-n", "emdiffuse-r"])
def test_check_reports_weave_only_without_the_second_pass(model, monkeypatch, tmp_path):
    def check():
        return emdiffuse.check(emdiffuse.restore(SCAN[:, 128:], model))

    assert check_warning(check().as_json()) is None
    monkeypatch.setattr("emdiffuse.restoration.corrections.particles.MIN_CONTRAST", 1e9)
    result = check()
    assert "weave" in result.conclusion and "weave" in check_warning(result.as_json())
    result.save(tmp_path / "check.png")
