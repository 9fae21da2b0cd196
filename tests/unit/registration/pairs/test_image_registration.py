"""Pairs are registered, measured, and excluded if that fails; separate images are passed on."""

import json

import cv2
import imagecodecs
import numpy as np
import pytest
import simulated
import tifffile
from blank_figures import draw_empty_figure
from helpers import write_pairs

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Alignment, Model
from emdiffuse.evaluation.report.tables import pair_rows
from emdiffuse.imaging.warping import (
    apply_homography,
    identity_map,
    warp,
)
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.registration.pairs import register_pairs
from emdiffuse.registration.pairs.align_pair import align
from emdiffuse.registration.pairs.homography import estimate_shift
from emdiffuse.registration.pairs.pair import (
    RegistrationError,
    coarse_homography,
    match_intensity,
    register_pair,
)
from emdiffuse.registration.pairs.raft import OpticalFlow
from emdiffuse.registration.register import register
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.training.feed import read_batch


@pytest.fixture(scope="module")
def flow():
    return OpticalFlow()


@pytest.fixture(scope="module")
def scans():
    """A slow and a fast scan of the same field."""
    clean = simulated.tissue((1, 320, 352))[0]
    return clean.astype(np.float32), simulated.with_noise(clean, 8.5).astype(np.float32)


@pytest.fixture(scope="module")
def real_scans(real_data):
    """A real clean image, and one as noisy as a real fast scan, of the same field."""
    files = (real_data / f"brain22_level07_{role}.tif" for role in ("gt", "input"))
    clean, noisy = (tifffile.imread(file)[:480].astype(np.float32) for file in files)
    return clean, clean + np.roll(noisy - clean, (200, 300), (0, 1))


@pytest.fixture
def no_figures(monkeypatch, tmp_path):
    (tmp_path / "q").mkdir()
    for name in ("draw_gallery", "draw_pair_registration"):
        monkeypatch.setattr(register_pairs, name, draw_empty_figure)


def deformation(shape, seed, shift=(14, -9), degrees=2.0, local=4.0):
    """Return a map of a rotation, a shift and a smooth local deformation, in pixels."""
    rng = np.random.default_rng(seed)
    knots = [
        cv2.resize(rng.standard_normal((6, 6)), shape[::-1], interpolation=cv2.INTER_CUBIC) for _ in "yx"
    ]
    smooth = np.stack(knots) * local / np.hypot(*knots).max()
    angle, centre = np.deg2rad(degrees), np.array(shape)[:, None, None] / 2
    turn = np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    places = np.einsum("ij,jyx->iyx", turn, identity_map(shape) + smooth - centre) + centre
    return (places + np.array(shift)[:, None, None]).astype(np.float32)


def error(displacement, truth, mask):
    """Return the mean end-point error inside a mask, away from the edges."""
    inner = np.zeros_like(mask)
    inner[16:-16, 16:-16] = True
    apart = np.hypot(*(identity_map(mask.shape) + displacement - truth))
    return apart[mask & inner].mean()


def run(store, folder, **settings):
    register(store, Alignment(**settings), folder / "out", folder / "q.json", folder / "q.png")
    return json.loads((folder / "q.json").read_text())


def uint8(image):
    return np.clip(np.rint(image), 0, 255).astype(np.uint8)


@pytest.mark.parametrize("shift", [(22, -34), (-30, 12)])
def test_shift_of_noisy_images_is_found(specimen, shift):
    noisy = simulated.with_noise(specimen[0], 8.5).astype(np.float32)
    moving = np.roll(noisy, shift, (0, 1))[32:-32, 34:-34]
    np.testing.assert_allclose(estimate_shift(specimen[0, 32:-32, 34:-34], moving), shift, atol=2)


@pytest.mark.slow
def test_deformed_noisy_image_is_registered_below_a_third_of_a_pixel(scans, flow):
    clean, noisy = scans
    truth = deformation(clean.shape, 0)
    fixed = warp(clean, truth)
    registered = register_pair(fixed, uint8(noisy), flow)
    positions = identity_map(fixed.shape)
    coarse = (
        apply_homography(coarse_homography(fixed, uint8(noisy).astype(np.float32)).matrix, positions)
        - positions
    )
    assert error(registered.displacement, truth, registered.mask) < 0.35
    assert error(registered.displacement, truth, registered.mask) * 3 < error(coarse, truth, registered.mask)
    ncc = registered.quality["ncc"]
    assert ncc["before"] < ncc["homography"] < ncc["after"] and ncc["after"] > 0.97
    assert registered.moving.dtype == np.uint8 and registered.moving.shape == fixed.shape
    assert registered.quality["forward_backward"] < 0.3 and registered.quality["inliers"] > 50
    assert registered.quality["rejected"] == pytest.approx(1 - registered.mask.mean())
    known = (truth >= 0).all(0) & (truth <= np.array(clean.shape)[:, None, None] - 1).all(0)
    assert (registered.mask == known).mean() > 0.98 and not known.all()


@pytest.mark.slow
def test_aligned_pair_stays_bit_identical(scans, flow):
    clean, noisy = scans
    registered = register_pair(uint8(clean)[:192, :192], uint8(noisy)[:192, :192], flow)
    assert not registered.quality["changed"] and registered.mask.all()
    np.testing.assert_array_equal(registered.moving, uint8(noisy)[:192, :192])


@pytest.mark.slow
def test_small_cell_in_resin_is_registered_by_its_tissue(scans, flow):
    cell = np.s_[20:140, 170:300]
    clean = np.full((224, 320), 190, np.float32)
    clean[cell] = scans[0][cell]
    streaks = cv2.blur(np.random.default_rng(0).normal(0, 50, clean.shape), (9, 1))
    shift = np.array([2.3, -3.4], np.float32)
    moving = simulated.with_noise(warp(clean, identity_map(clean.shape) - shift[:, None, None]), 3)
    registered = register_pair(simulated.with_noise(clean + streaks, 8), moving, flow)
    assert np.abs(registered.displacement[:, *cell] - shift[:, None, None]).mean() < 0.5
    assert registered.mask.mean() > 0.9


@pytest.mark.slow
def test_subpixel_shift_is_removed(scans, flow):
    clean, noisy = scans
    shift = (0.15, -0.1)
    moving = warp(noisy, identity_map(noisy.shape) - np.array(shift, np.float32)[:, None, None])
    registered = register_pair(clean, moving, flow)
    assert registered.quality["changed"]
    np.testing.assert_allclose(registered.displacement.mean((1, 2)), shift, atol=0.04)
    assert np.ptp(registered.displacement, (1, 2)).max() < 1e-3  # noise alone deforms nothing


@pytest.mark.slow
def test_sixteen_bit_image_of_other_contrast_registers_to_eight_bit(scans, flow):
    clean, noisy = scans
    truth = deformation(clean.shape, 1, local=3.0)
    moving = (9000 + 200 * noisy).astype(np.uint16)
    registered = register_pair(uint8(warp(clean, truth)), moving, flow)
    assert error(registered.displacement, truth, registered.mask) < 0.35
    assert registered.moving.dtype == np.uint16 and registered.moving[registered.mask].mean() > 20000


@pytest.mark.slow
def test_unregistrable_pair_is_refused_with_its_reason(scans, specimen, flow):
    clean, noisy = (image[:256, :256] for image in scans)
    with pytest.raises(RegistrationError, match="blank"):
        register_pair(clean, np.zeros_like(noisy), flow)
    with pytest.raises(RegistrationError, match=r"same field|1 tile"):
        register_pair(clean[:184, :184], specimen[0], flow)
    wide = cv2.resize(noisy, None, fx=1.5, fy=1.5, interpolation=cv2.INTER_CUBIC)
    with pytest.raises(RegistrationError, match=r"magnification.* 1\.(4[5-9]|5)"):
        register_pair(clean, wide, flow)


@pytest.mark.slow
@pytest.mark.usefixtures("figures")
def test_bad_pairs_are_named_and_the_rest_is_registered(scans, specimen, tmp_path):
    clean, noisy = (uint8(image)[:256, :256] for image in scans)
    shifted = uint8(
        warp(scans[1], identity_map((256, 256)) + np.array([5.3, 3.6], np.float32)[:, None, None])
    )
    pairs = [(shifted, clean), (np.zeros_like(noisy), clean), (specimen[0], clean[:184, :184])]
    report = run(write_pairs(tmp_path / "a.ome.zarr", pairs), tmp_path)
    good, black, foreign = open_pairs(tmp_path / "out").fields
    assert good.excluded is None and good.quality["changed"]
    assert good.quality["displacement"]["median"] == pytest.approx(np.hypot(5.3, 3.6), abs=0.3)
    assert "blank" in black.excluded and foreign.excluded
    assert report["conclusion"].startswith("1 of 3 pairs are aligned, 1 of them after")
    rows = pair_rows(report["fields"])
    assert [row[-1].split()[0] for row in rows] == ["warped", "its", "no"] or "field" in rows[2][-1]
    assert float(rows[0][1]) < float(rows[0][3]) and rows[1][1] == ""
    assert f"cell_1/noise_level_1/image1: {black.excluded}" in report["conclusion"]
    store = open_pairs(tmp_path / "out")
    image, mask = (store.image(good, name).array[:, :, :][0] for name in ("fixed", "mask"))
    np.testing.assert_array_equal(
        store.image(good, "moving").array[:, :, :][0], shifted
    )  # with its own noise
    inner = np.s_[16:-16, 16:-16]
    assert mask[inner].all() and not mask[-5:].any()
    assert np.corrcoef(image[inner].ravel(), shifted[inner].ravel())[0, 1] > 0.9
    np.testing.assert_array_equal(store.image(black, "moving").array[:, :, :][0], 0)
    assert not store.has_mask(black)
    for picture in (tmp_path / "q.png", tmp_path / "q" / "0000.png"):
        assert imagecodecs.png_decode(picture.read_bytes()).std() > 10


@pytest.mark.slow
def test_fine_image_is_warped_onto_the_coarse_one(scans, tmp_path):
    clean, noisy = scans
    moved = warp(noisy, identity_map((320, 352)) + np.array([9.0, -7.0], np.float32)[:, None, None])
    coarse = uint8(moved.reshape(160, 2, 176, 2).mean((1, 3)))
    run(write_pairs(tmp_path / "a.ome.zarr", [(coarse, uint8(clean))], scale=2), tmp_path)
    store = open_pairs(tmp_path / "out")
    (field,) = store.fields
    image, mask = (store.image(field, name).array[:, :, :][0] for name in ("fixed", "mask"))
    assert image.shape == mask.shape == (320, 352)
    np.testing.assert_array_equal(store.image(field, "moving").array[:, :, :][0], coarse)
    assert field.quality["displacement"]["median"] == pytest.approx(np.hypot(4.5, 3.5), abs=0.2)
    assert np.std(image[12:-12, 12:-12] - clean[21:-3, 5:-19]) < 2


@pytest.mark.parametrize("scale", [pytest.param(1, marks=pytest.mark.exhaustive), 2])
@pytest.mark.usefixtures("no_figures")
def test_check_only_mode_excludes_shifted_and_unrelated_pairs(specimen, tmp_path, scale):
    field, other = specimen[0, :128, :128], specimen[60, 40:168, 40:168]
    shifted = specimen[0, 3 * scale : 128 + 3 * scale, :128]
    noise = np.random.default_rng(0).normal(0, 15, field.shape)

    def small(image):
        return image.astype(float).reshape(128 // scale, scale, 128 // scale, scale).mean((1, 3))

    noisy = [uint8(small(f + noise)) for f in (field, shifted, other)]
    store = write_pairs(tmp_path / "a.ome.zarr", [(image, field) for image in noisy], scale)
    report = run(store, tmp_path, method="check")
    assert report["conclusion"].startswith("1 of 3 pairs are aligned")
    good, moved, foreign = open_pairs(tmp_path / "out").fields
    assert good.excluded is None and good.quality["displacement"]["median"] < 0.2
    assert "`alignment.tolerance`" in moved.excluded
    assert "same field" in foreign.excluded
    moving = open_pairs(tmp_path / "out").image(good, "moving")
    np.testing.assert_array_equal(moving.array[:, :, :][0], noisy[0])


@pytest.mark.parametrize("height", [126, 130])
@pytest.mark.usefixtures("no_figures")
def test_checked_pairs_may_differ_slightly_in_size(specimen, tmp_path, height):
    store = write_pairs(tmp_path / "a.ome.zarr", [(specimen[0, :128, :64], specimen[0, :height, :64])])
    run(store, tmp_path, method="check", equal_brightness=True)
    (field,) = open_pairs(tmp_path / "out").fields
    assert field.excluded is None and field.likeness == pytest.approx((1, 0), abs=1e-3)


@pytest.mark.slow
@pytest.mark.usefixtures("figures")
def test_one_pair_is_aligned_without_a_workflow(scans, tmp_path):
    clean = uint8(scans[0])[:256, :288]
    tifffile.imwrite(tmp_path / "clean.tif", clean)
    moved = warp(scans[1], identity_map((256, 288)) + np.array([6.4, -3.2], np.float32)[:, None, None])
    tifffile.imwrite(tmp_path / "noisy.tif", uint8(moved))
    align(tmp_path / "noisy.tif", tmp_path / "clean.tif", tmp_path / "out.tif")
    image, moves, mask = (tifffile.imread(tmp_path / f"out{part}.tif") for part in ("", ".flow", ".mask"))
    assert (
        image.dtype == np.uint8 and image.shape == clean.shape == mask.shape and moves.shape == (2, 256, 288)
    )
    np.testing.assert_allclose(np.median(moves, (1, 2)), [-6.4, 3.2], atol=0.2)
    quality = json.loads((tmp_path / "out.json").read_text())
    assert quality["ncc"]["after"] > 0.97 > quality["ncc"]["before"]
    assert imagecodecs.png_decode((tmp_path / "out.png").read_bytes()).std() > 10
    tifffile.imwrite(tmp_path / "black.tif", np.zeros_like(clean))
    with pytest.raises(DataError, match=r"black\.tif: .*clean\.tif: .*blank"):
        align(tmp_path / "black.tif", tmp_path / "clean.tif", tmp_path / "no.tif")
    with pytest.raises(ConfigError, match=r"no\.png: .*\.tif"):
        align(tmp_path / "noisy.tif", tmp_path / "clean.tif", tmp_path / "no.png")
    assert not list(tmp_path.glob("*no.*"))


def test_single_image_is_not_treated_as_a_volume(specimen, tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", specimen[0, :48, :64])
    with pytest.raises(DataError, match=r"a\.tif: .*`images: true`"):
        acquire(str(tmp_path / "a.tif"), (1, 1, 1), tmp_path / "a.ome.zarr", "a")
    acquire(str(tmp_path / "a.tif"), (1, 1, 1), tmp_path / "a.ome.zarr", "a", images=True)
    assert "1 separate image" in run(tmp_path / "a.ome.zarr", tmp_path)["conclusion"]


def test_match_intensity_transfers_brightness_and_contrast(specimen):
    clean = specimen[0].astype(np.float32)
    scan = 0.8 * clean + 20 + np.random.default_rng(0).normal(0, 15, clean.shape)
    assert np.abs(match_intensity(clean, scan) - (0.8 * clean + 20)).max() < 1.5


@pytest.mark.slow
@pytest.mark.parametrize("turned", [False, True])
def test_pairs_of_unequal_brightness_are_matched_for_training(real_scans, tmp_path, turned):
    """Otherwise a denoiser would learn the difference of the two scans."""
    clean, noisy = (image[:192, :192] for image in real_scans)
    pair = (uint8(noisy), uint8(0.7 * clean + 40))
    store = write_pairs(tmp_path / "a.ome.zarr", [pair[::-1] if turned else pair], scans=("a", "b"))
    settings = {"task": "emdiffuse-n", "datasets": ["a"], "patches": {"size": 64, "limit": 8}}
    off = []
    for equal in (False, True):
        folder = tmp_path / str(equal)
        folder.mkdir()
        run(store, folder, method="check", tolerance=20, least_correlation=0, equal_brightness=equal)
        cut_patches([folder / "out"], Model.model_validate(settings), folder / "p.zarr")
        patches = PatchStore(folder / "p.zarr")
        rows = [read_batch(patches, row) for row in range(len(patches.training))]
        off.append(max(abs(float((target - batch.condition).mean())) for batch, target in rows))
    assert off[1] < 0.02 < 0.05 < off[0]
