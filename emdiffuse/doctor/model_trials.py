"""Run the shipped models on a device, and compare their results with the CPU's; for `emdiffuse doctor`."""

import time
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

import emdiffuse
from emdiffuse.imaging.specimen import simulate_specimen
from emdiffuse.runtime.mentions import filter_messages

SLICE_SIDES = (128, 288, 576, 1152)
"""Widths of the square test slices, in pixels. The result for the first is compared with that of the CPU. The
larger ones are timed only if the device is fast."""
MIN_TIMED_SECONDS = 0.2
"""Duration that is long enough to measure the speed, so that no larger slices are tried."""
MAX_GREY_DIFFERENCE = 4
"""Largest difference from the CPU that is put down to rounding, in grey levels of 255."""
RESIN_GREY_LEVEL = 215
"""Brightness of the empty resin beside the simulated tissue."""


class ModelTrial(NamedTuple):
    """A test run of a shipped model.

    * slices: number of input slices.
    * noise: sigma of their noise, in grey levels.
    * options: keywords of `emdiffuse.restore`.
    """

    model: str
    slices: int
    noise: float
    options: Mapping[str, Any]


GAP_FILLING_OPTIONS = {"factor": 6, "denoise_first": False}
TRIALS = {
    "linear": ModelTrial("linear", slices=3, noise=3, options={"factor": 6}),
    "vemdiffuse": ModelTrial("vemdiffuse", slices=3, noise=3, options=GAP_FILLING_OPTIONS),
    "texture": ModelTrial(
        "vemdiffuse", slices=2, noise=3, options={**GAP_FILLING_OPTIONS, "texture": 1.0, "steps": 2}
    ),
    "emdiffuse-n": ModelTrial("emdiffuse-n", slices=1, noise=15, options={}),
    "stack": ModelTrial("emdiffuse-n", slices=3, noise=15, options={"neighbours": True}),
    "emdiffuse-r": ModelTrial("emdiffuse-r", slices=1, noise=15, options={}),
}


def run_trial(trial: ModelTrial, device: str) -> tuple[NDArray[np.int16] | None, float]:
    """Restore a simulated specimen on a device.

    Return the absolute differences from the CPU's result (None on a CPU), and the voxels restored per second.
    """
    first, _ = _timed_restore(trial, SLICE_SIDES[0], device)  # also loads the model
    differences = None
    if device != "cpu":
        on_cpu, _ = _timed_restore(trial, SLICE_SIDES[0], "cpu")
        differences = np.abs(first.astype(np.int16) - on_cpu)

    # Time ever larger slices, until a restoration takes long enough.
    for side in SLICE_SIDES:
        if side != SLICE_SIDES[0] and device != "cpu":
            _timed_restore(trial, side, device)  # warm up, as a GPU chooses kernels for each new shape
        result, seconds = _timed_restore(trial, side, device)
        if seconds >= MIN_TIMED_SECONDS:
            break
    return differences, result.size / seconds


def _timed_restore(trial: ModelTrial, side: int, device: str) -> tuple[NDArray[np.uint8], float]:
    """Return a restored specimen, and the seconds that it took."""
    slices = _noisy_scan(trial, side)
    # Log only the messages of the engine that runs the networks; advice about the specimen would confuse.
    with filter_messages(lambda record: record.module == "engine"):
        start = time.perf_counter()
        result = np.asarray(emdiffuse.restore(slices, trial.model, device=device, **trial.options))
    return result, time.perf_counter() - start


def _noisy_scan(trial: ModelTrial, side: int) -> NDArray[np.uint8]:
    """Return noisy slices of tissue beside bright resin, on which rounding errors do the most harm."""
    padding = (0, side - SLICE_SIDES[0])
    slices = np.pad(_tissue()[: trial.slices], [(0, 0), padding, padding], "symmetric")
    slices[..., 2 * side // 3 :] = RESIN_GREY_LEVEL  # the right third
    return np.random.default_rng(0).normal(slices, trial.noise).clip(1, 254).astype(np.uint8)


@cache
def _tissue() -> NDArray[np.uint8]:
    return simulate_specimen((3, SLICE_SIDES[0], SLICE_SIDES[0])).image
