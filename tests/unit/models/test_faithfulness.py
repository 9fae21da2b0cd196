"""The shipped models neither invent structure in noise nor erase lattices."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter, maximum_filter, zoom

import emdiffuse
from benchmarks.quality.faithfulness import NOISE, invented, kept, lattice, restored, scrambled, white


def correlated(side):
    return 128 + 40 * gaussian_filter(white((side, side)), 0.8, mode="wrap")


@pytest.mark.exhaustive
def test_invented_detail_is_found_in_ridges_and_not_in_a_blur():
    noise = correlated(256)
    assert invented(noise, maximum_filter(gaussian_filter(noise, 1.5, mode="wrap"), 3, mode="wrap")) > 0.04
    assert invented(noise, gaussian_filter(noise, 1.5, mode="wrap")) < 0.015


@pytest.mark.each_value_once
@pytest.mark.parametrize(
    "noise", [128 + NOISE * white((128, 128)), correlated(128)], ids=["white", "correlated"]
)
@pytest.mark.parametrize("model", ["emdiffuse-n", "emdiffuse-r"])
def test_noise_does_not_become_fibres(model, noise):
    assert invented(noise, restored(noise, model)) < 0.03


@pytest.mark.slow
def test_very_noisy_scan_does_not_get_ridges(specimen):
    noise = gaussian_filter(white((256, 256)), (0, 0.6), mode="wrap")
    tissue = zoom(specimen[40].astype(float), 2)[:256, :256]
    field = scrambled(tissue + 1.5 * tissue.std() * noise / noise.std())
    assert invented(field, restored(field, "emdiffuse-n")) < 0.03


@pytest.mark.parametrize(
    ("model", "scale", "period", "amplitude"),
    [
        pytest.param("emdiffuse-n", 1, 4, 1.25, marks=pytest.mark.exhaustive),
        ("emdiffuse-n", 1, 2.5, 1.25),
        ("emdiffuse-n", 1, 3.5, 0.5),
        ("emdiffuse-r", 2, 4, 1.25),
    ],
)
def test_lattices_keep_their_contrast(model, scale, period, amplitude):
    scan, truth = lattice(period, amplitude, scale)
    assert 0.75 < kept(restored(scan[:96, :96], model), truth[: 96 * scale, : 96 * scale]) < 1.1


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"model": "vemdiffuse", "factor": 2}], ids=["denoising", "gaps"])
def test_lattices_keep_their_contrast_in_noisy_stacks(options):
    truth = lattice(4, 1.25)[1][:64, :64]
    stack = (128 + truth + NOISE * white((8, 64, 64))).astype(np.float32)
    assert 0.75 < kept(emdiffuse.restore(stack, **options)[3], truth) < 1.1


@pytest.mark.parametrize(
    ("module", "slices"),
    [("core.networks.mean", 1), pytest.param("models.neighbours.student", 5, marks=pytest.mark.exhaustive)],
    ids=["image", "stack"],
)
def test_faint_lattice_needs_the_filter_for_periodic_structure(monkeypatch, module, slices):
    truth = lattice(2.5, 0.5)[1][:96, :96]
    scan = (128 + NOISE * white((slices, 96, 96))).astype(np.float32)
    scan[slices // 2] += truth

    def contrast():
        restored = emdiffuse.restore(scan, "emdiffuse-n", neighbours=slices > 1, align=False)
        return kept(np.asarray(restored).reshape(scan.shape)[slices // 2], truth)

    with_filter = contrast()
    monkeypatch.setattr(f"emdiffuse.{module}.periodic_part", lambda images, *_: 0 * images)
    assert with_filter > 0.7 > contrast() + 0.2


@pytest.mark.parametrize("order", [1, 3])
def test_enlarged_noise_is_removed(specimen, order):
    clean = specimen[40, :64, :64].astype(float)
    scan, truth = (zoom(image, 2, order=order) for image in (clean + 20 * white(clean.shape), clean))
    best_gaussian = min((gaussian_filter(scan, sigma) - truth).std() for sigma in (1, 1.5, 2, 2.5, 3))
    assert (restored(scan, "emdiffuse-n") - truth).std() < 1.1 * best_gaussian
