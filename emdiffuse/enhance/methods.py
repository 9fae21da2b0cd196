"""The paragraph for a methods section that `enhance` records in its results."""

from __future__ import annotations

from emdiffuse.config.shipped import SHIPPED_FOLDER
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.procedure import introduction, options, preparation, procedure, shipped_model
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.stores.volume import open_volume


def methods_paragraph(plan: Plan, settings: Enhancement) -> str:
    """Describe a restoration in the words of the report."""
    facts, name = plan.facts, settings.model_name
    is_shipped = settings.model.is_relative_to(SHIPPED_FOLDER)
    model = shipped_model(name, facts) if is_shipped else f"the model {facts.model}"
    inputs = (
        (settings.reading.frames, "Repeated scans of the field were first aligned and averaged."),
        (settings.reading.channel == "all", "The signals of the detectors were first combined."),
        (settings.repair, "Any folds and debris that were detected were filled in from adjacent slices."),
    )
    return " ".join(
        [
            introduction(str(facts.version)),
            f"The dataset {facts.dataset} was {procedure(str(facts.task), model, facts)}",
            *(sentence for used, sentence in inputs if used),
            *preparation(open_volume(plan.input).facts),
            *options(plan.sampler, plan.grid.z, facts.estimator, plan.denoiser),
        ]
    )
