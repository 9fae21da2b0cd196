"""Turn the decision for each dataset into the entries of a configuration."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path

from emdiffuse.acquisition.counts import has_few_counts
from emdiffuse.config import LARGEST_FACTOR, Restoration
from emdiffuse.config.shipped import model_folder, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.decision.decision import decide
from emdiffuse.decision.steps import Decision, Denoise
from emdiffuse.decision.survey import survey
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.project.creation.proposal import GivenModel, Proposal
from emdiffuse.project.creation.survey import RawData
from emdiffuse.readers import open_source
from emdiffuse.stores.survey import Survey


@dataclass(frozen=True)
class Entry:
    """A dataset and its restoration, with the `lines` that describe the steps."""

    data: RawData
    restoration: Restoration
    lines: list[str]


def entry_for(data: RawData, proposal: Proposal, denoiser: GivenModel | None) -> Entry:
    """Decide what is done with a dataset. The model that the proposal lacks is "gaps" or "denoiser"."""
    request, measured = _request(data, proposal, denoiser), Survey()
    source = open_source(data.typed_path, images=data.kind == "images")
    if data.kind == "volume":
        measured = survey(source, data.ratio)
    decision = decide(request, measured)
    own, for_gaps = proposal.model_name, TASKS[proposal.model.task].volumetric
    first = "denoiser" if for_gaps or (denoiser and decision.step(Denoise)) else own
    names = {"model": first}
    if decision.fills_gaps:
        names = {"model": own if for_gaps else "gaps"} | ({"denoiser": first} if decision.denoiser else {})
    if decision.images:
        data = replace(data, kind="images", alignment=None, thickness=None)
    data = replace(data, float32=has_few_counts(source))
    return Entry(data, decision.restoration(data.name).model_copy(update=names), _lines(decision, proposal))


def _request(data: RawData, proposal: Proposal, denoiser: GivenModel | None) -> Enhancement:
    """Return what `enhance` would be asked; a model to be trained counts as the shipped one."""
    model = proposal.model
    start, request = model_folder(shipped_model_for(model.task)), Enhancement(Path(), model_named=False)
    if isinstance(model, GivenModel):
        request = Enhancement(model.folder or start, model_named=bool(model.folder))
    elif model.task != "emdiffuse-n" or model.noisy or data.ratio > LARGEST_FACTOR:
        request = Enhancement(start)
    else:
        request = replace(request, denoiser=start)
    align = data.alignment and (data.alignment == "elastic" or data.alignment)
    keys = {"instrument": data.instrument, "thickness": data.thickness, "align": align}
    return with_settings(request, keys | {"denoiser": denoiser and denoiser.folder})


def _lines(decision: Decision[Enhancement], proposal: Proposal) -> list[str]:
    lines = ["".join(filter(str.isprintable, line)) for line in decision.lines]
    if isinstance(proposal.model, GivenModel):
        return lines
    start = shipped_model_for(proposal.model.task)
    return [re.sub(rf"with {start}(?!@)", "with the trained model", line) for line in lines]
