"""What a validation restores, measures and draws."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from learning import open_patches
from skimage.metrics import peak_signal_noise_ratio, structural_similarity

from emdiffuse.config import Augmentation
from emdiffuse.core.batch import Batch
from emdiffuse.core.published import PublishedProcess
from emdiffuse.stores.facts import LateralPlanes
from emdiffuse.training import validation
from emdiffuse.training.convergence import validation_score
from emdiffuse.training.curve import describe_validation
from emdiffuse.training.state import TrainingState
from emdiffuse.training.validation import RestoredPatch

NETWORK = torch.nn.Linear(1, 1)


@pytest.mark.parametrize(("count", "rows"), [(3, [10, 12, 14]), (4, [10, 11, 12, 13]), (9, range(10, 17))])
def test_validation_patches_are_spread_evenly(count, rows):
    assert validation.validation_rows(SimpleNamespace(validation=np.arange(10, 17)), count) == list(rows)


def test_gap_is_restored_beside_its_interpolation_without_absent_slices(tiny_gaps, monkeypatch):
    monkeypatch.setattr(validation, "PATCHES_PER_VALIDATION", 1)
    patches = open_patches(tiny_gaps)
    patches.positions[:, 1] = np.nan
    process = SimpleNamespace(
        sample=lambda network, batch, sampler, noise: batch.condition[:, :2] * sampler.steps
    )
    (example,) = validation.restored_patches(NETWORK, process, patches, Augmentation())
    (slices,), (target,) = patches.read(patches.validation[:1])
    np.testing.assert_allclose(example.plain, [(2 * slices[1] + slices[2]) / 3], atol=1e-6)
    for found, expected in (
        (example.source, slices[2]),
        (example.restored, slices[:1]),
        (example.target, target[:1]),
    ):
        np.testing.assert_array_equal(found, expected)
    assert example.second is example.restored

    (disturbed,) = validation.restored_patches(
        NETWORK, process, patches, Augmentation(disturbances={"noise": 0.1})
    )
    assert np.std(disturbed.source - example.source) == pytest.approx(0.2, rel=0.3)

    patches = open_patches(tiny_gaps, lateral=LateralPlanes(spacing=2, roughness=1))
    stripes = torch.tensor([1.0, -1]).repeat(8)[:, None]  # which the slices average out
    process.sample = lambda *_: torch.from_numpy(target)[None] + stripes
    (example,) = validation.restored_patches(NETWORK, process, patches, Augmentation())
    np.testing.assert_allclose(example.restored[:, 1:-1], target[:, 1:-1], atol=1e-6)


def test_published_network_draws_two_independent_samples_of_fewer_patches(tiny_pairs, monkeypatch):
    def sum_of_noise(process, network, batch, sampler, noise):
        return sum(noise(step) for step in range(sampler.steps)) / sampler.steps**0.5

    monkeypatch.setattr(validation, "PATCHES_PER_VALIDATION", 16)
    monkeypatch.setattr(PublishedProcess, "sample", sum_of_noise)
    arguments = (NETWORK, object.__new__(PublishedProcess), open_patches(tiny_pairs), Augmentation())
    first, again = (
        [(e.restored, e.second) for e in validation.restored_patches(*arguments)] for _ in range(2)
    )
    np.testing.assert_array_equal(first, again)
    np.testing.assert_allclose(np.cov(np.reshape(first, (4, -1))), np.eye(4), atol=0.25)


@pytest.fixture
def validated(tmp_path, monkeypatch):
    """Return a function that gives the metrics and the picture of a validation with given results."""

    def validate(examples, measured=True):
        monkeypatch.setattr(validation, "restored_patches", lambda *_: examples)
        state = TrainingState(None, None, None, NETWORK, NETWORK, None, nullcontext(), None, step=1)
        board = Mock()
        patches = SimpleNamespace(facts=SimpleNamespace(measured=measured))
        validation.validate(state, patches, Augmentation(), tmp_path, board)
        metrics = {name: value for name, value in state.history[0].items() if name not in ("step", "seconds")}
        return metrics, board.add_image.call_args.args[1]

    return validate


def test_metrics_are_means_over_patches_in_a_range_of_two(validated):
    truth, *noise = np.random.default_rng(0).normal(0, 0.3, (3, 2, 16, 16))
    restored, plain = truth + 0.2 * noise[0], truth + noise[1]
    examples = [RestoredPatch(plain[0], plain, estimate, truth, estimate) for estimate in (restored, truth)]
    ssim = [
        np.mean(
            [
                structural_similarity(*pair, data_range=2, gaussian_weights=True, use_sample_covariance=False)
                for pair in zip(image, truth, strict=True)
            ]
        )
        for image in (restored, plain)
    ]
    assert validated(examples)[0] == pytest.approx(
        {
            "validation_psnr": (peak_signal_noise_ratio(truth, restored, data_range=2) + validation.MAX_PSNR)
            / 2,
            "plain_psnr": peak_signal_noise_ratio(truth, plain, data_range=2),
            "validation_ssim": (ssim[0] + 1) / 2,
            "plain_ssim": ssim[1],
        },
        rel=1e-4,
    )


def test_errors_against_noisy_pixels_are_losses(validated):
    plain, first, target, second = np.reshape([[0, 0, 0], [3, 2, 9], [1, 3, np.nan], [4, 5, 9]], (4, 1, 1, 3))
    example = RestoredPatch(plain[0], plain, first, target, second)
    metrics, _ = validated([example], measured=False)
    assert metrics == {"validation_crps": 1, "validation_loss": (4 + 1) / 2, "plain_loss": (1 + 9) / 2}
    assert example.error_of_mean == (2 * 3 - 1 * 2) / 2


@pytest.mark.parametrize(
    ("entry", "score", "words"),
    [
        ({"validation_loss": 0.04, "plain_loss": 0.05}, 20, "validation error 0.04000 against noisy pixels"),
        ({"validation_psnr": 25}, 25, "validation PSNR 25.00 dB (input 21.00), SSIM 0.800 (input 0.700)"),
        (
            {"validation_psnr": 25, "validation_crps": 0.02, "loss": 3},
            40,
            "loss 3, CRPS of samples 0.0200, val",
        ),
    ],
)
def test_validation_is_scored_in_decibels_and_described(entry, score, words):
    entry = {"plain_psnr": 21, "validation_ssim": 0.8, "plain_ssim": 0.7} | entry
    assert validation_score(entry) == pytest.approx(score)
    assert describe_validation(entry).startswith(words)


def tiles(picture):
    """Return the images of a picture that each have one pixel, after checking their white frames."""
    framed = picture.copy()
    framed[2::5, 2::5] = 255
    assert picture.dtype == np.uint8 and (framed == 255).all()
    return picture[2::5, 2::5].tolist()


def test_preview_shows_the_middle_slices_of_the_first_examples(validated):
    def stack(middle):
        return np.array([9, 9, middle, 9, 9])[:, None, None]

    example = RestoredPatch(np.array([[0.2]]), stack(-3), stack(0.6), stack(1), stack(0))
    _, picture = validated([example] * 20, measured=False)
    assert tiles(picture) == [[153, 0, 204, 255]] * validation.PREVIEW_ROWS


def test_picture_of_a_batch_shows_its_slices_and_the_middle_of_each_target():
    batch = Batch.of_images(torch.tensor([-0.6, 3]).expand(7, 2)[..., None, None])
    target = torch.tensor([[-0.2, 0.2, 0.6, torch.nan, torch.nan]] * 6 + [[-0.2, 0.2, 0.6, 1, 1]])
    assert tiles(validation.batch_picture(batch, target.flip(0)[..., None, None])) == [
        [51, 255, 204],
        *[[51, 255, 153]] * 6,
    ]


def test_stretched_patch_is_scaled_back_after_its_restoration(tiny_pairs):
    patches = open_patches(tiny_pairs)
    patches.condition = np.resize([1.0, 5], patches.condition.shape)  # so that one unit of the network is 2
    process = SimpleNamespace(sample=lambda network, batch, *_: batch.condition + 3)
    example = next(validation.restored_patches(NETWORK, process, patches, Augmentation(), stretch=True))
    np.testing.assert_allclose(example.restored - example.plain, 6)
