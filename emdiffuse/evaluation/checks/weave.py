"""Find *weave*: the fine pattern that a network invents in the ground around very bright particles.

A restoration prevents it by the rule in `corrections.particles`. This test shares no code with that rule, so
that it notices where the rule fails. It restores the surroundings of the most extreme object twice, the
second time with that object clipped, and compares the fine detail of the ground in the two results.
"""

from collections.abc import Callable, Sequence
from itertools import product
from typing import Any, NamedTuple

import numpy as np
from scipy.ndimage import distance_transform_edt, gaussian_filter, median_filter

from emdiffuse.core.boxes import slice_around
from emdiffuse.evaluation.checks.drawing import Panel
from emdiffuse.evaluation.checks.second_scan import Image
from emdiffuse.evaluation.verdict import format_percent
from emdiffuse.imaging.fill import with_mean_for_nan
from emdiffuse.imaging.resampling import block_means
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.stores.volume import Volume

BLOCK_SIDE = 256
"""Side of the blocks that are searched for particles, in pixels."""
MAX_SEARCHED_BLOCKS = 64
"""Maximum number of these blocks."""
CELL_SIDE = 8
"""Side of the cells in which the spread of the ground is measured, in pixels."""
WINDOW_SIDE = 128
"""Side of the tested window, in pixels."""
MIN_CONTRAST = 100
"""Multiple of the ground's spread from which an object is worth testing."""
CLIPPED_CONTRAST = 10
"""The multiple to which it is clipped."""
GROUND_DISTANCES = (6, 28)
"""Distances from it, in pixels, between which the ground is compared."""
MAX_WEAVE = 0.25
"""Weave, relative to the spread of the ground, above which it is visible."""
WEAVE_CONCLUSION = "{model} invents a weave around very bright or dark particles in {source}."
WEAVE_ADVICE = "Do not trust fine texture within 40 pixels of such particles."


class Weave(NamedTuple):
    """Visible weave in a window.

    * scan, restored, expected: the window (y, x), its result, and the result with its particles clipped.
    * strength: the standard deviation of the weave, relative to that of the ground in the scan.
    """

    window: ProbeWindow
    scan: Image
    restored: Image
    expected: Image
    strength: float

    @property
    def remark(self) -> str:
        """A sentence that says how strong the weave is, and where."""
        return (
            f"The weave around the particles in {self.window} is {format_percent(self.strength)} as strong "
            f"as the grain of the scan; up to {format_percent(MAX_WEAVE)} is hardly visible."
        )

    def panels(self, model: str) -> list[Panel]:
        """Return a row of the check's picture, in the grey range of the ground."""
        level, spread = _ground(self.scan)
        limits = level - 3 * spread, level + 3 * spread
        images = {
            "Scan with particles": self.scan,
            "With the particles clipped first": self.expected,
            model: self.restored,
        }
        weave = Panel("Invented weave", self.restored - self.expected, (-2 * spread, 2 * spread))
        return [*(Panel(title, image, limits) for title, image in images.items()), weave]

    def as_json(self) -> dict[str, Any]:
        """Return the strength and the place as JSON data."""
        return {"strength": round(self.strength, 4), "place": self.window.as_json()}


def find_weave(volume: Volume, slices: Sequence[int], restore: Callable[[Image], Image]) -> Weave | None:
    """Return any visible weave around the most extreme object in some slices; `restore` may enlarge."""
    contrast, window = max(_extreme_windows(volume, slices), key=lambda found: found[0])
    if contrast < MIN_CONTRAST:
        return None
    scan = _read(window, volume)
    level, spread = _ground(scan)
    clipped = scan.clip(level - CLIPPED_CONTRAST * spread, level + CLIPPED_CONTRAST * spread)
    distance = distance_transform_edt(clipped == scan)
    nearest, farthest = GROUND_DISTANCES
    is_ground = (distance > nearest) & (distance < farthest)
    if np.array_equal(clipped, scan) or not is_ground.any():
        return None

    results = restore(scan), restore(clipped)
    restored, expected = (block_means(result, len(result) // len(scan)).astype(float) for result in results)
    smooth = gaussian_filter(expected, 2)
    excess = np.mean((restored - smooth) ** 2 - (expected - smooth) ** 2, where=is_ground)
    strength = float(np.sqrt(max(excess, 0)) / spread)
    return Weave(window, scan, restored, expected, strength) if strength > MAX_WEAVE else None


def _extreme_windows(volume: Volume, slices: Sequence[int]) -> list[tuple[float, ProbeWindow]]:
    """Return the contrast of the most extreme object in each of some blocks, and a window around it."""
    rows, columns = volume.valid
    corners = list(product(slices, range(0, rows.stop, BLOCK_SIDE), range(0, columns.stop, BLOCK_SIDE)))
    found = []
    for z, top, left in np.random.default_rng(0).permutation(corners)[:MAX_SEARCHED_BLOCKS].tolist():
        y = slice_around(top + BLOCK_SIDE // 2, BLOCK_SIDE, rows)
        x = slice_around(left + BLOCK_SIDE // 2, BLOCK_SIDE, columns)
        block = _read(ProbeWindow(z, y, x), volume)
        level, spread = _ground(block)
        contrast = np.abs(block - level) / spread
        if contrast.max() >= MIN_CONTRAST:
            contrast = median_filter(contrast, 3)  # a hot pixel is no particle
        row, column = divmod(int(contrast.argmax()), contrast.shape[1])
        y = slice_around(y.start + row, WINDOW_SIDE, rows)
        x = slice_around(x.start + column, WINDOW_SIDE, columns)
        found.append((float(contrast.max()), ProbeWindow(z, y, x)))
    return found


def _ground(image: Image) -> tuple[float, float]:
    """Return the level and the spread of the quietest cells; the spread is infinite if all are blank."""
    rows, columns = (side // CELL_SIDE for side in image.shape)
    cells = image[: rows * CELL_SIDE, : columns * CELL_SIDE].reshape(rows, CELL_SIDE, columns, CELL_SIDE)
    means, spreads = cells.mean((1, 3)), cells.std((1, 3))
    is_imaged = np.ptp(cells, (1, 3)) > 0
    if not is_imaged.any():
        return 0.0, np.inf
    spread = float(np.quantile(spreads[is_imaged], 0.25))
    return float(np.median(means[is_imaged & (spreads <= spread)])), spread


def _read(window: ProbeWindow, volume: Volume) -> Image:
    return with_mean_for_nan(window.read(volume).astype(float))
