"""Translate between the denoising step of a restoration and the keys of its `Sampler` settings.

A configuration may describe the step with these keys, and the hash of every result covers it in this form, so
the translation must never change. The keys are:

* neighbours: whether slices are denoised together with their neighbours.
* strength: from 0, which keeps the slices as they were measured, to 1.
* denoise_first: which slices are denoised before the gaps between them are filled. False means none. True
  means all, if there is a `Denoise` step. In any other case, only the noisy ones are denoised.

A *chain* is the list of steps. ``sampler.but(...)`` returns a copy with some keys changed.
"""

from emdiffuse.config import Sampler
from emdiffuse.decision.steps import Denoise, DenoiseForNetwork, DenoisingStep, StepChain


def with_denoising_keys(chain: StepChain, sampler: Sampler) -> Sampler:
    """Return the sampler with its keys set to describe the denoising step of a chain."""
    denoise = chain.step(Denoise)
    if denoise is None:
        return _keys_without_denoising(chain, sampler)
    if denoise.slices == "none":
        return sampler.but(strength=0.0)
    if denoise.neighbours:
        sampler = sampler.but(neighbours=True)
    if chain.fills_gaps and denoise.slices == "all":
        return sampler.but(denoise_first=True)
    if sampler.denoise_first:  # the key does not apply, as no gaps are filled afterwards
        return sampler.but(denoise_first=None)
    return sampler


def _keys_without_denoising(chain: StepChain, sampler: Sampler) -> Sampler:
    """Return the sampler with its keys set for a chain that has no `Denoise` step."""
    if sampler.neighbours and not chain.step(DenoiseForNetwork):
        sampler = sampler.but(neighbours=None)
    if not chain.fills_gaps:
        return sampler
    if sampler.strength == 0:  # this also forbids the gap filler to smooth thick slices
        return sampler.but(denoise_first=False)
    return sampler.but(denoise_first=sampler.denoise_first is not False, strength=1.0)


def denoising_from_keys(sampler: Sampler, fills_gaps: bool, has_denoiser: bool) -> DenoisingStep:
    """Return the denoising step that the keys of a sampler describe."""
    neighbours = bool(sampler.neighbours)
    if not fills_gaps:
        return DenoisingStep("all" if sampler.strength else "none", neighbours, shown_in_result=True)
    if sampler.denoise_first is False:
        return DenoisingStep("none", neighbours, shown_in_result=has_denoiser)
    is_forced = has_denoiser and sampler.denoise_first
    return DenoisingStep("all" if is_forced else "noisy", neighbours, shown_in_result=has_denoiser)
