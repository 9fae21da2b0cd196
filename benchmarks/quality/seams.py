"""Seams between tiles, brightness of tiles, and continuity along z, measured on restored real data.

    python -m benchmarks seams n MODEL NOISY.tif
    python -m benchmarks seams vem MODEL ISOTROPIC.tif --factor 6 --slices 61

The image, or the volume of which every `--factor`-th slice is kept, is restored in tiles and, for comparison,
in one tile as large as itself, with the same noise. Tables:

* *Steps*: the mean absolute difference of neighbouring pixels across the lines where two tiles meet (all
  lines of the seam, in which they blend), over that across all lines. A line may coincide with an edge in the
  tissue: hence the same number for the same lines of the restoration in one tile, and their quotient.
* *Brightness*: the mean of each tile minus that of the input (linear interpolation for volumes) in the same
  place, as the standard deviation over tiles, beside that of the restoration in one tile; and the largest
  difference of a tile's mean between the two restorations. In grey levels.
* *Continuity* (vem): the mean absolute difference between neighbouring restored slices, and between restored
  slices and adjacent real ones, over the truth's.
"""

from pathlib import Path
from typing import Annotated, Literal

import numpy as np
import tifffile
import torch

from benchmarks.support.data import acquired, linear_interpolation, restore_store, temporary_folder
from benchmarks.support.tables import Table
from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.stores.volume import open_volume

ESTIMATORS = {
    "one-call mean": {"steps": 1},
    "one sample, 8 calls": {"steps": 8},
}


def restored(volume: Path, model: Path, sampler: dict, tile: int, out: Path) -> tuple[Plan, np.ndarray]:
    """Restore a volume in tiles of a size; return the plan and the generated slices, as float64."""
    tiling = {"tile": tile, "halo": 32, "blend": 16, "block": [1, 8, 8]}
    plan = restore_store(volume, model, out, sampler=sampler, tiling=tiling)
    return plan, open_volume(plan.restored).array[:, :, :].astype(np.float64)


def step_ratio(values: np.ndarray, plan: Plan) -> float:
    """Return the mean absolute step within seams over that across all lines, of slices (z, y, x)."""
    inside, everywhere = [], []
    for axis, tiles in ((1, plan.grid.y), (2, plan.grid.x)):
        steps = np.abs(np.diff(values, axis=axis)).mean(axis=(0, 3 - axis))
        half = tiles.blend // 2
        lines = np.concatenate([np.arange(s - half - 1, s + half) for s in tiles.seams])
        inside.append(steps[lines].mean())
        everywhere.append(steps.mean())
    return sum(inside) / sum(everywhere)


def tile_means(values: np.ndarray, plan: Plan) -> np.ndarray:
    """Return the mean of every slice within every tile's interior, up to the middle of its seams."""
    cuts = [[0, *axis.seams, axis.length] for axis in (plan.grid.y, plan.grid.x)]
    rows = np.add.reduceat(values, cuts[0][:-1], axis=1)
    sums = np.add.reduceat(rows, cuts[1][:-1], axis=2)
    return sums / np.outer(np.diff(cuts[0]), np.diff(cuts[1]))


def main(
    task: Literal["n", "vem"],
    model: str,
    image: Path,
    *,
    factor: int = 6,
    slices: Annotated[int, "number of slices to use"] = 61,
    tile: int = 128,
    threads: int = 1,
) -> None:
    torch.set_num_threads(threads)
    values = tifffile.imread(image) if task == "n" else tifffile.imread(image)[:slices]
    with temporary_folder() as folder:
        source = acquired(values, folder / "raw.ome.zarr", (10, 10, 10), images=task == "n")
        truth = plain = open_volume(source).array[:, :, :].astype(np.float64)
        if task == "vem":
            keep_every(source, factor, folder / "thin.ome.zarr", "thin")
            source, plain = folder / "thin.ome.zarr", linear_interpolation(truth[::factor], factor)
        whole = -(-max(truth.shape[1:]) // 16) * 16
        rows = []
        for number, (name, sampler) in enumerate(ESTIMATORS.items()):
            plan, tiled = restored(source, model_folder(model), sampler, tile, folder / f"{number}")
            _, single = restored(source, model_folder(model), sampler, whole, folder / f"{number}-whole")
            rows.append((name, plan, tiled, single))
    generated = [z for gap in range(plan.grid.z.gaps) for z in plan.grid.z.generated(gap)]
    print_tiles(rows, plain, generated)
    if task == "vem":
        print_continuity(rows, truth[: len(plain)], plain, factor)


def print_tiles(rows: list, plain: np.ndarray, generated: list[int]) -> None:
    head = ("estimator", "steps in seams / elsewhere", "the same lines, one tile", "quotient")
    table = Table(*head, "brightness", "one tile", "largest difference")
    for name, plan, tiled, single in rows:
        tiled, single = tiled[generated], single[generated]
        steps, control = step_ratio(tiled, plan), step_ratio(single, plan)
        means, other, base = (tile_means(v, plan) for v in (tiled, single, plain[generated]))
        spread = [np.std(m - base, axis=(1, 2)).mean() for m in (means, other)]
        ratios = (f"{ratio:.4f}" for ratio in (steps, control, steps / control))
        most = np.abs(means - other).max()
        table.row(name, *ratios, *(f"{value:.3f}" for value in (*spread, most)))


def print_continuity(rows: list, truth: np.ndarray, plain: np.ndarray, factor: int) -> None:
    def changes(values: np.ndarray) -> tuple[float, float]:
        steps = np.abs(np.diff(values, axis=0)).mean(axis=(1, 2))
        beside = np.array([z % factor in (0, factor - 1) for z in range(len(steps))])
        return steps[~beside].mean(), steps[beside].mean()

    among, beside = changes(truth)
    table = Table("estimator", "restored to restored / truth", "restored to real / truth")
    table.row("truth (grey levels)", among, beside)
    for name, values in [("linear interpolation", plain), *((row[0], row[2]) for row in rows)]:
        restored_changes = changes(values)
        table.row(name, f"{restored_changes[0] / among:.3f}", f"{restored_changes[1] / beside:.3f}")
