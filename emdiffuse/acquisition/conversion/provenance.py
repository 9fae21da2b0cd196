"""The provenance of converted and derived datasets, as both their jobs and the workflow compute it.

A *provenance* records the stage, settings and inputs from which a store was made. Its hash tells whether an
existing store is still current.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from emdiffuse.config import Dataset, Degrade
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import parse_source
from emdiffuse.stores.provenance import Provenance, stage_provenance

SETTINGS_FROM_FILES = ("corrections", "turned", "altered", "backward")
"""Recorded settings that follow from the raw files and the other settings."""


@dataclass(frozen=True, kw_only=True)
class ConversionSettings:
    """How a volume or a stack of images is converted; see `acquire` for most fields.

    * within: the part of a source's name that selects data inside a file. The file itself is identified by
      its content.
    * is_aligned_later: whether the stack will be aligned. Its noise and sharpness are then measured after the
      alignment, which changes them.
    """

    within: str = ""
    reading: Reading
    voxel_size: Sequence[float | None] | None
    override: bool
    thickness: float
    images: bool
    repair: bool
    stripes: bool
    brightness: bool
    invert: bool
    float32: bool
    aligned_by: str | None
    is_aligned_later: bool = False

    @classmethod
    def of(cls, dataset: Dataset) -> ConversionSettings:
        """Return the conversion that a dataset asks for."""
        size = dataset.voxel_size
        return cls(
            within="" if dataset.combines or dataset.aligned_by else selection_in_file(dataset.source),
            reading=dataset.reading,
            voxel_size=size.nanometers if size else None,
            override=size is not None and size.override,
            thickness=dataset.slice_thickness,
            images=bool(dataset.images),
            repair=dataset.repairs_slices,
            stripes=dataset.repairs_stripes,
            brightness=dataset.repairs_brightness,
            invert=dataset.invert,
            float32=dataset.float32 is True,
            aligned_by=dataset.aligned_by,
            is_aligned_later=dataset.on_canvas and not dataset.images,
        )

    def settings(self) -> dict[str, Any]:
        """Return the settings that are recorded and hashed."""
        return {
            "within": self.within,
            "reading": self.reading.model_dump(mode="json", exclude={"labels"}),  # it changes no voxel
            "voxel_size": list(self.voxel_size or ()),
            "thickness": self.thickness,
            "kind": "images" if self.images else "volume",
            "repair": self.repair,
            "stripes": self.stripes,
            "invert": self.invert,
            **{key: True for key in ("brightness", "float32") if getattr(self, key)},
            **({"aligned_by": self.aligned_by} if self.aligned_by else {}),
        }


def pairs_settings(
    pattern: str | None,
    voxel_size: Sequence[float],
    scale: int | None,
    keep_going: bool,
    invert: bool,
    scans: Sequence[str] | None,
    roles: Sequence[str] | None,
    reading: Reading,
) -> dict[str, Any]:
    """Return the settings of converted image pairs."""
    return {
        "kind": "pairs",
        "pattern": pattern,
        "voxel_size": list(voxel_size),
        "scale": scale,
        "keep_going": keep_going,
        "invert": invert,
        **({"scans": list(scans)} if scans else {}),
        **({"roles": list(roles)} if roles else {}),
        **({"reading": reading.model_dump(mode="json")} if reading != Reading() else {}),
    }


def conversion_provenance(dataset: Dataset, recorded: Provenance) -> Provenance:
    """Return the provenance that a raw dataset would get if its files are those of an earlier conversion.

    What a conversion finds in the files, such as corrections or their voxel size, is taken from `recorded`.
    """
    conversion = ConversionSettings.of(dataset)
    # Sides of the voxel size that the user left open are taken from the earlier conversion.
    given = conversion.voxel_size or ()
    recorded_size: Any = recorded.settings.get("voxel_size") or given
    size = [side or recorded_side for side, recorded_side in zip(given, recorded_size, strict=False)]
    if pairs := dataset.pairs:
        scale = 1 if pairs.scans else pairs.scale
        settings = pairs_settings(
            pairs.pattern,
            size,
            scale,
            pairs.keep_going,
            dataset.invert,
            pairs.scans,
            pairs.roles,
            dataset.reading,
        )
        settings |= pairs.selection
    else:
        float32 = "float32" in recorded.settings if dataset.float32 == "auto" else bool(dataset.float32)
        settings = replace(conversion, voxel_size=size, float32=float32).settings()
    from_files = (
        (*SETTINGS_FROM_FILES, "voxel_size") if not size or dataset.square_pixels else SETTINGS_FROM_FILES
    )
    settings |= {key: value for key, value in recorded.settings.items() if key in from_files}
    return stage_provenance("acquire", recorded.name, settings, *recorded.inputs)


def selection_in_file(source: str | None) -> str:
    """Return the part of a source that selects data inside a file."""
    return source.replace(parse_source(source).path, "") if source else ""


def thinning_provenance(
    name: str, factor: int, thickness: float, origin: Provenance, disturbances: Disturbances | None = None
) -> Provenance:
    """Return the provenance of a volume made of every `factor`-th slice of another."""
    settings: dict[str, Any] = {"factor": factor, "thickness": thickness}
    if disturbances:
        settings["disturbances"] = disturbances.model_dump(mode="json")
    return stage_provenance("keep-every", name, settings, origin)


def degradation_provenance(name: str, settings: Degrade, images: bool, origin: Provenance) -> Provenance:
    """Return the provenance of degraded images, or of pairs of degraded and clean ones."""
    hashed = {
        "kind": "images" if images else "pairs",
        **settings.model_dump(mode="json", exclude={"dataset"}),
    }
    return stage_provenance("degrade", name, hashed, origin)
