"""Tissue at several pixel sizes, from which `emdiffuse-r` is trained; `prepare.py` calls this.

Each folder holds pairs of an image and its copy with 2 x 2 binning. Reducing an image removes most of its own
grain, and makes its membranes, vesicles and cristae as dense as those of a coarse scan.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import skimage.data
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter
from skimage.util import montage

from emdiffuse.imaging.resampling import block_means

Images = NDArray[Any]

MIN_SIDE = 160
"""Images that are smaller than this are joined four at a time, so that patches can move within them."""
TEXTURES = ("brick", "camera", "chelsea", "grass", "gravel", "immunohistochemistry")
"""Photographs of scikit-image."""
VALIDATION_NOISE = ((0, 0), (0, 0), (0.3, 0), (0.3, 0.5))
"""The noise of validation images, in turn: its strength relative to their contrast, and its blur."""


def write_scales(data: Path, folder: Path) -> None:
    """Write the folders of pairs, without the regions that `prepare.py` holds out."""

    def read(name: str) -> Images:
        images = tifffile.imread(data / f"{name}.tif")
        return images.reshape(-1, *images.shape[-2:])

    corners = [
        read(f"more/mouse_cortex_atum_{corner}_63x480")[:, :320] for corner in ("nw", "ne", "sw", "se")
    ]
    cortex = np.concatenate(corners[:3])
    hela = read("more/hela_sbfsem_a_5x2000")[[0, 1, 3]]
    islet = read("more/mouse_islet_sem_1024")[:, :704]
    brain = read("brain22_level07_gt")[:, :512]
    liver = read("more/mouse_liver_2x256")
    cell = read("more/neubias_fibsem_slice_517x360")
    medulla = read("medulla_training2_250")
    groups = {
        "brain": [brain],
        "sections": [cortex[::12]],
        "organelles": [liver, islet, cell, reduced(hela[:1], 2)],
        "neuropil": [
            reduced(cortex[1::16], 1.5),
            reduced(cortex[::4], 2),
            reduced(cortex[2::3], 3),
            reduced(cortex[::3], 4),
        ],
        "cells": [reduced(hela, factor) for factor in (2.5, 3, 4, 6)],
        "membranes": [
            *scaled_copies(islet, (1.5, 2, 3)),
            *scaled_copies(brain, (2, 3)),
            *scaled_copies(liver, (1.5, 2)),
        ],
        "fly": [
            read("more/gala_flyem_50x100x200")[::2, :, :150],
            read("more/hemibrain_8nm_92x128x128")[::8, :96],
            read("more/celegans_21x256x188")[::5, :192],
            reduced(medulla[::32], 1.5),
            reduced(medulla[8::16], 2),
        ],
        "textures": [
            read("more/axon_sem_rat7_1024")[:, 576:],
            *(reduced(photograph(name), 1.5) for name in TEXTURES),
        ],
    }
    for name, stacks in groups.items():
        for number, image in enumerate(fields_of(stacks)):
            write_pair(folder / name, number, block_means(image, 2), image)

    other_medulla = read("medulla_training1_250")
    stacks = [corners[3][::16], reduced(corners[3][4::8], 2), reduced(other_medulla[::32], 1.5)]
    write_validation(folder / "validation", stacks)


def write_validation(folder: Path, stacks: Sequence[Images]) -> None:
    """Write pairs whose coarse image is clean, or has white or correlated noise."""
    random = np.random.default_rng(0)
    for number, image in enumerate(fields_of(stacks)):
        strength, blur = VALIDATION_NOISE[number % len(VALIDATION_NOISE)]
        coarse = block_means(image, 2)
        noise = gaussian_filter(random.standard_normal(coarse.shape), blur)
        write_pair(folder, number, coarse + strength * image.std() * noise / noise.std(), image)


def reduced(images: Images, factor: float) -> Images:
    """Return a stack (z, y, x) with pixels that are `factor` times as large."""
    scale = 1 / factor
    return np.stack(
        [cv2.resize(each, None, fx=scale, fy=scale, interpolation=cv2.INTER_AREA) for each in images]
    )


def scaled_copies(images: Images, factors: Sequence[float]) -> Iterator[Images]:
    """Yield a stack reduced by each factor, also after a rotation, which makes more of a rare tissue."""
    height, width = images.shape[1:]
    for angle in (0, 30):
        matrix = cv2.getRotationMatrix2D((width / 2, height / 2), angle, 1)
        rotated = [
            cv2.warpAffine(
                each, matrix, (width, height), flags=cv2.INTER_LANCZOS4, borderMode=cv2.BORDER_REFLECT
            )
            for each in images
        ]
        for factor in factors:
            yield reduced(np.stack(rotated), factor)


def photograph(name: str) -> Images:
    """Return a photograph of scikit-image as a stack of one grey image."""
    image = np.atleast_3d(getattr(skimage.data, name)())
    return image.mean(-1)[None]


def fields_of(stacks: Sequence[Images]) -> Iterator[Images]:
    """Yield the images of some stacks with even sides; small images are joined."""
    for stack in stacks:
        images = list(stack)
        if min(stack.shape[1:]) < MIN_SIDE:
            images = [montage(stack.take(range(z, z + 4), 0, mode="wrap")) for z in range(0, len(stack), 4)]
        for image in images:
            yield image[: image.shape[0] // 2 * 2, : image.shape[1] // 2 * 2]


def write_pair(folder: Path, number: int, coarse: Images, fine: Images) -> None:
    """Write the two images of a field, in 8 bits."""
    folder.mkdir(parents=True, exist_ok=True)
    for role, image in (("noisy", coarse), ("clean", fine)):
        tifffile.imwrite(folder / f"{role}_{number}.tif", np.rint(image).clip(0, 255).astype(np.uint8))
