"""The time of `enhance` for its dry run, from the rates of the stages and a trial of the networks."""

from __future__ import annotations

from collections.abc import Hashable, Sequence

from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.enhance.forecast import Forecast
from emdiffuse.models.description import read_description
from emdiffuse.project.estimation.estimate import Extent, RestorationCost, computed_share
from emdiffuse.project.estimation.speed import Speed, restoration_speed
from emdiffuse.project.rules import RULES
from emdiffuse.runtime import machine
from emdiffuse.runtime.progress import duration


def describe_time(forecasts: Sequence[Forecast]) -> str:
    """Return a sentence on how long this machine would take for some restorations."""
    speeds: dict[Hashable, Speed] = {}
    seconds = RULES["restore"].rate.job  # to load the libraries and the models
    if_displaced = 0.0
    for forecast in forecasts:
        plan = forecast.plan
        cost = _cost_of(forecast)
        kind = (plan.model, plan.denoiser, plan.sampler.model_dump_json(), cost.slices)
        if kind not in speeds:
            speeds[kind] = restoration_speed(cost, forecast.data.settings.device, all_threads=True)
        seconds += cost.pixels * speeds[kind].seconds + cost.voxels * speeds[kind].assembly
        seconds += RULES["acquire"].rate.seconds(cost.extent.shape)
        seconds += RULES["restore"].rate.seconds(plan.shape)

        aligning = RULES["align"].rate.seconds(cost.extent.shape)
        if forecast.data.decision.alignment == IF_NEEDED:
            if_displaced += aligning
        elif forecast.data.decision.alignment:
            seconds += aligning

    sentence = f"this would take about {duration(seconds)} on this machine"
    if if_displaced:
        sentence += f", and {duration(if_displaced)} more if the slices need to be aligned"
    on_cpu = not any(speed.on_gpu for speed in speeds.values())
    if on_cpu and machine.has_native_bfloat16():
        sentence += f"; that is in float32, and with `--precision bfloat16`, {machine.BFLOAT16_GAIN}"
    return sentence


def _cost_of(forecast: Forecast) -> RestorationCost:
    plan = forecast.plan
    settings = forecast.data.settings
    volume = forecast.volume
    source, mask = volume.source, settings.tissue_mask
    z, y, x = volume.voxel_size
    # the trial has even slices, which cannot be closer than a pixel, as those at stated positions can
    extent = Extent(source.shape, source, (max(z, y), y, x), settings.thickness)
    return RestorationCost(
        item=forecast.restoration,
        description=read_description(plan.model),
        folder=plan.model,
        extent=extent,
        tiling=plan.tiling,
        grid=plan.grid,
        computed=computed_share(plan.grid, plan.scale, source, None, mask, volume.voxel_size),
        masked=bool(mask),
    )
