"""Teach the volume model that coarse grain on smooth tissue is not detail, and change nothing else.

    python pretraining/coarse_grain.py MODEL [raw] [--out stages/coarse-grain]

Block-face images often have no detail at the scale of a pixel, and their grain is as smooth as their tissue.
After the long run, the network sharpened both. Such examples learn from their truth,
while the usual ones hold the mean and the sampler close to the starting MODEL.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
import tifffile
import torch
import yaml
from loops import add_folders, save_like, tune
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter
from torch import Tensor, nn

from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.objectives import masked_mse
from emdiffuse.core.process import Draws
from emdiffuse.models.microscope import disturbed_gaps
from emdiffuse.models.networks.build import load_network
from emdiffuse.runtime.progress import setup
from emdiffuse.training.augmentation import behind_denoiser
from emdiffuse.training.examples.gaps import simulated_gap
from emdiffuse.training.examples.images import choose

RECIPE = Path(__file__).resolve().parents[1] / "config/pretrained/vemdiffuse-long.yaml"
"""The configuration of the long run."""
BLURS = (0.7, 1.0, 1.4)
"""Sigmas by which the volumes are smoothed, in voxels."""
WIDTH, LEVEL = (0.7, 1.3), (0.1, 0.4)
"""Ranges of the sigma of the grain in pixels, and of its strength relative to the contrast."""
DEPTH = 18
"""Slices of the deepest target: a gap of 12, and half of a thick slice at the end of a stack."""
SMOOTH, USUAL = 3, 5
"""Numbers of examples in a step; one of the usual ones holds the sampler."""
STEPS, CLOSENESS, KEPT = 700, 10, 0.5
"""Number of steps, weight of the distance from the starting model, and share of the change that is kept."""


class Examples:
    """Draws the arguments of the network and the true flow, from the datasets of the long run."""

    def __init__(self, raw: Path, scale: float) -> None:
        recipe = yaml.safe_load(RECIPE.read_text())
        self.model = Model.model_validate(recipe["models"]["vemdiffuse"])
        self.shares = recipe["models"]["vemdiffuse"]["examples"]["simulated"]
        self.volumes = {}
        for name, dataset in recipe["datasets"].items():
            volume = in_network_units(tifffile.imread(raw / Path(dataset["source"]).name)[:256])
            self.volumes[name, 0.0] = volume
            self.volumes |= {(name, blur): in_network_units(gaussian_filter(volume, blur)) for blur in BLURS}
        self.process = NativeProcess(scale, 1 - 1 / (SMOOTH + USUAL))
        self.random = np.random.default_rng(0)

    def draw(self) -> tuple[tuple[Tensor, ...], Tensor]:
        """Return the examples of a step, the smooth ones first."""
        blurs = [*self.random.choice(BLURS, SMOOTH), *[0.0] * USUAL]
        volumes = (self.volumes[choose(self.random, self.shares), blur] for blur in blurs)
        gaps = (simulated_gap(volume, self.model, DEPTH, self.random) for volume in volumes)
        rows = ((*cut, factor, thickness) for cut, factor, thickness in gaps)
        clean, target, *rest = (torch.tensor(np.array(part, np.float32)) for part in zip(*rows, strict=True))
        draws = Draws(int(self.random.integers(2**31)), len(blurs))
        slices = disturbed_gaps(clean, rest[-1], draws, None)
        slices[:SMOOTH] = torch.stack([self.with_grain(each) for each in clean[:SMOOTH]])
        condition = behind_denoiser(slices, clean, str(self.model.augmentation.denoiser), draws)
        return self.process.example(Batch(condition, *rest), target, draws)

    def with_grain(self, slices: Tensor) -> Tensor:
        """Add coarse grain to slices (4, H, W)."""
        white = self.random.standard_normal(slices.shape, np.float32)
        grain = torch.tensor(gaussian_filter(white, self.random.uniform(*WIDTH), axes=(1, 2)))
        return slices + self.random.uniform(*LEVEL) * slices.std() * grain / grain.std()


def in_network_units(volume: NDArray[np.generic]) -> NDArray[np.float32]:
    """Map nearly all values of a volume to [-1, 1]."""
    values = volume.astype(np.float32)
    low, high = np.percentile(values[::3, ::3, ::3], (0.1, 99.9)).tolist()
    return np.asarray(2 * (values - low) / (high - low) - 1)


def loss(network: nn.Module, teacher: nn.Module, arguments: tuple[Tensor, ...], flow: Tensor) -> Tensor:
    """Return the errors of the smooth examples and the distances of the others, over the teacher's errors."""
    output, taught = network(*arguments), teacher(*arguments)
    wanted = torch.cat([flow[:SMOOTH], taught[SMOOTH:].masked_fill(flow[SMOOTH:].isnan(), torch.nan)])
    rows = zip(*(each.split(1) for each in (output, wanted, taught, flow)), strict=True)
    ratios = torch.stack(
        [masked_mse(new, aim) / (masked_mse(old, true) + 0.01) for new, aim, old, true in rows]
    )
    return ratios[:SMOOTH].mean() + CLOSENESS * ratios[SMOOTH:].mean()


def main() -> None:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("model", type=model_folder, help="The last stage of the long run.")
    add_folders(parser, out=Path("stages/coarse-grain"))
    options = parser.parse_args()
    setup()
    network = load_network(options.model).float()
    assert isinstance(network, NativeNetwork)
    examples = Examples(options.raw, network.residual_scale)
    tune(network, lambda teacher: loss(network, teacher, *examples.draw()), STEPS, KEPT)
    save_like(options.model, network, options.out)


if __name__ == "__main__":
    main()
