"""Write PNG, for images that came as PNG or JPEG.

A PNG holds one image of 8 or 16 bits. Its text states the program and how the image was made.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np

from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.outputs import PROGRAM
from emdiffuse.stores.placement import RECORD
from emdiffuse.writers.output_image import OutputImage, slices_of


def write_png(path: Path, image: OutputImage, destination: Path) -> None:
    """Write an image as PNG; see `tiff.write_tiff`."""
    from PIL import Image, PngImagePlugin

    if image.voxels.dtype.name not in ("uint8", "uint16"):
        raise DataError(f"{destination}: a PNG does not support {image.voxels.dtype}; write .tif instead")
    text = PngImagePlugin.PngInfo()
    text.add_text("Software", PROGRAM)
    text.add_text("Description", image.history)
    if image.record:
        text.add_text(RECORD, image.record)
    (pixels,) = slices_of(image.voxels, np.asarray)
    Image.fromarray(pixels).save(path, "PNG", pnginfo=text)
