"""How `init` opens a source: with the options of `enhance`, which become keys of its dataset."""

from dataclasses import dataclass
from fractions import Fraction
from typing import Any

from emdiffuse.acquisition.conversion.sizes import agreed_voxel_size
from emdiffuse.acquisition.frames.sources import open_combined, open_repeated
from emdiffuse.config.reading import DEFAULT_READING, PAIR_READING_KEYS, Reading
from emdiffuse.config.slice_positions import mean_spacing
from emdiffuse.config.voxel_sizes import PartialVoxelSize, complete_voxel_size
from emdiffuse.decision.request import Request
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE


@dataclass(frozen=True)
class SourceOptions:
    """The options of `init` that concern a source.

    * repair: whether missing or unreadable slices are accepted.
    * override: whether `size` may contradict the voxel size in the files.
    * factor: the anisotropy factor, instead of a `size`.
    * size: the voxel size (z, y, x) in nanometers.
    * canvas: whether slices may differ in size, and are then placed on a common canvas.
    * images: whether the slices are separate images.
    * stripes, brightness: the other kinds of the key `repair`.
    * scans: the names of the repeated scans that are averaged.
    * for_project: whether a project is created. Otherwise only a model is made, which needs no pixel size.
    """

    reading: Reading = DEFAULT_READING
    repair: bool = False
    override: bool = False
    tissue_mask: str | None = None
    factor: Fraction | None = None
    size: PartialVoxelSize | None = None
    canvas: bool = False
    images: bool = False
    stripes: bool = False
    brightness: bool = False
    scans: tuple[str, ...] = ()
    for_project: bool = True

    @classmethod
    def of(cls, request: Request) -> SourceOptions:
        """Return the options that a request has in common with `init`."""
        keys = ("reading", "repair", "override", "tissue_mask", "factor", "stripes", "brightness")
        return cls(**{key: getattr(request, key) for key in keys})

    def open(self, path: str) -> Source:
        """Open a source as its conversion will."""
        if self.scans:
            return open_repeated(path, self.scans, self.reading, self.repair, self.images)
        return open_combined(path, self.reading, self.repair, canvas=self.canvas)

    def size_of(self, source: Source, is_volume: bool) -> PartialVoxelSize:
        """Return the voxel size from the options and the source, which must agree."""
        z, y, x = complete_voxel_size(self.size, source.voxel_size)
        if self.factor and is_volume:
            if self.size:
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
        """Return the keys of a dataset for these options, apart from those about the size of its voxels."""
        changed = set(self.reading.changed) - {"square_pixels"}
        keys = self.reading.model_dump(mode="json", include=changed, exclude_none=True)
        repairs = {
            "slices": self.repair and is_volume,
            "stripes": self.stripes,
            "brightness": self.brightness and is_volume,
        }
        if kinds := [kind for kind, is_chosen in repairs.items() if is_chosen]:
            keys["repair"] = True if kinds == ["slices"] else kinds
        if self.tissue_mask:
            keys["tissue_mask"] = self.tissue_mask
        if self.scans:
            keys["scans"] = list(self.scans)
        return keys

    @property
    def averages(self) -> bool:
        """Whether scans or frames are averaged."""
        return bool(self.scans) or self.reading.frames

    @property
    def pair_reading(self) -> Reading:
        """The reading options that apply to pairs."""
        return Reading(**{key: getattr(self.reading, key) for key in PAIR_READING_KEYS})


DEFAULT_SOURCE_OPTIONS = SourceOptions()
