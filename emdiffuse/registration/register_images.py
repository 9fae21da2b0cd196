"""Register separate images, which need no alignment and are copied by hard links."""

from pathlib import Path

import numpy as np

from emdiffuse.core.boxes import central_box
from emdiffuse.registration.figures import draw_gallery, overlay
from emdiffuse.runtime.files.atomic import atomic_folder, write_json
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.array import link_array
from emdiffuse.stores.intensity import to_network_units
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import open_volume, write_image_metadata

PREVIEW_COUNT = 4
"""Maximum number of images in the figure."""
PREVIEW_SIDE = 1024
"""Maximum side of the central part that is read for a preview, in pixels."""


def copy_separate_images(volume: Path, out: Path, quality: Path, figure: Path) -> None:
    """Copy separate images by hard links, since there are no neighbouring slices to align."""
    source = open_volume(volume)
    count = source.array.shape[0]
    name = source.facts.dataset or volume.name.split(".")[0]
    conclusion = f"{count} separate image(s): there are no slices to align"
    write_json(quality, {"program": PROGRAM, "dataset": name, "conclusion": conclusion})

    # Draw a few evenly spaced images.
    indices = np.unique(np.linspace(0, count - 1, PREVIEW_COUNT).astype(int)).tolist()
    window = central_box(source.array.shape[1:], PREVIEW_SIDE)
    previews = [
        to_network_units(source.array[(slice(z, z + 1), *window)][0], source.intensity.at(z)) for z in indices
    ]
    pictures = [(f"image {z + 1}", overlay(image, image)) for z, image in zip(indices, previews, strict=True)]
    draw_gallery(pictures, figure)

    with atomic_folder(out, [volume]) as partial:
        link_array(source.array.path, partial / "0")
        provenance = stage_provenance("register", name, {"kind": "images"}, source.made)
        metadata = source.facts.but(stage="register", made=provenance, alignment={"conclusion": conclusion})
        write_image_metadata(partial, name, source.voxel_size, metadata, source.translation)
