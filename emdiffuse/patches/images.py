"""Cut patches from images: registered pairs, for emdiffuse-n and emdiffuse-r, or noisy images alone.

Conventions
-----------
* A *field* is one field of view. In a pair, its *moving* image is noisy or of low resolution, and its *fixed*
  image is the ground truth. The number of a patch's field is stored in `origin.axis`.
* The *condition*, which the network sees, is the moving image, enlarged to the pixel grid of the fixed one if
  necessary. The *target* is the fixed image. Sizes and origins are in pixels of the fixed image.
* Both images are scaled by the intensity range of the moving one, the only one known when a model is applied.
* For repeated scans, which are all noisy, each image of a field is once the condition and once the target,
  unless registration has interpolated one of them.
* For noisy images alone (separate ones, or the slices of a volume), condition and target are the same image:
  the target pixels are hidden from the network in training (`training.blind_spot`).
* A volume denoiser also sees the slices before and after (`patches.context`), in the order before, the slice
  itself, after; see `stores.context`.
* A patch begins at a whole pixel of the moving image. Patches with a pixel outside the registration's mask,
  and fields that registration excluded, are discarded.
* Whole fields are held out for validation, with all their noise levels; with context, their neighbours are
  not trained on either. With too few fields, the bottom rows of each image are held out instead,
  `SPLIT_MARGIN` pixels away from the rest.
"""

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Model
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.boxes import Box, downscale_box, round_up_to_multiple, shape_of
from emdiffuse.imaging.fill import inner_rectangle
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.patches.origins import (
    EXCLUDED,
    TRAINING,
    VALIDATION,
    OriginGrid,
    Patch,
    PatchOrigin,
    PatchSource,
    VolumeSource,
    split_bounds,
    tissue_range,
    voxel_flaws,
)
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.context import context_slices, require_neighbours
from emdiffuse.stores.facts import PairsMetadata, require_provenance
from emdiffuse.stores.intensity import network_input
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import Volume

SPLIT_MARGIN = 16
"""Pixels between the training part and the validation part of one image."""
MAX_SAMPLE_SIDE = 1024
"""Maximum side in pixels of the image part in which the noise correlation is measured."""
MAX_OPEN_IMAGES = 4096
"""Number of images of a store of pairs that stay open, because opening takes longer than cutting a patch."""


class FieldSource(PatchSource):
    """A dataset of separate fields of view, from which patches are cut; see the module.

    * count: number of fields.
    * scale: target pixels per condition pixel, along each axis.

    From `PatchSource` it inherits the user's settings (`model`), the side of a patch (`size`), the dataset's
    metadata (`facts`), and whether a part (`validated`) or all of it (`validation_only`) is held out.
    """

    count: int
    scale = 1

    @abstractmethod
    def area(self, field: int) -> tuple[tuple[int, int], tuple[int, int]]:
        """Return start and stop of a field along y and x, without its masked edges."""

    def grids(self, number: int, split: int) -> Iterator[OriginGrid]:
        """Yield a grid of patch origins for each field, or part of one, in a split of dataset `number`."""
        settings = self.model.patches
        size = self.size
        fraction = settings.validation
        margin = 2 * settings.context
        sites = self.sites()
        training_end, validation_start = split_bounds(len(set(sites)), fraction, minimum=1, gap=margin)
        for field, site in enumerate(sites):
            # Assign the rows of the field to the splits.
            (top, bottom), (left, right) = self.area(field)
            regions = {TRAINING: (top, bottom)}
            if self.validation_only:
                regions = {VALIDATION: (top, bottom)}
            elif self.validated and training_end < 1:  # too few fields to hold out whole ones
                end, begin = split_bounds(bottom - top, fraction, minimum=size, gap=SPLIT_MARGIN)
                regions = {TRAINING: (top, top + end), VALIDATION: (top + begin, bottom)}
            elif self.validated and site >= validation_start:
                regions = {VALIDATION: (top, bottom)}
            elif self.validated and site >= training_end:
                continue  # a neighbour of validation fields
            if split not in regions:
                continue
            # A patch must begin at a whole pixel of the moving image.
            sides = (regions[split], (left, right))
            rows, columns = (
                range(round_up_to_multiple(low, self.scale), high - size + 1, self.scale)
                for low, high in sides
            )
            for end in self.directions(field):
                kind = PatchOrigin(dataset=number, axis=field, z=0, y=0, x=0, factor=1, split=split, end=end)
                yield OriginGrid(kind, corners=(range(1), rows, columns))

    def sites(self) -> list[int]:
        """Return the site number of each field, from 0; fields of the same tissue have the same one."""
        return list(range(self.count))

    def directions(self, field: int) -> tuple[int, ...]:
        """Return which images of a field serve as the condition: 0 the moving, 1 the fixed one."""
        return (0,)

    def extent(self, origin: PatchOrigin) -> Sequence[int]:
        """Return the extent (z, y, x) of a patch, in pixels."""
        return 1, self.size, self.size

    def has_contrast(self, planes: NDArray[np.float32]) -> bool:
        """Return whether the target is not blank."""
        return super().has_contrast(planes[-1])

    def cut(self, origin: PatchOrigin) -> Patch:
        """Return the patch at an origin, with its condition (C, H, W) and its target (1, H, W)."""
        planes = self.planes(origin, self.box(origin))
        return Patch(planes[:-1], planes[-1:])


class PairSource(FieldSource):
    """A store of registered pairs from which patches are cut; see the module."""

    facts: PairsMetadata

    def __init__(self, path: Path, model: Model, validated: bool = True) -> None:
        super().__init__(path, model, validated)
        self.pairs = open_pairs(path)
        self.facts = self.pairs.facts
        self.scale = self.pairs.scale
        self.image = lru_cache(MAX_OPEN_IMAGES)(self._open)
        task_scale = TASKS[model.task].scale
        if (self.scale > 1) != (task_scale > 1):
            scales = f"{task_scale} to 4" if task_scale > 1 else task_scale
            raise DataError(
                f"{path}: {model.task} learns from pairs of scale {scales}, but these have scale {self.scale}"
            )
        self.fields = [field for field in self.pairs.fields if not field.excluded]
        if not self.fields:
            raise DataError(f"{path}: every field was excluded by registration; check its quality file")
        self.count = len(self.fields)
        self.pixel = self.image(0, "fixed").voxel_size[2]
        self.made = require_provenance(self.facts, path)
        # Fields are adjacent slices only if they were simulated from every slice, and none is excluded.
        degraded = self.facts.degraded or {}
        has_neighbours = degraded.get("every") == 1 and len(self.fields) == len(self.pairs.fields)
        if model.patches.context and not has_neighbours:
            raise DataError(
                f"{path}: `patches.context` needs neighbouring slices, but these pairs are separate fields; "
                "use pairs made by `degrade` from every slice, or a noisy volume"
            )

    def directions(self, field: int) -> tuple[int, ...]:
        """Return both directions for repeated scans that were not warped."""
        return (0, 1) if self.facts.scans and not self.pairs.has_mask(self.fields[field]) else (0,)

    def sites(self) -> list[int]:
        """Return the site number of each field; a pair that repeats another gets that one's number."""
        numbers: dict[str, int] = {}
        return [numbers.setdefault(field.repeats or field.group, len(numbers)) for field in self.fields]

    def _open(self, field: int, name: str) -> Volume:
        """Open an image of a field: "moving", "fixed" or "mask"."""
        return self.pairs.image(self.fields[field], name)

    def area(self, field: int) -> tuple[tuple[int, int], tuple[int, int]]:
        """Return start and stop of a field along y and x, without its masked edges."""
        scan, clean = (np.array(self.image(field, role).array.shape[1:]) for role in ("moving", "fixed"))
        height, width = np.minimum(self.scale * scan, clean).tolist()
        if not self.pairs.has_mask(self.fields[field]):
            return (0, height), (0, width)
        return inner_rectangle(self.image(field, "mask").array[:, :, :][0] > 0)

    def truth(self, field: int, box: Box) -> NDArray[np.float32]:
        """Return the clean image for a box of the input, matched in brightness; NaN outside the mask."""
        target_box = (box[0], *(slice(side.start * self.scale, side.stop * self.scale) for side in box[1:]))
        pair = self.fields[field]
        contrast, brightness = pair.likeness or (1.0, 0.0)  # from fixed to moving intensities
        clean = self.image(field, "fixed").array[target_box].astype(np.float32)
        truth: NDArray[np.float32] = contrast * clean + brightness
        if self.pairs.has_mask(pair):
            truth[self.image(field, "mask").array[target_box] == 0] = np.nan
        return truth

    def input_box(self, box: Box) -> Box:
        """Return the pixels of the moving image that cover a box of the fixed one."""
        return box[0], *downscale_box(box[1:], self.scale)

    def flaws(self, origin: PatchOrigin, box: Box) -> NDArray[np.uint8]:
        """Mark the pixels of a box that are padding in either image, or outside the registration's mask."""
        field = origin.axis
        _, height, width = shape_of(box)
        coarse = voxel_flaws(self.image(field, "moving"), self.input_box(box))
        enlarged = coarse.repeat(self.scale, axis=1).repeat(self.scale, axis=2)[:, :height, :width]
        flaws: NDArray[np.uint8] = np.maximum(enlarged, voxel_flaws(self.image(field, "fixed"), box))
        if self.pairs.has_mask(self.fields[field]):
            flaws[self.image(field, "mask").array[box] == 0] = EXCLUDED
        return flaws

    def planes(self, origin: PatchOrigin, box: Box) -> NDArray[np.float32]:
        """Return the images of the condition, followed by the target."""
        # For images, `origin.axis` is the field, and `origin.end` says that the two scans swap roles.
        condition_name, target_name = ("fixed", "moving") if origin.end else ("moving", "fixed")
        scaling = self.image(origin.axis, condition_name).intensity.at([0])
        _, height, width = shape_of(box)
        context = self.model.patches.context
        fields = context_slices(origin.axis, self.count) if context else (origin.axis,)
        # Scale each input image by its own range, and enlarge it to the grid of the target.
        parts = []
        for field in fields:
            image = self.image(field, condition_name)
            values = image.array[self.input_box(box)]
            parts.append(enlarge(network_input(values, image.intensity.at([0]), hides_fill=True), self.scale))
        # Match the contrast and brightness of the target to those of the input.
        target = self.image(origin.axis, target_name).array[box]
        if likeness := self.fields[origin.axis].likeness:
            contrast, brightness = likeness
            target = (target - brightness) / contrast if origin.end else contrast * target + brightness
        inputs = np.concatenate(parts)[:, :height, :width]
        images = np.concatenate([inputs, network_input(target, scaling, hides_fill=True)])
        return self._to_model_range(images, scaling, self.image(origin.axis, condition_name).array.dtype)


class NoisySource(FieldSource, VolumeSource):
    """Noisy images without ground truth, separate or the slices of a volume; see the module."""

    def __init__(self, path: Path, model: Model, validated: bool = True, tissue_mask: Any = None) -> None:
        if TASKS[model.task].scale > 1:
            raise DataError(f"{path}: {model.task} learns from image pairs, but this is a volume")
        super().__init__(path, model, validated, tissue_mask)
        if model.patches.context:
            require_neighbours(self.volume)
        missing = frozenset(self.facts.missing)
        self.slices = [z for z in range(self.shape[0]) if z not in missing]
        # Drop the slices with little tissue: the last ones are used for validation, and must hold patches.
        if tissue := self.volume.tissue_mask:
            areas = tissue.profile(axis=0) * tissue.cell[1] ** 2  # pixels of tissue in each slice
            smallest = min(areas.max() / 2, (3 * model.patches.size) ** 2)
            self.slices = [z for z in self.slices if areas[z] >= smallest]
        self.count = len(self.slices)

    def area(self, field: int) -> tuple[tuple[int, int], tuple[int, int]]:
        """Return start and stop of the tissue along y and x, without a data bar."""
        return tissue_range(self.volume, 1), tissue_range(self.volume, 2)

    def samples(self, count: int) -> Iterator[NDArray[np.float32]]:
        """Yield the centre of the tissue in up to `count` evenly chosen images, in [-1, 1]."""
        area = tuple(slice(*side) for side in self.area(0))
        for number, y, x in central_windows(self.volume.array, self.slices, MAX_SAMPLE_SIDE, count, area):
            yield self._read((slice(number, number + 1), y, x))[0]

    def flaws(self, origin: PatchOrigin, box: Box) -> NDArray[np.uint8]:
        """Mark the pixels of a box that are padding, or outside the tissue mask."""
        z = self.slices[origin.axis]
        return voxel_flaws(self.volume, (slice(z, z + 1), *box[1:]))

    def planes(self, origin: PatchOrigin, box: Box) -> NDArray[np.float32]:
        """Return the noisy image between any neighbours, followed by the image itself as the target."""
        z = self.slices[origin.axis]
        context = self.model.patches.context
        slices = context_slices(z, self.shape[0], self.facts.missing) if context else (z,)
        condition = [self._read((slice(index, index + 1), *box[1:])) for index in slices]
        return np.concatenate([*condition, condition[len(slices) // 2]])
