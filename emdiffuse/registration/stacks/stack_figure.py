"""Draw a stack's alignment: the transforms, and overlays of the slices that moved most.

The file is an animated PNG that alternates between before and after. A slice is magenta and its neighbour
green, so matching structures are grey.
"""

from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.figures import draw_panel, save_figure
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.imaging.warping import normalise_contrast
from emdiffuse.readers.base import Source
from emdiffuse.registration.figures import overlay
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.transforms import SliceTransforms

OVERLAY_SIDE = 360
"""Side of the part of a slice that is shown, in pixels."""
OVERLAY_COUNT = 3
"""Number of slices that are shown on their neighbours."""
FRAME_MS = 800
"""Time for which each of the two frames is shown, in milliseconds."""


def draw_alignment(before: Source, after: AlignedSource, title: str, path: Path) -> None:
    """Draw how the slices of a stack were moved."""
    from matplotlib.backends.backend_agg import FigureCanvasAgg
    from matplotlib.figure import Figure
    from PIL import Image, PngImagePlugin

    displacements = np.stack([after.transforms.displacement(z) for z in range(before.shape[0])])
    worst = _most_moved(displacements, set(before.missing))
    figure = Figure(figsize=(11, 7.4), dpi=90, layout="constrained")
    figure.suptitle(title, fontsize="medium", wrap=True)
    halves: Any = figure.subfigures(2, 1, height_ratios=(1, 1.5))
    top, bottom = halves
    _plot_transforms(top, after.transforms, worst)
    panels = np.atleast_1d(bottom.subplots(1, max(len(worst), 1)))

    # The second frame covers the pictures of the first, and keeps its layout.
    canvas = FigureCanvasAgg(figure)
    field = tissue_field(before.voxels, OVERLAY_SIDE, before.valid)
    frames = []
    for name, stack in (("before", before), ("after", after)):
        for axis, z in zip(panels, worst, strict=False):
            pair = (stack.plane(index, *field).astype(np.float32) for index in (z, z - 1 if z else 1))
            image, neighbour = (normalise_contrast(np.nan_to_num(plane)) for plane in pair)
            draw_panel(axis, overlay(image, neighbour), f"slice {z} on its neighbour: {name}")
        canvas.draw()
        figure.set_layout_engine("none")
        frames.append(Image.fromarray(np.asarray(canvas.buffer_rgba())).convert("RGB"))
    info = PngImagePlugin.PngInfo()
    info.add_text("Software", PROGRAM)  # marks the file as ours
    with atomic_file(path) as temporary:
        frames[0].save(
            temporary, "PNG", save_all=True, append_images=frames[1:], duration=FRAME_MS, loop=0, pnginfo=info
        )


def _most_moved(displacements: NDArray[np.float64], missing: set[int]) -> list[int]:
    """Return the slices that moved most relative to their neighbours."""
    if len(displacements) < 2:
        return []
    # The displacements are (z, 2, rows, columns); a step is their RMS difference between adjacent slices.
    steps = np.sqrt((np.diff(displacements, axis=0) ** 2).sum(1).mean((1, 2)))
    to_next = np.append(steps, np.inf)
    to_previous = np.insert(steps, 0, np.inf)
    offsets = np.minimum(to_next, to_previous)  # a displaced slice is far from both of its neighbours
    ranked = [int(z) for z in np.argsort(-offsets) if int(z) not in missing]
    return sorted(ranked[:OVERLAY_COUNT])


def _plot_transforms(figure: Any, transforms: SliceTransforms, worst: list[int]) -> None:
    """Plot the shift, rotation, stretch and bend of every slice."""
    depth = len(transforms.order)
    half_side = max(transforms.size) / 2
    shifts = np.stack([transforms.displacement(z, 3).mean((1, 2)) for z in range(depth)])
    linear = transforms.matrices[:, :2, :2]
    mirror_signs = np.sign(np.linalg.det(linear))
    cosines = mirror_signs * linear[:, 0, 0]
    radians = np.arctan2(linear[:, 1, 0], cosines)
    angles = np.degrees(radians)
    # The singular values are the scale factors along the principal axes.
    stretched = np.abs(np.linalg.svd(linear, compute_uv=False) - 1).max(1) * half_side
    bends = [np.sqrt((bend**2).sum(0).mean()) for bend in transforms.bends]
    left, right = figure.subplots(1, 2)
    for values, name, color in zip(shifts.T, "yx", ("#0072b2", "#d55e00"), strict=True):
        left.plot(values, ".-", color=color, linewidth=0.8, label=name)
    left.set(ylabel="moved by (px)", xlabel="slice")
    lines = {"rotated (degrees)": angles, "stretched, at the edge (px)": stretched, "bent, rms (px)": bends}
    for (name, values), color in zip(lines.items(), ("#009e73", "0.5", "#cc79a7"), strict=True):
        right.plot(values, ".-", color=color, linewidth=0.8, label=name)
    right.set(ylabel="other motion", xlabel="slice")
    for panel in (left, right):
        _add_grid(panel)
        panel.legend(fontsize="small", ncols=3)
        for z in worst:
            panel.axvline(z, color="0.6", linewidth=0.8, linestyle=":", zorder=0)


def _add_grid(panel: Any) -> None:
    panel.grid(color="0.9", linewidth=0.6)
    panel.spines[["top", "right"]].set_visible(False)


def draw_quality(report: dict[str, Any], path: Path) -> None:
    """Plot the shift, offset and correlation of each slice of a quality file, with the limits."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9, 7), dpi=110, layout="constrained")
    shifts, offsets, matches = panels = figure.subplots(3, 1, sharex=True)
    limits = report["limits"]
    zs = [pair["slice"] for pair in report["pairs"]]
    for panel, key, color in ((shifts, "y", "#0072b2"), (shifts, "x", "#d55e00"), (matches, "ncc", "0.25")):
        panel.plot(zs, [pair[key] for pair in report["pairs"]], ".-", color=color, linewidth=0.8, label=key)
    offsets.plot(np.max(report["regions"]["offsets"], (1, 2)), ".-", color="0.25", linewidth=0.8)
    shifts.axhspan(-limits["drift"], limits["drift"], color="0.93", zorder=0, label="tolerated")
    offsets.axhspan(0, limits["jitter"], color="0.93", zorder=0)
    shifts.set(ylabel="shift to the next slice (px)")
    offsets.set(ylabel="largest displacement\nfrom the neighbours (px)")
    matches.set(ylabel="NCC with the next slice", xlabel="slice")
    shifts.legend(ncols=3, fontsize="small")
    for panel in panels:
        _add_grid(panel)
    verdict = "aligned" if report["aligned"] else "NOT aligned"
    figure.suptitle(f"{report['dataset']}: {verdict if report['conclusive'] else 'not judged'}")
    save_figure(figure, path)
