"""Cut patches from registered pairs of images, for emdiffuse-n and emdiffuse-r.

Conventions
-----------
* A *field* is one field of view. In a pair, its *moving* image is noisy or of low resolution, and its *fixed*
  image is the ground truth. The number of a patch's field is stored in `origin.axis`.
* The *condition*, which the network sees, is the moving image, enlarged to the pixel grid of the fixed one if
  necessary. The *target* is the fixed image. Sizes and origins are in pixels of the fixed image.
* Both images are scaled by the intensity range of the moving one, the only one known when a model is applied.
* For repeated scans, which are all noisy, each image of a field is once the condition and once the target,
  unless registration has interpolated one of them.
* A patch begins at a whole pixel of the moving image. Patches with a pixel outside the registration's mask,
  and fields that registration excluded, are discarded.
* Whole fields are held out for validation, with all their noise levels. With too few fields, the bottom rows
  of each image are held out instead, `SPLIT_MARGIN` pixels away from the rest.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Model
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.boxes import Box, downscale_box, round_up_to_multiple, shape_of
from emdiffuse.imaging.fill import inner_rectangle
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.patches.origins import (
    EXCLUDED,
    TRAINING,
    VALIDATION,
    OriginGrid,
    Patch,
    PatchOrigin,
    PatchSource,
    split_bounds,
    voxel_flaws,
)
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import PairsMetadata, require_provenance
from emdiffuse.stores.intensity import network_input
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import Volume

SPLIT_MARGIN = 16
"""Pixels between the training part and the validation part of one image."""
MAX_OPEN_IMAGES = 4096
"""Number of images of a store of pairs that stay open, because opening takes longer than cutting a patch."""


class PairSource(PatchSource):
    """A store of registered pairs from which patches are cut; see the module.

    * scale: target pixels per condition pixel, along each axis.

    From `PatchSource` it inherits the user's settings (`model`), the side of a patch (`size`), and whether a
    part (`validated`) or all of it (`validation_only`) is held out.
    """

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
        self.pixel = self.image(0, "fixed").voxel_size[2]
        self.made = require_provenance(self.facts, path)

    def grids(self, number: int, split: int) -> Iterator[OriginGrid]:
        """Yield a grid of patch origins for each field, or part of one, in a split of dataset `number`."""
        size = self.size
        fraction = self.model.patches.validation
        sites = self.sites()
        training_end, validation_start = split_bounds(len(set(sites)), fraction, minimum=1, gap=0)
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

    def directions(self, field: int) -> tuple[int, ...]:
        """Return which images serve as the condition: 0 the moving one, and 1 an unwarped second scan."""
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
        """Return the condition, followed by the target."""
        # For images, `origin.axis` is the field, and `origin.end` says that the two scans swap roles.
        condition_name, target_name = ("fixed", "moving") if origin.end else ("moving", "fixed")
        image = self.image(origin.axis, condition_name)
        scaling = image.intensity.at([0])
        _, height, width = shape_of(box)
        # Scale the input by its own range, and enlarge it to the grid of the target.
        values = network_input(image.array[self.input_box(box)], scaling, hides_fill=True)
        condition = enlarge(values, self.scale)[:, :height, :width]
        # Match the contrast and brightness of the target to those of the input.
        target = self.image(origin.axis, target_name).array[box]
        if likeness := self.fields[origin.axis].likeness:
            contrast, brightness = likeness
            target = (target - brightness) / contrast if origin.end else contrast * target + brightness
        images = np.concatenate([condition, network_input(target, scaling, hides_fill=True)])
        return self._to_model_range(images, scaling, image.array.dtype)
