"""The noise of slices is measured in their tissue, along z and at every grain, lazily or not."""

import numpy as np
import pytest
import simulated
import tifffile
from awkward import KINDS, SPACING, awkward, sections
from own_models import own
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.imaging.noise import BLOCK, Spectra, noise_power
from emdiffuse.models.description import read_description
from emdiffuse.restoration.corrections import trust
from emdiffuse.restoration.planning.clean_models import is_too_noisy_for
from emdiffuse.restoration.planning.unfamiliar_noise import warn_if_noisy

SECTIONS = simulated.tissue()[:36].reshape(12, 3, 184, 184).mean(1)


def noise_ratio(stack):
    """Return the noise of the first slice relative to its contrast, given its neighbours; None if blank."""
    own, *neighbours = map(Spectra, stack)
    blocks = own.tissue_blocks()
    if not blocks.any():
        return None
    noise, _ = noise_power(own, neighbours, blocks)
    in_blocks = np.kron(blocks, np.ones((BLOCK, BLOCK)))
    return np.sqrt(noise / own.image[in_blocks.nonzero()].var())


def restore(slices, **options):
    return emdiffuse.restore(slices, "vemdiffuse", factor=SPACING, thickness=1, **options)


def measured(slices, **options):
    """Return the plan and the input of a restoration, with all slices measured."""
    restored = restore(slices, **options)
    return restored.volume.around(0, len(restored))


def noise_of(slices, **options):
    plan, volume = measured(slices, **options)
    record = volume.record
    noise = np.full(len(slices), np.nan)
    for z in set(range(len(slices))) - set(plan.missing):
        cells = trust.relative_noise(
            trust.neighbour_measures(volume, z, record.grid.whole), volume.intensity.span
        )
        noise[z] = cells.flat[np.nan_to_num(record.read(range(z, z + 1)).tissue).argmax()]
    return noise


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_noise_is_that_of_the_tissue_alone(kind):
    volume = awkward(kind, noise=6, canvas=(256, 640))
    noise = noise_of(volume.values)
    used = volume.tissue.any((1, 2)) & ~np.isnan(noise)
    assert used.sum() > 5
    np.testing.assert_allclose(noise[used], volume.noise[used] / sections().std(), rtol=0.3)


@pytest.mark.exhaustive
def test_noise_with_a_wide_grain_is_removed():
    assert measured(awkward("ordinary", noise=0).values[:4])[0].trust == 1
    plan = measured(awkward("ordinary", noise=0.6 * sections().std(), grain=0.8).values[:4])[0]
    assert plan.trust == 0 and plan.denoiser and plan.denoised == 1


@pytest.mark.slow
def test_strength_weakens_the_denoising_of_thick_slices_only_once():
    clean = sections()[:4, :64, :64]
    noise = np.random.default_rng(0).normal(0, 20, clean.shape)

    def kept(strength):
        restored = restore((clean + noise).astype(np.float32), instrument="sbf-sem", strength=strength)
        slices = np.asarray(restored).reshape(4, SPACING, 64, 64).mean(1)
        return np.mean((slices - clean) * noise) / noise.var()

    assert kept(0.5) == pytest.approx((1 + kept(1)) / 2, abs=0.02)
    assert kept(0) == pytest.approx(1, abs=0.001)


def test_detail_that_slices_share_counts_less_than_noise():
    random = np.random.default_rng(0)
    shared, separate = (SECTIONS[:3] + random.normal(0, 8, (n, 184, 184)) for n in (1, 3))
    assert noise_ratio(separate) == pytest.approx(8 / separate[0].std(), rel=0.1)
    assert noise_ratio(shared) < 0.6 * noise_ratio(separate)


@pytest.mark.parametrize("stack", [np.zeros((3, 64, 64)), np.full((2, 64, 64), np.nan), np.eye(9)[None]])
def test_blank_or_tiny_slice_has_no_noise_ratio(stack):
    assert noise_ratio(stack) is None


@pytest.mark.exhaustive
def test_resin_beside_clean_tissue_is_not_denoised():
    slices = np.pad(sections()[:4], ((0, 0), (0, 0), (0, 800)), constant_values=sections().mean())
    plan, _ = measured(np.random.default_rng(0).normal(slices, 1).astype(np.float32))
    assert plan.trust == 1 and not np.any(plan.denoised) and not np.any(plan.replaced)


def partly_noisy(count, noisy_slices):
    """Return slices of varying contrast, of which some are noisy."""
    order = np.abs(np.arange(count) % 22 - 11)
    random, values = np.random.default_rng(0), sections()[order, :64, :64]
    values *= random.uniform(0.85, 1, (count, 1, 1))
    values[noisy_slices] += random.normal(0, 20, values[noisy_slices].shape)
    return np.rint(values).clip(1, 255).astype(np.uint8)


@pytest.mark.slow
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


def judged(slices, model="vemdiffuse"):
    """Return the plan of a restoration of thin slices with a denoising step, with all slices measured."""
    restored = emdiffuse.restore(slices, model, instrument="fib-sem", factor=2, align=False)
    return restored.volume.around(0, len(restored))[0]


def verdicts(plan, slices):
    return [(plan.denoised_weight(z), plan.replaced_weight(z), plan.inverts(z)) for z in slices]


@pytest.mark.slow
def test_verdicts_depend_only_on_the_neighbourhood():
    random = np.random.default_rng(0)
    clean = partly_noisy(270, [])[:, :32, :32]
    sigma = np.minimum(np.arange(270), 20)
    slices = (clean + sigma[:, None, None] * random.normal(size=clean.shape)).astype(np.float32)
    short, long = (verdicts(judged(slices[:count]), range(16)) for count in (20, 270))
    assert short == long
    assert len(set(short)) >= 3, "some slices are kept, some replaced, and some replaced in part"


@pytest.mark.exhaustive
def test_slices_of_one_scan_are_treated_alike():
    clean = sections()[:9, :128, :128]
    levels = np.array([0.22, 0.22, 0.22, 0.22, 0.25, 0.22, 0.22, 0.22, 0.22])[:, None, None]
    scan = np.random.default_rng(0).normal(clean, levels * clean.std((1, 2), keepdims=True))
    shares = list(map(judged(scan.astype(np.float32)).replaced_weight, range(9)))
    assert 0 < np.mean(shares) < 1 and np.ptp(shares) <= 0.125


@pytest.mark.exhaustive
def test_a_slice_with_less_contrast_is_treated_like_the_rest_of_its_scan():
    clean = sections()[:7, :128, :128].astype(np.float32)
    sigma = 0.21 * clean.std()
    clean[3] = (clean[3] + clean[3].mean()) / 2
    plan = judged(np.random.default_rng(0).normal(clean, sigma).astype(np.float32))
    assert np.ptp([plan.replaced_weight(z) for z in (2, 3, 4)]) <= 0.125


@pytest.mark.slow
def test_one_clean_slice_among_noisy_ones_is_kept():
    sigma = np.array([20, 20, 20, 2, 20, 20, 20])[:, None, None]
    plan = judged(np.random.default_rng(0).normal(sections()[:7], sigma).astype(np.float32))
    assert [z for z in range(7) if not plan.replaces(z)] == [3]


@pytest.mark.slow
def test_denoised_slices_enter_the_result_gradually():
    clean = partly_noisy(5, []).astype(np.float32)
    noise = np.random.default_rng(0).normal(0, clean.std(), clean.shape).astype(np.float32)
    options = {"instrument": "fib-sem", "factor": 2, "align": False}
    shares = [judged(clean + level * noise).replaced_weight(2) for level in (0, 0.15, 0.21, 0.24, 0.4)]
    assert 0 == shares[0] == shares[1] < shares[2] < shares[3] < shares[4] == 1
    scan = clean + 0.24 * noise
    in_part = emdiffuse.restore(scan, uncertainty=True, **options)
    in_full = emdiffuse.restore(scan, uncertainty=True, denoise_first=True, **options)
    np.testing.assert_allclose(in_part[4] - scan[2], shares[3] * (in_full[4] - scan[2]), atol=0.01)
    assert (in_part.uncertainty[4] >= in_full.uncertainty[4]).all(), "the noise that is left is an error too"
    assert judged(scan, own("plain-filler")).replaced_weight(2) == shares[3]


@pytest.mark.parametrize("level", [30, 230])
@pytest.mark.parametrize("shape", ["vessel", "resin"])
def test_featureless_regions_do_not_lower_the_noise(shape, level):
    y, x = np.mgrid[:128, :128]
    inside = np.hypot(y - 60, x - 70) < 30 if shape == "vessel" else x + 0.3 * y > 80
    tissue = SECTIONS[:3, :128, :128]
    noise = np.random.default_rng(0).normal(0, 6, tissue.shape)
    plain = noise_ratio(tissue + noise)
    assert 0.9 * plain < noise_ratio(np.where(inside, level, tissue) + noise) < 1.3 * plain


def test_noise_along_the_scan_lines_counts_in_full():
    tissue = SECTIONS[:3]
    white = np.random.default_rng(0).normal(0, 8, tissue.shape)
    streaks = gaussian_filter(white, (0, 0, 0.8))
    streaks *= white.std() / streaks.std()
    assert noise_ratio(tissue + streaks) == pytest.approx(noise_ratio(tissue + white), rel=0.1)


@pytest.mark.slow
@pytest.mark.parametrize(("noise", "expected"), [(2, False), (30, True)])
@pytest.mark.parametrize("kind", ["off-centre", "mostly resin"])
def test_models_for_clean_slices_judge_the_tissue(kind, noise, expected, caplog):
    _, volume = measured(awkward(kind, noise=noise).values[:4])
    description = read_description(model_folder(own("clean-filler")))
    warn_if_noisy(volume, description, range(4))
    assert ("denoise it first" in caplog.text) == expected
    assert is_too_noisy_for(description, volume) == expected
