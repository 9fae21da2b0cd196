"""The corrections that follow from the statistics of cells: exposure, flicker, and the verdicts on pixels."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from made_up_plans import DENOISING, RANGE, GivenStatistics, plan_for, tissue, volume_of

from emdiffuse.restoration.corrections import flicker, shares, trust
from emdiffuse.restoration.corrections.exposure import LocalExposure, local_exposure
from emdiffuse.restoration.corrections.trust import CellVerdicts
from emdiffuse.restoration.planning import clean_models

CPU = torch.device("cpu")
MATCHED = ((20, 10, 20), (220, 210, 220))
FLICKERING = RANGE | {"lows": MATCHED[0], "highs": MATCHED[1], "matched": MATCHED}
FLICKERING["steady"] = ((20, 30, 20), (220, 130, 220))


def measured(shape, facts=None, **measures):
    return replace(
        volume_of(tissue(shape[0], 4, 6), **facts or {}), record=GivenStatistics(shape, **measures)
    )


@pytest.mark.parametrize(
    ("low", "high", "fraction", "is_stretched"),
    [(40, 140, 1, True), (20, 220, 1, False), (40, 140, 0, False)],
)
def test_tissue_with_a_narrow_range_is_stretched_to_that_of_the_network(low, high, fraction, is_stretched):
    volume = measured((2, 1, 1), low=low, high=high, tissue=fraction)
    exposure = local_exposure(volume, [0, 1], np.s_[3:4, 5:6], CPU)
    assert (exposure is not None) == is_stretched
    if is_stretched:
        ends = (torch.tensor([low, high]).reshape(2, 1, 1) - 120) / 100
        assert exposure.stretch(ends, slices=2).ravel().tolist() == pytest.approx([-1, 1])


def test_differences_and_deviations_are_scaled_but_not_shifted():
    exposure = LocalExposure(torch.tensor(0.25), torch.tensor(0.5))
    assert exposure.stretch(torch.tensor([1.0, 2, 3]), slices=2).tolist() == [1.5, 3.5, 6]
    assert exposure.undo(torch.tensor(3.5), torch.tensor(6.0)) == (2, 3)


@pytest.mark.parametrize(
    ("thickness", "consistent", "fields", "fraction"),
    [
        (1, None, {"trust": 0.0}, 0.8),
        (1, None, {"blended": True}, 0.2),
        (1, True, {"blended": True}, 0),
        (0, None, {"blended": True}, 0),
        (1, None, {}, 0),
    ],
)
def test_flicker_is_removed_from_thick_slices_that_need_not_be_kept(thickness, consistent, fields, fraction):
    volume = volume_of(tissue(3, 4, 6), spacing=12.5, thickness=thickness)
    plan = plan_for(volume, sampler={"strength": 0.8, "consistent": consistent}, **fields)
    assert flicker.removed_flicker_fraction(plan) == pytest.approx(fraction)


def test_slice_is_read_in_the_range_of_the_result():
    volume = volume_of(tissue(3, 4, 6), intensity=FLICKERING)
    plan = plan_for(volume, sampler={"strength": 0.5}, trust=0.0)
    values = volume.array[:, 1:3, 2:5]
    assert flicker.result_intensity(plan, volume).ranges.tolist() == [[20, 20, 20], [220, 170, 220]]
    steady, changed = (flicker.read_without_flicker(plan, volume, z, np.s_[1:3, 2:5]) for z in (0, 1))
    assert steady.dtype == np.uint8 and np.array_equal(steady, values[0])
    assert np.array_equal(changed, 12.5 + 0.75 * values[1])
    kept = flicker.read_without_flicker(plan.but(trust=None), volume, 1, np.s_[1:3, 2:5])
    assert np.array_equal(kept, values[1])


def pixel_verdicts(monkeypatch, cells, **fields):
    """Return the verdicts on the first 700 pixels of a row of five cells."""
    monkeypatch.setattr(
        shares, "judge_cells", lambda plan, volume, z, box: CellVerdicts(*np.array([[cells]] * 4)[:, *box])
    )
    plan = plan_for(volume_of(tissue(3, 4, 6)), sampler={"strength": 0.5}, **DENOISING | fields)
    return shares.PixelVerdicts(plan, SimpleNamespace(valid=np.s_[0:9, 0:1280]), 1, np.s_[2:4, 0:700])


def test_correction_reaches_half_a_cell_and_then_fades(monkeypatch):
    def ramp(*ends):
        return np.tile(np.interp(np.arange(700), *ends), (2, 1))

    verdicts = pixel_verdicts(monkeypatch, [1, 0, np.nan, 0.5, 1], by_cell=True, replaced=0.25)
    weights = ramp((384, 512, 640), (1, 0, 0.5))
    np.testing.assert_allclose(verdicts.replaced_weight(), weights, atol=1e-6)
    np.testing.assert_allclose(verdicts.denoised_weight(), weights / 2, atol=1e-6)
    assert verdicts.is_denoised
    verdicts = pixel_verdicts(monkeypatch, [0.25, 1, 1, 1, 1], by_cell=True, trust=0.5)
    np.testing.assert_allclose(verdicts.consistency(), ramp((384, 512), (0.25, 1)), atol=1e-6)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"denoised": 0.25, "replaced": 0.5, "trust": 0.625, "inverted": 0.75}, [0.25, 0.5, 0.625, True]),
        ({"by_cell": True, "denoised": 0.0, "trust": 0.0}, [0, 0, 0, False]),
        ({"by_cell": True, "replaced": 0.5, "trust": 1.0, "inverted": 0.25}, [0.75, 0.75, 1, True]),
    ],
)
def test_uniform_verdicts_are_a_single_value(fields, expected, monkeypatch):
    verdicts = pixel_verdicts(monkeypatch, [0.75] * 5, **fields)
    weights = [verdicts.denoised_weight(), verdicts.replaced_weight(), verdicts.consistency()]
    assert [*(weight.item() for weight in weights), verdicts.inverts()] == expected


def test_tile_is_inverted_only_if_most_of_its_cells_are(monkeypatch):
    assert not pixel_verdicts(monkeypatch, [1, 0, 1, 0, 1], by_cell=True, inverted=0.6).inverts()


def test_neighbours_of_a_cell_are_three_slices_and_one_cell_on_each_side():
    numbers = np.arange(9 * 2 * 4).reshape(9, 2, 4)
    nearby = trust.neighbour_measures(measured((9, 2, 4), noise=numbers), 2, np.s_[0:1, 2:4])
    padded = np.pad(np.float64(numbers), 1, constant_values=np.nan)
    np.testing.assert_array_equal(nearby.noise, [[padded[:7, :3, x : x + 3].ravel() for x in (2, 3)]])


def test_missing_slice_gets_the_verdicts_of_the_nearest_trusted_one(monkeypatch):
    noise = np.reshape([0, 0, 0, 0, 0, 0, 0, 0, 50], (9, 1, 1))
    volume = measured((9, 1, 1), {"missing": tuple(range(1, 8))}, noise=noise)
    plan = plan_for(volume, **DENOISING)
    assert [trust.judge_cells(plan, volume, z, np.s_[0:1, 0:1]).denoised for z in (3, 5)] == [0, 1]


@pytest.fixture
def judged(monkeypatch):
    """Return a function that gives the verdicts in the plan of a volume in which slice 3 stands out."""

    def judge(columns=4, invert=False, denoised=0.5, model=None, **fields):
        def judge_cells(plan, volume, z, cells):
            assert cells == (slice(0, 1), slice(0, min(columns, 2)))
            return CellVerdicts(*np.reshape([denoised, 0.25, 0.75, 1], (4, 1, 1)) * (z == 3))

        description = {"corrects_slices": True, "prefers_dark_membranes": True, "denoiser": "own"} | (
            model or {}
        )
        monkeypatch.setattr(trust, "read_description", lambda folder: SimpleNamespace(**description))
        monkeypatch.setattr(trust, "judge_cells", judge_cells)
        volume = measured((5, 1, columns), {"intensity": RANGE | {"invert": invert}})
        before = plan_for(volume, **fields)
        after = trust.with_verdicts(before, volume, range(2, 4), np.s_[0:9, 0:9])
        return {name: value for name, value in after if value != getattr(before, name)}

    return judge


def test_plan_records_only_the_verdicts_that_it_uses(judged):
    denoising = {"denoised": (0, 0, 0, 0.5, 0.5), "replaced": (0, 0, 0, 0.25, 0.25)}
    others = {"by_cell": True, "inverted": (0, 0, 0, 1, 1), "trust": (0, 0, 0, 0.75, 0.75)}
    assert judged(trust=1.0) == denoising | others | {"denoiser": "own"}
    assert judged(columns=1, invert=True, denoised=0, trust=1.0, sampler={"consistent": False}) == {}
    plain = {"corrects_slices": False, "prefers_dark_membranes": False}
    assert judged(model=plain) == {}
    assert judged(1, denoised=0, model=plain, **DENOISING) == denoising | {"denoised": 0}


@pytest.mark.parametrize(
    ("finest", "corrects", "noise", "expected"),
    [(1, False, 0.5, True), (0.5, False, 0.5, False), (9, True, 0.5, False), (9, False, None, False)],
)
def test_model_of_clean_slices_needs_denoising_well_above_its_noise(finest, corrects, noise, expected):
    description = SimpleNamespace(corrects_slices=corrects, noise=noise)
    assert (
        clean_models.is_too_noisy_for(description, measured((1, 1, 1), finest=finest, contrast=1)) == expected
    )
