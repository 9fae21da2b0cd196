"""Checks of a model on the user's own data, without ground truth."""

import json
import re
import shutil
from dataclasses import replace

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from own_models import own
from safetensors.numpy import load_file, save_file
from scipy.ndimage import gaussian_filter, maximum_filter
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.cli import app
from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.decision.decision import decide
from emdiffuse.enhance.check import check_volume
from emdiffuse.enhance.check_files import check_dataset
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.checks.answer import RESTORE_ADVICE
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.removed import measure_removal
from emdiffuse.evaluation.checks.second_scan import compare_scans, fine_structure
from emdiffuse.evaluation.checks.spectra import measure_invention
from emdiffuse.models.importing import import_model
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import open_volume


@pytest.fixture(scope="module")
def thin(specimen):
    """Eleven slices, 60 nm apart, of 10 nm pixels."""
    return specimen[::6, :128, :128]


@pytest.fixture(scope="module")
def real_thin(real_data):
    """The same of fly medulla."""
    return tifffile.imread(real_data / "medulla_training2_250.tif")[60:121:6, :128, :128]


@pytest.mark.slow
def test_check_measures_the_gain_on_held_out_slices(real_thin):
    good = emdiffuse.check(real_thin, "vemdiffuse", factor=6)
    assert good.over_linear.low > 0.5 and good.comparisons[1].mean > 0
    assert (good.verdict, good.baseline) == ("better", "smoothed") and str(good).startswith(good.conclusion)
    assert f"PSNR: {good.gain:+.2f} dB" in str(good) and good.shipped is None
    assert not good.worse_regions and not good.unusual_regions


@pytest.mark.slow
def test_overlap_of_membranes_does_not_depend_on_the_polarity(thin, tmp_path):
    overlaps = []
    for invert, part in ((False, thin[:3, :64, :64]), (True, 255 - thin[:3, :64, :64])):
        file, store = tmp_path / f"{invert}.tif", tmp_path / f"{invert}.ome.zarr"
        tifffile.imwrite(file, part, photometric="minisblack")
        acquire(str(file), (60, 10, 10), store, "a", invert=invert)
        result = check_volume(
            open_volume(store), decide(Enhancement(model_folder("linear")), InputSurvey()), "a"
        )
        overlaps.append(result.compared[0].overlaps["restored"])
    assert overlaps[1] == pytest.approx(overlaps[0], abs=1)


@pytest.mark.slow
def test_advice_to_align_can_be_followed(specimen, tmp_path):
    shifts = np.random.default_rng(0).integers(0, 14, (5, 2))
    stack = [plane[y : y + 112, x : x + 112] for plane, (y, x) in zip(specimen[::2], shifts, strict=False)]
    tifffile.imwrite(tmp_path / "sbf.tif", np.stack(stack))
    before = emdiffuse.check(tmp_path / "sbf.tif", "linear", factor=2, align=False)
    after = emdiffuse.check(tmp_path / "sbf.tif", "linear", factor=2, align=True)
    assert "`--align`" in before.advice and "align" not in after.advice
    assert after.errors["restored"].mean() < before.errors["restored"].mean()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "task"), [("vemdiffuse", "vemdiffuse-i"), ("emdiffuse-n", "emdiffuse-n")])
def test_only_a_changed_model_is_compared_with_the_shipped_one(thin, tmp_path, name, task):
    data = thin[:3, :64, :64] + np.random.default_rng(0).normal(0, 15, (3, 64, 64)).astype(np.float32)
    data, options = (data, {"factor": 6}) if name == "vemdiffuse" else (data[0], {})
    import_model(model_folder(name), task, folder := tmp_path / "restorer" / "best")
    copied = emdiffuse.check(data, folder, **options)
    assert (copied.model, copied.over_shipped) == (name, None) and "restorer" not in str(copied)
    weights = load_file(folder / "model.safetensors")
    offset = {key: np.full_like(values, key == "head.exit.bias") for key, values in weights.items()}
    save_file(offset, folder / "model.safetensors")  # zeros alone would interpolate, which is hardly worse
    ruined = emdiffuse.check(data, shutil.copytree(folder, tmp_path / "mine"), **options)
    assert ruined.model == "mine" and ruined.shipped.sentence == copied.sentence
    assert ruined.as_json()["over_shipped"]["mean"] < 0


@pytest.mark.slow
@pytest.mark.parametrize("factor", [2, 8])
@pytest.mark.parametrize("name", ["vemdiffuse", "emdiffuse-n"])
def test_renamed_copy_of_a_model_ties_with_the_shipped_one(name, factor, specimen, tmp_path):
    own = shutil.copytree(model_folder(name), tmp_path / "own")
    description = json.loads((own / "model.json").read_text())
    (own / "model.json").write_text(json.dumps(description | {"name": "own"}))
    slices = specimen[: 5 * factor, :96, :96].reshape(5, factor, 96, 96).mean(1)
    noisy = np.random.default_rng(0).normal(slices, 15).astype(np.float32)

    options = {"model": own, "instrument": "serial-sections", "align": False}
    options = options if name == "vemdiffuse" else {"denoiser": own}
    result = emdiffuse.check(noisy, voxel_size=(10 * factor, 10, 10), **options)
    assert result.over_shipped.mean == pytest.approx(0, abs=0.01)


@pytest.mark.slow
def test_damaged_slice_is_named(real_thin):
    damaged = real_thin.copy()
    damaged[5] = damaged[5, ::-1]
    result = emdiffuse.check(damaged, "vemdiffuse", factor=6)
    assert 5 in [window.z for window in result.unusual_regions]
    assert "slice 5 (rows 0-128" in str(result)


@pytest.mark.slow
def test_check_writes_a_figure_and_json(thin, tmp_path):
    tifffile.imwrite(tmp_path / "sbf.tif", thin[:, :64, :64])
    command = ["check", str(tmp_path / "sbf.tif"), "--model", "vemdiffuse", "--voxel-size", "60,10,10"]
    result = CliRunner().invoke(app, [*command, "--json", str(tmp_path / "figures.json")])
    assert result.exit_code == 0, result.output
    figures = json.loads((tmp_path / "figures.json").read_text())
    assert figures["sentence"] in result.stdout and "of sbf.tif" in figures["sentence"]
    assert figures["advice"] == RESTORE_ADVICE
    assert "To restore it, run: emdiffuse enhance " in result.stdout and "--model vemdiffuse" in result.stdout
    assert len(figures["places"]) == 9
    assert (tmp_path / "sbf.check.png").stat().st_size > 10_000


@pytest.mark.parametrize("volume", [np.zeros((2, 64, 64), np.uint8), np.zeros((9, 64, 64), np.uint8)])
def test_volume_without_a_slice_to_leave_out_is_refused(volume):
    with pytest.raises(DataError, match=r"the array: .*image"):
        emdiffuse.check(volume, "vemdiffuse", factor=6)


@pytest.mark.slow
def test_removed_structure_is_measured_without_a_clean_image(specimen):
    clean = [gaussian_filter(specimen[z].astype(float), 0.7) for z in (10, 30, 50)]
    random = np.random.default_rng(0)
    scans = [image + random.normal(0, 8, image.shape) for image in clean]
    window = ProbeWindow(0, slice(0, 184), slice(0, 184))
    actual = []
    for sigma in (0.6, 1, 1.5, 2.5):

        def smooth(image, sigma=sigma):
            return gaussian_filter(image, sigma)

        result = NoiseCheck("a", "b", tuple(measure_removal(window, scan, smooth, smooth) for scan in scans))
        fine = [fine_structure(image) for image in clean]
        true = 1 - np.mean(
            [fine_structure(smooth(image)) * f for image, f in zip(clean, fine, strict=True)]
        ) / (np.mean(np.square(fine)))
        assert result.weakening == pytest.approx(true, rel=0.3, abs=0.05)
        actual.append(result)
    assert actual[-1].verdict == "worse" and actual[-1].better_gaussian < 2.5


def test_region_that_loses_most_is_named(specimen):
    random = np.random.default_rng(0)
    granules = gaussian_filter(random.normal(size=(96, 96)), 0.7)
    regions = [specimen[20, :96, :96], 90 + 25 * granules / granules.std(), np.full((96, 96), 100)]
    removals = tuple(
        measure_removal(ProbeWindow(z, slice(0, 96), slice(0, 96)), random.normal(region, 12), blur, blur)
        for z, region in enumerate(regions)
    )
    result = NoiseCheck("a", "b", removals)
    assert result.as_json()["worst_place"]["z"] == 1
    assert "loses most (slice 1," in str(result)


def test_second_scan_separates_noise_from_tissue(specimen):
    clean = gaussian_filter(specimen[20].astype(float), 0.7)
    random = np.random.default_rng(0)
    first, second = (clean + random.normal(0, 20, clean.shape) for _ in range(2))
    window = ProbeWindow(0, slice(0, 184), slice(0, 184))
    removal = measure_removal(window, first, *[lambda image: gaussian_filter(image, 1.5)] * 2)
    removal = replace(
        removal, second=compare_scans(first, second, (removal.restored, gaussian_filter(second, 1.5)))
    )
    result = NoiseCheck("a", "b", (removal,))
    fine = fine_structure(clean)
    true = 1 - np.mean(fine_structure(gaussian_filter(clean, 1.5)) * fine) / np.mean(fine**2)
    assert result.weakening == pytest.approx(true, abs=0.05)
    before, after = result.resolutions
    assert after == pytest.approx(before, abs=0.1), "a linear filter removes no information"
    assert f"down to {before:.1f} pixels" in str(result)


@pytest.mark.slow
def test_check_knows_the_model_and_the_pixel_size(specimen):
    result = emdiffuse.check(specimen[0, :64, :64], own("own-denoiser"), voxel_size=(30, 5, 5))
    assert (result.model, result.pixel_size) == ("own-denoiser", 5)


@pytest.mark.slow
def test_check_shows_what_was_removed_from_an_image(specimen, tmp_path):
    scan = specimen[0] + np.random.default_rng(0).normal(0, 8, specimen[0].shape)
    tifffile.imwrite(tmp_path / "scan.tif", np.clip(scan, 0, 255).astype(np.uint8))
    result = CliRunner().invoke(app, ["check", str(tmp_path / "scan.tif")])
    assert result.exit_code == 0, result.output
    assert re.search(r"^emdiffuse-n shows no fault on scan.tif", result.stdout, re.MULTILINE)
    assert (tmp_path / "scan.check.png").stat().st_size > 10_000


def blur(image):
    return gaussian_filter(image, 1)


def checked(scan, denoise, reference=blur):
    window = ProbeWindow(0, *map(slice, scan.shape))
    return NoiseCheck("a", "b", (measure_removal(window, scan, denoise, reference),))


@pytest.mark.slow
def test_nearly_cubic_volume_has_its_denoiser_tested(specimen):
    stack = specimen[:2, :64, :64] + np.random.default_rng(0).normal(0, 15, (2, 64, 64)).astype(np.float32)
    restored = emdiffuse.restore(stack, instrument="sbf-sem", voxel_size=(8, 5, 5))
    result = emdiffuse.check(restored)
    assert result.model == restored.decision.denoiser.name
    assert "vemdiffuse stays close to" in str(result) and "the same options" in result.advice
    with pytest.raises(DataError, match="denoise_first"):
        emdiffuse.check(stack, "vemdiffuse", voxel_size=(8, 5, 5), denoise_first=False)


@pytest.mark.slow
def test_own_network_is_tested_also_on_a_nearly_cubic_volume(specimen, tmp_path):
    own = shutil.copytree(model_folder("vemdiffuse"), tmp_path / "own")
    weights = load_file(own / "model.safetensors")
    save_file({name: np.asarray(values / 2) for name, values in weights.items()}, own / "model.safetensors")
    result = emdiffuse.check(specimen[:5, :64, :64], own, voxel_size=(8, 5, 5))
    assert result.model == "own" and result.shipped.model == "vemdiffuse"


@pytest.mark.slow
def test_stage_tests_a_noisy_volume_as_it_is_restored(thin, tmp_path):
    noisy = thin[:3, :64, :64] + np.random.default_rng(0).normal(0, 20, (3, 64, 64))
    tifffile.imwrite(tmp_path / "a.tif", noisy.clip(1, 254).astype(np.uint8), photometric="minisblack")
    store, gains = tmp_path / "a.ome.zarr", {}
    acquire(str(tmp_path / "a.tif"), (60, 10, 10), store, "a")
    for stated in (None, True, False):
        item, out = Restoration(dataset="a", model="m", sampler={"denoise_first": stated}), f"{stated}.json"
        check_dataset(store, model_folder("vemdiffuse"), item, tmp_path / out)
        gains[stated] = json.loads((tmp_path / out).read_text())["gain"]
    assert gains[None] == gains[True] != gains[False]


@pytest.fixture
def scan(specimen):
    return gaussian_filter(specimen[20].astype(float), 0.7) + np.random.default_rng(0).normal(
        0, 15, (184, 184)
    )


@pytest.mark.slow
def test_noise_that_remains_is_reported(scan):
    full, weak = (checked(scan, lambda y, s=s: y + s * (blur(y) - y)) for s in (1, 0.1))
    assert full.verdict == "good" and full.noise_removed > 0.6
    assert "leaves most of the noise" in weak.conclusion and weak.noise_removed < 0.12
    assert weak.weakening == pytest.approx(0.1 * full.weakening)


@pytest.mark.parametrize("sigma", marked([0.6, 0.8, 1.1, 1.5, 2.5], 3))
def test_no_gaussian_is_better_than_a_gaussian(scan, sigma):
    assert checked(scan, lambda image: gaussian_filter(image, sigma)).outcome in ("good", "worse")


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 5])
def test_fine_tissue_that_passes_for_noise_gives_no_verdict_in_favour(real_data, count):
    volume = tifffile.imread(real_data / "more/hemibrain_8nm_92x128x128.tif", key=range(2 * count))
    truth = volume.reshape(count, 2, 64, 2, 64, 2).mean((1, 3, 5))
    scan = (truth + np.random.default_rng(0).normal(0, 8, truth.shape)).astype(np.float32)
    result = emdiffuse.check(scan)
    assert result.outcome == "unclear"
    assert "cannot tell" in result.conclusion and " points" not in str(result)


def test_contrast_is_never_compared_with_a_gaussian_that_is_too_wide(specimen, scan):
    clean = gaussian_filter(specimen[20].astype(float), 0.7)
    result = checked(scan, lambda image: clean + 0.05 * (image - clean))
    assert result.noise_removed > 0.9 and result.gaussian_sigma == result.best_gaussian < 2


@pytest.mark.parametrize(
    ("level", "noise"), [(255, 0), pytest.param(5, 2, marks=pytest.mark.exhaustive)], ids=["hole", "grid bar"]
)
def test_empty_regions_do_not_change_the_loss(scan, level, noise):
    covered = scan.copy()
    covered[:, 60:120] = np.random.default_rng(1).normal(level, noise, (184, 60))
    assert checked(covered, blur).weakening == pytest.approx(checked(scan, blur).weakening, abs=0.04)


def test_pure_noise_has_no_structure_to_lose():
    result = checked(
        np.random.default_rng(0).normal(100, 15, (128, 128)), blur, lambda y: gaussian_filter(y, 4)
    )
    assert result.verdict == "unclear" and result.as_json()["weakening"] is None
    assert result.advice.startswith("Judge by the picture: the removed part")


def test_erased_lattice_is_named_but_stripes_are_not(scan):
    y, x = np.indices(scan.shape)
    result = checked(scan + 10 * np.cos(2 * np.pi * (0.98 * x + 0.2 * y) / 4), blur)
    assert result.verdict == "erases" and "period of 4.0 pixels" in str(result)
    assert checked(scan + np.random.default_rng(1).normal(0, 8, (184, 1)), blur).lattice is None


@pytest.mark.slow
def test_invented_fibres_are_noticed():
    grain = 100 + gaussian_filter(np.random.default_rng(0).normal(0, 40, (128, 128)), 0.85)
    assert measure_invention(grain, blur).fraction < 0.02
    assert measure_invention(grain, lambda image: maximum_filter(blur(image), 3)).fraction > 0.05


def test_lattice_that_is_kept_does_not_count_as_invented():
    y, x = np.indices((128, 128))
    lattice = (
        100 + 15 * np.cos(np.pi * (0.98 * x + 0.2 * y) / 2) + np.random.default_rng(0).normal(0, 12, x.shape)
    )
    assert emdiffuse.check(lattice.astype(np.float32)).verdict == "good"


@pytest.mark.slow
def test_excluded_slice_is_not_tested(thin):
    ruined = thin[:, :48, :48].copy()
    ruined[5] = ruined[5].T
    gains = [emdiffuse.check(s, "vemdiffuse", factor=6, without=5).gain for s in (thin[:, :48, :48], ruined)]
    assert gains[0] == pytest.approx(gains[1])


@pytest.mark.slow
def test_noisy_stack_is_compared_with_smoothed_interpolation(thin):
    noisy = thin[:3, :64, :64] + np.random.default_rng(0).normal(0, 30, (3, 64, 64))
    result = emdiffuse.check(noisy.astype(np.float32), "vemdiffuse", factor=6)
    assert result.baseline == "smoothed" and result.errors["smoothed"] < 0.85 * result.errors["linear"]


@pytest.mark.slow
def test_several_files_are_checked_despite_a_bad_one(scan, tmp_path):
    tifffile.imwrite(tmp_path / "b.tif", scan[:64, :64].astype(np.float32))
    (tmp_path / "a.tif").write_bytes(b"no image")
    files = [str(tmp_path / name) for name in ("a.tif", "b.tif")]
    result = CliRunner().invoke(app, ["check", *files, "--json", str(tmp_path / "figures")])
    assert result.exit_code == 1 and f"Picture: {tmp_path / 'b.check.png'}" in result.stdout
    assert (tmp_path / "b.check.png").exists() and (tmp_path / "figures" / "b.check.json").exists()
