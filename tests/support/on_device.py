"""Make every forked `emdiffuse` find the hardware that the variable TESTS_DEVICE names; see `forking`."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

sys.path.append(str(Path(__file__).parents[2]))

import emdiffuse.cli
from benchmarks.support.simulated_gpus import cards, simulated
from emdiffuse.runtime import machine


@contextmanager
def hardware() -> Iterator[None]:
    """Simulate a card, which must have a kernel for every operation, or a processor with bfloat16."""
    name = os.environ["TESTS_DEVICE"]
    if name == "bfloat16":
        with patch.object(machine, "has_native_bfloat16", lambda: True):
            yield
        return
    card = getattr(cards, name)
    listed_by_driver = [card.name] if card.kind == "cuda" else []
    with (
        patch.object(machine, "gpu_names", lambda: listed_by_driver),
        patch.object(machine, "has_native_bfloat16", lambda: False),  # whatever processor runs the tests
        simulated(card) as usage,
    ):
        try:
            yield
        finally:
            assert not usage.missing_kernels(card.kind)


emdiffuse.cli.main = hardware()(emdiffuse.cli.main)
