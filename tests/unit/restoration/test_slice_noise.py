"""The noise of slices is measured in their tissue, along z and at every grain, lazily or not."""

from dataclasses import replace

import numpy as np
import pytest
import tifffile
from awkward import KINDS, SPACING, awkward, sections

import emdiffuse
from benchmarks.support.data import write_volume
from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.imaging.noise import slice_noise_ratio
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.models.description import read_description
from emdiffuse.restoration.corrections.trust import MEASURED, SEARCHED, WINDOWS, SliceTrust, denoising
from emdiffuse.restoration.planning.planner import prepare, warn_if_noisy, with_noise
from emdiffuse.stores.volume import open_volume


def restore(slices, **options):
    return emdiffuse.restore(slices, "vemdiffuse", factor=SPACING, thickness=1, **options)


def measured(slices, **options):
    """Return the plan and the input of a restoration, with all slices measured."""
    restored = restore(slices, **options)
    return restored.volume.around(0, len(restored))


def noise_of(slices, **options):
    plan, volume = measured(slices, **options)
    trust = SliceTrust(plan, lambda z: volume)
    return np.array([np.nan if z in plan.missing else trust.noise(z) for z in range(len(slices))])


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_noise_is_that_of_the_tissue_alone(kind):
    volume = awkward(kind, noise=6, canvas=(256, 640))
    noise = noise_of(volume.values)
    used = volume.tissue.any((1, 2)) & ~np.isnan(noise)
    assert used.sum() > 5
    np.testing.assert_allclose(noise[used], volume.noise[used] / sections().std(), rtol=0.3)


def test_noise_with_a_wide_grain_is_removed():
    assert measured(awkward("ordinary", noise=0).values[:4])[0].trust == 1
    plan = measured(awkward("ordinary", noise=0.6 * sections().std(), grain=0.8).values[:4])[0]
    assert plan.trust == 0 and plan.denoiser and plan.denoised == 1


def test_detail_that_slices_share_counts_less_than_noise():
    random = np.random.default_rng(0)
    shared, separate = (sections()[:3] + random.normal(0, 8, (n, 192, 192)) for n in (1, 3))
    assert slice_noise_ratio(separate) == pytest.approx(8 / separate[0].std(), rel=0.1)
    assert slice_noise_ratio(shared) < 0.6 * slice_noise_ratio(separate)


@pytest.mark.parametrize("stack", [np.zeros((3, 64, 64)), np.full((2, 64, 64), np.nan), np.eye(9)[None]])
def test_blank_or_tiny_slice_has_no_noise_ratio(stack):
    assert slice_noise_ratio(stack) is None


def test_noise_is_measured_within_the_tissue_mask():
    clean, noisy = (awkward("ordinary", noise=noise).values[:4] for noise in (0, 20))
    mask = np.concatenate([np.ones_like(clean), np.zeros_like(clean)], 2)
    slices = np.concatenate([clean, noisy], 2)
    assert [measured(slices, tissue_mask=each)[0].trust for each in (mask, 1 - mask)] == [1, 0]


def partly_noisy(count, noisy_slices):
    """Return slices of varying contrast, of which some are noisy."""
    order = np.abs(np.arange(count) % 22 - 11)
    random, values = np.random.default_rng(0), sections()[order, :64, :64]
    values *= random.uniform(0.85, 1, (count, 1, 1))
    values[noisy_slices] += random.normal(0, 20, values[noisy_slices].shape)
    return np.rint(values).clip(1, 255).astype(np.uint8)


def test_only_the_noisy_slices_are_corrected():
    plan = measured(partly_noisy(40, [7, 30, 31, 32]))[0]
    assert np.flatnonzero(plan.denoised).tolist() == [7, 30, 31, 32]
    assert [z for z in range(40) if plan.consistency(z) < 0.5] == [7, 30, 31, 32]


@pytest.mark.slow
def test_lazy_slices_equal_the_written_ones_where_the_noise_changes(tmp_path):
    slices = partly_noisy(48, [20, 21, 22, 40])
    slices[[3, 23]] = 0  # missing, also where the tissue is looked for
    restore(slices).save(tmp_path / "out.tif")
    written, shared = tifffile.imread(tmp_path / "out.tif"), restore(slices)
    for z in (0, 55, 59, 66, 72, 121, 143):
        np.testing.assert_array_equal(restore(slices)[z], written[z])
        np.testing.assert_array_equal(shared[z], written[z])


@pytest.mark.slow
def test_work_is_bounded_in_a_long_stack(tmp_path):
    count, boxes = 20_000, []
    slices = partly_noisy(22, [])[:, :32, :32], partly_noisy(22, list(range(22)))[:, :32, :32]

    def read(box):
        boxes.append(box)
        return np.stack([slices[z >= count // 2][z % 22] for z in range(count)[box[0]]])[:, *box[1:]]

    stored = open_volume(write_volume(tmp_path / "a.ome.zarr", slices[0], (30, 10, 10)))
    volume = replace(stored, array=LazyVoxels((count, 32, 32), np.dtype(np.uint8), read))
    plan = with_noise(
        prepare(volume, model_folder("vemdiffuse"), Restoration(dataset="a", model="m")), volume
    )
    assert len(boxes) <= WINDOWS * (MEASURED + SEARCHED)
    assert np.mean(plan.denoised[: count // 2]) < 0.2 and np.mean(plan.denoised[count // 2 :]) > 0.95


@pytest.mark.parametrize(("noise", "expected"), [(2, False), (30, True)])
@pytest.mark.parametrize("kind", ["off-centre", "mostly resin"])
def test_models_for_clean_slices_judge_the_tissue(kind, noise, expected, caplog):
    plan, volume = measured(awkward(kind, noise=noise).values[:4])
    description = read_description(model_folder("vemdiffuse@2")).model_copy(update={"revision": 1})
    warn_if_noisy(volume, description, range(4))
    assert ("denoise it first" in caplog.text) == expected
    assert denoising(volume, description, plan.sampler, thick=True) == expected
