"""The loss by which a model of gaps keeps the anatomy of real, thick sections.

A model that learns only from gaps in an isotropic volume smooths the vesicles of real sections away. So some
steps also fill the two gaps around a real section (`patches.sections`). Averaged over the depth of that
section, the result must return it, denoised. Nothing is learned about slices that the network is not shown,
so a test on left-out sections stays fair.
"""

from math import ceil

import numpy as np
import torch
from torch import Tensor, nn

from emdiffuse.config.shipped import ModelRef
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.decision.decision import SHIPPED_DENOISER, are_distant
from emdiffuse.models.devices import upload
from emdiffuse.models.filters import reproducible_gaussian
from emdiffuse.models.inference import RestorationModel, load_cached_model
from emdiffuse.patches.sections import BLOCK_DEPTH, SectionBlocks
from emdiffuse.restoration.corrections.denoising import fuse_tensors

STEPS_PER_EXAMPLE = 4
"""Every n-th step has an example of sections, which costs as much as eight small patches."""
WEIGHT = 0.3
"""Weight of its loss beside that of the gaps with a truth."""
DENOISED_FRACTION = 0.5
"""Fraction of the examples whose sections the network sees denoised, as it does those of a noisy stack."""
FLICKER_SIGMA = 10
"""Sigma in pixels of the coarse part of a section's brightness, which the result need not return."""
SMOOTHNESS = 1.2
"""Weight of the curvature along z of what the training adds. Without it, side views become staircases."""
ERROR_FLOOR = 0.03
"""Squared error, in units of the residual's variance, below which an example gains no more weight."""
PIXELS_PER_PLANE = 1.5
"""Distance along z between the planes whose average is compared with a section."""


class SectionLoss:
    """The loss of a network on some blocks of sections; `start` is the model that is fine-tuned."""

    def __init__(self, sections: SectionBlocks, start: RestorationModel, process: NativeProcess) -> None:
        self.sections = sections
        self.start = start
        self.process = process
        self._denoised: dict[int, Tensor] = {}

    def __call__(self, network: nn.Module, seed: int) -> Tensor:
        """Return the loss of one example, which depends only on the seed."""
        batch, section = self.example(np.random.default_rng(seed))
        planes = self.process.mean(network, batch).flatten(0, 1).float()
        with torch.no_grad():
            at_start = self.process.mean(self.start.network, batch).flatten(0, 1)

        # The inner half of each gap lies within the section.
        half = batch.positions.shape[1] // 2
        errors = (planes[half:-half].mean(0) - section)[None, None]
        errors = errors - reproducible_gaussian(errors, FLICKER_SIGMA)
        curvature = (planes - at_start).diff(n=2, dim=0) * (half / 3) ** 2
        loss = errors.square().mean() + SMOOTHNESS * curvature.square().mean()
        # Much of the error of a noisy example cannot be avoided, so each counts relative to its own.
        return WEIGHT * torch.log1p(loss / (ERROR_FLOOR * self.process.scale**2))

    def example(self, random: np.random.Generator) -> tuple[Batch, Tensor]:
        """Return the two gaps around a section, and that section (y, x), denoised."""
        number = int(random.integers(len(self.sections.blocks)))
        block = self._measured_and_denoised(number)
        flipped_axes = [axis for axis in (1, 2, 3) if random.random() < 0.5]
        block = block.flip(flipped_axes)
        measured, denoised = block.mT if random.random() < 0.5 else block

        shown = [denoised if random.random() < DENOISED_FRACTION else measured]
        if self.start.description.sees_removed:
            shown.append(measured - shown[0])
        gaps = [torch.cat([images[z : z + len(CONDITION_OFFSETS)] for images in shown]) for z in (0, 1)]
        factor = float(self.sections.factors[number])
        count = 2 * ceil(factor / PIXELS_PER_PLANE / 2)
        positions = (torch.arange(count) + 0.5) / count
        return Batch.of_gaps(torch.stack(gaps), positions, factor, thickness=1.0), denoised[BLOCK_DEPTH // 2]

    def _measured_and_denoised(self, number: int) -> Tensor:
        """Return a block (2, z, y, x) as it was measured, and behind the denoiser."""
        measured = upload(self.sections.blocks[number], self.start.device)
        if number not in self._denoised:
            factor = float(self.sections.factors[number])
            self._denoised[number] = self._denoise(measured, SHIPPED_DENOISER, factor)
        return torch.stack([measured, self._denoised[number]])

    def _denoise(self, sections: Tensor, denoiser: ModelRef, factor: float) -> Tensor:
        """Denoise sections (z, y, x), with their neighbours if a restoration would use these."""
        model = load_cached_model(denoiser.folder, str(self.start.device))
        count = 1 if are_distant(factor) else BLOCK_DEPTH
        denoised = []
        for z in range(BLOCK_DEPTH):
            # `fuse_tensors` denoises the first slice of its input with the help of the others.
            nearest_first = sorted(range(BLOCK_DEPTH), key=lambda n: abs(n - z))
            stack = sections[nearest_first[:count]]
            denoised.append(fuse_tensors(model, stack).denoised)
        return torch.stack(denoised).to(sections.device)
