"""Kernel launches and waits per tile, counted on a simulated NVIDIA card.

    python -m benchmarks gpu_launches

Whole restorations are counted, from opened stores to written shards, without what is loaded only once. The
times are a roofline model of an A100, not measurements, and leave out the host's own work.
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from benchmarks.support.data import write_volume
from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100, Card
from benchmarks.support.tables import Table
from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.tiles import tiles_in
from emdiffuse.decision.decision import decide
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.progress import silenced
from emdiffuse.stores.survey import Survey


class Case(NamedTuple):
    """A model, and its input: so many slices, which drift by some pixels and have noise of a deviation."""

    model: str
    slices: int
    drift: int
    noise: float
    sampler: dict[str, Any]


class PerTile(NamedTuple):
    """Counts and modelled seconds per tile, and the card's modelled share of the time."""

    launches: float
    waits: float
    seconds: float
    utilisation: float


CASES = {
    "vemdiffuse": Case("vemdiffuse", 5, 3, 3, {"denoise_first": False}),
    "emdiffuse-n": Case("emdiffuse-n", 4, 0, 25, {"neighbours": False}),
    "stack denoiser": Case("emdiffuse-n", 7, 0, 25, {"neighbours": True}),
}


def membranes(case: Case, side: int) -> NDArray[np.uint8]:
    """Return slices with empty space and changes of brightness, so that every step of the engine runs."""
    rng = np.random.default_rng(0)
    field = gaussian_filter(rng.standard_normal((side + case.slices * case.drift, side)), 6)
    image = 170 - 110 * np.exp(-((3 * field / field.std()) ** 2))
    stack = np.stack([image[z * case.drift :][:side] + 8 * (z % 2) for z in range(case.slices)])
    return rng.normal(stack, case.noise).clip(1, 254).astype(np.uint8)


def count(case: Case, side: int = 640, card: Card = A100) -> PerTile:
    """Restore a volume twice, and return what the second time asked of the card."""
    model = model_folder(case.model)
    settings = decide(Enhancement(model, Sampler(**case.sampler)), Survey()).restoration("input")
    with tempfile.TemporaryDirectory() as temporary, silenced(), simulated(card, dry=True) as usage:
        volume = write_volume(Path(temporary, "input.ome.zarr"), membranes(case, side), (60, 10, 10))
        loaded = RestorationModel.load(model, "cuda")
        for run in ("first", "second"):
            path = Path(temporary, run, "plan.json")
            plan = make_plan(volume, model, settings, path)
            usage.reset()
            restore(read_plan(path), 1, 1, model=loaded)
    tiles = len(tiles_in(plan.grid, tuple(map(slice, (0, 0, 0), plan.shape))))
    return PerTile(usage.launches / tiles, usage.waits / tiles, usage.seconds / tiles, usage.utilisation)


def main(*, side: int = 640, memory: float = A100.memory) -> None:
    table = Table("", "launches", "waits", "modelled ms on the card", "modelled utilisation")
    for name, case in CASES.items():
        launches, waits, seconds, utilisation = count(case, side, A100._replace(memory=memory))
        table.row(name, round(launches), f"{waits:.1f}", f"{1e3 * seconds:.1f}", f"{utilisation:.0%}")
