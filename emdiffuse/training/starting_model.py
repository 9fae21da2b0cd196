"""The starting model of a fine-tuning, which sets the score to beat.

Conventions
-----------
* It is scored before training, on the same held-out part, and as it would be used: a network is shown factors
  and thicknesses within the range that it knows, which a training may widen.
* If nothing better is learned, the starting model is written, with its original range.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from torch import nn

from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.models.description import Description
from emdiffuse.models.specs import NativeSpec, NetworkSpec
from emdiffuse.runtime.progress import logger


@dataclass(frozen=True)
class StartingModel:
    """A starting model's factors, and the network to train with that model's conditioning ranges."""

    factors: tuple[int, ...]
    spec: NetworkSpec


def starting_model(description: Description | None, spec: NetworkSpec) -> StartingModel | None:
    """Return the starting model, or None if there is none or its blind spot makes it incomparable."""
    if description is None:
        return None
    initial = description.network
    if not (isinstance(spec, NativeSpec) and isinstance(initial, NativeSpec)):
        return StartingModel(description.factors, spec)
    if initial.blind_spot != spec.blind_spot:
        logger.info("the starting model sees pixels that are hidden here, so the two cannot be compared")
        return None
    ranges = {"factors": initial.factors, "thickness": initial.thickness}
    return StartingModel(description.factors, spec.model_copy(update=ranges))


@contextmanager
def with_range_of(network: nn.Module, spec: NetworkSpec) -> Iterator[None]:
    """Temporarily give a network the range of factors and thicknesses of another description."""
    if not (isinstance(network, NativeNetwork) and isinstance(spec, NativeSpec)):
        yield
        return
    before = network.factors, network.thickness
    network.factors, network.thickness = spec.factors, spec.thickness
    try:
        yield
    finally:
        network.factors, network.thickness = before
