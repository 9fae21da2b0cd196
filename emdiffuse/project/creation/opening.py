"""How `init` opens a source: with the options of `enhance`, which become keys of its dataset."""

from dataclasses import dataclass
from typing import Any

from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.acquisition.frames.sources import open_combined, open_repeated
from emdiffuse.config.reading import PAIR_READING_KEYS, Reading
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.config.voxel_sizes import PartialVoxelSize, complete_voxel_size
from emdiffuse.decision.request import Request
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE


@dataclass(frozen=True)
class SourceOptions(Request):
    """The options of `init` that concern a source: those of a request without a model, and a few more.

    * canvas: whether slices may differ in size, and are then placed on a common canvas.
    * images: whether the slices are separate images.
    * scans: the names of the repeated scans that are averaged.
    * for_project: whether a project is created. Otherwise only a model is made, which needs no pixel size.
    """

    model: None = None
    canvas: bool = False
    images: bool = False
    scans: tuple[str, ...] = ()
    for_project: bool = True

    def open(self, path: str) -> Source:
        """Open a source as its conversion will."""
        if self.scans:
            return open_repeated(path, self.scans, self.reading, self.repair, self.images)
        return open_combined(path, self.reading, self.repair, canvas=self.canvas)

    def size_of(self, source: Source, is_volume: bool) -> PartialVoxelSize:
        """Return the voxel size from the options and the source, which must agree."""
        z, y, x = complete_voxel_size(self.voxel_size, source.voxel_size)
        if self.factor and is_volume:
            if self.voxel_size:
                raise ConfigError("give either `--factor` or `--voxel-size`, not both")
            if not self.for_project:
                y, x = y or UNKNOWN_PIXEL_SIZE, x or UNKNOWN_PIXEL_SIZE
            if not (y and x):
                raise DataError(
                    f"{source.name}: the file does not state its pixel size, which a project needs; give "
                    "`--voxel-size` instead of `--factor`"
                )
            z = float(self.factor) * min(y, x)
        if z is None and self.reading.positions:
            z = mean_spacing(self.reading.slice_positions(source.shape[0], source.name))
        if y and x:
            agreed_voxel_size(source, (z, y, x), self.override, images=not (is_volume and z), square=False)
        return z, y, x

    @property
    def needs_volume(self) -> bool:
        """Whether an option applies only to the slices of a volume."""
        reading = self.reading
        repairs_volume = self.repair or self.brightness
        return bool(
            repairs_volume or self.factor or reading.positions or reading.without or reading.damage_mask
        )

    def dataset_keys(self, is_volume: bool) -> dict[str, Any]:
        """Return the keys of a dataset for these options, apart from its voxel size and its instrument."""
        keys = self.reading.model_dump(mode="json", include=set(self.reading.changed), exclude_none=True)
        if kinds := [kind for kind in self.repairs if is_volume or kind == "stripes"]:
            keys["repair"] = True if kinds == ["slices"] else kinds
        if self.tissue_mask:
            keys["tissue_mask"] = self.tissue_mask
        if self.scans:
            keys["scans"] = list(self.scans)
        return keys

    @property
    def pair_reading(self) -> Reading:
        """The reading options that apply to pairs."""
        return Reading(**{key: getattr(self.reading, key) for key in PAIR_READING_KEYS})
