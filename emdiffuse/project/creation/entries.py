"""The entries under `restorations` in the configuration of a new project, and the steps that they will get.

An entry names a dataset, and optionally the `model` that restores it and a `denoiser` that is used with a
gap-filling model. *Gaps* are the missing slices between those of an anisotropic volume. *Shipped* models are
the pretrained ones that come with the package; "emdiffuse-n" is the task of denoising.
"""

import re
from dataclasses import dataclass, replace

from emdiffuse.acquisition.conversion.surveying import inspect_dataset
from emdiffuse.acquisition.image_pairs import SAMPLED_PAIRS
from emdiffuse.acquisition.pairs.pixels import PairImages
from emdiffuse.config import MAX_FILLED_FACTOR, Restoration
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.shipped import shipped_model_for
from emdiffuse.decision.decision import decide
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import Decision
from emdiffuse.imaging.fill import with_mean_for_nan
from emdiffuse.project.completion import Project, with_placeholders
from emdiffuse.project.creation.proposal import GivenModel, ModelProposal, ModelToTrain
from emdiffuse.project.creation.survey import RawData
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.training.recipes import noise_comparison

GIVEN_DENOISER_ENTRY = "denoiser"
"""The name under `models` of the model that ``--denoiser`` names."""


@dataclass(frozen=True)
class RestorationEntry:
    """The keys of a restoration in the configuration. The workflow decides whatever is None."""

    dataset: str
    name: str | None = None
    model: str | None = None
    denoiser: str | None = None


def restoration_entry(
    data: RawData, proposal: ModelProposal, denoiser: GivenModel | None
) -> RestorationEntry:
    """Return the restoration entry for a dataset, with the models that the user named or that are trained."""
    model = proposal.model
    entry = RestorationEntry(data.name, denoiser=GIVEN_DENOISER_ENTRY if denoiser else None)
    if isinstance(model, GivenModel):
        return replace(entry, model=proposal.model_name) if model.named else entry
    if model.factors and not data.anisotropic:  # a gap-filling model, but no gaps to fill
        return entry

    # Self-supervised and published models are used alone, without further steps.
    suits_chain = not (model.noisy or model.is_published)
    denoises_slices = model.task == "emdiffuse-n" and suits_chain and data.kind == "volume"
    name = model.name if proposal.suits_restored else shipped_model_for(model.task)
    for part in proposal.other_proposals:
        if data in part.restored:  # its gaps are filled by a model of their own
            own_denoiser = name if denoises_slices else None
            return replace(entry, model=part.model_name, denoiser=entry.denoiser or own_denoiser)
    if not denoises_slices or data.isotropic or data.ratio > MAX_FILLED_FACTOR:
        return replace(entry, model=name)
    # An anisotropic volume: the trained model denoises, and the workflow chooses a model to fill the gaps.
    return replace(entry, name="gaps", denoiser=entry.denoiser or name)


def with_suitable_denoiser(proposal: ModelProposal) -> ModelProposal:
    """Leave the restored data to the pretrained denoiser if some have another noise than the pairs.

    They would refuse the trained one, and so get no result. All get the same model, to stay comparable.
    """
    model = proposal.model
    assert isinstance(model, ModelToTrain)
    pairs = [data for data in proposal.training if data.kind == "pairs"]
    averages = [data for data in proposal.restored if data.opening.scans or data.opening.reading.frames]
    others = [data for data in proposal.restored if not (model.noisy and data in averages)]
    if model.task != "emdiffuse-n" or model.is_published or not pairs or not others:
        return proposal
    samples = (
        with_mean_for_nan(PairImages.read(pair, data.opening.pair_reading).moving)
        for data in pairs
        for pair in data.found.pairs[0].sample(SAMPLED_PAIRS)
    )
    has_other_noise = noise_comparison(samples)
    odd = next((data for data in others if has_other_noise(data.open_source().voxels)), None)
    if odd is None:
        return proposal
    logger.warning(
        "%s: its noise is unlike that of the pairs, so the pretrained denoiser restores your data; to try "
        "the trained one, name '%s' in `restorations`",
        odd.typed_path, model.name,
    )  # fmt: skip
    return replace(proposal, suits_restored=False, holds_out=True)


def as_training_data(data: RawData, proposal: ModelProposal) -> RawData:
    """Return a dataset with the keys that it needs if a model is trained or tested on it.

    The workflow does not choose the conversion settings of such data, since a change of a restoration could
    then cause retraining. So the alignment is chosen here, and written to the entry.
    """
    models = [part.model for part in proposal.parts if isinstance(part.model, ModelToTrain)]
    is_trained_on = any(data.name in model.datasets for model in models)
    is_used = is_trained_on or any(data in part.tests for part in proposal.parts)
    needs_method = is_used and data.kind == "volume" and not data.instrument
    return replace(data, alignment=IF_NEEDED) if needs_method else data


def surveyed_decision(project: Project, item: Restoration) -> Decision[Request]:
    """Return the decision that the workflow will make for a restoration; this reads a sample of pixels."""
    request = project.request_of(item)
    survey = inspect_dataset(request.dataset, with_survey=not request.dataset.images).survey
    return decide(with_placeholders(request, project.models), survey or InputSurvey())


def describe_steps(decision: Decision[Request], proposal: ModelProposal) -> list[str]:
    """Return the steps in words, naming the trained model instead of its shipped placeholder."""
    lines = ["".join(filter(str.isprintable, line)) for line in decision.lines]
    if isinstance(proposal.model, GivenModel) or not proposal.suits_restored:
        return lines
    start = shipped_model_for(proposal.model.task)
    return [re.sub(rf"with {start}(?!@)", "with the trained model", line) for line in lines]
