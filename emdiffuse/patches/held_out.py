"""Whole regions of the held-out data, on which a trained model is compared with its starting model.

Patches are too small for that comparison: border effects would weigh too much, and a restoration prepares its
input from a larger area.

A region is the group ``held_out/N`` of a patch store, with images in their raw intensities:

* ``truth``: the clean image of a pair, NaN where the pair does not overlap; or a box of a volume.
  A model may instead train on *lateral planes*, the side views of a volume that a pretrained model has
  restored. Then this is an isotropic stack of such planes, (y, z, x) or (x, z, y), scaled to about [-1, 1].
* ``slices``: for lateral planes, the measured slices in the same order and units, NaN where they are missing.
* ``input``: for pairs, the noisy or coarse image, with the intensity range of its whole field.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, bounding_box, expand, overlaps
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.lateral import Images, RestoredSource
from emdiffuse.patches.origins import VALIDATION, PatchOrigin, PatchSource
from emdiffuse.stores.array import create_image_array
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import Volume, open_volume, write_group, write_image_metadata

REGIONS_FOLDER = "held_out"
MAX_IMAGE_REGIONS = 16
"""Largest number of regions that are kept for an image model."""
MAX_VOLUME_REGIONS = 6
"""Largest number of regions that are kept for a volume model."""
MAX_REGION_SIDE = 192
"""Largest height and width of a region, in input pixels."""
MAX_REGION_GAPS = 8
"""Largest depth of a region, in gaps: the intervals between the slices that a model is given."""

RegionWriter = Callable[[Path], None]
"""Writes a region into its group."""


@dataclass(frozen=True)
class HeldOutRegion:
    """A held-out region; a volume has no `input`, because that is made by leaving out slices."""

    truth: Volume
    input: Volume | None
    slices: Volume | None


def read_regions(store: Path) -> list[HeldOutRegion]:
    """Return the regions of a patch store; older stores have none."""
    return [
        HeldOutRegion(
            open_volume(group / "truth"), _open_if_exists(group / "input"), _open_if_exists(group / "slices")
        )
        for group in sorted((store / REGIONS_FOLDER).glob("[0-9]*"))
    ]


def _open_if_exists(path: Path) -> Volume | None:
    return open_volume(path) if path.exists() else None


def write_regions(store: Path, sources: Sequence[PatchSource], patches: Sequence[PatchOrigin]) -> None:
    """Write regions that are spread evenly over the validation patches."""
    restored = [source for source in sources if isinstance(source, RestoredSource)]

    def regions() -> Iterator[RegionWriter]:
        return _lateral_regions(restored) if restored else _candidate_regions(sources, patches)

    # Iterate twice, first to count and then to write, since a list would hold the voxels of all datasets.
    count = sum(1 for _ in regions())
    (store / REGIONS_FOLDER).mkdir()
    max_count = MAX_VOLUME_REGIONS if isinstance(sources[0], GapSource) else MAX_IMAGE_REGIONS
    chosen = np.linspace(0, count - 1, min(count, max_count)).astype(int)
    for number, write in enumerate(region for index, region in enumerate(regions()) if index in chosen):
        group = store / REGIONS_FOLDER / f"{number:02d}"
        write(group)
        write_group(group, {})
    write_group(store / REGIONS_FOLDER, {})


def _lateral_regions(sources: Sequence[RestoredSource]) -> Iterator[RegionWriter]:
    """Yield the regions of each restored validation block, viewed along y and along x."""
    for source in sources:
        depth = MAX_REGION_GAPS * max(source.model.factors) + 1
        for blocks, axis in product(source.held_out(), (1, 2)):
            # `blocks` holds the restored block and its measured slices. Both become (y, z, x) or (x, z, y).
            planes, slices = (np.moveaxis(block, axis, 0)[:, :, :MAX_REGION_SIDE] for block in blocks)
            for part in _split_evenly(slice(0, len(planes)), depth):
                yield partial(_write_planes, source, planes[part], slices[part])


def _candidate_regions(
    sources: Sequence[PatchSource], patches: Sequence[PatchOrigin]
) -> Iterator[RegionWriter]:
    """Divide the validation part of each field or volume into boxes, and yield those that hold a patch."""
    for (number, field), patch_boxes in validation_boxes(sources, patches).items():
        source = sources[number]
        assert isinstance(source, PairSource | GapSource)
        for box in _regions_around(patch_boxes, source):
            if isinstance(source, PairSource):
                yield partial(_write_pair, source, field, box)
            else:
                yield partial(_write_box, source.volume, box)


def validation_boxes(
    sources: Sequence[PatchSource], patches: Sequence[PatchOrigin]
) -> dict[tuple[int, int], list[Box]]:
    """Return the boxes of the validation patches by dataset and field; a volume is the field 0."""
    boxes: dict[tuple[int, int], list[Box]] = defaultdict(list)
    for origin in patches:
        if origin.split != VALIDATION:
            continue
        source = sources[origin.dataset]
        if isinstance(source, PairSource):
            field = origin.axis
            boxes[origin.dataset, field].append(source.input_box(source.box(origin)))
        elif isinstance(source, GapSource):
            clipped = expand(source.box(origin), margin=0, shape=source.shape)
            boxes[origin.dataset, 0].append(clipped)
    return boxes


def _regions_around(patch_boxes: list[Box], source: PairSource | GapSource) -> Iterator[Box]:
    """Yield the regions that overlap some of the patches, and have no missing slice."""
    # An anisotropic volume is evaluated by leaving out every second slice.
    gap = max(source.model.factors) if source.model.task == "vemdiffuse-i" else 2
    depth = MAX_REGION_GAPS * gap + 1
    missing = source.facts.missing if isinstance(source, GapSource) else ()
    limits = zip(bounding_box(patch_boxes), (depth, MAX_REGION_SIDE, MAX_REGION_SIDE), strict=False)
    for box in product(*(_split_evenly(side, longest) for side, longest in limits)):
        is_intact = not any(box[0].start <= z < box[0].stop for z in missing)
        if is_intact and any(overlaps(box, patch) for patch in patch_boxes):
            yield box


def _split_evenly(side: slice, longest: int) -> list[slice]:
    """Split a range into the fewest equal parts that are no longer than `longest`."""
    count = -((side.start - side.stop) // longest)  # rounded up
    edges = np.linspace(side.start, side.stop, count + 1).astype(int)
    return [slice(begin, end) for begin, end in pairwise(edges.tolist())]


def _write_planes(source: RestoredSource, planes: Images, slices: Images, group: Path) -> None:
    pixel = source.pixel
    intensity = Intensity(low=-1, high=1)
    write_region_image(group / "truth", planes, (pixel,) * 3, intensity=intensity)
    size = (pixel, source.stretch * pixel, pixel)
    write_region_image(group / "slices", slices, size, intensity=intensity, thickness=source.facts.thickness)


def _write_box(volume: Volume, box: Box, group: Path) -> None:
    _write_crop(group / "truth", volume.array[box], volume, box[0].start)


def _write_pair(source: PairSource, field: int, box: Box, group: Path) -> None:
    """Write a box of the input of a field, and its target."""
    scan = source.image(field, "moving")
    clean = source.image(field, "fixed")
    _write_crop(group / "input", scan.array[box], scan, z=0)
    _write_crop(group / "truth", source.truth(field, box), clean, z=0)


def _write_crop(path: Path, values: NDArray[Any], whole: Volume, z: int) -> None:
    """Write a part of an image or a volume, with the intensity range of its slice `z`."""
    scaling = whole.intensity.at(z)
    metadata = whole.facts
    intensity = Intensity(low=scaling.low.item(), high=scaling.high.item(), invert=whole.intensity.invert)
    write_region_image(
        path, values, whole.voxel_size, kind=metadata.kind, intensity=intensity, thickness=metadata.thickness
    )


def write_region_image(
    path: Path, values: NDArray[Any], voxel_size: tuple[float, float, float], **metadata: Any
) -> None:
    """Write an array (z, y, x) as a volume with the given metadata fields."""
    array = create_image_array(path / "0", values.shape, values.dtype)
    for box in array.boxes():
        array[box] = values[box]
    provenance = stage_provenance("patches", REGIONS_FOLDER, {"region": path.parent.name})
    write_image_metadata(
        path, path.name, voxel_size, VolumeMetadata(stage="register", made=provenance, **metadata)
    )
