"""Estimate how long `enhance` would take on this machine, for its dry run."""

from collections.abc import Sequence
from math import prod

import torch

from emdiffuse.config import Sampler
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.shipped import model_folder
from emdiffuse.costs import work
from emdiffuse.costs.speed import measure_speed
from emdiffuse.enhance.forecast import Forecast
from emdiffuse.models.description import read_description
from emdiffuse.runtime import machine
from emdiffuse.runtime.progress import format_duration

START_SECONDS = 8
"""Time to load the libraries and the models, on the reference machine."""


def describe_time(forecasts: Sequence[Forecast]) -> str:
    """Return a sentence on how long this machine would take for some restorations."""
    speed = measure_speed(forecasts[0].data.settings.device, torch.get_num_threads())
    gpu_cores = work.cores_per_gpu(machine.available_cores(), 1) if speed.has_gpu else 0
    seconds = speed.host * START_SECONDS
    optional_seconds = 0.0
    for forecast in forecasts:
        size = _work_size(forecast)
        seconds += work.restoring_seconds(size, gpu_cores, speed)
        seconds += speed.host * (work.work_seconds("acquire", size) + work.work_seconds("stitch", size))

        # An alignment that is done only if needed is reported separately.
        alignment_seconds = speed.host * (
            work.work_seconds("motion", size) + work.work_seconds("align", size)
        )
        if forecast.data.decision.alignment == IF_NEEDED:
            optional_seconds += alignment_seconds
        elif forecast.data.decision.alignment:
            seconds += alignment_seconds

    sentence = f"this would take about {format_duration(seconds)} on this machine"
    if optional_seconds:
        sentence += f", and {format_duration(optional_seconds)} more if the slices need to be aligned"
    if not speed.has_gpu and machine.has_native_bfloat16():
        sentence += f"; that is in float32, and with `--precision bfloat16`, {machine.BFLOAT16_GAIN_MESSAGE}"
    return sentence


def _work_size(forecast: Forecast) -> work.WorkSize:
    plan = forecast.plan
    item = forecast.restoration
    shape = forecast.volume.source.shape
    factor = plan.shape[0] / shape[0]
    model = work.model_seconds(read_description(plan.model), item.sampler, factor)
    denoiser = 0.0
    if plan.denoiser:  # a fine-tuned one is as fast as the pretrained one
        denoiser = work.model_seconds(read_description(model_folder("emdiffuse-n")), Sampler())
    source = work.WorkSize(shape[0], prod(shape))
    size = work.restoration_size(source, item.tiling, plan.scale, factor, model, denoiser)
    return size._replace(network=size.network * (1 - plan.skipped))
