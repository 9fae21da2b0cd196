"""Figures of a registration: overlays before and after, and the displacement in colour.

* Images are (y, x), in [-1, 1]. The moving one is shown in magenta and the fixed one in green, so that they
  look grey where they agree.
* The hue of a displacement shows its direction, and the saturation its length, up to the length in the title.
"""

from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.figures import draw_panel, save_figure
from emdiffuse.imaging.warping import Image, PositionMap, identity_map

MAX_SHOWN_SIDE = 640
"""Maximum height and width of the central part that is shown, in pixels."""
RgbImage = NDArray[np.float32]


def overlay(moving: Image, fixed: Image) -> RgbImage:
    """Return the common part of two images in magenta and green, (y, x, 3) in [0, 1]."""
    height, width = np.minimum(moving.shape, fixed.shape)
    moving, fixed = moving[:height, :width], fixed[:height, :width]
    colors = np.clip((np.stack([moving, fixed, moving], -1) + 1) / 2, 0, 1)
    return np.asarray(colors, np.float32)


def flow_colours(displacement: PositionMap, max_length: float) -> RgbImage:
    """Return displacements (2, y, x) as colours (y, x, 3): red to the right, white for none."""
    from matplotlib.colors import hsv_to_rgb

    y, x = displacement
    hue = (np.arctan2(y, x) / (2 * np.pi)) % 1
    length = np.clip(np.hypot(y, x) / max(max_length, 1e-6), 0, 1)
    return np.asarray(hsv_to_rgb(np.stack([hue, length, np.ones_like(hue)], -1)), np.float32)


def draw_pair_registration(
    name: str, ncc: dict[str, float], before: RgbImage, after: RgbImage, displacement: PositionMap, path: Path
) -> None:
    """Draw the overlays of a pair before and after registration, and the displacement minus its median.

    * ncc: the normalised cross-correlation of the pair, under the keys "before" and "after"
    * before, after: the overlays (y, x, 3)
    * displacement: the displacement field (2, y, x), in pixels
    """
    from matplotlib.figure import Figure

    height, width = before.shape[:2]
    after = after[:height, :width]
    displacement = displacement[:, :height, :width]
    shift = np.median(displacement, axis=(1, 2))
    local_displacement = displacement - shift[:, None, None]
    max_length = max(float(np.percentile(np.hypot(*local_displacement), 99)), 0.1)
    caption = f"displacement minus the shift ({shift[0]:+.1f}, {shift[1]:+.1f}) px, up to {max_length:.1f} px"
    pictures = {"before": before, "after": after, caption: flow_colours(local_displacement, max_length)}

    # Wide images are drawn one above the other.
    is_wide = width > 2 * height
    figure = Figure(
        figsize=(9, 3 + 27 * height / width) if is_wide else (13, 1 + 4.2 * height / width),
        dpi=100,
        layout="constrained",
    )
    panels = figure.subplots(3, 1) if is_wide else figure.subplots(1, 3)
    for axis, (title, picture) in zip(panels, pictures.items(), strict=True):
        draw_panel(axis, _central_crop(picture), title)

    # A colour wheel explains the directions.
    legend = panels[-1].inset_axes((0.01, 0.01, 0.16, 0.16))
    grid = identity_map((65, 65)) / np.float32(32) - 1  # displacements from -1 to 1 along both axes
    legend.imshow(np.where(np.hypot(*grid)[..., None] <= 1, flow_colours(grid, 1), 1))
    legend.set_axis_off()
    heading = f"{name}: correlation {ncc['before']:.3f} before, {ncc['after']:.3f} after"
    figure.suptitle(heading, fontsize="medium")
    save_figure(figure, path)


def draw_gallery(pictures: list[tuple[str, RgbImage]], path: Path) -> None:
    """Draw images (y, x, 3) with their titles, two per row."""
    from matplotlib.figure import Figure

    rows = (len(pictures) + 1) // 2
    height, width = _central_crop(pictures[0][1]).shape[:2]
    figure = Figure(figsize=(8.8, rows * (0.4 + 4.4 * height / width)), dpi=110, layout="constrained")
    panels = figure.subplots(rows, 2, squeeze=False)
    for axis in panels.flat:
        axis.set_axis_off()
    for axis, (name, picture) in zip(panels.flat, pictures, strict=False):
        draw_panel(axis, _central_crop(picture), name)
    save_figure(figure, path)


def _central_crop(picture: RgbImage) -> RgbImage:
    """Return the part of a picture that is shown."""
    return picture[central_box(picture.shape[:2], MAX_SHOWN_SIDE)]
