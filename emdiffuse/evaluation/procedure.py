"""Describe how a dataset was restored, for the methods section of a paper; the report and `enhance` do so."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

from emdiffuse.compat.model_versions import version_used
from emdiffuse.config import MINIMUM_FACTOR, Sampler
from emdiffuse.config.shipped import SHIPPED_FOLDER, model_folder, name_of
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.models.description import model_link, weights_hash
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.restoration.planning.planner import BLENDED, CUBIC, has_wide_gaps
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.facts import RestoredFacts, VolumeFacts
from emdiffuse.stores.provenance import Link
from emdiffuse.stores.volume import open_volume

CITATION = "an independent implementation of EMDiffuse (Lu et al. 2024, doi 10.1038/s41467-024-49125-z)"


def introduction(version: str) -> str:
    """Return the first sentence of the paragraph."""
    return f"Images were restored with emdiffuse {version}, {CITATION}."


def methods_paragraph(plan: Plan) -> str:
    """Return the paragraph on a single restoration."""
    facts, name = plan.facts, name_of(plan.model)
    is_shipped = plan.model.is_relative_to(SHIPPED_FOLDER)
    model = shipped_model(name, facts) if is_shipped else cited(f"the model {facts.model}", facts.weights)
    steps = procedure(model, facts, open_volume(plan.input).facts, plan.grid.z)
    return f"{introduction(str(facts.version))} The dataset {facts.dataset} was {steps}"


def procedure(
    model: str,
    facts: RestoredFacts,
    source: VolumeFacts,
    grid: SliceGrid | ImageStack,
    trained: Mapping[str, str] = {},
) -> str:
    """Describe the steps that ran, in words that continue "The dataset was"; all models are `cited`."""
    steps = [_last_step(model, facts, grid), *_preparation(source), *_denoising(facts, grid, trained)]
    return " ".join([*steps, *_options(facts, grid)])


def cited(model: str, weights: str | None) -> str:
    """Add the checksum of its weights to the words for a model."""
    return f"{model}, whose weights have the SHA-256 checksum {weights[:12]}" if weights else model


def shipped_model(name: str, facts: RestoredFacts) -> str:
    """Cite the version of a shipped model that made a result, and its shipped file rather than a copy."""
    if name == "linear":
        return "the baseline model linear"
    chain = [link for _, link in facts.made.chain()] if facts.made else []
    used = next((link.inputs[1] for link in chain if link.stage == "restore"), None)

    def identity(link: Link) -> object:  # without the checksum, because an import saves the weights anew
        return link.settings | {"weights": None}, [origin.hash for origin in link.inputs]

    version = (
        used and version_used(name, lambda folder: identity(model_link(folder)) == identity(used))
    ) or name
    return cited(f"the pretrained model {version}", weights_hash(model_folder(version)))


def _last_step(model: str, facts: RestoredFacts, grid: SliceGrid | ImageStack) -> str:
    if facts.sampler and not facts.sampler.strength and facts.task == "emdiffuse-n":
        return "processed without denoising."
    if isinstance(grid, ImageStack):
        action = f"enlarged {facts.zoom or 2}-fold" if facts.task == "emdiffuse-r" else "denoised"
    else:
        action = f"upsampled {float(grid.factor):g}-fold along z" if grid.factor > 1 else "completed along z"
    if facts.estimator == BLENDED:
        narrow = "In gaps of less than two pixels, its result was averaged with cubic interpolation."
        return f"{action} with {model}. {narrow}"
    if facts.estimator == CUBIC:
        if not has_wide_gaps(grid):
            return f"{action} by cubic interpolation."
        if any(grid.generated(gap) and grid.width(gap) < MINIMUM_FACTOR for gap in range(grid.gaps)):
            action += " by cubic interpolation, and across gaps of two or more pixels"
        return f"{action} with {model}."
    # the stored wording is part of a plan, and must stay as it is
    estimator = str(facts.estimator).replace("a network of its own", "a separate regression network")
    return f"{action} with {model}. The result is the {estimator}."


def _preparation(facts: VolumeFacts) -> list[str]:
    """Describe how the input was combined, corrected and aligned."""
    chain = [link for _, link in facts.made.chain()] if facts.made else []
    reading: Any = next((link.settings["reading"] for link in chain if "reading" in link.settings), {})
    moved, corrected = facts.slices_moved or {}, Counter(facts.corrected)
    count = f"{moved['slices']} of them" if "slices" in moved else "them"
    extent = f", which moved {count} by up to {moved['largest']:.1f} pixels" if moved else ""
    sentences = (
        (reading.get("frames"), "Repeated scans of the field were first aligned and averaged."),
        (reading.get("channel") == "all", "The signals of the detectors were first combined."),
        (
            corrected["inverted"],
            f"The inverted contrast of {plural(corrected['inverted'], 'slice')} was corrected.",
        ),
        (
            corrected["repaired"] or corrected["marked"],
            "Damaged regions were filled in from adjacent slices.",
        ),
        (
            facts.missing,
            f"Missing or unusable slices were left out and estimated ({len(facts.missing)} in all).",
        ),
        (facts.destriped, "Stripes were removed."),
        (facts.evened, "The brightness of the slices was equalised."),
        (facts.slices_aligned, f"The slices were first aligned to each other{extent}."),
    )
    return [sentence for used, sentence in sentences if used]


def _denoising(
    facts: RestoredFacts, grid: SliceGrid | ImageStack, trained: Mapping[str, str]
) -> Iterator[str]:
    """Describe the step before gaps were filled."""
    if facts.real_slices:
        yield f"The measured slices were first denoised with the model {facts.real_slices.model}."
    if not (step := facts.denoising):
        return
    neighbours = "using adjacent slices and" if facts.sampler and facts.sampler.neighbours else "with"
    model = trained.get(step.model) or cited(f"the model {step.model}", step.weights)
    yield f"Beforehand, {step.slices} of the {grid.slices} slices were denoised {neighbours} {model}."
    if grid.thick:
        return
    sentence = f"Denoised slices replaced {step.replaced or 'none'} of the measured ones in the result"
    if step.in_part:
        sentence += f", {step.in_part} of them only in part, because they had little noise"
    yield f"{sentence}."


def _options(facts: RestoredFacts, grid: SliceGrid | ImageStack) -> list[str]:
    """Describe the settings that change what becomes of the measured data."""
    sampler = facts.sampler or Sampler()
    evened = sampler.even and grid.real(0) is not None
    replaced = facts.denoising and facts.denoising.replaced == grid.slices
    interpolated = facts.estimator in (CUBIC, BLENDED)
    gradual = sampler.consistent is None and grid.thick and not (interpolated or replaced)
    blended = 0 < sampler.strength < 1 and (facts.denoising or isinstance(grid, ImageStack))
    sentences = (
        (sampler.consistent, "The result was constrained to average to the measured thick slices."),
        (gradual, "The measured thick slices were given less weight the noisier they were."),
        (facts.shown_inverted, "The contrast was inverted for the network, and inverted back afterwards."),
        (evened, "Measured slices were replaced by interpolating the generated ones beside them."),
        (blended, f"The restored images were blended with the scan (strength {sampler.strength:g})."),
    )
    return [sentence for used, sentence in sentences if used]
