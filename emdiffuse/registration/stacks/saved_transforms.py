"""Save the transforms of a registered volume in a file that outlasts the volume's store.

Another version of emdiffuse may estimate different transforms for the same slices and settings, but restored
volumes and labels depend on the original ones. A deleted store is therefore rebuilt from the saved
transforms. They are reused only if the hash of their *provenance* (the settings and inputs) is unchanged.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.registration.stacks.external_transforms import read_transforms
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.files.moving import discard
from emdiffuse.stores.placement import Placement
from emdiffuse.stores.provenance import Provenance, file_or_backup, read_provenance, read_raw_metadata
from emdiffuse.stores.transforms import (
    MAX_PACKED_MESH_VALUES,
    SliceTransforms,
    meshes_path,
    unpack_transforms,
)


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
        transforms.write(self.path, alignment=alignment.hash, conclusion=conclusion)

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
            if placement and read_provenance(self._kept_metadata).hash == store.hash:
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
        self.path.unlink(missing_ok=True)
        discard(meshes_path(self.path))

    @property
    def _dataset(self) -> str:
        return self.quality.name.split(".quality")[0]

    @property
    def _kept_metadata(self) -> Path:
        """The copy of the store's metadata, which a project keeps when the store is deleted."""
        results = self.quality.absolute().parent.parent
        return layout.metadata_copy(results, layout.registered_store(results, self._dataset)) / "zarr.json"
