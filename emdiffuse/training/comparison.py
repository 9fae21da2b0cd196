"""Compare a trained model with its starting model, on held-out data that each restores alone.

A *region* is a held-out part of an image or a volume. A *trial* is an input that is made from a region,
together with the *truth* against which its restoration is scored. A *gain* is a ratio of mean squared errors,
in dB.

Conventions
-----------
* Both models restore the regions of `patches.held_out` with the code of the stage `restore`, and thus with
  its scaling, its corrections and its rounding.
* An isotropic region is first subsampled along z, with a slice spacing (*factor*) and a thickness that the
  model is trained for. The slices get the imaging faults (*disturbances*) that the model's configuration
  states, or typical ones for `disturbances: true`.
* An anisotropic region has no truth between its slices, so every second slice is left out and predicted. That
  is the only test along z, and a strict one: the gaps are twice as wide, and the noise of the slices hides a
  part of any gain.
* *Lateral planes* are side views, (z, x) or (z, y), of a volume that a pretrained model has restored. A stack
  of them is subsampled like an isotropic region. The result is averaged along z as the microscope did, and is
  scored against the measured slices: the planes themselves would reward a model for imitating the pretrained
  one. The difference between planes and slices is treated as noise. A gain on lateral planes need not hold
  along z, so these regions are also tested by leaving out measured slices.
* If a model enlarges images less than the truth requires, cubic interpolation does the rest.
* Errors are averaged in blocks, whose paired differences give the uncertainty of a gain.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from math import ceil, sqrt
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter, zoom

from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.config import Model, Restoration, Sampler, Tiling
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.metrics.left_out import error_block_means, leave_out_grids
from emdiffuse.imaging.noise import EPSILON, haar_noise
from emdiffuse.imaging.shared_noise import noise_variance
from emdiffuse.imaging.slabs import slab_depth
from emdiffuse.imaging.tuning import best_sigmas
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.held_out import HeldOutRegion, write_region_image
from emdiffuse.restoration.planning.planner import chain_from_settings, draft_plan, with_noise_verdicts
from emdiffuse.restoration.plans.grids import slice_grid
from emdiffuse.restoration.running.in_memory import restore_box
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.training.choice import BlockErrors, Improvement
from emdiffuse.training.recipes import TYPICAL_DISTURBANCES
from emdiffuse.training.validation import crps

MAX_NOISE_FRACTION = 0.9
"""Largest fraction of an error against noisy pixels that is attributed to their (uncertain) noise level."""
MAX_NOISE_TRIALS = 4
"""Number of trials in which the noise that two denoisers keep is compared."""


class BlockScores(NamedTuple):
    """A model's squared errors in blocks, and the part of them that is the noise of the truth."""

    errors: BlockErrors
    noise: BlockErrors | float = 0.0

    def gain_over(self, other: BlockScores) -> Improvement:
        """Return the gain over another model, as it would be against a truth without noise."""
        noise = np.minimum(self.noise, other.noise)
        return Improvement.of(self.errors - noise, other.errors - noise)


@dataclass(frozen=True)
class HeldOutTrial:
    """An input volume to restore, and the truth against which the result is scored.

    * truth: (n, y, x); each image corresponds to a weighted sum of restored slices.
    * weights: (n, z), the weights of these sums.
    * row_weights: (y, y); in lateral planes, the rows are averaged too.
    * denoised: in lateral planes, a denoised version of the truth.
    * noise: noise variance of a truth that consists of measured slices.
    * is_pair: whether that noise was measured between two scans, and so can be discounted.
    """

    input: Volume
    truth: NDArray[Any]
    weights: NDArray[np.float64]
    row_weights: NDArray[np.float64] | None = None
    denoised: NDArray[np.float64] | None = None
    noise: float = 0.0
    is_pair: bool = False

    def restore(self, model: RestorationModel, sampler: Sampler) -> NDArray[np.float64]:
        """Restore the input with a model, and return the result in the shape of the truth."""
        return self.outputs(model, sampler)[0]

    def outputs(self, model: RestorationModel, sampler: Sampler) -> list[NDArray[np.float64]]:
        """Return the result of a model and any uncertainty, in the shape of the truth."""
        volume = self.input
        settings = Restoration(dataset="held_out", model="m", sampler=sampler, tiling=Tiling(fit=True))
        chain = chain_from_settings(volume, model.directory, settings)
        plan = with_noise_verdicts(draft_plan(volume, chain, settings), volume)
        box = tuple(slice(0, length) for length in plan.shape)
        return [self._in_shape_of_truth(output) for output in restore_box(plan, volume, model, box)]

    def enlarged(self, images: NDArray[Any]) -> NDArray[Any]:
        """Enlarge images (n, y, x) to the truth's size by a cubic spline, sharper than convolution."""
        factor = self.truth.shape[2] / images.shape[2]
        if factor == 1:
            return images
        return np.asarray(zoom(images, (1, factor, factor), np.float32, mode="reflect", grid_mode=True))

    def _in_shape_of_truth(self, output: NDArray[Any]) -> NDArray[np.float64]:
        restored = self.enlarged(output[: self.weights.shape[1]])
        estimate = np.tensordot(self.weights, restored, axes=1)
        return estimate if self.row_weights is None else self.row_weights @ estimate

    def voxel_errors(self, estimate: NDArray[np.float64]) -> BlockErrors:
        """Return the errors of an estimate, rescaled to single voxels and a truth without noise.

        Errors are correlated along z, so the average over a thick slice has about half of their variance.
        """
        errors = estimate - self.truth
        weights = self.weights if self.row_weights is None else self.row_weights
        noise_fraction = min(self.noise / np.nanmean(errors**2), MAX_NOISE_FRACTION) if self.noise else 0.0
        # This factor is 1 for thin slices, with a single weight of 1, and approaches 2 for thick ones.
        variance_factor = 2 - np.square(weights).sum(axis=1).mean()
        return np.asarray(errors * sqrt((1 - noise_fraction) * variance_factor))

    def block_errors(self, errors: NDArray[np.float64], power: int = 2) -> BlockErrors:
        """Raise errors (n, y, x) to a `power`, and return their mean in each block that has a truth.

        The errors are first divided by the intensity range of the input.
        """
        means = error_block_means((errors / self.input.intensity.span) ** power)
        return means[np.isfinite(means)]


def region_trials(regions: Sequence[HeldOutRegion], model: Model, folder: Path) -> Iterator[HeldOutTrial]:
    """Yield a trial for each region that is deep enough; subsampled volumes are written into a folder."""
    for number, region in enumerate(regions):
        volume = region.truth
        path = folder / f"{number}.ome.zarr"
        depth = volume.array.shape[0]
        if region.input is not None:  # a pair of images
            yield HeldOutTrial(
                _with_unknown_pixel_size(region.input, factor=1), volume.array[:, :, :], np.ones((1, 1))
            )
        elif model.task == "vemdiffuse-a" and not model.patches.restored_planes:
            if depth > 2:
                yield _left_out_trial(volume, path)
        elif model.patches.restored_planes and region.slices is None:
            continue  # cut by an earlier version
        elif factors := [factor for factor in model.factors if 3 * factor < depth]:
            # Successive regions cycle backwards through the factors at which four slices fit.
            factor = factors[-1 - number % len(factors)]
            trial = _subsampled_trial(volume, path, model, factor, number)
            yield _with_measured_truth(trial, region.slices) if region.slices else trial


def with_target_noise(trial: HeldOutTrial) -> HeldOutTrial:
    """Return the trial of a pair whose target is a noisy scan, with the variance of that noise."""
    return replace(trial, noise=noise_variance(trial.input.array[:, :, :][0], trial.truth[0]), is_pair=True)


def kept_share(trained: RestorationModel, start: RestorationModel, trials: Sequence[HeldOutTrial]) -> float:
    """Return how much more of the finest variation of its input one denoiser keeps than another."""
    shares = []
    for trial in trials[:MAX_NOISE_TRIALS]:
        change = trial.restore(trained, Sampler()) - trial.restore(start, Sampler())
        scan = trial.input.array[:, :, :].astype(float)
        fine_change, fine_scan = (image - gaussian_filter(image, 1, axes=(1, 2)) for image in (change, scan))
        shares.append(np.mean(fine_change * fine_scan) / max(np.mean(fine_scan**2), EPSILON))
    return float(np.median(shares))


def without_input_share(trial: HeldOutTrial, share: float) -> HeldOutTrial:
    """Return the trial of a pair whose target is assumed to hold a `share` of the input, without that."""
    return replace(trial, truth=(trial.truth - share * trial.input.array[:, :, :]) / (1 - share))


def trials_along_z(regions: Sequence[HeldOutRegion], folder: Path) -> Iterator[HeldOutTrial]:
    """Yield a trial with left-out slices for each region of lateral planes that has enough intact ones."""
    for number, region in enumerate(regions):
        if region.slices is None:
            continue
        slices = region.slices.array[:, :, :].swapaxes(0, 1)  # z is stored as the second axis
        if len(slices) < 3 or np.isnan(slices).any():
            continue
        pixel, spacing, _ = region.slices.voxel_size
        metadata = region.slices.facts
        path = folder / f"slices_{number}.ome.zarr"
        voxel_size = (spacing, pixel, pixel)
        write_region_image(
            path, slices, voxel_size, intensity=metadata.intensity, thickness=metadata.thickness
        )
        yield _left_out_trial(open_volume(path), folder / f"left_out_{number}.ome.zarr")


def restoration_scores(model: RestorationModel, trials: Sequence[HeldOutTrial]) -> BlockScores:
    """Return the scores of a model's default restoration, in units of the range."""
    errors = []
    noise = []
    for trial in trials:
        estimate = trial.restore(model, Sampler())
        errors.append(trial.block_errors(estimate - trial.truth))
        truth = trial.truth if trial.denoised is None else trial.denoised
        # The share of the noise is what the error loses when it is measured against the denoised truth.
        noise.append(errors[-1] - trial.block_errors(estimate - truth))
        if trial.is_pair:
            known = trial.noise / trial.input.intensity.span**2
            noise[-1] = np.minimum(known, MAX_NOISE_FRACTION * errors[-1])
    return BlockScores(np.concatenate(errors), np.concatenate(noise))


def interpolation_scores(trials: Sequence[HeldOutTrial]) -> BlockScores:
    """Return the scores of cubic interpolation with the smoothing that suits the trials best."""

    def errors(sigma: float) -> BlockErrors:
        blocks = []
        for trial in trials:
            smooth = gaussian_filter(trial.input.array[:, :, :], sigma, output=float, axes=(1, 2))
            blocks.append(trial.block_errors(trial.enlarged(smooth) - trial.truth))
        return np.concatenate(blocks)

    return BlockScores(errors(*best_sigmas(lambda sigma: errors(sigma).mean())))


def sample_errors(model: RestorationModel, trials: Sequence[HeldOutTrial]) -> BlockErrors:
    """Return the squared continuous ranked probability score of a model's samples in each block.

    The samples are given the noise of the truth, which would otherwise reward too much spread.
    """
    trial = trials[0]  # only one, as samples take 16 times as long as the mean
    samples = [trial.restore(model, Sampler(texture=1, seed=seed)) for seed in (0, 1)]
    first, second = np.random.default_rng(0).normal(samples, sqrt(trial.noise))
    return np.square(trial.block_errors(crps(first, second, trial.truth), power=1))


def _subsampled_trial(volume: Volume, path: Path, model: Model, factor: int, number: int) -> HeldOutTrial:
    """Subsample an isotropic volume into slices with `keep_every`, and return the trial that restores it."""
    thickness = model.thicknesses[-1 - number % 2]  # regions alternate between the thickest and the thinnest
    configured = model.augmentation.disturbances
    typical = TYPICAL_DISTURBANCES if configured and slab_depth(factor, thickness) > 1 else None
    disturbances = configured if isinstance(configured, Disturbances) else typical
    keep_every(volume.path, factor, path, "held_out", thickness, disturbances=disturbances)
    slices = _with_unknown_pixel_size(open_volume(path), factor)
    grid = slice_grid(slices)
    # Score only the generated slices between the first and the last real one. The ends would count far more
    # in a shallow region than they do in a volume.
    inner = range(ceil(grid.centre(0)), ceil(grid.centre(grid.slices - 1)))
    generated = [z for z in inner if grid.real(z) is None]
    return HeldOutTrial(slices, volume.array[:, :, :][generated], np.eye(grid.length)[generated])


def _left_out_trial(volume: Volume, path: Path) -> HeldOutTrial:
    """Return the trial of an anisotropic volume: its even slices, from which the odd ones are predicted."""
    keep_every(volume.path, 2, path, "held_out")
    kept = open_volume(path)
    grid, with_left_out = leave_out_grids(slice_grid(volume), kept.array.shape[0])
    kept = replace(kept, facts=kept.facts.but(thickness=float(grid.thickness)))
    left_out = range(1, with_left_out.slices, 2)
    weights = _slice_weights(with_left_out, left_out, grid.length)
    measured = volume.array[:, :, :][left_out]
    return HeldOutTrial(
        _with_unknown_pixel_size(kept, float(grid.factor)), measured, weights, noise=_noise_variance(measured)
    )


def _with_measured_truth(trial: HeldOutTrial, slices: Volume) -> HeldOutTrial:
    """Return a trial of lateral planes in which the truth of each row is the nearest measured slice."""
    # `slices` is (plane, z, x or y), so each of its rows belongs to one measured slice.
    _, slice_spacing, pixel_size = slices.voxel_size
    geometry = (slice_spacing / pixel_size, slices.facts.thickness)
    spacing, thickness = (Fraction(value).limit_denominator(1000) for value in geometry)
    grid = SliceGrid(slices.array.shape[1], spacing, thickness=thickness)
    nearest = [grid.nearest(z) for z in range(grid.length)]
    weights = _slice_weights(grid, nearest, grid.length)
    planes = slices.array[:, :, :]
    scored_planes = trial.weights.argmax(axis=1)  # each row of these weights selects one plane
    measured = planes[scored_planes][:, nearest]
    denoised = np.where(np.isnan(measured), np.nan, weights @ trial.truth)
    # Take the larger of two estimates of the noise. The difference from the restored planes also captures
    # coarse grain, but it is zero if the restoration left the measured slices unchanged.
    noise = max(_noise_variance(planes.swapaxes(0, 1)), float(np.nanmean((measured - denoised) ** 2)))
    return replace(trial, truth=measured, row_weights=weights, denoised=denoised, noise=noise)


def _noise_variance(slices: NDArray[Any]) -> float:
    return float(np.nanmedian(haar_noise(slices))) ** 2


def _slice_weights(grid: SliceGrid, slices: Sequence[int], length: int) -> NDArray[np.float64]:
    """Return the weights (slices, length) with which real slices average the restored ones."""
    weights = np.zeros((len(slices), length))
    for row, z in zip(weights, slices, strict=True):
        first, fractions = grid.integration_weights(z)
        row[first : first + len(fractions)] = fractions
    return weights


def _with_unknown_pixel_size(volume: Volume, factor: float) -> Volume:
    """Return a volume with this anisotropy factor and an unknown pixel size, so that no model warns of it."""
    return replace(volume, voxel_size=(factor * UNKNOWN_PIXEL_SIZE, UNKNOWN_PIXEL_SIZE, UNKNOWN_PIXEL_SIZE))
