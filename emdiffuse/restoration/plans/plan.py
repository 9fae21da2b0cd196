"""The plan of a restoration: everything that its workers need to know, and the stores that they fill.

Conventions
-----------
* The *plan* (``plan.json``) names input, model, tiling and sampler, and records the provenance of tiles and
  volume (`stores.provenance.Provenance`). Planning removes what was made from other inputs (`renewal`);
  workers only open the plan's stores, and refuse those with another hash. A plan that was edited is refused
  by its checksum, which is that of the file as it is written.
* A worker may outlive its run. Whatever it writes is therefore renamed into place only if the restored volume
  still belongs to its plan (`Plan.require_current`).
* Beside the plan lie the restored volume, and a hidden folder of intermediate files.
* A *gap* is the space between two input slices. A *thick* input slice averages over several output slices.
  A *slab* is a layer of shards along z.
* A *verdict* is a weight from 0 to 1 that says how far a slice is denoised, trusted or inverted. Wide slices
  have one for each *cell*, a square of a few hundred pixels; see `corrections.trust`.
* The *facts* are the metadata of the restored volume.
* The *input* is a registered volume.
* The *outputs* of a calibrated restoration include the bounds of the interval of every voxel.
* A worker that has finished its portion leaves a *marker* file (`MARKER_PATTERNS`) beside the plan. If a
  later stage finds damage, it removes the damaged files and the markers, so that the next run recomputes what
  is missing.
"""

import json
from contextlib import suppress
from dataclasses import replace
from fractions import Fraction
from functools import lru_cache
from math import ceil, inf
from pathlib import Path
from typing import Annotated, Any, Literal, cast

import numpy as np
from pydantic import Field

from emdiffuse.config import MINIMUM_FACTOR, Sampler, Tiling, layout
from emdiffuse.config.settings import Record, added_field, parse_record
from emdiffuse.config.tasks import Scale
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.core.tiles import BlockGrid
from emdiffuse.decision.steps import HasSteps, ReturnedDetail, Steps
from emdiffuse.imaging.mirroring import Annotations
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.restoration.plans.earlier_plans import (
    unlisted_steps,
    unversioned_checksum,
    without_retired_fields,
)
from emdiffuse.restoration.plans.grids import tile_axes
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import write_atomically, write_json
from emdiffuse.runtime.files.disks import read_regular_file
from emdiffuse.stores.array import CHUNK_SHAPE, Array, create_image_array, require_hash
from emdiffuse.stores.cached import CACHE_BYTES, CachedArray, GuardedArray
from emdiffuse.stores.digests import DIGESTS_ATTRIBUTE, Digests
from emdiffuse.stores.facts import CalibrationMetadata, RestoredMetadata, require_provenance
from emdiffuse.stores.header import VolumeHeader
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.provenance import Provenance, backup_path, digest
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume, open_volume

BOUND_OUTPUTS = ("lower", "upper")
"""Names of the outputs that hold the ends of the calibrated intervals."""
REMOVED_OUTPUT = "removed"
"""An output of denoisers that is viewed but never stored: the scan minus the result, float32."""
INPUT_CELL_SHAPE = (CHUNK_SHAPE[0], 512, 512)
"""Shape (z, y, x) of the pieces in which the input is cached."""
MIN_CACHED_CELLS = 18
"""Minimum number of these pieces in the cache, which is what a tile needs."""
MIN_CACHED_SLABS = 4
"""Slabs of whole slices that a shard may need. If the cache holds as many, tiles are read from it too."""
WORK_PREFIX = ".work-"
MARKER_PATTERNS = {"restore": "restored-*.done", "stitch": "stitched-*.done"}
UnitInterval = Annotated[float, Field(ge=0, le=1)]
PerSlice = UnitInterval | tuple[UnitInterval, ...]
"""A value from 0 to 1 for each input slice, or one for all."""


class Plan(Record, HasSteps):
    """The plan of a restoration: ``plan.json``.

    * steps: what the decision has chosen, each step with its settings.
    * thickness: fraction of the slice spacing that each slice averages over.
    * images: whether slices are restored, rather than the gaps between them.
    * scale: output pixels per input pixel.
    * context: slices on each side that the network itself sees.
    * slices, missing: number of input slices, and those that are damaged.
    * shape: (z, y, x) of the output.
    * reliable: largest uncertainty score at which a slice counts as reliable.
    * restored_by: provenance of the tiles; that in `facts` also includes the calibration.
    * memory_mb: memory that a worker of each stage needs.
    * denoiser: name or folder of the model that denoises the slices around a gap before it is filled.
    * replaced: the weight with which denoised slices enter the result too, which needs a `denoising_step`.
    * denoised: if there is a denoiser, the weight of its result in what the network sees.
    * trust: for thick slices that the model corrects, how far they are trusted; see `corrections.trust`.
    * matched_ranges: true in every new plan, so that `restoration.plans.earlier_results` knows others.
    * published_range: whether the network sees the authors' range. A stored plan may lack it although its
      model needs it, and then keeps its contrast, so that its shards match.
    * inverted: 1 for the slices with bright membranes, whose following gap the network sees inverted.
    * by_cell: whether each cell has its own verdicts, of which the fields above are the slice means; see
      `values`.
    * blended: whether narrow gaps get a weighted mean of the interpolation and the network's result.
    * offsets: displacements of unevenly spaced slices; see `SliceGrid`.
    * skipped: estimated fraction of the tiles that need no network call; see `skipping`.
    * folder: the folder of the plan and its stores; not written.
    """

    written_as = "plan"
    steps: Steps = added_field(())
    input: Path
    model: Path
    thickness: Fraction
    images: bool
    scale: Scale
    context: Literal[0, 1] = 0
    slices: int = Field(ge=1)
    missing: tuple[int, ...]
    shape: tuple[int, int, int]
    tiling: Tiling
    reliable: float
    restored_by: Provenance
    facts: RestoredMetadata
    blocks: int = 0
    memory_mb: dict[str, int] = Field(default_factory=dict)
    denoiser: str | None = added_field(None)
    denoised: PerSlice = added_field(1.0)
    replaced: PerSlice = added_field(0.0)
    trust: PerSlice | None = added_field(None)
    inverted: PerSlice = added_field(0.0)
    by_cell: bool = added_field(False)
    matched_ranges: bool = added_field(False)
    published_range: bool = added_field(False)
    blended: bool = added_field(False)
    offsets: tuple[float, ...] = added_field(())
    skipped: float = added_field(0.0, ge=0, le=1)
    folder: Path = Field(Path(), exclude=True)

    @property
    def made(self) -> Provenance:
        """Provenance of the restored volume."""
        return require_provenance(self.facts, self.folder / "plan.json")

    @property
    def hash(self) -> str:
        """Hash that identifies the restored volume."""
        return self.made.hash

    @property
    def source(self) -> Provenance:
        """Provenance of the input."""
        return self.restored_by.inputs[0]

    @property
    def model_link(self) -> Provenance:
        """Provenance of the model."""
        return self.restored_by.inputs[1]

    @property
    def tissue(self) -> Provenance | None:
        """Provenance of the tissue mask, if there is one."""
        return next(
            (provenance for provenance in self.restored_by.inputs[2:] if provenance.stage != "model"), None
        )

    @property
    def denoiser_provenance(self) -> Provenance | None:
        """Provenance of the denoiser, if denoising is a step of its own and not part of the model."""
        return next(
            (provenance for provenance in self.restored_by.inputs[2:] if provenance.stage == "model"), None
        )

    @property
    def denoising_step(self) -> bool:
        """Whether slices are denoised in a separate step before their gaps are filled."""
        return self.denoising.shown_in_result and not self.images

    @property
    def cubic(self) -> bool:
        """Whether gaps of less than two pixels get cubic interpolation."""
        return self.filling.narrow_gaps

    @property
    def tissue_file(self) -> Path:
        """Path of the plan's copy of the tissue mask."""
        return self.folder / "plan.tissue.npz"

    @property
    def single_images(self) -> bool:
        """Whether each slice is restored from itself alone."""
        return self.images and not self.denoising.neighbours

    @property
    def factor(self) -> Fraction:
        """Anisotropy factor; 1 for images."""
        return self.facts.factor or Fraction(1)

    @property
    def sampler(self) -> Sampler:
        """The sampler, with all defaults resolved."""
        assert self.facts.sampler is not None
        return self.facts.sampler

    def verdict(self, name: str, z: int) -> float | None:
        """Return the value for slice z of the `PerSlice` field called `name`."""
        values = getattr(self, name)
        return None if values is None else _value_at(values, z)

    def consistency(self, z: int) -> float:
        """Return the fraction of a thick slice's residual that is added back to the result.

        The residual is the measured slice minus the average of the output slices that it covers.
        """
        return 1.0 if self.sampler.consistent else _value_at(self.trust or 0.0, z)

    @property
    def has_consistency(self) -> bool:
        """Whether any thick slice may get back a part of its residual."""
        # `trust` is only a tuple if its values differ, so that at least one is above 0.
        return bool(self.sampler.consistent or self.trust or self.returned_detail)

    @property
    def returned_detail(self) -> ReturnedDetail | None:
        """Where thick slices get back fine detail, as far as they are not trusted."""
        return self.filling.returned_detail if self.sampler.consistent is None else None

    def denoised_weight(self, z: int) -> float:
        """Return the weight of the denoiser's result in what the network sees of a slice."""
        return self.denoising.weight * _value_at(self.denoised, z) if self.denoiser else 0.0

    def replaces(self, z: int) -> bool:
        """Return whether the result shows a slice denoised, in full or in part."""
        return bool(self.replaced_weight(z) and self.denoised_weight(z))

    def replaced_weight(self, z: int) -> float:
        """Return the weight with which the slice that the network sees replaces the measured one."""
        return _value_at(self.replaced, z)

    def inverts(self, z: int) -> bool:
        """Return whether the network sees the gap after a slice with inverted contrast."""
        return _value_at(self.inverted, z) > 0.5

    def annotations(self, array: Voxels, valid: tuple[slice, slice], path: Path) -> Annotations:
        """Return the annotations of the input, which are hidden from the network."""
        return Annotations(array, valid, str(path), self.single_images)

    def interpolates(self, gap: int) -> bool:
        """Return whether a gap is filled by cubic interpolation, alone or `blended` with the network."""
        return self.cubic and self.grid.z.width(gap) < MINIMUM_FACTOR

    @property
    def intensity(self) -> Intensity:
        """Intensity scaling of the restored slices."""
        assert self.facts.intensity is not None
        return self.facts.intensity

    @property
    def calibration(self) -> CalibrationMetadata | None:
        """Calibration of the intervals, if any."""
        return self.facts.calibration

    @property
    def work(self) -> Path:
        """Folder of intermediate files, all of which can be computed again."""
        return work_folder(self.folder, self.hash)

    @property
    def summaries(self) -> Path:
        """Folder of the summaries of the restored volume, with a folder for each slab; see `stitch`."""
        return self.work / "summaries"

    @property
    def kept_file(self) -> Path:
        """Path of the list of `kept_slabs`."""
        return self.work / "kept.json"

    @property
    def strips(self) -> Path:
        """Folder of the parts of tiles that unwritten shards need."""
        return self.work / "strips"

    @property
    def result(self) -> Path:
        """Path of the restored volume, which may still be that of an earlier plan."""
        return self.folder / "restored.ome.zarr"

    @property
    def has_successor(self) -> bool:
        """Whether an earlier result waits to be replaced; see `successor`."""
        return layout.successor(self.result).exists()

    @property
    def restored(self) -> Path:
        """Path of the store that the workers fill: the result or its successor."""
        return layout.successor(self.result) if self.has_successor else self.result

    @property
    def finest_level(self) -> Path:
        """Path of level 0 of the restored image, whose hash and digests represent the whole store."""
        return self.restored / "restored" / "0"

    @property
    def quantities(self) -> tuple[str, ...]:
        """Quantities restored per voxel, in the order in which tiles hold them."""
        return ("restored", "uncertainty") if self.sampler.has_map else ("restored",)

    @property
    def outputs(self) -> tuple[str, ...]:
        """Names of the images of the restored volume."""
        return self.quantities + (BOUND_OUTPUTS if self.calibration else ())

    @property
    def grid(self) -> BlockGrid:
        """The tiles and blocks."""
        # The arguments of `SliceGrid` after the number of slices.
        gaps = (self.factor, self.missing, self.thickness, self.offsets, self.denoising_step)
        return _block_grid(self.slices, None if self.images else gaps, self.tiling, self.shape)

    def require_current(self) -> None:
        """Raise `ReplacedError` if the restored volume no longer belongs to this plan."""
        require_hash(self.finest_level, self.hash)

    def mark_done(self, marker: Path | None) -> None:
        """Write the marker file of a worker that has finished, if it was given one."""
        if marker is not None:
            write_atomically(marker, f"{self.hash}\n", self.require_current)

    def finished_workers(self, stage: str, workers: int) -> list[int]:
        """Return those of a stage's `workers`, counted from 1, whose marker file belongs to this plan."""
        numbers = range(1, workers + 1)
        return [n for n in numbers if self.is_named_in(marker_file(self.folder, stage, f"{n}-of-{workers}"))]

    def is_named_in(self, marker: Path) -> bool:
        """Return whether a marker file exists and belongs to this plan."""
        with suppress(OSError):
            return marker.read_bytes().strip() == self.hash.encode()
        return False

    def remove_markers(self, stage: str) -> None:
        """Remove the marker files of a stage, so that its workers check their work at the next start."""
        # Remove the markers that are still being written first, so that none is renamed into place later.
        for marker in self.folder.glob(f".{MARKER_PATTERNS[stage]}.partial-*"):
            marker.unlink(missing_ok=True)
        for marker in self.folder.glob(MARKER_PATTERNS[stage]):
            if self.is_named_in(marker) or not self.has_successor:  # an earlier result keeps its own
                marker.unlink(missing_ok=True)


def with_matched_ranges(volume: Volume) -> Volume:
    """Return the input volume with the intensity ranges that scale it for the network."""
    measured = volume.intensity
    if measured.matched in (None, (measured.lows, measured.highs)):
        return volume
    intensity = measured.with_ranges(np.array(measured.matched))
    return replace(volume, facts=volume.facts.but(intensity=intensity))


def marker_file(folder: Path, stage: str, share: str) -> Path:
    """Return the file in which the worker of a share, such as "1-of-4", notes the plan that it has served."""
    return folder / MARKER_PATTERNS[stage].replace("*", share)


def work_folder(folder: Path, plan_hash: str) -> Path:
    """Return the folder of intermediate files of the plan with a hash."""
    return folder / f"{WORK_PREFIX}{plan_hash[:12]}"


def kept_slabs(plan: Plan) -> list[int]:
    """Return the slabs that were kept from an earlier plan, so that workers divide only the rest."""
    with suppress(FileNotFoundError, ValueError):
        return list(json.loads(plan.kept_file.read_bytes()))
    return []


def _value_at(values: PerSlice, z: int) -> float:
    return values[z] if isinstance(values, tuple) else values


@lru_cache(16)  # a grid caches the positions of its slices and tiles
def _block_grid(
    slices: int, gaps: tuple[Any, ...] | None, tiling: Tiling, shape: tuple[int, ...]
) -> BlockGrid:
    z = ImageStack(slices) if gaps is None else SliceGrid(slices, *gaps)
    return BlockGrid(z, *tile_axes(tiling, shape[1:]), tiling.block)


def is_denoising(plan: Plan) -> bool:
    """Return whether the result has the voxel grid of the input, so that `REMOVED_OUTPUT` is defined."""
    return plan.images and plan.scale == 1


def open_input(plan: Plan) -> Volume:
    """Open the input of a plan with a cache of decoded voxels; it must not have changed since."""
    volume = open_volume(plan.input)
    if volume.made.hash != plan.source.hash:
        raise StoreError(
            f"{plan.input}: changed since {plan.folder}/plan.json was made; run the stage `plan` again",
            plan.input,
        )
    array = GuardedArray(volume.array)
    annotations = None
    cached = CachedArray(array, INPUT_CELL_SHAPE, MIN_CACHED_CELLS)
    if plan.sampler.hide_annotations:
        # Annotations are searched in whole slices. These get a second cache, unless one slice exceeds it.
        count, height, width = array.shape
        depth = min(CACHE_BYTES // (height * width * array.dtype.itemsize), CHUNK_SHAPE[0])
        slices = CachedArray(array, (depth, height, width)) if depth else cached
        holds_whole_chunks = depth >= min(CHUNK_SHAPE[0], count)
        if holds_whole_chunks and slices.capacity >= min(MIN_CACHED_SLABS, ceil(count / depth)):
            cached = slices  # tiles use the same cache, so that no chunk is decoded twice
        annotations = plan.annotations(slices, volume.valid, volume.path)
    tissue = TissueMask.load(plan.tissue_file, plan.tissue) if plan.tissue else None
    return replace(
        with_matched_ranges(volume),
        array=cast(Array, cached),
        annotations=annotations,
        tissue_mask=tissue,
        record=cell_statistics(volume),
    )


def restored_voxel_size(
    plan: Plan, volume: Volume | VolumeHeader | None = None
) -> tuple[float, float, float]:
    """Return the voxel size (z, y, x) of the restored volume, in nanometers.

    It is isotropic if gaps are filled. `volume` is the input, if it is already open.
    """
    z, y, x = (volume or open_volume(plan.input)).voxel_size
    return (z, y / plan.scale, x / plan.scale) if plan.images else (y, y, y)


def pyramid_voxel_size(plan: Plan) -> tuple[float, float, float]:
    """Return the voxel size (z, y, x) that decides along which axes the coarser levels are averaged."""
    z, y, x = restored_voxel_size(plan)
    if plan.facts.kind == "images" or plan.facts.display.frames:
        z = inf  # coarser levels never average two images
    return z, y, x


def restored_origin(plan: Plan, volume: Volume | VolumeHeader | None = None) -> tuple[float, float, float]:
    """Return the position (z, y, x) of the restored volume: the centre of its first voxel, in nanometers.

    The volume covers the same space as its input, so the centre of a smaller voxel lies nearer to the corner.
    The first output slice lies at the first input slice or, if that is thick, at the start of its thickness.
    """
    volume = volume or open_volume(plan.input)
    zs = plan.grid.z
    spacing, *finer = restored_voxel_size(plan, volume)
    first = float(zs.centre(0)) * spacing if isinstance(zs, SliceGrid) else 0.0
    z, y, x = volume.translation
    _, height, width = volume.voxel_size
    return (z - first, y - (height - finer[0]) / 2, x - (width - finer[1]) / 2)


def create_output(plan: Plan, name: str, dtype: np.dtype[Any], digests: Digests | None = None) -> None:
    """Write the metadata of level 0 of an output; `dtype` is that of the input."""
    path = plan.restored / name / "0"
    stored_type = np.dtype(np.float32) if name == "uncertainty" else dtype
    attributes: dict[str, Any] = {"hash": plan.hash}
    if digests is not None:
        attributes[DIGESTS_ATTRIBUTE] = digests.as_json()
    create_image_array(path, plan.shape, stored_type, attributes, keep_chunks=True)


def matches_plan(plan: Plan, path: Path) -> bool:
    """Return whether an array exists and belongs to this plan."""
    try:
        open_plan_array(plan, path)
    except StoreError:
        return False
    return True


def open_plan_array(plan: Plan, path: Path) -> Array:
    """Open an array that `make_plan` created for this plan."""
    array = Array(path)
    if array.attributes.get("hash") != plan.made.hash:
        raise StoreError(
            f"{path}: made with other settings than {plan.folder}/plan.json; run the stage `plan` again", path
        )
    return array


def write_plan(plan: Plan, path: Path) -> None:
    """Write a plan with its checksum."""
    content = plan.as_json()
    write_json(path, {**content, "checksum": digest(content)})
    backup_path(path).unlink(missing_ok=True)  # or `begun` could read the previous plan from it


def read_plan(path: Path) -> Plan:
    """Read a plan; raise `StoreError` if it is missing, damaged or edited."""
    try:
        text = read_regular_file(path)
    except OSError as error:
        missing = isinstance(error, FileNotFoundError)
        reason = "there is no plan" if missing else f"cannot be read ({error.strerror})"
        raise StoreError(f"{path}: {reason}; run the stage `plan`", path) from None

    # Parse the plan, and verify its checksum.
    try:
        content = json.loads(text)
        checksum = content.pop("checksum", None)
        fields: dict[str, Any] | bytes = without_retired_fields(content)
    except ValueError, RecursionError, AttributeError, TypeError:
        fields = text
        checksum = None  # refused below
    plan = parse_record(Plan, fields, path, StoreError, "run the stage `plan` again")
    if checksum != digest(content) and checksum != unversioned_checksum(plan, content):
        raise StoreError(
            f"{path}: the checksum does not match the content: the plan was edited; run the stage `plan` "
            "again",
            path,
        )

    steps = plan.steps or unlisted_steps(content, plan.sampler, plan.denoiser_provenance is not None)
    return plan.but(steps=steps, folder=path.parent)
