"""Describe how a dataset was restored, for the methods section of a paper; the report and `enhance` do so."""

from __future__ import annotations

from emdiffuse.compat.model_versions import version_used
from emdiffuse.config import Sampler
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.models.description import model_link
from emdiffuse.restoration.planning.planner import CUBIC
from emdiffuse.stores.facts import RestoredFacts, VolumeFacts
from emdiffuse.stores.provenance import Link

CITATION = "an independent implementation of EMDiffuse (Lu et al. 2024, doi 10.1038/s41467-024-49125-z)"


def introduction(version: str) -> str:
    """Return the first sentence of the paragraph."""
    return f"Images were restored with emdiffuse {version}, {CITATION}."


def procedure(task_name: str, model: str, facts: RestoredFacts) -> str:
    """Describe the task and the `model`, in words that continue "The dataset was"."""
    task = TASKS[task_name]
    if task.volumetric:
        action = f"upsampled {float(facts.factor or 1):g}-fold along z"
    elif task.scale > 1:
        action = f"enlarged {facts.zoom}-fold" if facts.zoom else "enlarged twofold"
    else:
        action = "denoised"
    checksum = f", whose weights have the SHA-256 checksum {facts.weights[:12]}" if facts.weights else ""
    # the stored wording is part of a plan, and must stay as it is
    estimator = str(facts.estimator).replace("a network of its own", "a separate regression network")
    return f"{action} with {model}{checksum}. The result is the {estimator}."


def shipped_model(name: str, facts: RestoredFacts) -> str:
    """Name a shipped model, with the number of the version that made a result."""
    if name == "linear":
        return "the baseline model linear"
    chain = [link for _, link in facts.made.chain()] if facts.made else []
    used = next((link.inputs[1] for link in chain if link.stage == "restore"), None)

    def identity(link: Link) -> object:  # without the checksum, because an import saves the weights anew
        return link.settings | {"weights": None}, [origin.hash for origin in link.inputs]

    version = used and version_used(name, lambda folder: identity(model_link(folder)) == identity(used))
    return f"the pretrained model {version or name}"


def preparation(facts: VolumeFacts) -> list[str]:
    """Describe which slices of the input were moved or left out."""
    sentences = []
    if facts.slices_aligned:
        moved = facts.slices_moved or {}
        count = f"{moved['slices']} of them" if "slices" in moved else "them"
        extent = f", which moved {count} by up to {moved['largest']:.1f} pixels" if moved else ""
        sentences.append(f"The slices were first aligned to each other{extent}.")
    if facts.missing:
        sentences.append(f"Missing or unusable slices were left out ({len(facts.missing)} in all).")
    return sentences


def options(
    sampler: Sampler,
    grid: SliceGrid | ImageStack,
    estimator: str | None,
    denoiser: str | None,
    real_slices: str | None = None,
) -> list[str]:
    """Describe the settings that change what becomes of the measured data."""
    evened = sampler.even and grid.real(0) is not None
    gradual = sampler.consistent is None and grid.thick and estimator != CUBIC
    sentences = (
        (real_slices, f"The measured slices were first denoised with the model {real_slices}."),
        (denoiser, f"The network was given slices denoised with {denoiser}."),
        (sampler.consistent, "The result was constrained to average to the measured thick slices."),
        (gradual, "The measured thick slices were given less weight the noisier they were."),
        (evened, "Measured slices were replaced by interpolating the generated ones beside them."),
        (sampler.strength < 1, f"The result was blended with the scan (strength {sampler.strength:g})."),
    )
    return [sentence for used, sentence in sentences if used]
