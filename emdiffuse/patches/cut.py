"""The patch store: what a model is trained and validated on, cut from volumes and image pairs.

Conventions
-----------
* A *patch* is one example: a `condition`, which the network sees, and a `target`, which it should predict.
  A *source* is an opened dataset from which patches are cut; its `facts` are its metadata, and `made` is its
  provenance.
* Training crops its patches anew at every step, from larger *blocks* in the store (`patches.blocks`).
* The store also has *fixed patches*, one per row of its arrays: those for validation, and a sample of
  training patches, from which statistics are taken.
* All values are float16, scaled to [-1, 1] by the range of their slice or image (`stores.intensity`), or as
  in the EMDiffuse paper (`published`).
* For volumes, a patch is a *gap* between two slices that lie *factor* voxels apart. The condition is the four
  slices around the gap, and the target is the slices inside it, with their `positions`. All targets are
  padded with NaN to the same depth. See `patches.gaps`, and `patches.images` for patches of image pairs,
  which have a single target image.
* Patches and blocks are drawn from each dataset and factor in proportion to the square root of their number,
  so that small volumes and large factors, with fewer gaps per volume, are not underrepresented.
* Validation patches never share a voxel with a block. The store also holds larger regions of the validation
  part (`held_out`).
* A patch whose standard deviation is below `origins.MIN_PATCH_STD` is blank, and is discarded, as is one that
  reaches into padding or beyond a tissue mask.
* Gaps that are simulated during training (`pretraining.examples`) need whole cubes of a volume. The
  plug-in for that key adds them to the store.
* The store may also hold blocks of real, thick `sections`.
"""

from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Model
from emdiffuse.config.registry import PRETRAINING
from emdiffuse.config.removed_keys import (
    SINGLE_SCANS,
    STOPPED_TRAINING,
    refuse_removed_keys,
    require_pretraining,
)
from emdiffuse.config.tasks import TASKS
from emdiffuse.patches.blocks import Blocks, write_blocks
from emdiffuse.patches.gaps import BLOCK_SCALE_RANGE, GapSource
from emdiffuse.patches.held_out import write_regions
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.lateral import RestoredSource, resumable_restoration
from emdiffuse.patches.origins import (
    ORIGIN_COLUMNS,
    TRAINING,
    VALIDATION,
    PatchOrigin,
    PatchSource,
    balanced_order,
)
from emdiffuse.patches.provenance import datasets_with_blocks, patches_provenance, validation_flags
from emdiffuse.patches.published import settings_for_store
from emdiffuse.patches.sections import SectionBlocks, read_sections, write_sections
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import atomic_folder
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.array import Array, create_array
from emdiffuse.stores.facts import LateralPlanes, PatchMetadata, parse_metadata
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.pairs import holds_pairs
from emdiffuse.stores.provenance import SourceFile, reuse_if_current, sources_as_json
from emdiffuse.stores.volume import open_volume, read_store_metadata, write_group

PATCHES_PER_SHARD = 64
"""Patches in one file of the store."""
FIXED_PATCHES = 256
"""Largest number of fixed patches of each split."""
MAX_DECODED_POOLS = 4
"""Pools of blocks that a process keeps: 2 GB, of the 6 GB that a training job requests for it."""


def cut_patches(
    stores: list[Path],
    model: Model,
    out: Path,
    tissue_masks: Mapping[str, Any] | None = None,
    sections: Mapping[str, Path] | None = None,
) -> None:
    """Cut the patches of a model from registered datasets into a store.

    Parameters
    ----------
    stores : list of Path
        Registered OME-Zarr volumes, or stores of pairs, in the order of ``model.datasets``.
    model : Model
        The model, with its task, factors and patch settings.
    out : Path
        The store: the group ``blocks``, and for fixed patches the arrays ``condition`` (N, C, H, W) and
        ``target`` (N, D, H, W), float16, ``positions`` (N, D), float32, and ``origin`` (N, 9), int64, with
        the columns `ORIGIN_COLUMNS`.
    tissue_masks : mapping, optional
        For some of ``model.datasets``, a mask (a path or an array) within which all patches lie.
    sections : mapping, optional
        Registered volumes of thick slices, by name, which the model must also return (`patches.sections`).
        They may have masks too.

    Raises
    ------
    DataError
        If a dataset does not suit the task, or is too small for a training and a validation patch.
    """
    stores = [local_path(store) for store in stores]
    out = local_path(out)
    refuse_removed_keys(model, str(out))
    model = settings_for_store(model, out)
    masks = [(tissue_masks or {}).get(name) for name in model.datasets]
    datasets = zip(stores, validation_flags(model), masks, strict=True)
    sources = [_open_source(path, model, held_out, mask) for path, held_out, mask in datasets]
    is_noisy = _set_up_repeated_scans(sources)
    zoom = _common_zoom(sources)
    provenance = patches_provenance(model, [source.made for source in sources])
    training_files = _training_files(sources, is_noisy)
    if reuse_if_current(
        out,
        current_provenance=lambda: provenance,
        names=lambda: {"datasets": list(model.datasets), "sources": sources_as_json(training_files)},
    ):
        return
    if datasets_with_blocks(model):
        require_pretraining(model, str(out))
    stacks = [
        with_tissue_mask(open_volume(local_path(path)), (tissue_masks or {}).get(name))
        for name, path in (sections or {}).items()
    ]
    restored = [source for source in sources if isinstance(source, RestoredSource)]
    pairs = [source for source in sources if isinstance(source, PairSource)]
    with (
        resumable_restoration(restored, out) if restored else nullcontext(),
        atomic_folder(out, stores) as temporary,
    ):
        fixed_patches = _draw_fixed_patches(sources, model)
        lateral = _describe_lateral_planes(restored) if restored else None
        _write_patches(temporary, sources, fixed_patches)
        write_regions(temporary, sources, fixed_patches)
        for number in datasets_with_blocks(model):
            PRETRAINING.load("examples.simulated")(temporary, number, sources[number])
        section_files = write_sections(temporary, stacks)
        # The blocks may take as much space as `patches.limit` separate patches would.
        planes_per_patch = sum(Array(temporary / name).shape[1] for name in ("condition", "target"))
        budget = model.patches.limit * planes_per_patch * model.patches.size**2
        factors = write_blocks(temporary, sources, budget=budget)
        metadata = PatchMetadata(
            made=provenance,
            task=model.task,
            factors=tuple(sorted(factors)),
            datasets=model.datasets,
            columns=ORIGIN_COLUMNS,
            sources=training_files,
            section_sources=section_files,
            noisy="second scan" if is_noisy else None,
            noisy_targets=any(field.has_noisy_target for source in pairs for field in source.fields),
            measured=not is_noisy or any(source.validation_only for source in sources),
            pixels=_pixel_size_range(sources, model),
            lateral=lateral,
            zoom=zoom,
            blocks=True,
            published_range=bool(model.patches.published_range),
        )
        write_group(temporary, {"emdiffuse": metadata.as_json()})


def is_cut_from(patches: Path, stores: Iterable[Path]) -> bool:
    """Return whether a finished patch store was cut from the same raw files as some stores hold."""

    def checksums(store: Path) -> set[str]:
        return {file["sha256"] for file in read_store_metadata(store).get("sources", ())}

    return is_finished(patches) and checksums(patches) == set().union(*map(checksums, stores))


def _write_patches(store: Path, sources: list[PatchSource], origins: list[PatchOrigin]) -> None:
    """Cut the fixed patches, and write their arrays shard by shard."""
    arrays: dict[str, Array] = {}
    positions: list[NDArray[np.float32]] = []
    starts = range(0, len(origins), PATCHES_PER_SHARD)
    for start in progress(starts, len(starts), "patches", "shard"):
        cuts = [sources[origin.dataset].cut(origin) for origin in origins[start : start + PATCHES_PER_SHARD]]
        conditions, targets, shard_positions = zip(*cuts, strict=True)
        positions += shard_positions
        for name, images in (("condition", conditions), ("target", targets)):
            if name not in arrays:
                patch_shape = images[0].shape
                shape = (len(origins), *patch_shape)
                chunk = (1, *patch_shape)
                shard = (PATCHES_PER_SHARD, *patch_shape)
                arrays[name] = create_array(store / name, shape, np.float16, chunk=chunk, shard=shard)
            arrays[name][start : start + len(cuts), :, :, :] = np.array(images, np.float16)
    table: NDArray[Any]
    for name, table in (("origin", np.array(origins, np.int64)), ("positions", np.array(positions))):
        create_array(store / name, table.shape, table.dtype, chunk=table.shape)[:, :] = table


def _open_source(path: Path, model: Model, validated: bool, tissue_mask: Any) -> PatchSource:
    """Open a dataset as a source of patches for a task."""
    if TASKS[model.task].volumetric:
        source_class = RestoredSource if model.patches.restored_planes else GapSource
        return source_class(path, model, validated, tissue_mask)
    if holds_pairs(path):
        return PairSource(path, model, validated)
    if model.task == "emdiffuse-n":
        raise DataError(f"{path}: {SINGLE_SCANS}{STOPPED_TRAINING}")
    raise DataError(f"{path}: {model.task} learns from image pairs, but this is a volume")


def _set_up_repeated_scans(sources: list[PatchSource]) -> bool:
    """Return whether some datasets are repeated scans, which have no ground truth.

    Any pairs with clean images are then marked as validation data, and nothing is held out of the scans.
    """
    scans = [source for source in sources if isinstance(source, PairSource) and source.facts.scans]
    clean = [source for source in sources if source not in scans]
    if scans and clean:
        for source in clean:
            source.validation_only = True
        for source in scans:
            source.validated = False
        names = ", ".join(str(source.path) for source in clean)
        logger.info("%s: the clean images are only used to evaluate, not to train", names)
    return bool(scans)


def _common_zoom(sources: list[PatchSource]) -> int | None:
    """Require that all pairs have the same scale, and return it if it is above 2."""
    paths = {source.scale: source.path for source in sources if isinstance(source, PairSource)}
    if len(paths) > 1:
        raise DataError(
            f"{paths[max(paths)]}: these pairs have scale {max(paths)}, and those of {paths[min(paths)]} "
            f"{min(paths)}; train one model for each, or give both the same `pairs.scale`"
        )
    return next((scale for scale in paths if scale > 2), None)


def _training_files(sources: list[PatchSource], is_noisy: bool) -> tuple[SourceFile, ...]:
    """Return the raw files that the model is trained on; repeated scans are marked as noisy."""
    files = [file for source in sources if not source.validation_only for file in source.facts.sources]
    if is_noisy:
        files = [file.but(seen_as=file.seen_as or "noisy") for file in files]
    return tuple(files)


def _pixel_size_range(sources: list[PatchSource], model: Model) -> tuple[float, float]:
    """Return the smallest and the largest pixel size of the images, in nanometers."""
    sizes = [source.pixel for source in sources]
    sizes += [sizes[number] * scale for number in datasets_with_blocks(model) for scale in BLOCK_SCALE_RANGE]
    return min(sizes), max(sizes)


def _describe_lateral_planes(volumes: list[RestoredSource]) -> LateralPlanes:
    """Describe the side views that are trained on, and warn if the tissue changes much faster along z."""
    roughness, path = max((volume.roughness(), volume.path) for volume in volumes)
    planes = LateralPlanes(spacing=round(max(volume.stretch for volume in volumes)), roughness=roughness)
    if planes.objection:
        logger.warning(
            "%s: %s, so its lateral planes cannot improve a model; "
            "use the pretrained one, or align the slices",
            path,
            planes.objection,
        )
    return planes


def _draw_fixed_patches(sources: list[PatchSource], model: Model) -> list[PatchOrigin]:
    """Draw the fixed patches of both splits, leaving out blank, padded and masked ones."""
    origins = [origin for number, source in enumerate(sources) for origin in source.origins(number)]
    paths = ", ".join(str(source.path) for source in sources)
    _require_factors(paths, origins, model)
    order = balanced_order(origins).tolist()
    accepted: list[int] = []
    for split, name in ((TRAINING, "training"), (VALIDATION, "validation")):
        candidates = (i for i in order if origins[i].split == split)
        accepted_indices = (i for i in candidates if sources[origins[i].dataset].is_usable(origins[i]))
        drawn = list(islice(accepted_indices, min(model.patches.limit, FIXED_PATCHES)))
        if not drawn:
            raise DataError(
                f"{paths}: no patch is left for {name}: all are blank, padded or beyond the tissue mask, or "
                "the data are too small; lower `patches.size`"
            )
        accepted += drawn
    return [origins[i] for i in sorted(accepted)]


def _require_factors(paths: str, origins: list[PatchOrigin], model: Model) -> None:
    """Require that every factor has a patch in some dataset."""
    if missing := set(model.factors) - {origin.factor for origin in origins if origin.split == TRAINING}:
        subject = f"patches of {model.patches.size} x {model.patches.size} pixels"
        keys = "`patches.size`"
        if max(missing) > 1:
            subject = f"gaps of factor {max(missing)}"
            keys = "`patches.size` or `factor`"
        raise DataError(f"{paths}: too small for {subject}; use larger data, or a smaller {keys}")


class PatchStore:
    """A finished patch store, opened for reading.

    * condition, target: (N, C, H, W) and (N, D, H, W), float16 in [-1, 1].
    * positions: (N, D), where the target's slices lie in their gap, in slice spacings; NaN if absent.
    * factor, thickness: (N,), anisotropy factor (1 for images) and slice thickness.
    * origins: (N, 9), with the columns `ORIGIN_COLUMNS`.
    * training, validation: row indices of each split.
    * pool: holds the blocks that training currently crops from, on its device; see `training.crops`.
    * decoded_pools: holds the latest pools and the next one, on the host.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.facts = parse_metadata(PatchMetadata, read_store_metadata(path), path)
        self.condition = Array(path / "condition")
        self.target = Array(path / "target")
        self.origins = Array(path / "origin")[:, :]
        self.positions = Array(path / "positions")[:, :]
        split, factor, permille = (
            self.origins[:, ORIGIN_COLUMNS.index(name)] for name in ("split", "factor", "permille")
        )
        self.factor = factor.astype(np.float32)
        self.thickness = (permille / 1000).astype(np.float32)
        self.training = np.flatnonzero(split == TRAINING)
        self.validation = np.flatnonzero(split == VALIDATION)
        self.pool: ThreadSafeCache[Any] = ThreadSafeCache(1)
        self.decoded_pools: ThreadSafeCache[Any] = ThreadSafeCache(MAX_DECODED_POOLS)

    @cached_property
    def blocks(self) -> Blocks:
        """The blocks from which training crops."""
        return Blocks.open(self.path)

    @cached_property
    def sections(self) -> SectionBlocks | None:
        """The blocks of real, thick sections, if there are any."""
        return read_sections(self.path)

    def read(self, rows: NDArray[np.int64]) -> tuple[NDArray[np.float32], NDArray[np.float32]]:
        """Return the condition and target of rows, (N, C, H, W) and (N, D, H, W), float32."""
        parts = [[array[i : i + 1, :, :, :] for i in rows] for array in (self.condition, self.target)]
        condition, target = (np.concatenate(part).astype(np.float32) for part in parts)
        return condition, target
