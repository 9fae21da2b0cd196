"""Estimate how long `enhance` would take, for its dry run.

The networks are timed in a short trial on this machine. The other stages, such as "acquire" (the conversion
of the input) and "stitch", have known rates. These are scaled by the *slowness* of this machine, which the
trial also measures.
"""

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
        output_work = cost.work(trials.restoration(cost).seconds)
        network_seconds += restoring_seconds(output_work, trials.gpu_cores, trials.slowness)
        input_work = cost.extent.work
        other_seconds += work_seconds("acquire", input_work) + work_seconds("stitch", output_work)

        # An alignment that is done only if needed is reported separately.
        alignment_seconds = work_seconds("motion", input_work) + work_seconds("align", input_work)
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
    """Return what determines the cost of a restoration, such as the fraction that its mask leaves to do."""
    plan = forecast.plan
    source = forecast.volume.source
    mask = forecast.data.settings.tissue_mask
    computed = computed_fraction(plan.grid, plan.scale, source, None, mask, forecast.volume.voxel_size)
    extent = DatasetExtent(source.shape, source, None)
    description = read_description(plan.model)
    return RestorationCost(forecast.restoration, description, extent, plan.grid, computed, bool(mask))
