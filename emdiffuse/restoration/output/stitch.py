"""The stitch and pyramid stages: complete what the restore workers wrote to an OME-Zarr volume.

* A stitch worker builds its portion of the coarser levels, of the layer that marks empty regions, and of the
  reliability scores.
* A finished worker leaves a marker file. If a shard is missing or damaged, the marker files of the stage that
  wrote it are removed, so that the next run recomputes the shard.
* The pyramid stage adds the few coarsest levels, and writes the volume's ``zarr.json`` last; without it the
  volume is unfinished. Only then does it replace an earlier result.

The layer ``empty`` has one uint8 per *block* of `empty.BIN_SIZE` input pixels: 255 if the block is empty and
0 if it is structured. A *part* is the box of the volume that one shard of this layer covers. Its *summary* is
a small file with its number of empty blocks and histograms of its uncertainty. `pyramid` adds these up.
"""

import itertools
import zlib
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, overlapping_cells, relative_to, shape_of
from emdiffuse.core.tiles import worker_indices
from emdiffuse.restoration.corrections.empty import BIN_SIZE, MIN_CONTRAST, NOISE_FACTOR, EmptyRegions
from emdiffuse.restoration.plans.plan import (
    Plan,
    kept_slabs,
    open_input,
    open_plan_array,
    pyramid_voxel_size,
    restored_origin,
    restored_voxel_size,
)
from emdiffuse.restoration.plans.successor import exchange_with_result
from emdiffuse.runtime.errors import DamagedChunkError, StoreError
from emdiffuse.runtime.files.atomic import atomic_file, write_json
from emdiffuse.runtime.files.moving import discard, remove
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.array import SHARD_SHAPE, Array, create_image_array
from emdiffuse.stores.facts import EMPTY_LAYER, EmptyRegionSummary, Reliability, RestoredMetadata
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.metadata import is_finished, read_metadata
from emdiffuse.stores.provenance import backup_path
from emdiffuse.stores.pyramid import Index, Pyramid
from emdiffuse.stores.volume import Volume, convert_to_time_axis, multiscale, omero_metadata, write_group

SCORE_PERCENTILE = 99
"""Percentile of a slice's uncertainty that is its score."""
HISTOGRAM_BINS = 1000
"""Number of bins of the uncertainty, between 0 and the intensity range."""
PartSummary = dict[str, NDArray[Any]]


def stitch(plan: Plan, worker: int, workers: int, done: Path | None = None) -> None:
    """Build one worker's portion of the coarser levels and of the summaries of a plan.

    * worker, workers: the number of this worker, counted from 1, and the number of all workers.
    * done: the marker file to write at the end.
    """
    volume = open_input(plan)
    pyramids = open_pyramids(plan)

    # Each worker owns some shards of a coarse level, and all the shards below them.
    restored = pyramids["restored"]
    root_level = restored.level_to_divide(workers)
    roots = _assigned_to_worker(list(np.ndindex(*restored.levels[root_level].grid)), worker, workers)
    shards = [shard for root in roots for shard in restored.dependencies(root_level, root)]
    label = "stitching" if workers == 1 else f"stitching, worker {worker} of {workers}"

    # Build the coarser levels.
    coarser = [
        (image_pyramid, level, index)
        for level, index in shards
        if level
        for image_pyramid in pyramids.values()
    ]
    lost = []
    for image_pyramid, level, index in progress(coarser, len(coarser), f"{label}: coarser levels", "shard"):
        try:
            image_pyramid.build(level, index)
        except DamagedChunkError as error:
            lost.append(error)
    if lost:
        raise _discard_lost_shards(plan, lost)

    # Summarise the empty regions and the uncertainty.
    if not is_finished(plan.restored):
        summaries = SummaryBuilder(plan, volume)
        parts = _assigned_to_worker(list(summaries.parts), worker, workers)
        try:
            for index in progress(parts, len(parts), f"{label}: empty regions and scores", "part"):
                summaries.summarise_part(index)
        except DamagedChunkError as error:
            raise _discard_lost_shards(plan, [error]) from None
    plan.mark_done(done)


def open_pyramids(plan: Plan) -> dict[str, Pyramid]:
    """Return the levels of each output."""
    spacing = pyramid_voxel_size(plan)
    images = {name: open_plan_array(plan, plan.restored / name / "0").path.parent for name in plan.outputs}
    return {name: Pyramid(image, spacing, plan.hash) for name, image in images.items()}


def _assigned_to_worker(indices: list[Index], worker: int, workers: int) -> list[Index]:
    return [indices[n] for n in worker_indices(len(indices), worker, workers)]


def _discard_lost_shards(plan: Plan, errors: list[DamagedChunkError]) -> StoreError:
    """Have the next run recompute lost shards of level 0, and return the error that says so."""
    if input_errors := [error for error in errors if not error.chunk.is_relative_to(plan.restored)]:
        return input_errors[0]  # damage to the input cannot be repaired here
    plan.require_current()
    for error in errors:
        error.chunk.unlink(missing_ok=True)
    plan.remove_markers("restore")
    plan.remove_markers("stitch")
    return StoreError(
        f"{errors[0].chunk}: this shard is {errors[0].damage}; start again; only lost shards are recomputed"
    )


def pyramid(plan: Plan, description: str = "") -> None:
    """Add the coarsest levels and the metadata to the stitched volume of a plan."""
    pyramids = open_pyramids(plan)
    summaries = SummaryBuilder(plan, open_input(plan))
    for leftover in _temporary_files(plan.restored):
        leftover.unlink(missing_ok=True)

    # Complete the levels and the summaries.
    try:
        for image_pyramid in pyramids.values():
            image_pyramid.levels[0].require_whole()
            image_pyramid.complete()
        restored_metadata = plan.facts.but(**summaries.facts())
    except DamagedChunkError as error:
        raise _discard_lost_shards(plan, [error]) from None

    # Write the metadata of each image.
    description = description or describe_origin(plan.facts)
    images = [
        _finish_image(plan, name, image_pyramid, description) for name, image_pyramid in pyramids.items()
    ]
    if summaries.marks_empty:
        summaries.layer.remove_temporary_files()
        image = _multiscale(plan, EMPTY_LAYER, [(1, summaries.block, summaries.block)])
        _write_image_metadata(plan, EMPTY_LAYER, {"multiscales": [image]})

    # Remove the intermediate files.
    discard(plan.strips)
    # Keep the work folder if it has several summaries, which save later runs from reading the whole volume,
    # or lists slabs that were kept from an earlier result, which `progress` reports.
    if len(summaries.parts) <= 1 and not kept_slabs(plan):
        remove(plan.work)

    # The metadata of the whole volume come last, since they mark it as finished.
    ome = {"version": "0.5", "multiscales": images}
    if len(images) == 1:
        ome |= _display_metadata(plan, "restored", pyramids["restored"].levels[0])
    write_group(plan.restored, {"ome": ome, "emdiffuse": restored_metadata.as_json()}, plan.require_current)
    if plan.has_successor:
        exchange_with_result(plan)


def _temporary_files(store: Path) -> list[Path]:
    """Return the temporary files of jobs that were killed while they wrote metadata."""
    files = (file for depth in ("", "*/", "*/[0-9]*/") for file in store.glob(f"{depth}.*zarr.json.*"))
    # The backup of the metadata has a similar name, but must stay, as it holds the user's attributes.
    return [file for file in files if file != backup_path(file.with_name("zarr.json"))]


def _finish_image(plan: Plan, name: str, pyramid: Pyramid, description: str) -> dict[str, Any]:
    """Write the metadata of an output, and return its entry in those of the whole volume."""
    for level in pyramid.levels:
        level.require_current()
        level.remove_temporary_files()
        if plan.facts.display.frames:
            _name_time_axis(level)
    image = _multiscale(plan, name, pyramid.scales)
    image["metadata"] = {"description": description}
    _write_image_metadata(
        plan, name, {"multiscales": [image]} | _display_metadata(plan, name, pyramid.levels[0])
    )
    return image | {"datasets": [{**level, "path": f"{name}/{level['path']}"} for level in image["datasets"]]}


def _multiscale(plan: Plan, name: str, scales: list[tuple[int, int, int]]) -> dict[str, Any]:
    paths = [str(n) for n in range(len(scales))]
    image = multiscale(name, restored_voxel_size(plan), paths, scales, restored_origin(plan))
    if plan.facts.display.frames:
        convert_to_time_axis(image, plan.facts.display.interval)
    return image


def _write_image_metadata(plan: Plan, name: str, ome: dict[str, Any]) -> None:
    attributes = {"ome": {"version": "0.5", **ome}, "emdiffuse": plan.facts.as_json()}
    write_group(plan.restored / name, attributes, plan.require_current)


def _name_time_axis(level: Array) -> None:
    """Rename the first dimension of a movie's level: OME-Zarr 0.5 requires the names of the image's axes."""
    metadata = read_metadata(level.path, "array") | {"dimension_names": list("tyx")}
    write_json(level.path / "zarr.json", metadata, level.require_current)


def _display_metadata(plan: Plan, name: str, array: Array) -> dict[str, Any]:
    """Return the metadata that make other viewers show an image with its contrast."""
    if name == "uncertainty":
        return {}
    display = plan.facts.display
    low = plan.intensity.low
    high = plan.intensity.high
    return omero_metadata(display.but(window=display.window or (low, high)), array.dtype)


def describe_origin(facts: RestoredMetadata) -> str:
    """Return a sentence, for readers in other programs, that the volume was computed, not measured."""
    aligned = ", after its slices were aligned" if facts.slices_aligned else ""
    model = f"the model '{facts.model}' ({facts.task}, {facts.estimator}, weights SHA-256 {facts.weights})"
    model = model if facts.weights else f"'cubic interpolation' ({facts.task}, no network)"
    step = facts.denoising
    denoiser = f" and the denoiser '{step.model}' (weights SHA-256 {step.weights})" if step else ""
    return (
        f"restored from the dataset '{facts.dataset}' by emdiffuse {facts.version} with "
        f"{model}{denoiser}{aligned}; "
        "computed, not measured"
    )


class SummaryBuilder:
    """Computes the layer of empty regions and the reliability scores of a plan, part by part.

    Level 0 of the plan must be complete. `volume` is its input.
    """

    def __init__(self, plan: Plan, volume: Volume) -> None:
        self.plan = plan
        self.volume = volume
        self.block = BIN_SIZE * plan.scale
        self.marks_empty = plan.sampler.empty != "restore"
        self.has_scores = "uncertainty" in plan.outputs
        part = (SHARD_SHAPE[0], SHARD_SHAPE[1] * self.block, SHARD_SHAPE[2] * self.block)
        whole = whole_box(plan.shape)
        self.parts = (
            dict(overlapping_cells(whole, part, plan.shape)) if self.marks_empty or self.has_scores else {}
        )

    @cached_property
    def layer(self) -> Array:
        """The layer of empty regions, created if necessary."""
        path = self.plan.restored / EMPTY_LAYER / "0"
        with suppress(StoreError):
            layer = Array(path)
            self.plan.require_current()  # otherwise this is the layer of another plan
            return layer
        shape = shape_of(self._in_blocks(whole_box(self.plan.shape)))
        axes = "tyx" if self.plan.facts.display.frames else "zyx"
        attributes = {"hash": self.plan.hash}
        check = self.plan.require_current
        return create_image_array(path, shape, np.uint8, attributes, axes, keep_chunks=True, check=check)

    def summarise_part(self, index: tuple[int, ...]) -> PartSummary:
        """Return the summary of a part; compute it, and write its shard of the layer, unless they exist."""
        path = self.plan.summaries / str(index[0]) / f"{index[1]}-{index[2]}.npz"
        if not self.marks_empty or self.layer.exists(index):
            with suppress(OSError, EOFError, ValueError, BadZipFile, zlib.error), path.open("rb") as stored:
                return dict(np.load(stored))
        summary = {}
        if self.marks_empty:
            summary["empty"] = np.array(self._write_layer(index))
        if self.has_scores:
            summary["histograms"] = self._histograms(self.parts[index])
        with atomic_file(path, self.plan.require_current) as temporary, temporary.open("wb") as file:
            np.savez_compressed(file, allow_pickle=False, **summary)
        return summary

    def facts(self) -> dict[str, EmptyRegionSummary | Reliability]:
        """Return the fields `empty` and `reliability` of the restored volume, as far as it has them."""
        grid = self.plan.grid.z
        empty = 0.0
        counts = np.zeros((grid.length if self.has_scores else 0, HISTOGRAM_BINS), np.int64)
        for index, box in self.parts.items():
            summary = self.summarise_part(index)
            empty += float(summary.get("empty", 0))
            counts[box[0]] += summary.get("histograms", 0)
        # The slices that are scored: the generated ones, or the restored real ones of a gap that has none.
        generated = [z for gap in range(grid.gaps) for z in grid.generated(gap) or grid.restored(gap)]
        fields: dict[str, EmptyRegionSummary | Reliability] = {}
        if self.marks_empty:
            empty_fraction = empty / max(len(generated) * self.layer.shape[1] * self.layer.shape[2], 1)
            fields["empty"] = EmptyRegionSummary(
                share=round(empty_fraction, 6), block=self.block, contrast=MIN_CONTRAST, noisy=NOISE_FACTOR
            )
        if self.has_scores:
            fields["reliability"] = _reliability(counts, generated, self.plan.reliable)
        return fields

    def _write_layer(self, index: tuple[int, ...]) -> float:
        """Write a shard of the layer, and return the number of its empty blocks."""
        box = self._in_blocks(self.parts[index])
        total = 0.0
        levels = np.zeros(shape_of(box), np.uint8)
        for shard in self._shards_in(self.parts[index]):
            inside = relative_to(self._in_blocks(shard), box)
            for images, emptiness in self._emptiness(shard):
                levels[inside][images] = np.rint(255 * emptiness)
                total += len(images) * float(emptiness.sum())
        if not self.layer.exists(index):
            self.layer[box] = levels
        return total

    def _emptiness(self, box: Box) -> Iterator[tuple[list[int], NDArray[np.float64]]]:
        """Yield the generated slices of each gap, counted from the start of a box, and their emptiness."""
        grid = self.plan.grid.z
        regions = EmptyRegions(self.plan, self.volume, box[1:])
        inside = self._in_blocks((box[0], *regions.yx_box))[1:]
        generated = (z for z in range(box[0].start, box[0].stop) if grid.real(z) is None)
        for slices, zs in itertools.groupby(generated, grid.beside):
            yield [z - box[0].start for z in zs], 1 - regions.weights(slices)[inside]

    def _histograms(self, box: Box) -> NDArray[np.int64]:
        """Return the histogram of the uncertainty of each slice of a box, (z, bin)."""
        array = Array(self.plan.restored / "uncertainty" / "0")
        zs = range(box[0].start, box[0].stop)
        spans = self.plan.intensity.at(zs).span.astype(np.float32)
        counts = np.zeros((len(zs), HISTOGRAM_BINS), np.int64)
        for shard in self._shards_in(box):
            for row, image, span in zip(counts, array[shard], spans, strict=True):
                bins = np.minimum(HISTOGRAM_BINS * (image / span), HISTOGRAM_BINS - 1).astype(np.int64)
                row += np.bincount(bins.ravel(), minlength=HISTOGRAM_BINS)
        return counts

    def _shards_in(self, box: Box) -> Iterator[Box]:
        """Yield the shards of the restored volume in a part, which is too large to hold in memory."""
        return (shard for _, shard in overlapping_cells(box, SHARD_SHAPE, self.plan.shape))

    def _in_blocks(self, box: Box) -> Box:
        """Convert a box (z, y, x) of output voxels to the blocks that cover it; z stays as it is."""
        return (box[0], *(slice(side.start // self.block, -(-side.stop // self.block)) for side in box[1:]))


def _reliability(counts: NDArray[np.int64], generated: list[int], threshold: float) -> Reliability:
    """Score each generated slice by a percentile of its uncertainty, as a fraction of the intensity range."""
    # `counts` is (z, bin). The score is the upper edge of the first bin that reaches the percentile.
    below = counts.cumsum(axis=1) / counts.sum(axis=1, keepdims=True) < SCORE_PERCENTILE / 100
    scores = tuple(float(below[z].sum() + 1) / HISTOGRAM_BINS for z in generated)
    reliable = sum(score <= threshold for score in scores)
    return Reliability(slices=tuple(generated), scores=scores, threshold=threshold, reliable=reliable)
