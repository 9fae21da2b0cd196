"""The corrections that follow from the statistics of cells: exposure, flicker, and the verdicts on pixels."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from learning import save_tiny_model
from made_up_plans import DENOISING, RANGE, GivenStatistics, mask_of, plan_for, tissue, volume_of

from emdiffuse.config.shipped import model_folder
from emdiffuse.decision.steps import Denoise, FillGaps
from emdiffuse.restoration.corrections import flicker, shares, trust
from emdiffuse.restoration.corrections.exposure import LocalExposure, local_exposure
from emdiffuse.restoration.planning import clean_models

CPU = torch.device("cpu")
FOR_THE_NETWORK = {"denoising": Denoise("noisy", shown_in_result=False)}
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


def test_each_cell_is_stretched_to_the_range_of_all_its_slices_without_a_seam():
    """In the first cell, the two slices together span 40 to 140; the second cell fills the whole range."""
    volume = measured((2, 1, 2), low=[[[60, 20]], [[40, 20]]], high=[[[140, 220]], [[120, 220]]], tissue=1)
    middle, radius = (row for (row,) in local_exposure(volume, [0, 1], np.s_[3:4, 0:512], CPU))
    assert middle[[0, -1]].tolist() == pytest.approx([-0.3, 0]) and radius[[0, -1]].tolist() == pytest.approx(
        [0.5, 1]
    )
    assert radius.diff().abs().max() < 0.01
    assert local_exposure(volume, [0, 1], np.s_[3:4, 200:250], CPU).radius[0].equal(radius[200:250])


def test_stretching_is_undone_and_treats_differences_and_deviations_like_the_slices():
    exposure = LocalExposure(torch.tensor(0.25), torch.tensor(0.5))
    first, second, difference = exposure.stretch(torch.tensor([1.0, 4, 4 - 1]), slices=2)
    assert difference == second - first
    assert exposure.undo(second, difference) == (4, 4 - 1)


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
    plan = plan_for(
        volume, sampler={"consistent": consistent}, filling=FillGaps(removed_flicker=0.8), **fields
    )
    assert flicker.removed_flicker_fraction(plan) == pytest.approx(fraction)


def test_slice_is_read_in_the_range_of_the_result():
    volume = volume_of(tissue(3, 4, 6), intensity=FLICKERING)
    plan = plan_for(volume, filling=FillGaps(removed_flicker=0.5), trust=0.0)
    values = volume.array[:, 1:3, 2:5]
    assert flicker.result_intensity(plan, volume).ranges.tolist() == [[20, 20, 20], [220, 170, 220]]
    steady, changed = (flicker.read_without_flicker(plan, volume, z, np.s_[1:3, 2:5]) for z in (0, 1))
    assert steady.dtype == np.uint8 and np.array_equal(steady, values[0])
    assert np.array_equal(changed, 12.5 + 0.75 * values[1])
    kept = flicker.read_without_flicker(plan.but(trust=None), volume, 1, np.s_[1:3, 2:5])
    assert np.array_equal(kept, values[1])


def row_of_cells(is_noisy, darkness=1.0, **facts):
    """Return three thick slices, each a row of cells of 256 pixels that are clean or very noisy."""
    noise = np.where(is_noisy, 5, 0.4)
    shape = (3, 1, len(is_noisy))
    statistics = GivenStatistics(shape, tissue=1, contrast=10, noise=noise, grain=noise, darkness=darkness)
    return replace(volume_of(tissue(3, 4, 256 * len(is_noisy)), thickness=1, **facts), record=statistics)


def judged(volume, model="linear", **fields):
    plan = plan_for(volume, model=model_folder(model), **fields)
    return trust.with_verdicts(plan.but(trust=trust.initial_trust(plan.sampler)), volume, range(3))


def pixel_verdicts(volume, columns=np.s_[0:1280], **fields):
    return shares.PixelVerdicts(judged(volume, **DENOISING | fields), volume, 1, np.s_[0:1, columns])


def test_correction_covers_a_noisy_cell_and_fades_without_a_seam():
    volume = row_of_cells([True, False, False, False, False])
    verdicts, part = pixel_verdicts(volume), pixel_verdicts(volume, np.s_[400:900])
    for (weights,) in (verdicts.denoised_weight(), verdicts.replaced_weight(), 1 - verdicts.consistency()):
        assert (weights[:300] == 1).all() and not weights[600:].any()
        assert abs(np.diff(weights)).max() < 0.05
    np.testing.assert_array_equal(part.replaced_weight(), verdicts.replaced_weight()[:, 400:900])


@pytest.mark.parametrize("is_noisy", [False, True])
@pytest.mark.parametrize("cells", [1, 5])
def test_uniform_slice_is_corrected_everywhere_or_nowhere(is_noisy, cells):
    verdicts = pixel_verdicts(row_of_cells([is_noisy] * cells), np.s_[0:256])
    weights = [verdicts.denoised_weight(), verdicts.replaced_weight(), 1 - verdicts.consistency()]
    assert verdicts.is_denoised == is_noisy and all((weight == is_noisy).all() for weight in weights)


def test_noisy_cell_is_denoised_and_distrusted_as_far_as_the_steps_say():
    volume = row_of_cells([True, False, False, False, False])
    verdicts = pixel_verdicts(volume, denoising=Denoise("noisy", weight=0.5), filling=FillGaps(distrust=0.25))
    assert (verdicts.denoised_weight().max(), verdicts.consistency().min()) == (0.5, 0.75)


def test_tile_is_inverted_only_if_most_of_its_membranes_are_bright(correcting_model):
    volume = row_of_cells([False] * 8, darkness=[-1, -1, -1, -1, 1, 1, 1, 1])
    assert pixel_verdicts(volume, np.s_[0:1200], model=correcting_model).inverts()
    assert not pixel_verdicts(volume, np.s_[800:2048], model=correcting_model).inverts()


@pytest.mark.parametrize(
    ("noisy", "matters"), [((1, 0, 0), True), ((0, 0, 1), True), ((19, 0, 0), False), ((0, 0, 5), False)]
)
def test_verdict_on_a_cell_depends_only_on_the_cells_nearby(noisy, matters):
    noise = np.zeros((20, 1, 6))
    noise[noisy] = 100
    volume = measured(noise.shape, tissue=1, contrast=10, grain=1, noise=noise)
    assert trust.judge_cells(plan_for(volume, **DENOISING), volume, 0, np.s_[0:1, 0:1]).denoised == matters


def test_missing_slice_gets_the_verdicts_of_the_nearest_trusted_one():
    noise = np.reshape([0, 0, 0, 0, 0, 0, 0, 0, 50], (9, 1, 1))
    volume = measured((9, 1, 1), {"missing": tuple(range(1, 8))}, noise=noise)
    plan = plan_for(volume, **DENOISING)
    assert [trust.judge_cells(plan, volume, z, np.s_[0:1, 0:1]).denoised for z in (3, 5)] == [0, 1]


@pytest.fixture
def correcting_model(tmp_path):
    keys = {"corrects_slices": True, "prefers_dark_membranes": True}
    return save_tiny_model(tmp_path / "model", "vemdiffuse-i", **keys)


def test_noise_and_bright_membranes_concern_only_a_model_that_corrects_slices(correcting_model):
    volume = row_of_cells([True], darkness=-1)
    corrected, plain = (judged(volume, model, **FOR_THE_NETWORK) for model in (correcting_model, "linear"))
    assert corrected.denoiser and corrected.denoised_weight(1) == 1 and corrected.consistency(1) == 0
    assert not plain.denoiser and plain.denoised_weight(1) == 0 and plain.consistency(1) == 1
    assert corrected.inverts(1) and not plain.inverts(1) and not corrected.by_cell


def test_clean_slices_need_no_denoiser_and_the_users_inversion_stands(correcting_model):
    volume = row_of_cells([False], darkness=-1, intensity=RANGE | {"invert": True})
    plan = judged(volume, correcting_model, **FOR_THE_NETWORK)
    assert not plan.denoiser and not plan.inverts(1)


def test_slices_beyond_those_judged_are_treated_like_the_nearest():
    volume = measured((5, 1, 1), noise=np.reshape([0, 0, 0, 50, 0], (5, 1, 1)))
    plan = trust.with_verdicts(
        plan_for(volume, model=model_folder("linear"), **DENOISING), volume, range(2, 4)
    )
    assert [plan.denoised_weight(z) for z in range(5)] == [0, 0, 0, 1, 1]


@pytest.mark.parametrize(
    ("finest", "corrects", "noise", "expected"),
    [(1, False, 0.5, True), (0.5, False, 0.5, False), (9, True, 0.5, False), (9, False, None, False)],
)
def test_model_of_clean_slices_needs_denoising_well_above_its_noise(finest, corrects, noise, expected):
    description = SimpleNamespace(corrects_slices=corrects, noise=noise)
    assert (
        clean_models.is_too_noisy_for(description, measured((1, 1, 1), finest=finest, contrast=1)) == expected
    )


@pytest.mark.parametrize(
    ("finest", "fraction", "in_mask", "expected"),
    [
        ([9, 9, 0.1], [0, 0, 1], [1, 1, 1], False),
        ([0.1, 0.1, 9], [0, 0, 1], [1, 1, 1], True),
        ([np.nan, np.nan, 9], [0, 0, 0], [1, 1, 1], True),
        ([9, 9, 0.1], [1, 1, 1], [0, 0, 1], False),
    ],
    ids=["noisy resin", "noisy tissue", "noise hides the tissue", "noise outside the mask"],
)
def test_model_of_clean_slices_judges_the_noise_of_the_tissue(finest, fraction, in_mask, expected):
    volume = measured((1, 1, 3), finest=finest, contrast=1, tissue=fraction)
    volume = replace(volume, tissue_mask=mask_of([[in_mask]], (1, 256, 256)))
    assert (
        clean_models.is_too_noisy_for(SimpleNamespace(corrects_slices=False, noise=0.5), volume) == expected
    )
