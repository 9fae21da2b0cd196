"""Estimate the time of `enhance` for its dry run, from the stages' rates and a trial of the networks."""

from __future__ import annotations

from collections.abc import Sequence

from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.enhance.forecast import Forecast
from emdiffuse.models.description import read_description
from emdiffuse.project.estimation.costs import restoring_seconds, work_seconds
from emdiffuse.project.estimation.estimate import DatasetExtent, RestorationCost, computed_fraction
from emdiffuse.project.estimation.speed import SpeedTrials
from emdiffuse.project.rules import RULES
from emdiffuse.runtime import machine
from emdiffuse.runtime.progress import format_duration


def describe_time(forecasts: Sequence[Forecast]) -> str:
    """Return a sentence on how long this machine would take for some restorations."""
    trials = SpeedTrials(forecasts[0].data.settings.device, all_threads=True)
    network_seconds = 0.0
    optional_seconds = 0.0
    other_seconds = RULES["restore"].start  # to load the libraries and the models
    for forecast in forecasts:
        cost = _restoration_cost(forecast)
        size = cost.work(trials.restoration(cost).seconds)
        network_seconds += restoring_seconds(size, trials.gpu_cores, trials.slowness)
        other_seconds += work_seconds("acquire", cost.extent.work) + work_seconds("stitch", size)

        alignment_seconds = work_seconds("motion", cost.extent.work) + work_seconds("align", cost.extent.work)
        if forecast.data.decision.alignment == IF_NEEDED:
            optional_seconds += trials.slowness * alignment_seconds
        elif forecast.data.decision.alignment:
            other_seconds += alignment_seconds

    duration = format_duration(network_seconds + trials.slowness * other_seconds)
    sentence = f"this would take about {duration} on this machine"
    if optional_seconds:
        sentence += f", and {format_duration(optional_seconds)} more if the slices need to be aligned"
    if not trials.gpu_cores and machine.has_native_bfloat16():
        sentence += f"; that is in float32, and with `--precision bfloat16`, {machine.BFLOAT16_GAIN_MESSAGE}"
    return sentence


def _restoration_cost(forecast: Forecast) -> RestorationCost:
    plan = forecast.plan
    source = forecast.volume.source
    mask = forecast.data.settings.tissue_mask
    computed = computed_fraction(plan.grid, plan.scale, source, None, mask, forecast.volume.voxel_size)
    extent = DatasetExtent(source.shape, source, None)
    description = read_description(plan.model)
    return RestorationCost(forecast.restoration, description, extent, plan.grid, computed, bool(mask))
