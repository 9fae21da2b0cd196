"""Blurred slices are called out of focus, and sharp slices of a specimen that changes are not."""

import numpy as np
import pytest
from helpers import raw_file, write_volume
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.defects.examination import findings_with_changes
from emdiffuse.acquisition.defects.focus import is_out_of_focus
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.volume import open_volume

Z, Y, X = np.indices((12, 128, 128))
SQUARED_RADIUS = (Y - 64) ** 2 + (X - 64) ** 2


def blurred_slices(folder, values):
    noisy = np.random.default_rng(0).normal(values, 4).clip(0, 255).astype(np.uint8)
    volume = open_volume(write_volume(folder / "a.zarr", noisy, (10, 10, 10), sources=[raw_file("a")]))
    findings = findings_with_changes(volume, ArraySource(noisy))
    return [z for finding in findings if finding.kind == "blurred" for z in finding.slices]


@pytest.fixture
def tissue(specimen):
    return np.float32(specimen[:12, :128, :128])


@pytest.mark.parametrize("slices", [[0], [6], [11], [0, 1], [7, 8, 9, 10, 11]], ids=str)
def test_blurred_slices_are_found(tissue, tmp_path, slices):
    tissue[slices] = gaussian_filter(tissue[slices], (0, 3, 3))
    assert blurred_slices(tmp_path, tissue) == slices


def test_focus_that_is_lost_within_a_few_slices_is_found(tissue, tmp_path):
    sigmas = np.clip(0.7 * (np.arange(12) - 4), 0, 4)
    found = blurred_slices(tmp_path, list(map(gaussian_filter, tissue, sigmas, strict=True)))
    assert set(range(9, 12)) <= set(found) <= set(range(5, 12))


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    "vacuole",
    [SQUARED_RADIUS < 500 * (Z - 4), (SQUARED_RADIUS < 2500) & (Z > 6), (SQUARED_RADIUS < 2500) & (Z == 6)],
    ids=["growing", "sudden", "in one slice"],
)
def test_vacuole_in_faint_tissue_is_not_out_of_focus(tissue, tmp_path, vacuole, order):
    values = np.where(vacuole, 230, 100 + 0.35 * (tissue - tissue.mean()))
    assert blurred_slices(tmp_path, values[::order]) == []


@pytest.mark.parametrize("order", [1, -1])
def test_another_field_of_smoother_tissue_is_not_out_of_focus(tissue, tmp_path, order):
    tissue[7:] = gaussian_filter(tissue[7:, ::-1, ::-1], (0, 3, 3))
    assert blurred_slices(tmp_path, tissue[::order]) == []


@pytest.mark.parametrize(("left", "is_blurred"), [(0, False), (1408, True)])
def test_corner_of_a_wide_slice_is_judged_by_its_own_focus(tissue, tmp_path, left, is_blurred):
    values = np.tile(tissue[4:9], (1, 1, 12))
    values[2, :, -128:] = gaussian_filter(tissue[6], 3)
    noisy = np.random.default_rng(0).normal(values, 4).clip(0, 255).astype(np.uint8)
    volume = open_volume(write_volume(tmp_path / "a.zarr", noisy, (10, 10, 10)))
    finding = Finding(kind="blurred", first=2, last=2, region=(0, 128, left, left + 128))
    assert is_out_of_focus(volume, finding) == is_blurred
