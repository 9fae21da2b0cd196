"""The interface of a *process*, which defines how a network is trained and how it restores, and its helpers.

Conventions
-----------
* ``process.example(batch, target, draws)`` draws noise and its levels, and returns the network's arguments
  and its target output. Each has the N examples as its first axis, so that a batch can be processed in parts.
* Random numbers are drawn for a whole batch, of which each worker uses its rows (`Draws`), so splitting
  a batch among workers changes nothing.
* ``process.sample(network, batch, sampler, white)`` draws one image of each slice, (N, D, H, W) in [-1, 1];
  ``white(step)`` is standard normal noise of that shape.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

import torch
from torch import Tensor, nn

from emdiffuse.core.batch import Batch
from emdiffuse.core.devices import to_device
from emdiffuse.core.objectives import Denoiser
from emdiffuse.core.samplers import SAMPLERS, ddpm
from emdiffuse.core.schedules import Levels

NoiseSource = Callable[[int], Tensor]
"""``white(step)`` returns standard normal noise with the shape of the restored slices."""


class SamplerSettings(Protocol):
    """The settings of a sampler that a process reads; `emdiffuse.config.Sampler` provides them."""

    @property
    def name(self) -> str | None:
        """The method, a key of `SAMPLERS`."""

    @property
    def steps(self) -> int | None:
        """The number of noise levels."""

    @property
    def sharpen(self) -> float:
        """The level of the noise from which `NativeProcess.sharpen` starts."""


class Process(Protocol):
    """Training and sampling of a network."""

    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """Draw the arguments of the network, and its target output."""

    def loss(self, output: Tensor, wanted: Tensor) -> Tensor:
        """Return the loss of an output against the target, which is NaN where undefined."""

    def sample(
        self, network: nn.Module, batch: Batch, sampler: SamplerSettings, white: NoiseSource
    ) -> Tensor:
        """Draw one image of each slice."""


def step_count(sampler: SamplerSettings) -> int:
    """Return the number of levels of a resolved sampler (see `ModelDescription.resolve`)."""
    if sampler.steps is None:
        raise ValueError("the sampler's number of steps is not set; resolve it with the model first")
    return sampler.steps


def run_sampler(sampler: SamplerSettings, denoise: Denoiser, levels: Levels, noise: NoiseSource) -> Tensor:
    """Draw a sample along the levels with the sampler's method."""
    assert sampler.name is not None

    def denoise_and_report(x: Tensor, gamma: Tensor) -> Tensor:
        image = denoise(x, gamma)
        report_evaluation()
        return image

    if sampler.name == "ddpm":
        return ddpm(denoise_and_report, noise(0), levels, noise)
    return SAMPLERS[sampler.name](denoise_and_report, noise(0), levels)


class Draws:
    """Random numbers for a whole batch, of which each worker takes its own rows.

    * count: the size of the whole batch.
    * rows: the indices of this worker's N examples; all by default.
    * device: where the numbers are drawn, because a CPU cannot keep up with a GPU. They differ between device
      types.
    """

    def __init__(
        self, seed: int, count: int, rows: Tensor | None = None, device: torch.device | str = "cpu"
    ) -> None:
        self.count = count
        self.device = device
        self._rows_on_cpu = torch.arange(count) if rows is None else rows
        self.rows = to_device(self._rows_on_cpu, torch.device(device))
        self._generator = torch.Generator(device).manual_seed(seed)

    def normal(self, *shape: int) -> Tensor:
        """Return standard normal numbers, (N, *shape)."""
        return torch.randn((self.count, *shape), generator=self._generator, device=self.device)[self.rows]

    def uniform(self, *shape: int, dtype: torch.dtype = torch.float32) -> Tensor:
        """Return numbers in [0, 1), (N, *shape)."""
        size = (self.count, *shape)
        return torch.rand(size, generator=self._generator, dtype=dtype, device=self.device)[self.rows]

    def integers(self, low: int, high: int) -> Tensor:
        """Return integers from `low` to `high` - 1, (N,)."""
        size = (self.count,)
        return torch.randint(low, high, size, generator=self._generator, device=self.device)[self.rows]

    def first(self, fraction: float) -> Tensor:
        """Return which examples belong to the first `fraction` of the whole batch, (N,) bool, on the CPU."""
        return self._rows_on_cpu < round(fraction * self.count)


_THREAD_STATE = threading.local()


@contextmanager
def after_each_evaluation(callback: Callable[[], None]) -> Iterator[None]:
    """Run a callback after each network evaluation in this thread; it may raise to cancel the work."""
    outer = getattr(_THREAD_STATE, "call", None)
    _THREAD_STATE.call = callback
    try:
        yield
    finally:
        _THREAD_STATE.call = outer


def report_evaluation() -> None:
    """Report a network evaluation; see `after_each_evaluation`."""
    callback = getattr(_THREAD_STATE, "call", None)
    if callback is not None:
        callback()
