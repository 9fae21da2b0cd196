"""Save the transforms of a registered volume in a file that outlasts the volume's store.

Another version of emdiffuse may estimate different transforms for the same slices and settings, but restored
volumes and labels depend on the original ones. A deleted store is therefore rebuilt from the saved
transforms. They are reused only if the hash of their *provenance* (the settings and inputs) is unchanged.

The provenance of the aligned volume includes a *checksum* of the transforms, so that later stages notice a
new estimate. It is empty for the transforms of versions up to 0.5.0, whose results thus keep their hashes.
"""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.registration.stacks.external_transforms import read_transforms
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.files.moving import discard
from emdiffuse.runtime.files.permissions import remove_until_rewritten
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.stores.placement import Placement
from emdiffuse.stores.provenance import (
    Provenance,
    file_or_backup,
    metadata_file,
    read_provenance,
    read_raw_metadata,
    stage_provenance,
)
from emdiffuse.stores.transforms import (
    MAX_PACKED_MESH_VALUES,
    SliceTransforms,
    meshes_path,
    unpack_transforms,
)

CHECKSUM_KEY = "transforms"
"""The key of the checksum in the provenance of an aligned volume, and in its entry `slices_moved`."""
CHECKSUM_LENGTH = 16


@dataclass(frozen=True)
class SavedTransforms:
    """The file ``{dataset}.transforms.json`` beside the `quality` file of a registered volume."""

    quality: Path

    @property
    def path(self) -> Path:
        """The file of the transforms."""
        return self.quality.with_name(f"{self._dataset}.transforms.json")

    @property
    def conclusion(self) -> str:
        """The sentence that summarises the transforms."""
        return str(read_raw_metadata(self.path).get("conclusion", ""))

    def write(self, transforms: SliceTransforms, alignment: Provenance, conclusion: str) -> None:
        """Save the transforms of an alignment with this provenance."""
        checksum = self._earlier_checksum(transforms)
        if checksum is None:
            checksum = transforms.identity[:CHECKSUM_LENGTH]
        transforms.write(self.path, alignment=alignment.hash, conclusion=conclusion, identity=checksum)

    @property
    def checksum(self) -> str:
        """What stands for the saved transforms in the provenance of the aligned volume."""
        return str(json_or_empty(self.path).get("identity", ""))

    def _earlier_checksum(self, transforms: SliceTransforms) -> str | None:
        """Return the checksum that an earlier store records, if it was aligned by the same transforms."""
        for file in (metadata_file(self._store), self._kept_metadata):
            with suppress(StoreError, LookupError, TypeError):
                metadata = read_raw_metadata(file)
                if metadata["placement"]["steps"][-1]["alignment"] == transforms.packed():
                    return str(metadata["slices_moved"].get(CHECKSUM_KEY, ""))
        return None

    def read(self, alignment: Provenance, shape: tuple[int, int, int]) -> SliceTransforms | None:
        """Return the transforms; None if they are missing, are damaged or belong to another alignment."""
        with suppress(StoreError, DataError):
            # Files of version 0.2.0 and earlier leave their provenance to the quality file.
            recorded = (
                read_raw_metadata(self.path).get("alignment")
                or read_provenance(file_or_backup(self.quality)).hash
            )
            if recorded == alignment.hash:
                return read_transforms(self.path, shape)
        return None

    def recover(self, store: Provenance) -> SliceTransforms | None:
        """Return the slightly rounded transforms that a project keeps in the metadata of a deleted store."""
        with suppress(StoreError, DataError):
            placement = read_raw_metadata(self._kept_metadata).get("placement")
            if placement and without_checksum(read_provenance(self._kept_metadata)).hash == store.hash:
                step = Placement.model_validate(placement).steps[-1]
                transforms = unpack_transforms(step.alignment, step.shape)
                # Meshes above the limit are stored at half their resolution, which is a quarter of the size.
                # Only those below a quarter of the limit therefore cannot have been coarsened.
                if 4 * transforms.bends.size <= MAX_PACKED_MESH_VALUES:
                    return transforms
        return None

    def discard(self) -> None:
        """Remove the transforms, so that they are estimated again."""
        self._kept_metadata.unlink(missing_ok=True)
        remove_until_rewritten(self.path)
        discard(meshes_path(self.path))

    @property
    def _dataset(self) -> str:
        return self.quality.name.split(".quality")[0]

    @property
    def _results(self) -> Path:
        return self.quality.absolute().parent.parent

    @property
    def _store(self) -> Path:
        return layout.registered_store(self._results, self._dataset)

    @property
    def _kept_metadata(self) -> Path:
        """The copy of the store's metadata, which a project keeps when the store is deleted."""
        return layout.metadata_copy(self._results, self._store) / "zarr.json"


def with_checksum(store: Provenance, checksum: str) -> Provenance:
    """Return the provenance of an aligned volume with the checksum of its transforms, if any."""
    settings = {key: value for key, value in store.settings.items() if key != CHECKSUM_KEY}
    settings |= {CHECKSUM_KEY: checksum} if checksum else {}
    return stage_provenance(store.stage, store.name, settings, *store.inputs)


def without_checksum(store: Provenance) -> Provenance:
    """Return what the provenance of an aligned volume says before its transforms are known."""
    return with_checksum(store, "")
