"""The disturbances of real serial sections, and how isotropic they become.

    python -m benchmarks real_stacks DATA [--models vemdiffuse] [--picture side_views.png]

DATA is the folder of public files (`config/pretrained/README.md`).

The first table measures what each slice does not share with the mean of its two neighbours, in the terms of
`emdiffuse.models.microscope`. Tissue that changes between slices adds to every figure, so thick slices of
FIB-SEM are measured too, undisturbed and with the strongest disturbances of the training. Noise, jump and
flicker are relative to the standard deviation of the stack, and warp is in pixels.

The second table gives the mean squared gradient along z over that along x, which is 1 in an isotropic volume,
and the bands that remain: the jumps of the mean brightness from one section's depth to the next.
"""

from collections.abc import Sequence
from fractions import Fraction
from itertools import pairwise
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile
from matplotlib.figure import Figure
from scipy.ndimage import gaussian_filter
from skimage.registration import optical_flow_ilk

import emdiffuse
from benchmarks.support.data import Images, thick_slices
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.imaging.noise import row_difference_noise_ratio
from emdiffuse.models.microscope import FLICKER_WIDTH

STACKS = {
    "mouse cortex, north-west": ("more/mouse_cortex_atum_nw_63x480.tif", 5),
    "mouse cortex, south-east": ("more/mouse_cortex_atum_se_63x480.tif", 5),
    "fly nerve cord": ("more/vnc_sections_20x96x256.tif", 10),
}
"""Files and their anisotropy factors."""
LARGEST = np.s_[:24, :192, :256]
STRONGEST = Disturbances(noise=1.2, flicker=0.25, contrast=0.08, warp=1.2)


def main(
    data: Path,
    *,
    models: Annotated[Sequence[str], "shipped models or folders"] = ("vemdiffuse",),
    picture: Annotated[Path | None, "where to draw side views"] = None,
) -> None:
    stacks = {name: tifffile.imread(data / file)[LARGEST] for name, (file, _) in STACKS.items()}
    medulla = tifffile.imread(data / "more/medulla_validation_far_250.tif")
    simulated = {
        "FIB-SEM, averaged": thick_slices(medulla, 6, Disturbances())[LARGEST],
        "the same, disturbed": thick_slices(medulla, 6, STRONGEST)[LARGEST],
    }
    table = Table("stack", "noise", "jump", "flicker", "contrast", "warp")
    for name, stack in (stacks | simulated).items():
        table.row(name, *disturbances_of(stack))
    table, side_views = Table("stack", "method", "gradient ratio", "bands"), {}
    for name, stack in stacks.items():
        factor = STACKS[name][1]
        for method, volume in restorations(stack, factor, models).items():
            along_z, along_x = (np.mean(np.diff(volume, axis=axis) ** 2) for axis in (0, 2))
            bands = unshared(volume.reshape(len(stack), -1).mean(1)).std() / stack.std()
            table.row(name, method, along_z / along_x, bands)
            side_views[f"{name}: {method}"] = volume[:120, volume.shape[1] // 2]
    if picture:
        draw(side_views, len(stacks), picture)


def unshared(values: Images) -> Images:
    """Return what each slice does not share with its neighbours; independent values keep their variance."""
    return np.asarray(np.diff(values, 2, axis=0) / np.sqrt(6))


def disturbances_of(stack: Images) -> tuple[float, ...]:
    """Return the noise, jump, flicker, contrast and warp of a stack."""
    noise = row_difference_noise_ratio(stack)
    stack = (stack.astype(np.float32) - stack.mean()) / stack.std()
    means, contrasts = stack.mean((1, 2), keepdims=True), stack.std((1, 2), keepdims=True)
    flicker = gaussian_filter(unshared(stack - means), (0, FLICKER_WIDTH, FLICKER_WIDTH))
    even = gaussian_filter((stack - means) / contrasts, (0, 1, 1))[:8]
    steps = np.stack([optical_flow_ilk(a, b, radius=24, num_warp=3) for a, b in pairwise(even)])
    warp = np.diff(steps, axis=0).std() / np.sqrt(6)
    return noise, unshared(means).std(), flicker.std(), unshared(np.log(contrasts)).std(), warp


def restorations(stack: Images, factor: int, models: Sequence[str]) -> dict[str, Images]:
    grid = SliceGrid(len(stack), Fraction(factor), thickness=Fraction(1))
    volumes = {"cubic": interpolate(stack, grid, range(grid.length), "cubic")}
    for model in models:
        volumes[model] = emdiffuse.restore(stack, model, factor=factor, thickness=1, align=False)[:]
    return {method: np.asarray(volume, np.float32) for method, volume in volumes.items()}


def draw(side_views: dict[str, Images], rows: int, file: Path) -> None:
    columns = len(side_views) // rows
    figure = Figure(figsize=(6 * columns, 3.2 * rows), layout="constrained")
    for axes, (title, view) in zip(np.ravel(figure.subplots(rows, columns)), side_views.items(), strict=True):
        axes.imshow(view, cmap="gray", vmin=0, vmax=255, interpolation="nearest")
        axes.set(title=title, xticks=[], yticks=[])
    figure.savefig(file)
