"""Let a training that 0.7.0 or earlier began go on with the settings that it had.

These releases took the entry of a model as it was written, so that it started from scratch. With today's
defaults, a stopped training would begin again, and so would a finished one whose limit is raised.
"""

from collections.abc import Callable
from pathlib import Path

from emdiffuse.config import Config, Model, layout
from emdiffuse.config.defaults import with_training_defaults
from emdiffuse.project.completion import Project
from emdiffuse.stores.provenance import Provenance


def with_begun_trainings(project: Project, run: Path, is_retrained: Callable[[str], bool] | None) -> Project:
    """Return a project in which such models have no defaults, unless the user forces their training."""
    written = project.written or project
    begun = {
        name: model
        for name, model in written.models.items()
        if not model.weights
        and not (is_retrained and is_retrained(name))
        and _began_as_written(written, name, run)
    }
    return project.but(models=project.models | begun) if begun else project


def _began_as_written(config: Config, name: str, run: Path) -> bool:
    from emdiffuse.training.provenance import recorded_provenances

    experiment = layout.model(run, name).parent
    records = [record for record in recorded_provenances(experiment) if record.stage == "train"]
    if not records:  # the first releases recorded no settings beside a saved state
        return (experiment / "run" / "state.pt").exists()
    model = config.models[name]
    completed = with_training_defaults(model, config.learns_from_noisy(name))
    has_defaults = any(_has_settings(record, completed) for record in records)
    return not has_defaults and any(_has_settings(record, model) for record in records)


def _has_settings(record: Provenance, model: Model) -> bool:
    """Return whether a training had the settings of a model, whatever its limits, its data and its start."""
    from emdiffuse.training.provenance import training_identity, training_provenance

    requested = training_provenance(model.but(training=model.training.but(init_from=None)), "", record)
    return training_identity(requested.but(inputs=record.inputs)) == training_identity(record)
