"""The measured slices that are handed over with a restored stack: aligned as it is, but otherwise untouched.

They are read from a store of the project that holds the values of the raw files, or else from these files.
Slices that are missing, or that the user has excluded, are black.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from math import ceil
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.frames.sources import open_dataset
from emdiffuse.config import Dataset, layout
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.readers.measured import BlankMissingSlices
from emdiffuse.readers.resampled import SquarePixelSource
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.alignment_check import CachedVolume
from emdiffuse.restoration.plans.grids import restoration_step
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.progress import logger, silence_logging
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.stores.provenance import digest
from emdiffuse.stores.transforms import unpack_transforms
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.writers.output_image import OutputImage

MAX_SUBDIVISION = 4
"""Most layers of uneven measured slices within one slice of the result."""


class MeasuredSlices:
    """The measured slices of a project's `restored` store, whose voxels the `image` describes."""

    def __init__(self, restored: Path, image: OutputImage, dataset: Dataset) -> None:
        self.result = open_volume(restored)
        self.image = image
        self.dataset = dataset
        self.name = restored.parents[1].name
        self.results = restored.parents[3]
        plan = read_plan(restored.with_name("plan.json"))
        self.grid = plan.grid.z
        self.scale = plan.scale

    @property
    def description(self) -> str:
        """What they are, with a digest that is the same for all results of these slices."""
        chain = (step for _, step in self.result.made.chain())
        source = next((step for step in chain if step.stage == "register"), self.result.made)
        alignments = [step.alignment for step in self.result.placement.steps if step.alignment]
        key = digest(source.hash, alignments, self._is_uneven)[:12]
        return f"slices {key}: measured, and aligned as their restoration is"

    @property
    def _is_uneven(self) -> bool:
        return isinstance(self.grid, SliceGrid) and bool(self.grid.offsets)

    def read(self) -> OutputImage | None:
        """Return them in the coordinates of the result; None if their values are no longer stored."""
        _, height, width = self.result.array.shape
        shape = (self.grid.slices, height // self.scale, width // self.scale)
        for source, placement in self._sources():
            aligned, placement = self._align(BlankMissingSlices(source), placement)
            if aligned.shape == shape:
                image = self._overlay(aligned, placement)
                return self._repeat_slices(image) if self._is_uneven else image
        logger.warning(
            "%s: the measured slices are not exported, because neither the raw data nor an uncorrected copy "
            "are at hand; bring the raw data back, and start the workflow with `--forcerun export_result`",
            self.name,
            extra=REPEAT_IN_WORKFLOW_LOG,
        )
        return None

    def _sources(self) -> Iterator[tuple[Source, Placement]]:
        """Yield what holds the measured values, the best first. A store lacks the slices that it left out."""
        if self.dataset.holds_pairs:  # only the store of their inputs has them in the order of the result
            inputs = open_volume(layout.registered_store(self.results, f"{self.name}/input"))
            yield CachedVolume(inputs), self.result.placement
            return
        stores = list(self._untouched_stores())
        yield from ((CachedVolume(store), store.placement) for store in stores if not store.facts.missing)
        raw = RawInput(self.dataset, self.name, layout.acquired_store(self.results, self.name))
        can_be_aligned = self.dataset.source and self.result.facts.placement
        if can_be_aligned and not (raw.loss or raw.difference()):
            with silence_logging():  # the conversion has reported on these files
                source = as_upright(open_dataset(self.dataset))
                if self.dataset.data_bar == "auto":
                    source.look_for_data_bar()
            yield source, self.result.placement.but(steps=source.placement.steps)
        yield from ((CachedVolume(store), store.placement) for store in stores)

    def _untouched_stores(self) -> Iterator[Volume]:
        """Yield the stores that the result was made from, if no correction has changed their values."""
        hashes = {step.hash for _, step in self.result.made.chain()}
        for path in (layout.registered_store, layout.acquired_store):
            with suppress(EmdiffuseError):  # it was deleted, or has lost a part
                store = open_volume(path(self.results, self.name))
                store.array.require_whole()
                facts = store.facts
                is_corrected = facts.corrected or facts.destriped or facts.evened
                can_be_aligned = path is layout.registered_store or self.result.facts.placement
                if store.made.hash in hashes and can_be_aligned and not is_corrected:
                    yield store

    def _align(self, source: Source, placement: Placement) -> tuple[Source, Placement]:
        """Apply the remaining steps by which the input of the restoration was made."""
        for step in self.result.placement.steps[len(placement.steps) :]:
            _, along_y, along_x = step.scale
            if step.alignment:
                source = AlignedSource(source, unpack_transforms(step.alignment, step.shape))
            elif along_y != along_x:
                source = SquarePixelSource(source, (1, 1 / along_y, 1 / along_x))
            else:  # the restoration itself
                break
            placement = placement.then(step)
        return source, placement

    def _overlay(self, source: Source, placement: Placement) -> OutputImage:
        """Return slices with the voxel size and the position at which they lie in the result."""
        grid = self.grid
        factor = 1.0 if isinstance(grid, ImageStack) else float(grid.factor)
        start = (float(grid.centre(0)), *[(self.scale - 1) / 2] * 2)
        image = _with_voxels(self.image, start, (factor, self.scale, self.scale))
        return replace(
            image,
            voxels=source.voxels,
            name=layout.measured_name(self.name),
            history=self.description,
            coarser_levels=(),
            scales=(),
            placement=placement if self.result.facts.placement else None,
            block=source.block,
        )

    def _repeat_slices(self, image: OutputImage) -> OutputImage:
        """Return uneven slices as even layers, which all formats need. Each shows the nearest slice."""
        grid = self.grid
        centres = np.array([float(grid.centre(z)) for z in range(grid.slices)])
        subdivision = min(ceil(1 / np.diff(centres).min()), MAX_SUBDIVISION)
        _, *sides = image.voxels.shape
        step = GridStep.resampling((grid.length * subdivision, *sides), (1 / subdivision, 1, 1))
        positions = step.start[0] + np.arange(step.shape[0]) / subdivision
        nearest = np.searchsorted((centres[:-1] + centres[1:]) / 2, positions)

        def read(box: Any) -> NDArray[Any]:
            zs = nearest[box[0]]
            return np.asarray(image.voxels[slice(int(zs[0]), int(zs[-1]) + 1), *box[1:]])[zs - zs[0]]

        layers = _with_voxels(self.image, step.start, step.scale)
        placement = image.placement
        if placement:
            placement = placement.then(restoration_step(grid, sides, 1)).then(step)
        return replace(
            image,
            voxels=LazyVoxels(step.shape, image.voxels.dtype, read),
            voxel_size=(layers.voxel_size[0], *image.voxel_size[1:]),
            origin=(layers.origin[0], *image.origin[1:]),
            placement=placement,
        )


def _with_voxels(image: OutputImage, start: tuple[float, ...], scale: tuple[float, ...]) -> OutputImage:
    """Return an image whose voxels are `scale` times as large, and whose first one lies at `start` in it."""
    sizes = image.voxel_size
    depth, height, width = (size and size * factor for size, factor in zip(sizes, scale, strict=True))
    z, y, x = (
        first + (size or 0) * offset for first, size, offset in zip(image.origin, sizes, start, strict=True)
    )
    return replace(image, voxel_size=(depth, height, width), origin=(z, y, x))
