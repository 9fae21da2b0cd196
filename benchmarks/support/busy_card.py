"""Measure how long a training step takes, and for how much of that time a GPU computes.

The profiler slows the host down, so it only records the kernels, and other steps give the time.
"""

import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from torch.autograd import DeviceType
from torch.profiler import ProfilerActivity, profile

from benchmarks.support.data import temporary_folder
from emdiffuse.config import Model
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.training.train import train

GPU_STEPS = 16
CPU_STEPS = 1
"""Steps of each phase: warming up, timing and profiling."""


class TrainingLoad(NamedTuple):
    """The seconds of a step, and the share of them in which a kernel ran."""

    step_seconds: float
    busy_share: float


class StepRecorder(StopRequest):
    """Times the steps of a training, which asks once in each whether to stop."""

    def __init__(self, steps: int, profiler: profile) -> None:
        self.steps = steps
        self.profiler = profiler
        self.times: list[float] = []

    @property
    def number(self) -> int:  # type: ignore[override]
        """Move on to the next step, and return a signal after the last."""
        self.times.append(time.perf_counter())
        if len(self.times) == 2 * self.steps + 1:
            self.profiler.start()
        if len(self.times) == 3 * self.steps + 1:
            self.profiler.stop()
            return signal.SIGTERM
        return 0


def training_load(patches: Path, model: Model, device: str) -> TrainingLoad:
    """Run the first steps of a training, and return how busy they keep the card."""
    steps = CPU_STEPS if device == "cpu" else GPU_STEPS
    activity = ProfilerActivity.CPU if device == "cpu" else ProfilerActivity.CUDA
    recorder = StepRecorder(steps, profile(activities=[activity]))
    with temporary_folder() as experiment, silence_logging(), suppress(Interrupted):
        train(patches, model, "timed", experiment, device, recorder)
    seconds = recorder.times[2 * steps] - recorder.times[steps]
    kernels = [event for event in recorder.profiler.events() if event.device_type == DeviceType.CUDA]
    busy_seconds = sum(kernel.time_range.elapsed_us() for kernel in kernels) / 1e6
    return TrainingLoad(seconds / steps, busy_seconds / seconds)
