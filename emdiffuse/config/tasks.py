"""The four tasks that a model can learn: denoising, super-resolution, and two ways of filling gaps.

Conventions
-----------
* A *gap* is the space between two neighbouring real (measured) slices of an anisotropic volume. The
  anisotropy `factor` is their distance in pixels. If it is an integer, a gap holds ``factor - 1`` new slices.
* *Positions* within a gap run from 0 (the real slice before it) to 1 (the real slice after it).

Source: Lu et al., Nature Communications 2024, doi 10.1038/s41467-024-49125-z.
"""

from dataclasses import dataclass
from typing import Literal

Scale = Literal[1, 2, 3, 4]
"""Pixels of a restored image per pixel of its input, along y and x."""


@dataclass(frozen=True)
class Task:
    """A task that a model can be trained for.

    * volumetric: whether it fills the gaps between slices.
    * scale: the magnification along y and x, unless a model was trained for another
      (`ModelDescription.scale`).
    * published_channels: the input channels of the published network, of which the noisy image is the last.
    * published_steps: the network evaluations per image in the published test schedule.
    """

    title: str
    volumetric: bool
    scale: int
    published_channels: int
    published_steps: int


TASKS: dict[str, Task] = {
    "emdiffuse-n": Task("denoising", volumetric=False, scale=1, published_channels=2, published_steps=1000),
    "emdiffuse-r": Task(
        "super-resolution", volumetric=False, scale=2, published_channels=2, published_steps=1000
    ),
    "vemdiffuse-i": Task(
        "isotropic volumes, trained on an isotropic volume",
        volumetric=True,
        scale=1,
        published_channels=3,
        published_steps=200,
    ),
    "vemdiffuse-a": Task(
        "isotropic volumes, without isotropic training data",
        volumetric=True,
        scale=1,
        published_channels=3,
        published_steps=200,
    ),
}
