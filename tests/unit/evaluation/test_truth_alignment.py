"""A ground truth that is displaced against its input is moved, or reported."""

from pathlib import Path

import numpy as np
import pytest
from helpers import without_bm3d, write_volume
from numpy.testing import assert_allclose, assert_array_equal
from scipy import ndimage

from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.comparison import open_evaluation_data
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.evaluation.truth_alignment import align_truth, shifted_view
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import Volume

FIELD = np.s_[:, 40:136, 40:136]


def write_input(folder, clean, task, noise=15.0, **facts):
    scale, factor = 2 if task == "emdiffuse-r" else 1, 4 if task == "vemdiffuse-i" else 1
    kept = clean[::factor]
    binned = kept.reshape(len(kept), -1, scale, clean.shape[2] // scale, scale).mean((2, 4))
    noisy = cast_to(binned + np.random.default_rng(0).normal(0, noise, binned.shape), clean.dtype)
    return write_volume(folder / "input", noisy, (5 * factor, 5 * scale, 5 * scale), **facts)


def alignment_of(folder, clean, truth, task, **options):
    source = write_input(folder, clean[FIELD], task, **options)
    return open_evaluation_data(
        source, write_volume(folder / "truth", truth[FIELD], (5, 5, 5)), task
    ).alignment


def shifted(images, shifts):
    moved = [
        ndimage.shift(image.astype(float), shift, order=5)
        for image, shift in zip(images, shifts, strict=True)
    ]
    return cast_to(np.stack(moved), images.dtype)


@pytest.mark.parametrize("task", ["emdiffuse-n", "emdiffuse-r"])
def test_each_image_has_its_own_shift(specimen, tmp_path, task):
    shifts = [(5, -3), (0, 0), (-1.5, 0.6), (-22, 14)]
    alignment = alignment_of(tmp_path, specimen[:4], shifted(specimen[:4], shifts), task, kind="images")
    np.testing.assert_allclose(alignment.shifts, shifts, atol=0.31)
    assert "26.1" in alignment.correction and not alignment.warning

    # The window lacks what the shifts of -22 and +5 rows, and of -3 and +14 columns, move out of the field.
    edges = [edge for side in alignment.window for edge in (side.start, side.stop)]
    assert edges == ([22, 91, 3, 82] if task == "emdiffuse-n" else [22, 90, 4, 82])


@pytest.mark.slow
@pytest.mark.parametrize("task", ["emdiffuse-n", "vemdiffuse-i"])
def test_displaced_truth_scores_like_an_aligned_one(real_medulla, tmp_path, monkeypatch, task):
    without_bm3d(monkeypatch)
    clean = real_medulla[:5]
    source = write_input(tmp_path, clean[FIELD], task)
    restored = write_volume(
        tmp_path / "restored", ndimage.gaussian_filter(clean, 1)[FIELD], (5, 5, 5), task=task
    )
    aligned, displaced = (
        evaluate(
            restored,
            source,
            write_volume(tmp_path / name, truth[FIELD], (5, 5, 5)),
            tmp_path / f"{name}.json",
        )
        for name, truth in (("aligned", clean), ("displaced", np.roll(clean, (5, -3), (1, 2))))
    )
    assert "truth_shifts" not in aligned and displaced["voxels"] / aligned["voxels"] == 91 * 93 / 96**2
    for method, scores in aligned["methods"].items():
        psnr = displaced["methods"][method]["xy"]["psnr"]["mean"]
        assert psnr == pytest.approx(scores["xy"]["psnr"]["mean"], abs=0.3), method


@pytest.mark.parametrize(
    ("task", "spoil", "words"),
    [
        pytest.param("vemdiffuse-i", lambda clean: np.roll(clean, 2, 0), "+2", marks=pytest.mark.exhaustive),
        ("emdiffuse-n", lambda clean: np.roll(clean, -1, 0), "-1"),
        ("emdiffuse-n", lambda clean: ndimage.rotate(clean, 2, (1, 2), reshape=False), "`pairs`"),
        ("emdiffuse-n", lambda clean: np.random.default_rng(0).permutation(clean, 1), "not aligned"),
    ],
)
def test_other_displacements_are_reported(specimen, tmp_path, task, spoil, words):
    clean = specimen[: 17 if task == "vemdiffuse-i" else 5]
    warning = alignment_of(tmp_path, clean, spoil(clean), task).warning
    assert words in warning


@pytest.mark.slow
def test_simulated_warps_raise_no_alarm(specimen, tmp_path):
    truth, thick = write_volume(tmp_path / "truth", specimen[:24], (5, 5, 5)), tmp_path / "thick"
    keep_every(truth, 4, thick, "thick", 1.0, disturbances=Disturbances(warp=1))
    assert not open_evaluation_data(thick, truth, "vemdiffuse-i").alignment.warning


@pytest.mark.each_value_once
@pytest.mark.parametrize("noise", [0, 20, 80])
@pytest.mark.parametrize("task", ["emdiffuse-n", "emdiffuse-r", "vemdiffuse-i"])
def test_aligned_truth_raises_no_alarm(specimen, tmp_path, task, noise):
    kind = "volume" if task == "vemdiffuse-i" else "images"
    alignment = alignment_of(tmp_path, specimen[:5], specimen[:5], task, noise=noise, kind=kind)
    assert not alignment.shifts.any() and not alignment.warning


TISSUE = np.float32(
    ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(3, 64, 80)), (0, 1.5, 1.5), mode="wrap")
)


def volume(array, **facts):
    return Volume(Path("a"), array, (5, 5, 5), VolumeMetadata(**facts))


def test_view_is_shifted_and_then_cropped():
    source = volume(TISSUE)
    assert shifted_view(source, np.s_[0:64, 0:80], np.zeros((3, 2))) is source
    view = shifted_view(source, np.s_[10:50, 20:70], np.array([[0.0, 0], [7, -9], [-1, 2]])).array
    assert view.shape == (3, 40, 50)
    assert_allclose(view[1:3, 5:15, 2:8], [TISSUE[1, 22:32, 13:19], TISSUE[2, 14:24, 24:30]], atol=1e-5)


def test_part_of_a_view_equals_the_whole_at_fractional_shifts():
    view = shifted_view(volume(TISSUE), None, np.tile([-2.5, 2.5], (3, 1))).array
    assert_allclose(view[0:1, 20:24, 30:33], view[0:1, 0:64, 0:80][:, 20:24, 30:33], atol=1e-6)


def test_registered_pairs_keep_their_overlap_and_their_conclusion():
    truth = volume(TISSUE, overlap=(1, 60, 2, 70), alignment={"conclusion": "Registered."})
    result = align_truth(volume(TISSUE), truth, ImageStack(3), 1)
    assert (result.window, result.correction) == (np.s_[1:60, 2:70], "Registered.")
    assert_array_equal(result.shifts, np.zeros((3, 2)))


def test_volume_has_one_shift_and_is_compared_where_both_have_pixels(specimen, tmp_path):
    truth = np.roll(specimen[:5], (5, -3), (1, 2))
    alignment = alignment_of(tmp_path, specimen[:5], truth, "emdiffuse-n")
    assert alignment.shifts.tolist() == [[5, -3]] * 5 and alignment.window == np.s_[0:91, 3:96]


def test_truth_that_must_not_be_moved_stays():
    moved = volume(np.roll(TISSUE, 4, 2))
    assert align_truth(volume(TISSUE), moved, ImageStack(3), 1).shifts.any()
    assert not align_truth(volume(TISSUE), moved, ImageStack(3), 1, move=False).shifts.any()


@pytest.mark.parametrize(("kind", "is_reported"), [("images", True), ("volume", False)])
def test_single_unlike_truth_is_reported_among_images_but_not_in_a_volume(kind, is_reported):
    truth = TISSUE.copy()
    truth[1] = truth[1, ::-1]
    warning = align_truth(volume(TISSUE, kind=kind), volume(truth), ImageStack(3), 1).warning
    assert ("in 1 of 3 images" in warning) == bool(warning) == is_reported


def test_input_with_simulated_defects_raises_no_alarm():
    made = stage_provenance("register", "", {}, stage_provenance("thin", "", {"disturbances": {"warp": 1}}))
    unlike = volume(TISSUE[:, ::-1].copy())
    assert align_truth(volume(TISSUE), unlike, ImageStack(3), 1).warning
    assert not align_truth(volume(TISSUE, made=made), unlike, ImageStack(3), 1).warning
