"""Plan a restoration for a dry run: to refuse what the run would refuse, and to describe its result."""

import errno
import os
from copy import copy
from math import prod
from pathlib import Path

import numpy as np
from tqdm import tqdm

from emdiffuse.acquisition.acquire import canonical_source
from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.config import anisotropy_factor
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.restoration.plans.plan import Plan, restored_voxel_size
from emdiffuse.restoration.running.on_demand import RestoredVolume
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.runtime.files.disks import describe_failure
from emdiffuse.runtime.progress import logger

MAX_FULL_READ_BYTES = 2**28
"""Size up to which a dry run reads all slices, to find damaged files and data without an image."""


class Forecast:
    """The plan of a restoration, made from the file headers alone.

    A real run first converts the input to OME-Zarr, and then plans. Creating a forecast reads no voxel, but
    raises the errors that this planning would raise. Any alignment is skipped, as it changes no shape.

    * data: the opened input; `data.raw` are its slices as they are stored.
    * volume: the input, before any alignment.
    * restoration: the settings of the restoration.
    """

    def __init__(self, data: OpenedInput) -> None:
        self.data = data
        decision = data.decision
        raw = copy(data.raw)
        raw.damage = None  # `check_voxels` reads that of the original
        without_data_bar = data.settings.reading.but(data_bar=0)
        source, size, _ = canonical_source(raw, data.size, decision.images, without_data_bar, override=True)
        self.volume = data.on_demand(source, size)
        self.restoration = decision.restoration(data.name)
        self.plan: Plan = RestoredVolume(self.volume, decision, self.restoration).plan

    def check_voxels(self) -> None:
        """Raise the errors that converting the voxels would raise; of a large stack, read only the ends."""
        raw = self.data.raw
        depth = raw.shape[0]
        is_small = prod(raw.shape) * raw.dtype.itemsize <= MAX_FULL_READ_BYTES
        statistics = StackStatistics(raw.dtype)
        if is_small:
            for z in range(0, depth, raw.block[0]):
                for image in raw.read(z, min(z + raw.block[0], depth)):
                    statistics.add_image(image)
            statistics.extremes(raw.name)  # called for its error about data without an image
        else:
            # Read the last row of the first and of the last slice, which a truncated file would lack.
            for z in (0, depth - 1):
                raw.read(z, z + 1, slice(raw.shape[1] - 1, raw.shape[1]))
        if raw.damage is not None:
            from emdiffuse.acquisition.defects.damage_mask import check_damage_mask  # loads OpenCV

            check_damage_mask(raw, raw.damage)
        if self.data.decision.fills_gaps and not self.volume.positions:
            self._require_gaps()

    def _require_gaps(self) -> None:
        """Refuse cubic voxels, which leave no gaps to fill, unless some slices turn out to be missing."""
        volume = self.volume
        try:
            anisotropy_factor(volume.voxel_size, volume.source.name)
        except ConfigError:
            if not volume.measured_around(0, volume.source.shape[0] - 1).facts.missing:
                raise

    def log_output(self, quantity: str, path: Path) -> None:
        """Log the shape and size that a file would have; `quantity` is "restored" or "uncertainty"."""
        dtype = self.data.raw.dtype if quantity == "restored" else np.dtype(np.float32)
        size = tqdm.format_sizeof(prod(self.plan.shape) * dtype.itemsize, "B")
        verb = "replaced" if path.exists() else "written"
        shape = describe_shape(self.plan) + self._describe_voxel()
        logger.info("%s: would be %s, %s, %s, %s before any compression", path, verb, shape, dtype.name, size)

    def _describe_voxel(self) -> str:
        spacing_known, pixel_known = self.data.known
        sides = restored_voxel_size(self.plan, self.volume.header)
        is_flat = self.plan.shape[0] == 1 or not spacing_known
        sides_text = " x ".join(f"{side:.4g}" for side in (sides[1:] if is_flat else sides))
        return f" of {sides_text} nm" if pixel_known else ""


def describe_shape(plan: Plan) -> str:
    """Return the shape of a result in words."""
    slices, height, width = plan.shape
    return f"{height} x {width} pixels" if slices == 1 else f"{slices} x {height} x {width} voxels"


def require_creatable(output: Path) -> None:
    """Refuse an output whose folder cannot be made or written to, without trying it."""
    existing = next(parent for parent in output.absolute().parents if parent.exists())
    if not existing.is_dir():
        raise OutputError(f"{existing}: a file is in the way of {output}; move it, or choose another output")
    if not os.access(existing, os.W_OK):
        raise OutputError(describe_failure(output, "written", errno.EACCES))
