"""Pictures of findings (the defects reported for a stack): an affected slice beside an intact one.

They are taken during the conversion, because a store does not keep what was left out or filled in.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import zip_longest
from math import ceil
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.imaging.figures import display_range
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.stores.findings import KIND_DESCRIPTIONS, Finding, affected_slices

PICTURES_FILE = ".findings.npz"
PICTURE_SIDE = 256
"""Largest side of a picture, in its pixels."""
MAX_PICTURES = 40
"""Maximum number of findings of a stack that get a picture."""
MAX_WINDOW_SIDE = 4096
"""Largest side of the region that a picture shows."""
FULL_RESOLUTION_KINDS = ("blurred", "noisy", "repeated", "thin cut", "displaced")
"""Kinds that show only at full resolution."""
FindingPictures = dict[str, NDArray[np.uint8]]
"""Pairs of images (2, y, x), each under the key that `picture_key` gives its finding."""


def picture_key(finding: Finding) -> str:
    """Return the name of a finding's picture."""
    kind = f"possibly {finding.kind}" if finding.uncertain else finding.kind
    return f"{kind} {finding.first}-{finding.last}"


def main_findings(findings: Sequence[Finding], count: int = MAX_PICTURES) -> list[Finding]:
    """Return at most `count` findings, alternating between kinds so that a frequent kind hides no other."""
    longest_first = sorted(findings, key=lambda finding: -len(finding.slices))
    by_kind = [[finding for finding in longest_first if finding.kind == kind] for kind in KIND_DESCRIPTIONS]
    chosen = [finding for group in zip_longest(*by_kind) for finding in group if finding][:count]
    return sorted(chosen, key=lambda finding: finding.first)


def take_pictures(
    voxels: Voxels, findings: Sequence[Finding], tissue: Box, missing: Sequence[int] = ()
) -> FindingPictures:
    """Return a picture of the affected slice and of an intact one, for the main findings.

    * tissue: the box (y, x) on which the pictures of whole slices are centred.
    * missing: the slices that cannot be shown.
    """
    brief = affected_slices(finding for finding in findings if not finding.is_lasting)
    pictures = {}
    for finding in main_findings(findings):
        # Show the middle slice of the finding, and the nearest slice that has no brief defect of its own.
        present = [z for z in finding.slices if z not in missing] or [finding.first]
        affected = present[len(present) // 2]
        others = set(range(voxels.shape[0])).difference(brief, missing, finding.slices)
        adjacent = finding.last + 1 if finding.kind == "unrelated" else finding.first - 1
        intact = min(others, key=lambda z: abs(z - adjacent), default=affected)
        window = _window(finding, voxels.shape[1:], tissue)
        images = np.stack([_binned_window(voxels, z, window) for z in (affected, intact)])
        # Both images get the grey scale of the intact one, widened by a quarter at each end.
        black, white = display_range(images[1])
        margin = (white - black) / 4 or 1.0
        grey = np.interp(images, (black - margin, white + margin), (0, 255))
        pictures[picture_key(finding)] = grey.astype(np.uint8)
    return pictures


def _window(finding: Finding, size: Sequence[int], tissue: Box) -> Box:
    """Return the pixels (y, x) that show a finding."""
    centre = tissue
    side = MAX_WINDOW_SIDE
    if finding.region:  # (top, bottom, left, right)
        centre = (slice(*finding.region[:2]), slice(*finding.region[2:]))
        side = int(np.clip(2 * max(shape_of(centre)), PICTURE_SIDE, MAX_WINDOW_SIDE))
    if finding.kind in FULL_RESOLUTION_KINDS:
        side = PICTURE_SIDE
    # Centre the window on `centre`, and shift it to lie inside the slice.
    window = []
    for part, length in zip(centre, size, strict=True):
        start = max(min((part.start + part.stop - side) // 2, length - side), 0)
        window.append(slice(start, min(start + side, length)))
    return tuple(window)


def _binned_window(voxels: Voxels, z: int, window: Box) -> NDArray[np.float32]:
    from emdiffuse.imaging.warping import bin_image  # loads OpenCV

    image = voxels[(slice(z, z + 1), *window)][0]
    return bin_image(image, min(ceil(max(image.shape) / PICTURE_SIDE), *image.shape))


def save_arrays(path: Path, arrays: dict[str, Any]) -> None:
    """Write named arrays, such as pictures."""
    with atomic_file(path) as temporary, temporary.open("wb") as file:
        np.savez(file, **arrays)


def load_arrays(path: Path) -> dict[str, NDArray[Any]]:
    """Return what `save_arrays` wrote; nothing if the file is missing or damaged."""
    with (
        suppress(OSError, EOFError, ValueError, BadZipFile),
        path.open("rb") as file,
        np.load(file) as arrays,
    ):
        return dict(arrays)
    return {}
