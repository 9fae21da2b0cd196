"""The register stage for volumes whose slices may be moved.

Any number of workers measure the motion between slices (see `estimation`), and one process saves the
transforms in a work folder. Workers then write the volume shard by shard. All of this resumes after an
interruption (`runtime.journal`). The transforms end up beside the quality file, and are not estimated again
(`saved_transforms`).

* A *shard* is one file of the Zarr array, and holds a box of voxels.
* A *journal* records the finished tasks on disk, so that workers can share and resume them. A worker's *slot*
  is its number and the number of workers.
* A *provenance* records the settings and inputs of a result; its hash tells whether the result is up to date.
  A volume has its own as `made`, and its other metadata as `facts`.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import cast

import numpy as np

from emdiffuse.acquisition.conversion.streaming import measure_slices
from emdiffuse.acquisition.defects.repair import fill_untrusted
from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.config import Alignment
from emdiffuse.config.instruments import Instrument, searches_large_rotations
from emdiffuse.registration.align_stack import aligned
from emdiffuse.registration.provenance import registration_provenance, transforms_provenance
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.alignment_check import (
    CachedVolume,
    check_volume,
    link_registered,
    quality_report,
)
from emdiffuse.registration.stacks.coverage import describe_common_crop
from emdiffuse.registration.stacks.estimation import TOO_SMALL_NOTE, StackAlignment
from emdiffuse.registration.stacks.external_transforms import warn_of_level
from emdiffuse.registration.stacks.saved_transforms import CHECKSUM_KEY, SavedTransforms, with_checksum
from emdiffuse.registration.stacks.stack_figure import draw_alignment
from emdiffuse.runtime.errors import ReplacedError, StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.moving import discard
from emdiffuse.runtime.files.work_folders import join_work_folder
from emdiffuse.runtime.journal import NO_JOURNAL, Journal, WorkerSlot
from emdiffuse.runtime.memory import ResultCache, current_build_digest
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.result_warnings import collect_warnings
from emdiffuse.runtime.threads import thread_count
from emdiffuse.stores.array import Array, Box, create_image_array
from emdiffuse.stores.placement import GridStep
from emdiffuse.stores.provenance import digest, stage_provenance
from emdiffuse.stores.record import StoredCellStatistics
from emdiffuse.stores.volume import Volume, open_volume, write_image_metadata


def align_volume(job: AlignmentJob, out: Path, quality: Path, figure: Path) -> None:
    """Finish a job and write the volume, its quality file and a figure; an aligned one is hard-linked."""
    alignment = job.alignment()
    stack = AlignedSource(job.source, alignment.transforms)
    sentence = job.keep_transforms(alignment)
    result = job.finished(stack)
    report = quality_report(result, alignment.quality or check_volume(result, job.tolerance))
    # If the field is too small to judge, the report already says so, and the summary would only repeat it.
    is_redundant = (
        not report["conclusive"] and alignment.notes == [TOO_SMALL_NOTE] and not alignment.unrelated
    )
    remarks = (alignment.drift, report["caveat"]) if is_redundant else (sentence,)
    if alignment.transforms.moved:  # the report is about the slices after their alignment
        report["conclusion"] = report["conclusion"].replace("are assumed to be", "are now assumed to be")
    report["conclusion"] = " ".join(filter(None, (report["conclusion"], *remarks)))
    if crop := describe_common_crop(alignment.transforms, bar=stack.bar):
        report["conclusion"] += f" {crop}"
    write_json(quality, report)
    draw_alignment(job.source, stack, sentence, figure)
    provenance = None if result is job.volume else with_checksum(job.result, job.checksum)
    # The conclusion repeats the warnings of the measurement, which an earlier job may have given.
    with collect_warnings():
        if job.transforms_file:
            warn_of_level(job.transforms_file, cast(int, job.volume.made.reading().get("level", 0)))
        link_registered(result, report, out, provenance, job.memory)


def write_shards(array: Array, stack: AlignedSource, digests: Sequence[str], journal: Journal) -> None:
    """Write the shards of an aligned stack that are still missing.

    The `digests` are those of the stored slices. A shard with the same pixels and transforms as before is
    reused from the array that this one replaces.
    """
    shards = list(np.ndindex(*array.grid))
    transforms = stack.transforms

    def inputs_of(box: Box) -> object:
        """Return everything that the voxels of a shard depend on, as the key for the cache."""
        order = transforms.order[box[0]]
        # The grid of the bends depends on all slices, and matters only to those that are bent.
        bends = [bend if bend.any() else None for bend in transforms.bends[box[0]]]
        moves = (order, transforms.matrices[box[0]], bends)
        return "aligned", box, stack.valid, array.dtype.name, [digests[z] for z in order], moves

    def write_anew(index: tuple[int, ...]) -> str:
        box = array.box(index)
        array[box] = stack.voxels[box]
        return array.checksum(index)

    def write(numbers: range) -> Iterator[None]:
        for index in (shards[number] for number in numbers):
            if not array.is_intact(index):
                checksum = journal.cached_result(inputs_of(array.box(index)), partial(write_anew, index))
                # A cached checksum means that nothing was written. Link the earlier shard if it is still the
                # same.
                if not (array.exists(index) or array.link_if_unchanged(index, checksum)):
                    write_anew(index)
            yield None

    def is_intact(number: int, _: None) -> bool:
        return array.is_complete(array.box(shards[number]))

    label = "write aligned slices"
    journal.map("shards", write, len(shards), label, "shard", threads=thread_count(4), is_intact=is_intact)


class AlignmentJob:
    """The resumable alignment of an acquired volume; the array at `path` exists only if slices move.

    * earlier_store: the earlier result, whose measurements and shards are kept where their inputs are the
      same.
    * quality: the quality file, beside which the transforms are saved.
    * instrument: limits the search, and is not hashed.
    """

    def __init__(
        self,
        volume: Path,
        alignment: Alignment,
        work_folder: Path,
        earlier_store: Path | None = None,
        quality: Path | None = None,
        instrument: Instrument | None = None,
    ) -> None:
        self.volume = open_volume(volume)
        self.source = CachedVolume(self.volume)
        self.method = "elastic" if alignment.method == "warp" else alignment.method
        self.tolerance = alignment.tolerance
        self.any_angle = searches_large_rotations(instrument, self.method)
        self.work_folder = work_folder
        self.path = work_folder / "0"
        self._cache = work_folder / "found.npz"
        self.transforms_file = None if alignment.transforms is None else Path(alignment.transforms)
        settings: dict[str, str | float] = {"method": self.method, "tolerance": alignment.tolerance}
        self.drift = alignment.drift
        if self.drift != "keep":
            settings["drift"] = self.drift
        inputs = [self.volume.made]
        if self.transforms_file:
            inputs.append(transforms_provenance(self.transforms_file))
        name = self.volume.facts.dataset or volume.name.split(".")[0]
        self.provenance = stage_provenance("register", name, settings, *inputs)
        # `provenance` identifies the transforms, and `result` the written volume. The additional setting sets
        # the latter apart from those of earlier versions, which kept the unaligned slices' intensity ranges.
        self.result = stage_provenance("register", name, settings | {"ranges": "aligned"}, *inputs)
        self._records = work_folder / digest(current_build_digest(), self.provenance.hash)
        self.memory = ResultCache(self._records, earlier_store)
        self._registration = registration_provenance("volume", volume, alignment)
        self._saved_transforms = SavedTransforms(quality or work_folder / f"{name}.quality.json")

    @property
    def checksum(self) -> str:
        """What identifies the saved transforms; empty for given ones, which are an input of the job."""
        return "" if self.transforms_file else self._saved_transforms.checksum

    def _journal(self, slot: WorkerSlot | None) -> Journal:
        join_work_folder(self.work_folder)
        self._records.mkdir(exist_ok=True)
        return Journal(self._records, slot, self.memory)

    def _cached_alignment(self) -> StackAlignment | None:
        return StackAlignment.load(self._cache, self.provenance.hash)

    def measure(self, slot: WorkerSlot | None = None) -> StackAlignment:
        """Return the saved alignment, or estimate it together with any other process that does so."""
        if saved := self._cached_alignment():
            return saved
        earlier = self._saved_transforms.read(
            self._registration, self.source.shape
        ) or self._saved_transforms.recover(self.result)
        if earlier:
            logger.info("%s: applying the transforms of its earlier alignment", self.volume.path)
            return StackAlignment(earlier)
        # Given transforms may refer to the uncropped slices; the placement says how the volume was cropped.
        if self.transforms_file:
            self.source.placement = self.volume.placement
        z, _, x = self.volume.voxel_size
        # Given transforms need no journal, so no work folder is left behind if their file is refused.
        journal = NO_JOURNAL if self.transforms_file else self._journal(slot)
        _, alignment = aligned(
            self.source,
            z / x,  # the slice spacing in pixels
            self.method,
            self.tolerance,
            self.transforms_file,
            journal,
            drift=self.drift,
            any_angle=self.any_angle,
        )
        return alignment

    def alignment(self) -> StackAlignment:
        """Return the saved alignment; if there is none, estimate and save it."""
        if saved := self._cached_alignment():
            return saved
        alignment = self.measure()
        join_work_folder(self.work_folder)
        self._cache.unlink(missing_ok=True)  # it must never describe an array of other settings
        discard(self.path)
        if alignment.transforms.moved:
            source = self.volume.array
            create_image_array(self.path, source.shape, source.dtype, {"hash": self.provenance.hash})
        alignment.save(self._cache, self.provenance.hash)
        return alignment

    def keep_transforms(self, alignment: StackAlignment) -> str:
        """Save the transforms unless they came from that very file, and return their summary."""
        is_input = (
            self.transforms_file and self.transforms_file.resolve() == self._saved_transforms.path.resolve()
        )
        if not (is_input or self._saved_transforms.read(self._registration, self.source.shape)):
            self._saved_transforms.write(alignment.transforms, self._registration, alignment.sentence)
        return self._saved_transforms.conclusion

    def write(self, slot: WorkerSlot | None = None) -> list[SliceStatistics]:
        """Write the missing shards and measure the slices, together with any other process that does so."""
        saved = self._cached_alignment()
        if saved is None:
            raise StoreError(
                f"{self.work_folder}: the transforms have not been estimated; first run this without --worker"
            )
        stack = AlignedSource(self.source, saved.transforms)
        slices_move = self.path.exists()
        array = Array(self.path if slices_move else self.volume.array.path)
        if self.memory.earlier is not None:
            array.earlier = self.memory.earlier / "0"
        journal = self._journal(slot)
        label = "measure aligned slices"
        slice_statistics: list[SliceStatistics] = []
        digests = self.source.stored_digests
        if slices_move:
            if array.attributes.get("hash") not in (self.provenance.hash, None):  # earlier versions had none
                raise ReplacedError(self.path)
            write_shards(array, stack, digests, journal)
            slice_statistics, digests = measure_slices(
                array, self.volume.valid, label, journal, thread_count(4)
            )
        cell_statistics = StoredCellStatistics(array, self.volume.valid, stack.missing, digests)
        cell_statistics.write(f"{label}: noise and sharpness", journal, thread_count(4))
        return slice_statistics

    def finished(self, stack: AlignedSource) -> Volume:
        """Complete the volume as `acquire` would from aligned slices, and open it."""
        slice_statistics = self.write()
        if not slice_statistics:  # nothing moves
            return self.volume
        missing = stack.missing
        transforms = stack.transforms
        intensity_extremes = (
            min(entry.lowest for entry in slice_statistics),
            max(entry.highest for entry in slice_statistics),
        )
        statistics = StackStatistics(self.source.dtype, slice_statistics, intensity_extremes)
        name = str(self.volume.path)
        intensity = statistics.intensity(name, missing=missing, invert=self.volume.intensity.invert)
        fill_untrusted(Array(self.path), missing, self._journal(None))
        moved_slices = transforms.moved
        moved = {
            "largest": max(transforms.max_displacement(z) for z in moved_slices),
            "slices": len(moved_slices),
            **({CHECKSUM_KEY: self.checksum} if self.checksum else {}),
        }
        step = GridStep(shape=self.source.shape, alignment=transforms.packed())
        placement = self.volume.facts.placement_after(step)
        metadata = self.volume.facts.but(
            slices_moved=moved, placement=placement, intensity=intensity, missing=missing
        )
        write_image_metadata(
            self.work_folder, self.volume.path.name, self.volume.voxel_size, metadata, self.volume.translation
        )
        return open_volume(self.work_folder)
