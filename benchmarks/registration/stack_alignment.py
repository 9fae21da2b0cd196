"""Accuracy of stack alignment on known displacements, compared with StackReg and SOFIMA.

    python -m benchmarks stack_alignment VOLUME.tif ... [--spacings 2 4 6 10] [--tiles 4] [--clean]

Every volume is an isotropic TIFF (z, y, x). It is thinned to slices some voxels apart, and each slice is
displaced by a known shift, turn and smooth field, with noise, a fold, and a jump of brightness; one slice
is ruined (fold and ruin not with `--clean`). With `--tiles 4`, a slice shows 4 x 4 fields side by side, cut
from all the volumes, since slices of microscopes are larger than these volumes.

`pystackreg` and `sofima` are measured if they can be imported: install them into an environment of their own
that also has emdiffuse (`pip install pystackreg`; SOFIMA's wheel is empty, so put its sources on
PYTHONPATH).

The error of a slice is the field that is left between the aligned slice and the truth. Its rigid part is
split into *steps* (off the line between the neighbours: ghosts and jagged membranes come from these) and
the *path*, a slow wander beside a straight line, which no method can tell from slanted tissue; *bent* is
what is not rigid, beyond what was so before. All are root mean squares in pixels, over all slices but the
ruined one.
"""

from collections.abc import Callable, Sequence
from itertools import product
from pathlib import Path
from typing import Annotated, Any

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray

from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.imaging.warping import identity_map
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.estimation import estimate_alignment

Fields = NDArray[np.float64]
"""Displacements (z, 2, y, x), in pixels, from the aligned slice to the one given."""
MARGIN = 20
DEPTH = 20
"""Number of slices of a stack."""


def fields_of(
    volumes: list[NDArray[np.uint8]], spacing: int, tiles: int, depth: int = DEPTH
) -> list[NDArray[np.uint8]]:
    """Return tiles x tiles thinned stacks of other tissue each: other depths, volumes and directions."""
    thick = spacing * (depth - 1) + 1
    if tiles == 1:
        return [volume[:thick:spacing] for volume in volumes]
    per_slice = [
        np.moveaxis(volume, axis, 0)[start : start + thick : spacing]
        for start in range(0, len(volumes[0]) - thick + 1, thick)
        for volume in volumes
        for axis in range(3)
    ]
    if len(per_slice) < tiles**2:
        raise SystemExit(
            f"{spacing=}: these volumes have {len(per_slice)} fields; give more, or fewer --tiles"
        )
    return per_slice[: tiles**2]


def displaced(
    fields: list[NDArray[np.uint8]], side: int, smooth: float, seed: int, clean: bool = False
) -> tuple[NDArray[np.uint8], Fields]:
    """Return displaced slices that show some fields side by side in a square, and by how much."""
    rng = np.random.default_rng(seed)
    tiles = round(len(fields) ** 0.5)
    whole = tiles * side
    coordinates, centre = identity_map((whole, whole)).astype(np.float64), (whole - 1) / 2
    slices, per_slice = [], []
    for z in range(len(fields[0])):
        angle = np.deg2rad(rng.uniform(-1, 1)) / tiles  # the edges of a field move alike
        y, x = coordinates - centre
        turned = np.stack(
            [np.cos(angle) * y - np.sin(angle) * x - y, np.sin(angle) * y + np.cos(angle) * x - x]
        )
        knots = smooth * rng.standard_normal((2, 4, 4))
        bend = np.stack([cv2.resize(part, (whole, whole), interpolation=cv2.INTER_CUBIC) for part in knots])
        field = turned + bend + rng.uniform(-2, 2, 2)[:, None, None]
        at = coordinates - field
        for _ in range(6):  # the field is that of the aligned slice: invert it
            at = coordinates - np.stack([_sampled(part, at) for part in field])
        moved: NDArray[np.floating] = side_by_side([stack[z] for stack in fields], at, side)
        moved = moved + rng.normal(0, 5, moved.shape) + (25 if z == 7 else 0)
        if z == 4 and not clean:  # a fold
            moved[:, whole // 3 : whole // 3 + 12] = 20
        if z == 11 and not clean:
            moved = rng.uniform(0, 255, moved.shape)
        slices.append(to_uint8(moved))
        per_slice.append(field)
    return np.stack(slices), np.stack(per_slice)


def side_by_side(images: list[NDArray[np.uint8]], at: Fields, side: int) -> NDArray[np.floating]:
    """Sample images that lie side by side; each has more than its square shows."""
    tiles = round(len(images) ** 0.5)
    moved = np.zeros(at.shape[1:], np.float32)
    for number, image in enumerate(images):
        corner = np.array(divmod(number, tiles)) * side
        window = tuple(slice(start, start + side) for start in corner)
        margin = (np.array(image.shape) - side) // 2
        moved[window] = _sampled(image.astype(np.float32), at[:, *window] + (margin - corner)[:, None, None])
    return moved


def _sampled(image: NDArray[np.floating], coordinates: Fields) -> NDArray[np.float32]:
    y, x = coordinates.astype(np.float32)
    kernel = cv2.INTER_LANCZOS4
    return np.asarray(cv2.remap(image.astype(np.float32), x, y, kernel, borderMode=cv2.BORDER_REFLECT))


def emdiffuse_fields(slices: NDArray[np.uint8], spacing: int) -> Fields:
    """Return the fields that emdiffuse finds."""
    estimated = estimate_alignment(ArraySource(slices), spacing).transforms
    size = slices.shape[1:]
    whole = slice(0, size[0]), slice(0, size[1])
    return np.array(
        [estimated.origins(z, *whole) - identity_map(size) for z in range(len(slices))], np.float64
    )


def stackreg(slices: NDArray[np.uint8], spacing: int) -> Fields:
    """Return the fields of StackReg: each slice rigidly on the one before."""
    from pystackreg import StackReg  # type: ignore[import-not-found]

    matrices = StackReg(StackReg.RIGID_BODY).register_stack(slices.astype(float), reference="previous")
    x, y = identity_map(slices.shape[1:])[::-1].astype(np.float64)
    return np.stack(
        [
            np.stack([m[1, 0] * x + m[1, 1] * y + m[1, 2] - y, m[0, 0] * x + m[0, 1] * y + m[0, 2] - x])
            for m in matrices
        ]
    )


def sofima(slices: NDArray[np.uint8], spacing: int, step: int = 20, points: Any = ...) -> Fields:
    """Return the fields of SOFIMA: patch flow between neighbours, cleaned, and relaxed on an elastic mesh."""
    from sofima import flow_field, flow_utils, map_utils, mesh  # type: ignore[import-not-found]

    patch = 80
    calculator = flow_field.JAXMaskedXCorrWithStatsCalculator()
    flows = [
        calculator.flow_field(previous, following, (patch, patch), (step, step), batch_size=64)
        for previous, following in zip(
            slices[:-1].astype(np.float32), slices[1:].astype(np.float32), strict=True
        )
    ]
    clean = flow_utils.clean_flow(
        np.stack(flows, 1), min_peak_ratio=1.4, min_peak_sharpness=1.4, max_magnitude=20, max_deviation=10
    )
    config = mesh.IntegrationConfig(
        dt=0.001,
        gamma=0.0,
        k0=0.01,
        k=0.1,
        stride=step,
        num_iters=250,
        max_iters=2500,
        stop_v_max=0.001,
        dt_max=1000,
        start_cap=0.01,
        final_cap=10,
        prefer_orig_order=True,
    )
    solved, start = [np.zeros_like(clean[:2, :1])], np.zeros(3)
    for z in range(clean.shape[1]):
        target = map_utils.compose_maps_fast(clean[:2, z : z + 1], start, step, solved[-1], start, step)
        moved, *_ = mesh.relax_mesh(np.zeros_like(solved[0]), target, config)
        solved.append(np.asarray(moved))
    size = slices.shape[1:]
    rows, columns = solved[0].shape[-2:]
    y, x = (identity_map(size)[points] - patch / 2) / step
    at = np.stack([np.clip(y, 0, rows - 1), np.clip(x, 0, columns - 1)])
    # a mesh says where a slice goes, a field where it comes from
    return -np.stack(
        [np.stack([_sampled(part, at) for part in previous[::-1, 0]]) for previous in solved]
    ).astype(float)


def error(estimated: Fields, truth: Fields) -> tuple[float, float, float]:
    """Return the errors (steps, path, bent); see the module."""
    inner = np.s_[:, :, MARGIN:-MARGIN:6, MARGIN:-MARGIN:6]
    left, before = (estimated - truth)[inner], truth[inner]
    kept = np.arange(len(left)) != 11
    side = left.shape[-1]
    y, x = np.meshgrid(*(np.arange(side) - (side - 1) / 2,) * 2, indexing="ij")

    def rigid(fields: Fields) -> Fields:
        shift = fields.mean((2, 3), keepdims=True)
        turn = ((fields[:, 0] * x - fields[:, 1] * y).sum((1, 2)) / (x**2 + y**2).sum())[:, None, None]
        return np.asarray(shift + np.stack([turn * x, -turn * y], 1))

    stiff = rigid(left)
    z = np.arange(len(stiff), dtype=float)[kept]
    design = np.stack([np.ones_like(z), z], 1)
    flat = stiff[kept].reshape(len(z), -1)
    path = flat - design @ np.linalg.lstsq(design, flat, rcond=None)[0]
    steps = path[1:-1] - (path[:-2] + path[2:]) / 2
    bent, was = (float(np.mean((field - rigid(field))[kept] ** 2)) * 2 for field in (left, before))
    root = [float(np.sqrt(np.mean(part**2) * 2)) for part in (steps, path)]
    return root[0], root[1], float(np.sqrt(max(bent - was, 0)))


METHODS: dict[str, Callable[[NDArray[np.uint8], int], Fields]] = {
    "as given": lambda slices, spacing: np.zeros((len(slices), 2, *slices.shape[1:])),
    "emdiffuse": emdiffuse_fields,
    "StackReg": stackreg,
    "SOFIMA": sofima,
}


def main(
    volumes: Sequence[Path],
    *,
    spacings: Sequence[int] = (2, 4, 6, 10),
    side: int = 200,
    tiles: Annotated[int, "fields along each side of a slice"] = 1,
    slices: Annotated[int, "slices of a stack; fewer leave room for more fields"] = DEPTH,
    smooth: Annotated[Sequence[float], "amplitudes of the smooth warp in pixels"] = (0.0, 1.0),
    clean: Annotated[bool, "leave out the fold and the ruined slice"] = False,
) -> None:
    groups = {path.stem: [tifffile.imread(path)] for path in volumes}
    if tiles > 1:
        groups = {f"{tiles} x {tiles} fields": [volume for (volume,) in groups.values()]}
    table = Table("volume", "spacing", "smooth", "method", "steps", "path", "bent", "CPU (s)")
    for title, amplitude, spacing in product(groups, smooth, spacings):
        stack, truth = displaced(
            fields_of(groups[title], spacing, tiles, slices), side, amplitude, spacing, clean
        )
        for name, method in METHODS.items():
            try:
                with timed() as elapsed:
                    estimated = method(stack, spacing)
            except ImportError:
                continue
            table.row(title, spacing, amplitude, name, *error(estimated, truth), elapsed.cpu)
