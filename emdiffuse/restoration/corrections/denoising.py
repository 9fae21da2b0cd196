"""Denoisers as parts of a restoration: with neighbouring slices, and ahead of a network that fills gaps.

A *gap* is the space between two measured slices. A *native* model has emdiffuse's own architecture.

Images are (y, x) in units of [-1, 1], with sides that are multiples of the network's stride. A tile's result
depends only on its own pixels and its `TypicalCell`, so it is the same however the work is divided.

The result of every denoiser, and of super-resolution, is bounded by `dense_tissue.erased_tissue`.
"""

from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import report_evaluation
from emdiffuse.models.inference import (
    RestorationModel,
    SampleNoiseSource,
    load_cached_model,
    uncertainty_of_blend,
)
from emdiffuse.models.neighbours.bands import FloatArray, as_tensor
from emdiffuse.models.neighbours.fusion import FusedSlice, fuse_by_refiner
from emdiffuse.models.neighbours.networks import estimate_error
from emdiffuse.models.neighbours.student import fuse_by_student
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.restoration.corrections.dense_tissue import TypicalCell, erased_tissue
from emdiffuse.restoration.corrections.particles import ground_weight, hide_particles
from emdiffuse.restoration.inputs.noise import tile_noise
from emdiffuse.restoration.plans.plan import Plan


class NoisyStack(NamedTuple):
    """The input of a denoiser.

    * slices: the slice to denoise, followed by its neighbours, (n, y, x).
    * spectra: their spectra, if they are already computed.
    * typical: what the denoiser typically removes from the first slice; None if that is shown whole.
    """

    slices: Tensor
    spectra: Tensor | None
    typical: TypicalCell | None


def denoise(model: RestorationModel, image: Tensor) -> Tensor:
    """Return the posterior mean of an image by a native model, on the model's working device."""
    return _restore_image(model, image, Sampler(steps=1), _no_noise)[0]


def posterior_mean(model: RestorationModel, image: FloatArray) -> FloatArray:
    """Apply `denoise` to an array."""
    return denoise(model, as_tensor(image)).cpu().numpy()


def scan_and_result(model: RestorationModel, stack: Tensor, sampler: Sampler) -> tuple[Tensor, Tensor]:
    """Return the slice that a model restores from a stack (n, y, x), and its result without the bound.

    That is the mean of a native network, and one sample of a published one.
    """
    description = model.description
    if description.native and not description.context:
        return stack[0], fuse_tensors(model, stack).denoised
    sampler = Sampler(steps=1) if description.native else sampler.but(samples=1)
    white_noise = tile_noise(sampler.seed, [(0, 0, 0)], (1, stack.shape[1], stack.shape[2]), model.device)
    results, _ = model.restore(Batch.of_images(stack[None]), sampler, white_noise)
    return stack[description.context], results[0, 0]


def restore_bounded(
    model: RestorationModel,
    batch: Batch,
    white_noise: SampleNoiseSource,
    sampler: Sampler,
    typicals: Iterable[TypicalCell | None],
) -> tuple[Tensor, Tensor]:
    """Restore a batch of images as `RestorationModel.restore` does, but with their dense tissue put back.

    `typicals` say what the model typically removes around each image.
    """
    description = model.description
    scans = batch.condition[:, description.context, None]
    is_tight = description.keeps_texture and description.scale > 1

    def bounded(results: Tensor) -> Tensor:
        triples = zip(scans[:, 0], results[:, 0], typicals, strict=True)
        tissue = [erased_tissue(*triple, description.scale, is_tight) for triple in triples]
        return results + torch.stack(tissue)[:, None]

    if description.gives_mean(sampler) and (sampler.draws or sampler.uncertainty):
        # The samples and the uncertainty are derived from the mean, so that gets the tissue first.
        means, _ = model.restore(batch, Sampler(steps=1), _no_noise)
        return model.restore(batch, sampler, white_noise, bounded(means))
    results, deviation = model.restore(batch, sampler, white_noise)
    return bounded(results), deviation


def fuse_array(model: RestorationModel, stack: FloatArray) -> FusedSlice[FloatArray]:
    """Apply `fuse_tensors` to an array, with the rules of a restoration for dense tissue and particles."""
    slices = as_tensor(stack, model.working_device)
    denoised, average, fraction = _fuse_bounded(model, slices)
    hidden, particles = hide_particles(np.asarray(stack, np.float32), slices.device)
    if particles:
        weight = ground_weight(particles, [(slices[0], hidden[0])])
        denoised = torch.lerp(denoised, _fuse_bounded(model, hidden).denoised, weight)
    return FusedSlice(denoised.cpu().numpy(), average.cpu().numpy(), fraction)


def _fuse_bounded(model: RestorationModel, stack: Tensor) -> FusedSlice[Tensor]:
    fused = fuse_tensors(model, stack)
    return fused._replace(denoised=fused.denoised + _erased_from_stack(stack, fused.denoised, None))


@torch.inference_mode()
def fuse_tensors(model: RestorationModel, stack: Tensor, spectra: Tensor | None = None) -> FusedSlice[Tensor]:
    """Denoise the first slice of a stack (n, y, x) with the help of the others.

    A Wiener filter averages the slices. The model's description says which of two auxiliary networks, the
    "student" or the "refiner", improves the result; see `models.neighbours.student` and `fusion`.
    """
    stack = stack.to(model.working_device)
    denoise_image = partial(denoise, model)
    with torch.autocast(stack.device.type, enabled=False):  # the filter always needs float32
        if len(stack) == 1:
            return FusedSlice(denoise_image(stack[0]), stack[0], 0.0)
        if model.description.student:
            student = partial(_run_student, model)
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
    denoised, average, _ = fuse_tensors(model, stack, noisy.spectra)
    restored = denoised + _erased_from_stack(stack, denoised, noisy.typical)

    # Add sampled detail and estimate the uncertainty, if the sampler asks for them.
    deviation = torch.zeros_like(restored)
    if model.description.draws_residuals:
        restored, deviation = _restore_image(model, average, sampler, white_noise, restored)
    elif sampler.draws:
        sample, deviation = _restore_image(model, average, sampler, white_noise)
        if sampler.texture or sampler.sharpen:  # add the sample's difference from its own posterior mean
            restored = restored + sample - denoise(model, average)
    return restored, deviation


def denoise_partially(
    model: RestorationModel, noisy: NoisyStack, weight: Tensor, uncertainty: bool
) -> tuple[Tensor, Tensor, Tensor]:
    """Return the first slice of a stack partially denoised, its standard deviation, and its erased tissue.

    The caller adds that tissue, before or after the gaps are filled.

    * weight: the weight of the denoised slice at each pixel (y, x), from 0 to 1.
    * uncertainty: whether to estimate the standard deviation. It is 0 without this, or if the denoiser has no
      variance head.
    """
    stack = noisy.slices
    denoised, average, _ = fuse_tensors(model, stack, spectra=noisy.spectra)
    tissue = _erased_from_stack(stack, denoised, noisy.typical)
    image = torch.lerp(stack[0], denoised, weight)
    deviation = image.new_zeros(()).expand_as(image)
    if uncertainty and model.uncertainty:
        mean = denoised + tissue
        _, deviation = _restore_image(model, average, Sampler(steps=1, uncertainty=True), _no_noise, mean)
        deviation = uncertainty_of_blend(deviation, stack[0] - mean, weight, predicted=True)
    return image, deviation, weight * tissue


def load_denoiser(plan: Plan, reference_model: RestorationModel) -> RestorationModel:
    """Return the denoiser of a plan, on the device and in the precision of another model."""
    identity = plan.denoiser_provenance.hash if plan.denoiser_provenance else ""
    return load_cached_model(
        model_folder(str(plan.denoiser)), str(reference_model.device), reference_model.precision, identity
    )


def _erased_from_stack(stack: Tensor, denoised: Tensor, typical: TypicalCell | None) -> Tensor:
    return erased_tissue(stack[0], denoised, typical, has_neighbours=len(stack) > 1)


def _run_student(model: RestorationModel, images: Tensor) -> Tensor:
    error = estimate_error(model, "student", images).float()
    report_evaluation()
    return error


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
