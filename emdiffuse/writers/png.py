"""Write PNG, for images that came as PNG or JPEG.

A PNG holds one image of 8 or 16 bits. Its text states the program and how the image was made.
"""

from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE
from emdiffuse.writers.output_image import OutputImage


def write_png(path: Path, image: OutputImage, destination: Path) -> None:
    """Write an image as PNG; see `tiff.write_tiff`."""
    from PIL import Image

    if image.voxels.dtype.name not in ("uint8", "uint16"):
        raise DataError(f"{destination}: a PNG does not support {image.voxels.dtype}; write .tif instead")
    (pixels,) = np.asarray(image.voxels[whole_box(image.voxels.shape)])
    save_png(path, Image.fromarray(pixels), image.history, image.record)


def save_png(path: Path, picture: Any, history: str, record: str = "") -> None:
    """Save a Pillow image with its history and a placeholder for its checksum.

    `history` says how the image was made. `record` is its position in the raw data as JSON, if it has one.
    """
    from PIL.PngImagePlugin import PngInfo

    text = PngInfo()
    text.add_text("Software", PROGRAM)
    text.add_text("Comment", CHECKSUM_PLACEHOLDER)
    text.add_text("Description", history)
    if record:
        text.add_text(PLACEMENT_ATTRIBUTE, record)
    picture.save(path, "PNG", pnginfo=text, dpi=picture.info.get("dpi"))
