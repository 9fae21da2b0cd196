"""Noisy, thick slices get back a share of their fine detail, and nothing else."""

import numpy as np
import pytest
import simulated
import tifffile
import torch
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.restoration.corrections import measured_detail as module

FACTOR = 4
INSTRUMENTS = ["sbf-sem", "serial-sections"]
TISSUE = simulated.tissue()[:16, :32, :128].reshape(4, FACTOR, 32, 128).mean(1)
WIDE_SLICES = np.float32(simulated.with_noise(TISSUE, 14))
SLICES = WIDE_SLICES[..., :64]


def restore(slices=SLICES, instrument="serial-sections", **settings):
    settings |= {"factor": FACTOR, "align": False}
    return emdiffuse.restore(slices, instrument=instrument, **settings)


def averages(volume):
    return np.asarray(volume, float).reshape(-1, FACTOR, *volume.shape[1:]).mean(1)


def measured_detail(residual, average, where):
    return module.measured_detail(residual[None], average[None], where)[0]


def returned_share(detail, residual):
    return float((detail * residual).sum() / (residual * residual).sum())


def stripes(period):
    return torch.sin(2 * torch.pi * torch.arange(96) / period).expand(96, 96)


def test_share_rises_where_the_result_shows_structure():
    residual = stripes(5)
    average = 5 * residual * (torch.arange(96) < 48)[:, None]
    detail = measured_detail(residual, average, "at structures")
    assert 1 > returned_share(detail[:36], residual[:36]) > 0.5
    assert returned_share(detail[60:], residual[60:]) < 0.1
    evenly = measured_detail(residual, average, "evenly")
    assert evenly[:36].equal(evenly[60:])


@pytest.mark.parametrize("where", ["evenly", "at structures"])
def test_brightness_and_shading_are_not_returned(where):
    shading = 30 + stripes(96)
    assert measured_detail(shading, stripes(5), where)[:, 12:-12].abs().max() < 0.05
    assert not measured_detail(0 * shading, 0 * shading, where).any()


@pytest.mark.parametrize("instrument", INSTRUMENTS)
def test_result_comes_closer_to_the_measured_slices_unless_that_is_refused(instrument):
    default, without = (averages(restore(instrument=instrument, consistent=each)) for each in (None, False))
    assert 0.03 < returned_share(default - without, SLICES - without) < 0.5


@pytest.mark.parametrize(
    ("settings", "is_recorded"),
    [({}, True), ({"consistent": False}, False), ({"instrument": "fib-sem"}, False)],
)
def test_provenance_names_the_detail_only_if_some_is_returned(settings, is_recorded):
    recorded = restore(**settings).volume.plan.restored_by.settings
    assert ("returned_detail" in recorded) == is_recorded


@pytest.mark.parametrize("consistent", [None, True])
def test_voxel_without_a_value_takes_no_tissue_with_it(consistent):
    slices = SLICES.copy()
    slices[2, 20, 30] = np.nan
    restored = np.asarray(restore(slices, nan="mask", consistent=consistent))
    assert np.isnan(restored).sum() <= FACTOR


@pytest.mark.parametrize("z", [0, 2])
def test_hole_in_one_thick_slice_is_filled_with_tissue_and_is_no_defect(specimen, caplog, z):
    slices = specimen[:20, :96, :96].reshape(5, 4, 96, 96).mean(1, np.float32)
    truth = slices[z, 34:62, 34:62].copy()
    slices[z, 28:68, 28:68] = np.nan
    restored = emdiffuse.restore(
        slices, instrument="sbf-sem", voxel_size=(40, 10, 10), nan="mask", align=False
    )
    filled = restored[4 * z : 4 * z + 4, 34:62, 34:62].mean(0)
    assert filled.std() > truth.std() / 2 and np.corrcoef(filled.ravel(), truth.ravel())[0, 1] > 0.5
    assert "damaged" not in caplog.text


@pytest.mark.parametrize(
    "instrument", [pytest.param("sbf-sem", marks=pytest.mark.exhaustive), "serial-sections"]
)
def test_any_region_alone_equals_the_whole(instrument):
    whole, lazy = (restore(WIDE_SLICES, instrument, tile=112) for _ in range(2))
    whole = np.asarray(whole)
    for box in (np.s_[2:15, :5, 78:], np.s_[9, 14:18, 62:67]):
        np.testing.assert_array_equal(lazy[box], whole[box])


def test_slice_that_is_left_out_returns_nothing():
    spoiled = SLICES.copy()
    spoiled[2] = SLICES[2, ::-1]
    np.testing.assert_allclose(restore(spoiled, without="2"), restore(without="2"), atol=0.5)


def test_result_for_one_instrument_does_not_pass_for_that_of_the_other():
    hashes = set()
    for instrument, where in zip(INSTRUMENTS, ["evenly", "at structures"], strict=True):
        plan = restore(instrument=instrument).volume.plan
        assert plan.returned_detail == where
        hashes.add(plan.hash)
    assert len(hashes) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [{"instrument": "serial-sections", "factor": 10, "align": False}, {}],
    ids=["sections", "no spacing"],
)
def test_real_sections_keep_their_fine_anatomy(real_data, settings):
    stack = tifffile.imread(real_data / "more/vnc_sections_20x96x256.tif")[10:18]
    restored = emdiffuse.restore(stack, **settings)
    section = restored[40:50].mean(0) if settings else restored[4]
    measured, kept = (
        gaussian_filter(np.float32(image), 1.2) - gaussian_filter(np.float32(image), 3)
        for image in (stack[4], section)
    )
    assert not restored.decision.denoising.neighbours
    assert returned_share(kept, measured) > 0.6
