"""Denoisers as parts of a restoration: with neighbouring slices, and ahead of a network that fills gaps.

A *gap* is the space between two measured slices. A *native* model has emdiffuse's own architecture.

Images are (y, x) in units of [-1, 1], with sides that are multiples of the network's stride. A tile's result
depends only on its own pixels and its `NoiseBound`, so it is the same however the work is divided.
"""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import torch
from torch import Tensor

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.models.inference import (
    RestorationModel,
    SampleNoiseSource,
    ensemble_mean,
    load_cached_model,
    uncertainty_at_strength,
)
from emdiffuse.models.neighbours.bands import FloatArray, as_tensor
from emdiffuse.models.neighbours.fusion import FusedSlice, fuse_by_refiner
from emdiffuse.models.neighbours.networks import estimate_error
from emdiffuse.models.neighbours.student import fuse_by_student
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.restoration.corrections.coarse_texture import keep_coarse_texture
from emdiffuse.restoration.corrections.texture import NoiseBound, keep_texture
from emdiffuse.restoration.planning.plan import Plan


class NoisyStack(NamedTuple):
    """The input of a denoiser.

    * slices: the slice to denoise, followed by its neighbours, (n, y, x).
    * spectra: their spectra, if they are already computed.
    * bound: the upper bound of the noise in the first slice, if there is one.
    """

    slices: Tensor
    spectra: Tensor | None
    bound: NoiseBound | None


def denoise(model: RestorationModel, image: Tensor, ensemble: int = 1) -> Tensor:
    """Return the posterior mean of an image by a native model, on the model's working device."""
    return _restore_image(model, image, _mean_sampler(ensemble), _no_noise)[0]


def posterior_mean(model: RestorationModel, image: FloatArray) -> FloatArray:
    """Apply `denoise` to an array."""
    return denoise(model, as_tensor(image)).cpu().numpy()


def means_with_texture(
    model: RestorationModel, batch: Batch, ensemble: int, bounds: Sequence[NoiseBound | None]
) -> Tensor:
    """Return the posterior means (N, 1, H, W) of a batch of images, with their dense texture put back.

    * ensemble: number of flipped and rotated copies that are averaged.
    * bounds: the upper bound of the noise in each image.
    """
    means, _ = model.restore(batch, _mean_sampler(ensemble), _no_noise)
    restore_texture = keep_texture if model.description.scale == 1 else keep_coarse_texture
    triples = zip(batch.condition[:, 0], means[:, 0], bounds, strict=False)
    images = [restore_texture(scan, mean, bound) for scan, mean, bound in triples]
    return torch.stack(images)[:, None]


def fuse_array(model: RestorationModel, stack: FloatArray) -> FusedSlice[FloatArray]:
    """Apply `fuse_tensors` to an array."""
    denoised, average, fraction = fuse_tensors(model, as_tensor(stack, model.working_device))
    return FusedSlice(denoised.cpu().numpy(), average.cpu().numpy(), fraction)


@torch.inference_mode()
def fuse_tensors(
    model: RestorationModel, stack: Tensor, ensemble: int = 1, spectra: Tensor | None = None
) -> FusedSlice[Tensor]:
    """Denoise the first slice of a stack (n, y, x) with the help of the others.

    A Wiener filter averages the slices. The model's description says which of two auxiliary networks, the
    "student" or the "refiner", improves the result; see `models.neighbours.student` and `fusion`.
    """
    stack = stack.to(model.working_device)
    denoise_image = partial(denoise, model, ensemble=ensemble)
    with torch.autocast(stack.device.type, enabled=False):  # the filter always needs float32
        if len(stack) == 1:
            return FusedSlice(denoise_image(stack[0]), stack[0], 0.0)
        if model.description.student:
            student = partial(ensemble_mean, partial(estimate_error, model, "student"), count=ensemble)
            return fuse_by_student(WienerFilter(stack, spectra=spectra), denoise_image, student)
        single_slice = denoise_image(stack[0])
        refiner = partial(estimate_error, model, "refiner")
        wiener = WienerFilter(stack, single_slice, spectra)
        return fuse_by_refiner(wiener, single_slice, denoise_image, refiner)


def restore_with_neighbours(
    model: RestorationModel, noisy: NoisyStack, sampler: Sampler, white_noise: SampleNoiseSource
) -> tuple[Tensor, Tensor]:
    """Return the first slice of a stack (n, y, x) restored with the others, and its standard deviation.

    The variance head and the sampler see the average of the slices, in which less noise is left.
    """
    stack = noisy.slices
    restored, average = _fuse_with_texture(model, noisy, sampler.ensemble)

    # Add sampled detail and estimate the uncertainty, if the sampler asks for them.
    deviation = torch.zeros_like(restored)
    full_strength = sampler.but(strength=1.0)
    if model.description.draws_residuals:
        restored, deviation = _restore_image(model, average, full_strength, white_noise, restored)
    elif sampler.draws:
        sample, deviation = _restore_image(model, average, full_strength, white_noise)
        if sampler.texture or sampler.sharpen:  # add the sample's difference from its own posterior mean
            restored = restored + sample - denoise(model, average, sampler.ensemble)

    # At less than full strength, put a part of what was removed back.
    strength = sampler.strength
    if strength == 1:
        return restored, deviation
    removed = stack[0] - restored
    weakened = restored + (1 - strength) * removed
    return weakened, uncertainty_at_strength(deviation, removed, strength, sampler.uncertainty)


def denoise_partially(
    model: RestorationModel, noisy: NoisyStack, weight: Tensor, uncertainty: bool
) -> list[Tensor]:
    """Return the first slice of a stack, partially denoised, and its standard deviation.

    * weight: the weight of the denoised slice at each pixel (y, x), from 0 to 1.
    * uncertainty: whether to estimate the standard deviation. It is 0 without this, or if the denoiser has no
      variance head.
    """
    stack = noisy.slices
    denoised, average = _fuse_with_texture(model, noisy)
    image = torch.lerp(stack[0], denoised, weight)
    if not (uncertainty and model.uncertainty):
        return [image, image.new_zeros(()).expand_as(image)]
    _, deviation = _restore_image(model, average, Sampler(steps=1, uncertainty=True), _no_noise, denoised)
    return [image, uncertainty_at_strength(deviation, stack[0] - denoised, weight, predicted=True)]


def load_denoiser(plan: Plan, reference_model: RestorationModel) -> RestorationModel:
    """Return the denoiser of a plan, on the device and in the precision of another model."""
    identity = plan.denoiser_provenance.hash if plan.denoiser_provenance else ""
    return load_cached_model(
        model_folder(str(plan.denoiser)), str(reference_model.device), reference_model.precision, identity
    )


def _fuse_with_texture(
    model: RestorationModel, noisy: NoisyStack, ensemble: int = 1
) -> tuple[Tensor, Tensor]:
    """Return the first slice of a stack, denoised and with its texture, and the average of the slices.

    A model that keeps no texture has no `bound`.
    """
    stack, spectra, bound = noisy
    denoised, average, _ = fuse_tensors(model, stack, ensemble, spectra)
    return keep_texture(stack[0], denoised, bound), average


def _mean_sampler(ensemble: int) -> Sampler:
    return Sampler.model_validate({"steps": 1, "ensemble": ensemble})


def _no_noise(sample: int, step: int) -> Tensor:
    """Stand in for the source of white noise where no sample is drawn."""
    return torch.empty(0)


def _restore_image(
    model: RestorationModel,
    image: Tensor,
    sampler: Sampler,
    white_noise: SampleNoiseSource,
    mean: Tensor | None = None,
) -> tuple[Tensor, Tensor]:
    """Return one restored image and its standard deviation."""
    batch = Batch.of_images(image[None, None])
    restored, deviation = model.restore(
        batch, sampler, white_noise, mean if mean is None else mean[None, None]
    )
    return restored[0, 0], deviation[0, 0]
