"""Conversion between stored and shown pixels of a TIFF: photometric, orientation, palette; see `tiff`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray

from emdiffuse.readers.colours import require_annotations
from emdiffuse.readers.reasons import ReadFailure, warn_once

COLOUR_PHOTOMETRICS = (tifffile.PHOTOMETRIC.RGB, tifffile.PHOTOMETRIC.YCBCR)
# Values of the tag Orientation (TIFF 6.0), by what they do to the page as it is shown.
COLUMN_FLIP_ORIENTATIONS = (2, 3, 6, 7)
ROW_FLIP_ORIENTATIONS = (3, 4, 7, 8)
FIRST_TRANSPOSED_ORIENTATION = 5
MAX_COLOURED_INDEX_FRACTION = 0.25
"""Maximum fraction of palette indices that may be colours."""
LUMINANCE_WEIGHTS = (0.299, 0.587, 0.114)
"""Luminance weights of red, green and blue (ITU-R BT.601)."""


@dataclass(frozen=True)
class PixelTransform:
    """How stored pixels are converted to shown ones.

    * inverted: whether 0 means white.
    * bits: bits per sample.
    * orientation: TIFF code: 1 is upright, 4 has the first row at the bottom.
    * palette: grey value of each index.
    """

    inverted: bool = False
    bits: int = 0
    orientation: int = 1
    palette: NDArray[Any] | None = None

    @property
    def transposed(self) -> bool:
        """Whether the stored rows are shown as columns."""
        return self.orientation >= FIRST_TRANSPOSED_ORIENTATION

    def apply(self, plane: NDArray[Any]) -> NDArray[Any]:
        """Convert stored planes (..., y, x) to the shown ones."""
        if self.palette is not None:
            plane = self.palette[plane]
        if self.inverted:
            plane = invert_values(plane, self.bits)
        return self._flip(plane.swapaxes(-1, -2) if self.transposed else plane)

    def undo(self, plane: NDArray[Any]) -> NDArray[Any]:
        """Convert shown planes to the stored ones; palettes are not restored: greys are written directly."""
        plane = self._flip(plane)
        if self.transposed:
            plane = plane.swapaxes(-1, -2)
        bits = self.bits if self.palette is None else 0
        return np.ascontiguousarray(invert_values(plane, bits) if self.inverted else plane)

    def _flip(self, plane: NDArray[Any]) -> NDArray[Any]:
        if self.orientation in COLUMN_FLIP_ORIENTATIONS:
            plane = plane[..., ::-1]
        return plane[..., ::-1, :] if self.orientation in ROW_FLIP_ORIENTATIONS else plane


def invert_values(values: NDArray[Any], bits: int = 0) -> NDArray[Any]:
    """Exchange black and white: mirror values within the range of their type, floats about zero."""
    if values.dtype.kind == "f":
        return -values
    if values.dtype.kind == "u" and 0 < bits < 8 * values.dtype.itemsize:
        return np.subtract(values.dtype.type(2**bits - 1), values)
    return ~values


def pixel_transform(
    file: Path, page: Any, stored: np.dtype[Any] | None, labels: bool = False
) -> tuple[PixelTransform, np.dtype[Any]]:
    """Return how the pixels of a page are shown, and their resulting type.

    * stored: type of the stored pixels; None if tifffile does not support it.
    * labels: whether to keep the stored values, and apply only the orientation.
    """
    if stored is None:
        raise ReadFailure(
            f"pixels of {page.bitspersample} bits are not supported; convert them to 8 or 16 bits"
        )
    orientation = int(page.tags.valueof("Orientation", 1))
    orientation = orientation if 1 <= orientation <= 8 else 1
    if labels:
        return PixelTransform(orientation=orientation), stored.newbyteorder("=")
    palette = None
    if page.photometric == tifffile.PHOTOMETRIC.PALETTE:
        palette = _grey_palette(file, page)
        stored = palette.dtype
    if page.photometric in COLOUR_PHOTOMETRICS and page.samplesperpixel < 3:
        raise ReadFailure("this is a colour image of an unusual kind; convert it to one grayscale channel")
    min_is_white = page.photometric == tifffile.PHOTOMETRIC.MINISWHITE
    bits = page.bitspersample if isinstance(page.bitspersample, int) else 0
    return PixelTransform(min_is_white, bits, orientation, palette), stored.newbyteorder("=")


def _grey_palette(file: Path, page: Any) -> NDArray[Any]:
    """Return the grey value of each index of a palette.

    Zeiss reserves some indices for colours, used for annotations drawn over a grey image. A colour is
    replaced by its luminance if the image is grey otherwise.
    """
    colours = np.asarray(page.colormap)
    # `colours` has the shape (3, indices). An entry is grey if its red, green and blue are equal.
    values = colours[0].astype(np.uint32)
    coloured = (colours != colours[0]).any(axis=0)
    if coloured.any():
        if coloured.mean() > MAX_COLOURED_INDEX_FRACTION:  # it is refused without decoding the pixels
            raise ReadFailure("this is a colour image (indexed); convert it to one grayscale channel")
        indices = page.asarray()
        drawn = indices[coloured[indices]]
        require_annotations(colours.T[drawn], indices.size)
        luminance = np.array(LUMINANCE_WEIGHTS) @ colours[:, coloured]
        values[coloured] = np.round(luminance).astype(np.uint32)
        if drawn.size:
            percent = 100 * drawn.size / indices.size
            warn_once("%s: coloured annotations are drawn over %.2g %% of its pixels", file, percent)
    if page.bitspersample > 8:
        return values.astype(np.uint16)
    # A TIFF palette has 16 bits per colour, though some programs write 8. Dividing by 257 maps 65535 to 255.
    return (values if values.max() < 256 else np.round(values / 257)).astype(np.uint8)
