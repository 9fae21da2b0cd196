"""Separate images, which need no alignment: copied by hard links."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from emdiffuse.core.boxes import central_box
from emdiffuse.registration.figures import draw_gallery, overlay
from emdiffuse.runtime.files.atomic import replaced, write_json
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.array import link
from emdiffuse.stores.intensity import to_unit
from emdiffuse.stores.provenance import made_by
from emdiffuse.stores.volume import open_volume, write_image

PREVIEWS, PREVIEW_SIDE = 4, 1024


def pass_images(volume: Path, out: Path, quality: Path, figure: Path) -> None:
    """Copy separate images by hard links, since there are no neighbouring slices to align."""
    opened = open_volume(volume)
    count = opened.array.shape[0]
    name = opened.facts.dataset or volume.name.split(".")[0]
    conclusion = f"{count} separate image(s): there are no slices to align"
    write_json(quality, {"program": PROGRAM, "dataset": name, "conclusion": conclusion})
    chosen = np.unique(np.linspace(0, count - 1, PREVIEWS).astype(int)).tolist()
    window = central_box(opened.array.shape[1:], PREVIEW_SIDE)
    previews = [to_unit(opened.array[(slice(z, z + 1), *window)][0], opened.intensity.at(z)) for z in chosen]
    pictures = [(f"image {z + 1}", overlay(image, image)) for z, image in zip(chosen, previews, strict=True)]
    draw_gallery(pictures, figure)
    with replaced(out, [volume]) as partial:
        link(opened.array.path, partial / "0")
        provenance = made_by("register", name, {"kind": "images"}, opened.made)
        facts = opened.facts.but(stage="register", made=provenance, alignment={"conclusion": conclusion})
        write_image(partial, name, opened.voxel_size, facts, opened.translation)
