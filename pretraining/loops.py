"""The training loop of the programs here.

`emdiffuse train` cannot do their work: they train parts of a model, or on losses of their own.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

import torch
from torch import Tensor, nn

from emdiffuse.training.optimizers import MAX_GRADIENT_NORM


class Schedule(NamedTuple):
    """A learning rate that rises for `warmup` steps, and falls linearly to zero within `steps`."""

    peak: float
    warmup: int
    steps: int

    def at(self, step: int) -> float:
        """Return the learning rate of a step."""
        return self.peak * min((step + 1) / self.warmup, 1 - step / self.steps)


def take_steps(
    network: nn.Module,
    optimizer: torch.optim.Optimizer,
    next_loss: Callable[[], Tensor],
    schedule: Schedule,
    steps: Iterable[int],
    clip: bool,
) -> float:
    """Take some steps of a schedule, and return their mean loss; `clip` limits the norm of the gradients."""
    losses = []
    for step in steps:
        optimizer.zero_grad()
        loss = next_loss()
        torch.autograd.backward(loss)
        if clip:
            nn.utils.clip_grad_norm_(network.parameters(), MAX_GRADIENT_NORM)
        for group in optimizer.param_groups:
            group["lr"] = schedule.at(step)
        optimizer.step()
        losses.append(loss.item())
    return sum(losses) / len(losses)
