"""The four tasks: their input, their output, and how condition and target are arranged in space.

Conventions
-----------
* A *gap* is the space between two neighbouring real slices of an anisotropic volume; `factor` is the distance
  between them in units of the lateral voxel size, so that a gap holds ``factor - 1`` slices when it is an
  integer.
* *Positions* within a gap run from 0 (the real slice before it) to 1 (the real slice after it).
* `published_channels` counts the input channels of the published network, the noisy image last.

Source: Lu et al., Nature Communications 2024, doi 10.1038/s41467-024-49125-z.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Scale = Literal[1, 2, 3, 4]
"""Pixels of a restored image per pixel of its input, along y and x."""


@dataclass(frozen=True)
class Task:
    """A task that a model can learn.

    A `volumetric` task fills the gaps between slices. `scale` is the magnification along y and x,
    unless a model was trained for another (`Description.scale`).
    `published_steps` counts the network evaluations per image in the published test schedule.
    """

    title: str
    volumetric: bool
    scale: int
    published_channels: int
    published_steps: int


TASKS: dict[str, Task] = {
    "emdiffuse-n": Task("denoising", False, 1, 2, 1000),
    "emdiffuse-r": Task("super-resolution", False, 2, 2, 1000),
    "vemdiffuse-i": Task("isotropic volumes, trained on an isotropic volume", True, 1, 3, 200),
    "vemdiffuse-a": Task("isotropic volumes, without isotropic training data", True, 1, 3, 200),
}
