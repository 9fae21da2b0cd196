"""Warn of settings that have no effect with a model. Those that would give a wrong result are refused."""

from __future__ import annotations

from pathlib import Path

from emdiffuse.config.tasks import TASKS
from emdiffuse.enhance.settings import Enhancement, defaults_of
from emdiffuse.models.description import Description, read_description
from emdiffuse.models.specs import LinearSpec
from emdiffuse.runtime.mentions import warn_no_effect


def fills_gaps(model: Path) -> bool:
    """Return whether a model computes the slices between the measured ones."""
    return TASKS[read_description(model).task].volumetric


def warn_of_ignored(settings: Enhancement) -> None:
    """Warn of each setting that was changed, but does not apply; wait until the model is chosen."""
    if settings.model == Path():
        return
    for reason, changed in _inapplicable(settings, read_description(settings.model)).items():
        warn_no_effect([key for key, value in changed.items() if value], reason)


def _inapplicable(settings: Enhancement, model: Description) -> dict[str, dict[str, object]]:
    """Return the settings that do not apply, by the reason; the value of each is true if it was changed."""
    sampler, reading, task, name = settings.sampler, settings.reading, TASKS[model.task], settings.model_name
    groups: dict[str, dict[str, object]] = {}
    if not task.volumetric:
        thickness = settings.thickness != defaults_of(settings.instrument).thickness
        of_gaps = {"thickness": thickness, "positions": reading.positions, "even": sampler.even}
        of_volumes = {"repair": settings.repair, "odd_slices": reading.odd_slices == "correct"}
        groups[f"{name} fills no gaps between slices; vemdiffuse does"] = of_gaps | (
            {} if model.context else of_volumes
        )
        if settings.instrument is None:
            groups["only volumes with gaps are aligned, unless `--instrument` is set"] = {
                "align": settings.align
            }
    if task.volumetric:
        groups[f"{name} keeps the measured slices"] = {"particles": reading.particles == "restore"}
    if isinstance(model.network, LinearSpec):
        groups[f"{name} only interpolates"] = {
            "ensemble": sampler.ensemble > 1,
            "precision": settings.precision != "auto",
        }
    if model.native and not sampler.draws:
        groups["no sample is drawn; see `--samples` and `--texture`"] = {"seed": sampler.seed}
    if sampler.samples == 1:
        groups["the uncertainty needs two or more `--samples`"] = {
            "smooth_uncertainty": sampler.smooth_uncertainty
        }
    if settings.voxel_size is None and settings.factor is None:
        groups["neither `--voxel-size` nor `--factor` is given"] = {"override": settings.override}
    return groups
