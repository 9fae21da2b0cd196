"""Find out whether a store of a project could be made again from the files that exist now.

A store is a Zarr folder with converted, registered or restored data, or with training patches. Deleting one,
or marking it as unfinished, is safe only if a later run can recompute it. An *obstacle* is a reason why no
run could, such as lost raw files; it is a clause for a message.
"""

from contextlib import suppress
from functools import cache, partial
from pathlib import Path

from emdiffuse.config import Config, layout
from emdiffuse.config.sources import parse_source
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.project.running.folder import enter_run_folder
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError, LostPartsError, StoreError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import Replacement
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.stores.array import Array
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import file_or_backup, metadata_file, read_provenance, read_raw_metadata
from emdiffuse.stores.verification import find_lost_files

NO_TRANSFORMS_REASON = "the transforms of its alignment are not saved anywhere else"


class StoreDependencies:
    """The stores of the run in a `folder`, and what each is made from.

    * must_be_identical: whether the stores must come out as they are. Otherwise changed raw files
      and a new alignment are acceptable.
    * decode: whether a store that is the last copy of its slices is read to the end to check it.
    """

    def __init__(
        self, config: Config, folder: Path, must_be_identical: bool = True, decode: bool = True
    ) -> None:
        self._must_be_identical = must_be_identical
        self._is_whole = cache(partial(_is_whole, decode=decode))
        results = folder / layout.RESULTS
        self._raw = cache(lambda name: RawInput.of(config, folder, name))
        # What each store is made from, by its path. A store appears only in the mappings that apply to it.
        # A converted store is made from a raw dataset, and every other one from earlier stores.
        self._raw_dataset_names: dict[Path, str] = {}
        self._input_stores: dict[Path, list[Path]] = {}
        # A registered store may also need the user's transforms, and patches the user's masks.
        self._user_files: dict[Path, list[str | None]] = {}
        # The transforms that aligned a registered store are found through its JSON file of alignment quality.
        self._quality_files: dict[Path, Path] = {}
        for name, dataset in config.datasets.items():
            acquired = layout.acquired_store(results, name)
            if dataset.derived:
                self._input_stores[acquired] = [layout.acquired_store(results, config.origin(name))]
            else:
                self._raw_dataset_names[acquired] = name
            registered = layout.registered_store(results, name)
            self._quality_files[registered] = layout.alignment_quality(results, name)
            self._user_files[registered] = [config.alignment(name).transforms]
            for store in (name, f"{name}/input", f"{name}/truth"):
                self._input_stores[layout.registered_store(results, store)] = [acquired]
        for name, model in config.models.items():
            volumes = [layout.registered_store(results, dataset) for dataset in model.datasets]
            self._input_stores[layout.patches(results, name)] = volumes
            self._user_files[layout.patches(results, name)] = [
                config.tissue_mask(dataset_name) for dataset_name in model.datasets
            ]
            self._input_stores[layout.model(folder, name)] = (
                [layout.patches(results, name)] if volumes else []
            )
        for item in config.restorations:
            source = layout.registered_store(results, config.input_store(item))
            self._input_stores[layout.restored_store(results, item.dataset, item.label)] = [source]
        self._obstacles: dict[Path, str | None] = {}

    def future_replacement(self, store: Path) -> Replacement:
        """Return the argument with which `require_replaceable` checks that a store may be deleted.

        It stands for the store that a later run would write instead. If there is an obstacle to that, its
        `loss` is the error to raise.
        """
        obstacle = self.obstacle(store)
        loss = StoreError(f"{store}: {_irreplaceable_message(obstacle)}", store) if obstacle else None
        return Replacement(is_folder=True, loss=loss)

    def obstacle(self, store: Path) -> str | None:
        """Return why a store could not be made again, or None if it could.

        All stores without an obstacle can be deleted together: each can be recomputed from the raw data, or
        from complete stores that have an obstacle and are therefore kept.
        """
        if store not in self._obstacles:
            self._obstacles[store] = self._missing_input(store) or self._unsaved_alignment(store)
        return self._obstacles[store]

    def _missing_input(self, store: Path) -> str | None:
        """Return an obstacle if an input of a store is lost, and cannot itself be made again."""
        if store in self._raw_dataset_names:
            raw = self._raw(self._raw_dataset_names[store])
            return raw.loss or (raw.difference() if self._must_be_identical else None)
        for file in self._user_files.get(store, ()):
            if file and not parse_source(file).exists:
                return f"{file} is gone"
        for earlier in self._input_stores.get(store, ()):
            if self.obstacle(earlier) and not self._is_whole(earlier):
                return self.obstacle(earlier)
        return None

    def _unsaved_alignment(self, store: Path) -> str | None:
        """Return an obstacle if a store was aligned with transforms that are saved nowhere else."""
        if not self._must_be_identical:
            return None
        try:
            metadata = read_raw_metadata(metadata_file(store))
        except StoreError:
            return None
        if store in self._raw_dataset_names:
            # `placement.steps` lists the operations that moved the voxels. The entry `alignment` of a step
            # holds its transforms, if the slices were aligned during the conversion.
            steps = (metadata.get("placement") or {}).get("steps", ())
            return NO_TRANSFORMS_REASON if any(step.get("alignment") for step in steps) else None
        # A registered store has the entry `slices_moved` if the registration moved its slices.
        if store in self._quality_files and metadata.get("slices_moved"):
            return None if _has_transforms(store, self._quality_files[store]) else NO_TRANSFORMS_REASON
        return None


def obstacle_to_repair(store: Path) -> str | None:
    """Return why no run could finish a store of a project again, once it is marked as unfinished."""
    path = make_absolute(store)
    folder = next((parent for parent in path.parents if layout.job_record(parent).exists()), None)
    if folder is None:
        return None
    with suppress(ConfigError), enter_run_folder(folder) as (config, run):
        path = run / path.relative_to(folder)
        converted = path.parents[1] / "acquired" / path.name
        if _shares_shards(path, converted):  # then the converted store has the same damage
            path = converted
        return StoreDependencies(config, run, must_be_identical=False).obstacle(path)
    return None


def with_possible_remedy(error: LostPartsError) -> StoreError:
    """Return the error for lost parts of a store, with other advice if no run could recompute them."""
    obstacle = obstacle_to_repair(error.store)
    if not obstacle:
        return error
    return StoreError(f"{error.finding}, and {_irreplaceable_message(obstacle)}", error.path)


def _irreplaceable_message(obstacle: str) -> str:
    return f"it cannot be made again, because {obstacle}; bring back these files, and start again"


def _shares_shards(store: Path, other: Path) -> bool:
    """Return whether two stores are hard links to the same files, judging by the first shard."""
    for shard in store.glob("0/c/*/*/*"):
        with suppress(OSError):
            return shard.samefile(other / shard.relative_to(store))
    return False


def _has_transforms(store: Path, quality: Path) -> bool:
    from emdiffuse.registration.stacks.saved_transforms import SavedTransforms  # which loads OpenCV

    try:
        depth, height, width = Array(store / "0").shape
        alignment = read_provenance(file_or_backup(quality))
    except EmdiffuseError:
        return False
    return SavedTransforms(quality).read(alignment, (depth, height, width)) is not None


def _is_whole(store: Path, decode: bool) -> bool:
    """Return whether a store is finished and has all its shards; only `decode` finds a changed byte."""
    if not is_finished(store) or Manifest(store).missing():
        return False
    if not decode:
        return True
    lost, _ = find_lost_files(store)
    return not lost
