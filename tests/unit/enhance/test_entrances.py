"""Every entrance gives the same voxels, and the steps combine."""

import shlex

import numpy as np
import pytest
import tifffile
import yaml
from own_models import own
from project_stages import run, run_stages

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.own_result import load_or_compare
from emdiffuse.models.description import weights_hash
from emdiffuse.restoration.plans.plan import read_plan

pytestmark = pytest.mark.slow


def noisy(values, sigma=25):
    return (values + np.random.default_rng(0).normal(0, sigma, values.shape)).clip(1, 255).astype(np.uint8)


def errors(result, truth):
    return np.sqrt(np.mean((np.asarray(result, float) - truth) ** 2, (1, 2)))


def project(folder, *options):
    """Return the result of a new project."""
    run("init", folder, "--yes", *options)
    return np.asarray(emdiffuse.open(run_stages(folder)))


def by_hand(folder, **dataset):
    """Return the result of a configuration that names only a dataset."""
    folder.mkdir()
    (folder / "config.yaml").write_text(yaml.safe_dump({"datasets": {"a": dataset}}))
    return np.asarray(emdiffuse.open(run_stages(folder)))


@pytest.mark.parametrize(
    ("instrument", "step", "spacing", "side", "name"),
    [
        ("FIB-SEM", 1, 10, 64, "a.tif"),
        ("fib-sem", 1, 12.5, 64, "a.tif"),
        ("serial-sections", 2, 20, 96, "a.mrc"),
    ],
)
def test_entrances_agree(instrument, step, spacing, side, name, specimen, tmp_path, monkeypatch):
    slices = noisy(specimen[: 10 * step : step, :side, :side], 15)
    slices[2], slices[7] = 255 - slices[2], 0
    slices[4] = np.roll(slices[4], 7 * (step > 1), axis=1)
    tifffile.imwrite(
        tmp_path / "raw.tif",
        slices,
        imagej=True,
        resolution=(0.1, 0.1),
        metadata={"spacing": spacing, "unit": "nm", "axes": "ZYX"},
    )
    options = ["--instrument", instrument]
    run("export", tmp_path / "raw.tif", path := tmp_path / name)
    # as for a large volume
    monkeypatch.setattr("emdiffuse.acquisition.defects.repair.MAX_WHOLE_SCREENING_SLICES", 4)
    monkeypatch.setattr("emdiffuse.acquisition.conversion.on_demand.SCREENED_SLICES", 4)
    requests = []
    monkeypatch.setattr("emdiffuse.viewing.view", lambda *arguments: requests.append(arguments[-1]))

    run("enhance", path, tmp_path / "out.tif", *options)
    run("view", path, *options)
    written, lazy = tifffile.imread(tmp_path / "out.tif"), emdiffuse.restore(path, instrument=instrument)
    np.testing.assert_array_equal(lazy[7:9], written[7:9])
    np.testing.assert_array_equal(type(lazy)(str(path), requests[0]).for_viewing()[-1], written[-1])
    np.testing.assert_array_equal(project(tmp_path / "run", "--raw", path, *options), written)
    edited = by_hand(tmp_path / "by hand", source=str(path), instrument=instrument)
    np.testing.assert_array_equal(edited, written)
    paragraph = run("provenance", tmp_path / "out.tif").splitlines()[1]
    assert "inverted" in paragraph and "unusable" in paragraph and ("aligned" in paragraph) == (step > 1)


def test_project_denoises_a_stack_without_an_instrument_as_enhance_does(specimen, tmp_path):
    tifffile.imwrite(path := tmp_path / "a.tif", noisy(specimen[:5, :64, :64]))
    restored = project(tmp_path / "run", "--raw", path, "--voxel-size", "10")
    np.testing.assert_array_equal(restored, emdiffuse.restore(path, voxel_size=(10, 10, 10)))


@pytest.mark.parametrize("spacing", [40, 60])
def test_entrances_agree_on_a_clean_volume_with_large_voxels(spacing, specimen, tmp_path):
    binned = np.uint8(specimen[:28].reshape(7, 4, 46, 4, 46, 4).mean((1, 3, 5)))
    tifffile.imwrite(path := tmp_path / "a.tif", binned)
    options = ["--instrument", "fib-sem", "--voxel-size", f"{spacing},40,40"]
    run("enhance", path, tmp_path / "out.tif", *options)
    written = tifffile.imread(tmp_path / "out.tif")
    np.testing.assert_array_equal(project(tmp_path / "run", "--raw", path, *options), written)
    assert errors(written[:1], binned[:1]) < 0.06 * binned.std()


@pytest.mark.parametrize(("step", "uses_neighbours"), [(1, True), (10, False)])
def test_images_of_a_stack_are_denoised_by_their_distance_and_compared(
    step, uses_neighbours, specimen, tmp_path
):
    sizes = {"PhysicalSizeZ": step / 100, "PhysicalSizeY": 0.01, "PhysicalSizeX": 0.01}
    slices = noisy(specimen[: 5 * step : step], 10)
    tifffile.imwrite(path := tmp_path / "a.ome.tif", slices, metadata={"axes": "ZYX", **sizes})
    by_hand(tmp_path / "run", source=str(path), instrument="sbf-sem", images=True)
    plan = read_plan(tmp_path / "run/out/plan.json")
    assert plan.denoising.neighbours == uses_neighbours
    assert load_or_compare(plan.but(input=tmp_path / "run" / plan.input)) is not None


def test_project_places_sections_of_different_sizes_as_enhance_does(specimen, tmp_path):
    (raw := tmp_path / "raw").mkdir()
    for z, image in enumerate(specimen[:10:2]):
        tifffile.imwrite(raw / f"{z}.tif", image[: 96 - 3 * z, : 90 + z])
    options = ["--instrument", "serial-sections", "--voxel-size", "20,10,10", "--model", "linear"]
    run("enhance", raw, tmp_path / "out.tif", *options)
    written = tifffile.imread(tmp_path / "out.tif")
    np.testing.assert_array_equal(project(tmp_path / "run", "--raw", raw, *options), written)


def test_project_keeps_few_counts_as_floats_too(specimen, tmp_path):
    counts = np.random.default_rng(0).poisson(specimen[0, :64, :64] / 80).astype(np.uint8)
    tifffile.imwrite(path := tmp_path / "a.tif", counts)
    restored = project(tmp_path / "run", "--raw", path)
    assert restored.dtype == np.float32
    np.testing.assert_array_equal(restored.squeeze(), emdiffuse.restore(path))


def test_rectangular_pixels_are_resampled_before_the_alignment(specimen, tmp_path):
    slices = specimen[:12:2, :96:2, :96].copy()
    slices[3] = np.roll(slices[3], 7, axis=1)
    tifffile.imwrite(path := tmp_path / "a.tif", slices)
    options = ["--instrument", "serial-sections", "--voxel-size", "20,20,10", "--model", "linear"]
    assert "moved" in run("enhance", path, tmp_path / "out.tif", *options, "--square-pixels")
    written = tifffile.imread(tmp_path / "out.tif")
    np.testing.assert_array_equal(project(tmp_path / "run", "--raw", path, *options), written)


@pytest.mark.parametrize(
    "options",
    [{"without": "3"}, {"without": "3", "instrument": None}, {"positions": [0, 11, 20, 29, 40, 50, 60]}],
)
def test_every_slice_of_a_cubic_volume_is_denoised(options, specimen):
    truth = specimen[:7, :64, :64]
    restored = emdiffuse.restore(noisy(truth), voxel_size=(10, 10, 10), **{"instrument": "fib-sem"} | options)
    assert errors(restored, truth).max() < 13


def test_denoising_is_forced_forbidden_or_weakened(specimen):
    def change(slices, **options):
        restored = emdiffuse.restore(slices, instrument="fib-sem", factor=2, align=False, **options)
        return errors(np.asarray(restored)[::2], slices)

    clean = specimen[:10:2, :64, :64]
    assert not change(clean).any() and change(clean, denoise_first=True).all()
    assert not change(noisy(clean), denoise_first=False).any()
    np.testing.assert_allclose(change(noisy(clean), strength=0.5), change(noisy(clean)) / 2, rtol=0.05)
    mixed = np.concatenate([clean[:3], noisy(clean[3:])])
    assert (change(mixed) > 0).tolist() == [False, False, False, True, True]


def test_denoised_slices_have_an_uncertainty(specimen):
    options = {"instrument": "fib-sem", "factor": 2, "samples": 2, "steps": 2}
    assert np.asarray(emdiffuse.restore(noisy(specimen[:5:2, :32, :32]), **options).uncertainty).min() > 0


@pytest.mark.parametrize(("model", "runs"), [("plain-filler", False), ("vemdiffuse", True)])
def test_only_the_weights_that_ran_are_credited(model, runs, specimen, tmp_path):
    tifffile.imwrite(path := tmp_path / "a.tif", noisy(specimen[:5, :48, :48]))
    restored = emdiffuse.restore(
        path, own(model), instrument="fib-sem", factor=1.6, denoiser=own("own-denoiser")
    )
    command = shlex.split(restored.command)[1:]
    listed = run(*command, "--dry-run")
    assert "with own-denoiser" in listed and list(tmp_path.iterdir()) == [path]
    run(*command)
    record = run("provenance", tmp_path / "a_restored.tif")
    assert weights_hash(own("own-denoiser"))[:12] in record.splitlines()[1]
    assert (weights_hash(model_folder(own(model)))[:12] in record) == runs


def test_resumed_run_keeps_its_alignment(specimen, tmp_path, monkeypatch):
    slices = specimen[:10:2, :96, :96].copy()
    slices[2] = np.roll(slices[2], 7, axis=1)
    tifffile.imwrite(path := tmp_path / "a.tif", slices)
    command = ["enhance", path, "--instrument", "serial-sections", "--factor", 2, "--model", "linear"]
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr("emdiffuse.enhance.one_file.write", lambda *_, **__: 1 / 0)
        run(*command)
    monkeypatch.delattr("emdiffuse.registration.align_stack.estimate_alignment")
    assert "moved" in run(*command)
