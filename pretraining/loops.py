"""The training loop of the programs here, and fine-tuning that stays close to its starting model.

`emdiffuse train` cannot do their work: they train parts of a model, on losses that involve a teacher.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable
from copy import deepcopy
from pathlib import Path
from typing import NamedTuple, TypeVar

import torch
from torch import Tensor, nn

from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.networks.weights import save_model
from emdiffuse.runtime.progress import progress
from emdiffuse.training.optimizers import LARGEST_GRADIENT, Muon

TUNING_RATE = 1.2e-4
TUNING_WARMUP = 30
Network = TypeVar("Network", bound=nn.Module)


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
            nn.utils.clip_grad_norm_(network.parameters(), LARGEST_GRADIENT)
        for group in optimizer.param_groups:
            group["lr"] = schedule.at(step)
        optimizer.step()
        losses.append(loss.item())
    return sum(losses) / len(losses)


def tune(network: Network, next_loss: Callable[[Network], Tensor], steps: int, kept: float) -> None:
    """Train a network in place, and then keep only the share `kept` of the change of its weights.

    `next_loss` is given the teacher, a copy of the network's starting state.
    """
    teacher = deepcopy(network).requires_grad_(False)
    optimizer = Muon(network.requires_grad_().parameters(), TUNING_RATE)
    schedule = Schedule(TUNING_RATE, TUNING_WARMUP, steps)
    shown_steps = progress(range(steps), steps, "training", "step")
    take_steps(network, optimizer, lambda: next_loss(teacher), schedule, shown_steps, clip=False)
    for weights, start in zip(network.requires_grad_(False).parameters(), teacher.parameters(), strict=True):
        weights.lerp_(start, 1 - kept)


def add_folders(parser: argparse.ArgumentParser, out: Path) -> None:
    """Add the arguments that every tuning has: the prepared data, and the folder of the new model."""
    parser.add_argument("raw", type=Path, nargs="?", default=Path("raw"), help="The folder of prepare.py.")
    parser.add_argument("--out", type=Path, default=out, help="Where to write.")


def save_like(teacher: Path, network: nn.Module, out: Path) -> None:
    """Write a network with the description and the sources of its teacher."""
    description = read_description(teacher).but(sources=training_sources(teacher))
    save_model(out, network.half(), description)
