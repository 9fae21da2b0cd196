"""The `datasets` section of the configuration: raw and derived data, and voxel sizes.

* A *raw* dataset is read from files (`source` or `pairs`). A *derived* one is simulated from another dataset,
  its *origin* (`keep_every` or `degrade`).
* The *anisotropy factor* is the slice spacing divided by the pixel size. Models make a volume isotropic by
  filling the *gaps* between its slices.
* `Dataset` inherits from `Reading` the keys that say how a source is read, such as `crop`, `frames` and
  `without`. Its attribute `reading` holds those keys alone.
"""

import os
from collections.abc import Iterable, Sequence
from fractions import Fraction
from math import ceil, floor
from typing import Annotated, Any, Literal

from pydantic import Field, ValidationInfo, field_validator, model_validator
from pydantic.json_schema import SkipJsonSchema

from emdiffuse.config.instruments import Instrument
from emdiffuse.config.layout import ExportFormat
from emdiffuse.config.names import Name
from emdiffuse.config.reading import PAIR_READING_KEYS, Reading
from emdiffuse.config.settings import PathText, Section, added_field, optional_keys_config
from emdiffuse.config.sources import parse_source
from emdiffuse.config.tasks import Scale
from emdiffuse.config.units import NANOMETERS_PER_UNIT, UNIT_BY_SPELLING
from emdiffuse.config.voxel_sizes import (
    MIN_PIXEL_NANOMETERS,
    MIN_SPACING_NANOMETERS,
    PLAUSIBLE_NANOMETERS,
    UNKNOWN_SIZE,
    PartialVoxelSize,
    voxel_size_keys,
)
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.wording import format_sides

MINIMUM_FACTOR = 2
"""Smallest anisotropy factor that models are trained on."""
MAXIMUM_FACTOR = 12
"""Largest anisotropy factor that models are trained on."""
MAX_FILLED_FACTOR = 20
"""Largest anisotropy factor of a volume whose gaps are filled."""
Factor = Annotated[int, Field(ge=MINIMUM_FACTOR, le=MAXIMUM_FACTOR)]
Thickness = Annotated[float, Field(ge=0, le=1)]
"""The depth over which a slice averages, as a fraction of the slice spacing."""
RepairKind = Literal["slices", "stripes", "brightness"]
DELIVERY_KEYS = ("group", "notes", "export", "part_of")
"""The keys of a dataset on which no voxel depends."""


def repair_kinds(repair: bool | str | Sequence[str]) -> tuple[str, ...]:
    """Return the kinds of repair that a value of the key `repair` asks for."""
    if isinstance(repair, bool):
        return ("slices",) if repair else ()
    return (repair,) if isinstance(repair, str) else tuple(repair)


class VoxelSize(Section):
    """Size of a voxel along z, y and x. A side that is left out is taken from the files."""

    model_config = optional_keys_config("z", "y", "x")

    z: float | None = Field(gt=0, description="Distance between slices, in `unit`.")
    y: float | None = Field(gt=0, description="Height of a pixel, in `unit`.")
    x: float | None = Field(gt=0, description="Width of a pixel, in `unit`.")
    unit: Literal["nanometer", "micrometer", "angstrom"] = Field(
        "nanometer", description="Unit of the three numbers."
    )
    override: bool = Field(
        False,
        description="Use this size even if the files state another; by default both must agree within 1 %.",
    )

    @model_validator(mode="before")
    @classmethod
    def _default_sides_to_none(cls, values: Any) -> Any:
        return dict.fromkeys("zyx") | values if isinstance(values, dict) else values

    @field_validator("unit", mode="before")
    @classmethod
    def _normalise_unit(cls, unit: Any) -> Any:
        return UNIT_BY_SPELLING.get(str(unit).lower(), unit)

    @model_validator(mode="after")
    def _check_plausible(self) -> VoxelSize:
        sides = [side for side in (self.z, self.y, self.x) if side]
        if not sides:
            raise ValueError("it has no side; give `z`, `y` and `x`, or those that the files lack")
        if not all(
            PLAUSIBLE_NANOMETERS[0] <= side <= PLAUSIBLE_NANOMETERS[1]
            for side in self.nanometers
            if side is not None
        ):
            sides_text = format_sides(sides)
            raise ValueError(
                f"a voxel of {sides_text} {self.unit}s is implausible; correct the numbers or the `unit`"
            )
        # Without a stated unit, a tiny size is probably not meant in nanometers.
        if self.y or self.x:
            subject = "pixels"
            min_nanometers = MIN_PIXEL_NANOMETERS
        else:
            subject = "slices"
            min_nanometers = MIN_SPACING_NANOMETERS
        if "unit" not in self.model_fields_set and sides[-1] < min_nanometers:
            raise ValueError(
                f"{subject} of {sides[-1]:g} nm would be smaller than atoms; state the `unit`, such as "
                "micrometer"
            )
        return self

    @property
    def nanometers(self) -> PartialVoxelSize:
        """Voxel size (z, y, x) in nanometers; None for a side that is left out."""
        z, y, x = (side and side * NANOMETERS_PER_UNIT[self.unit] for side in (self.z, self.y, self.x))
        return z, y, x


NonNegative = Annotated[float, Field(ge=0)]


class Disturbances(Section):
    """What a microscope adds to each slice, after it was averaged over its thickness."""

    noise: NonNegative = Field(
        0.0, description="Standard deviation of the noise, as a fraction of the range."
    )
    correlation: float = Field(
        0.0, ge=0, le=0.7, description="Correlation of the noise of neighbouring pixels in a line."
    )
    flicker: NonNegative = Field(
        0.0,
        description="Standard deviation of a smooth change of brightness, over about 20 pixels, as a "
        "fraction of the range.",
    )
    contrast: float = Field(0.0, ge=0, le=1, description="Relative standard deviation of the contrast.")
    warp: float = Field(
        0.0, ge=0, le=10, description="RMS of a smooth displacement, over about 32 pixels, in pixels."
    )
    seed: int = Field(0, ge=0, lt=2**32, description="Random seed.")


class KeepEvery(Section):
    """An anisotropic volume made from an isotropic one, which is its ground truth."""

    dataset: Name = Field(description="The dataset to thin.")
    factor: int = Field(
        ge=2, le=MAX_FILLED_FACTOR, description="Every factor-th slice is kept, from the first."
    )
    thickness: Thickness = Field(
        0.0,
        description="Fraction of the new slice spacing that each kept slice averages over: 0 keeps single "
        "slices, 1 averages all.",
    )
    disturbances: Disturbances | None = added_field(
        None, description="Noise and other defects that differ in every kept slice, as in real stacks."
    )


NumberOrRange = NonNegative | tuple[NonNegative, NonNegative]
"""A number, or a range (lowest, highest) from which every image draws its own."""


def range_bounds(value: NumberOrRange) -> tuple[float, float]:
    """Return the lowest and highest number of a range."""
    return (min(value), max(value)) if isinstance(value, tuple) else (value, value)


class Noise(Section):
    """Noise of a degraded image; each number may be a range from which every image draws its own."""

    electrons: NumberOrRange | None = Field(
        None,
        description="Electrons per pixel at the brightest intensity (Poisson noise); none by default. "
        "A range is sampled logarithmically.",
    )
    gaussian: NumberOrRange = Field(
        0.0, description="Standard deviation of Gaussian noise, as a fraction of the intensity range."
    )
    correlation: NumberOrRange = Field(
        0.0,
        description="Correlation of the noise of neighbouring pixels in a line: detectors lag along x, the "
        "fast axis of the scan.",
    )
    lines: NumberOrRange = Field(
        0.0,
        description="Standard deviation of line brightness, as a fraction of the intensity range.",
    )

    @field_validator("electrons")
    @classmethod
    def _check_positive(cls, value: NumberOrRange | None) -> NumberOrRange | None:
        if value is not None and min(range_bounds(value)) <= 0:
            raise ValueError("must be above 0")
        return value

    @field_validator("correlation")
    @classmethod
    def _check_below_one(cls, value: NumberOrRange) -> NumberOrRange:
        if max(range_bounds(value)) >= 1:
            raise ValueError("must be below 1")
        return value


class Degrade(Section):
    """Image pairs, degraded and clean, made from the slices of a clean volume."""

    dataset: Name = Field(description="The clean volume.")
    every: int = Field(1, ge=1, description="Every n-th slice is taken, from the first.")
    blur: NumberOrRange = Field(
        0.0, description="Standard deviation of a Gaussian blur, in pixels; a number, or a range."
    )
    bin: Scale = Field(
        1, description="The pixels become this many times as large; emdiffuse-r needs 2, 3 or 4."
    )
    noise: Noise = Field(default_factory=Noise, description="Noise, added last.")
    seed: int = Field(0, ge=0, description="Random seed of the noise.")


class Alignment(Section):
    """How pairs are registered, and how the alignment of a volume's slices is checked."""

    method: Literal["auto", "check", "shift", "rigid", "affine", "elastic", "warp", "if-needed"] = Field(
        "auto",
        description="`auto` registers pairs, and aligns the volumes that are restored if they need it. "
        "`check` leaves the slices in place, and warns if they are displaced. The others limit a slice to "
        "that transform; for a volume, `warp` and `if-needed` equal `elastic`.",
    )
    tolerance: float = Field(
        1.0,
        gt=0,
        description="The largest displacement, in pixels, at which slices count as aligned. At an anisotropy "
        "factor R, it is multiplied by sqrt(R) for a jump, and by R for a drift.",
    )
    weights: PathText = Field(
        "shipped",
        description="Weights of the optical flow (RAFT): `shipped`, `torchvision` (downloaded), or a path.",
    )
    least_correlation: float = Field(
        0.3,
        ge=0,
        lt=1,
        description="The lowest acceptable correlation of a registered pair. Pairs below it are left out of "
        "training, as are those in which more than half of the area cannot be registered.",
    )
    transforms: PathText | None = added_field(
        None,
        description="Transforms to apply instead of estimated ones, from `emdiffuse align`, IMOD, TrakEM2, "
        "SOFIMA or Fiji's Register Virtual Stack Slices.",
    )
    drift: Literal["keep", "remove"] = added_field(
        "keep",
        description="A steady drift looks like oblique tissue. `remove` undoes it, and the jumps of a small "
        "field, if `method` aligns the slices.",
    )
    equal_brightness: bool = added_field(
        False,
        description="Give the clean image of a pair the brightness and contrast of the noisy one; the "
        "default for `pairs`.",
    )

    @model_validator(mode="after")
    def _check_drift_removal(self) -> Alignment:
        if self.drift == "remove" and (not self.moves_slices or self.transforms):
            raise ValueError("a drift is removed only by estimated transforms; set `method: elastic`")
        return self

    @property
    def moves_slices(self) -> bool:
        """Whether the method aligns the slices of a volume, and does not only check them."""
        return self.method not in ("auto", "check")


class Pairs(Section):
    """Image pairs: the same fields imaged twice, noisy and clean, or at low and high resolution."""

    folder: PathText = Field(description="Folder of the images; subfolders are searched too.")
    pattern: str | None = Field(
        None,
        description="How the files are named, if not in a known layout: with `{role}` and `{field}`, and "
        "optionally `{specimen}` and `{level}`, such as `{specimen}/{role}-{field}.tif`.",
    )
    scans: tuple[str, ...] | None = Field(
        None,
        min_length=2,
        description="Without clean images: the `{role}` names of two or more noisy scans of each field "
        "(Noise2Noise). With `frames`, `[even, odd]` divides each stack of frames.",
    )
    scale: Scale | None = Field(
        None,
        description="The pixel size of the input divided by that of the clean image. It is needed if a "
        "folder has pairs of several scales.",
    )
    keep_going: bool = Field(False, description="Skip unusable pairs with a warning, instead of stopping.")
    only: tuple[str, ...] = added_field(
        (), description="Use only these pairs: names such as `cell_1/level_2/3`, specimens, or glob patterns."
    )
    without: tuple[str, ...] = added_field((), description="Leave out these pairs, named as in `only`.")
    roles: tuple[str, ...] | None = added_field(
        None,
        min_length=2,
        description="The folders or words that mark the inputs, and then that of the targets, such as "
        "`[fast, slow]`. By default, the noisier or coarser images are the inputs.",
    )

    @property
    def selection(self) -> dict[str, list[str]]:
        """The keys `only` and `without` with their values, omitting those that are empty."""
        return {key: list(names) for key in ("only", "without") if (names := getattr(self, key))}

    @model_validator(mode="after")
    def _check_scans(self) -> Pairs:
        if self.scans and len({name.lower() for name in self.scans}) < len(self.scans):
            raise ValueError("`scans` names a scan twice")
        if self.scans and self.scale not in (None, 1):
            raise ValueError("`scans` all have the same resolution; remove `scale`")
        if self.scans and self.roles:
            raise ValueError("`scans` already names the images; remove `roles`")
        return self


class Dataset(Reading):
    """A raw volume, a dataset derived from another, or image pairs."""

    source: PathText | None = Field(
        None,
        min_length=1,
        description="A file or store in a supported format, an array in one (file.h5:/path), a folder of "
        "numbered slices, a pattern of them (`s_{z}.tif`), or a URL.",
    )
    scans: tuple[str, ...] = added_field(
        (),
        description="If `source` is a pattern of repeated scans, such as `halves/*/cell.tif`: the folders or "
        "words that tell them apart. They are aligned and averaged, slice by slice.",
    )
    images: bool | None = Field(
        None,
        description="Whether the source holds separate images, which may differ in size, type and "
        "magnification. By default, slices that are only denoised count as images. With `degrade`, it omits "
        "the clean images.",
    )
    voxel_size: VoxelSize | None = Field(
        None,
        description="The voxel size, also written as in `--voxel-size`; for pairs, that of the clean "
        "images. A volume needs the sides that its `source` does not state.",
    )
    instrument: Literal["fib-sem", "sbf-sem", "serial-sections"] | None = added_field(
        None,
        description="How the volume was acquired. It is then corrected, aligned and denoised as far as it "
        "needs. This also sets the default of `slice_thickness`.",
    )
    invert: bool = Field(
        False,
        description="Invert the contrast shown to networks, to match a model's training data; the result "
        "has the original contrast.",
    )
    float32: bool | Literal["auto"] = added_field(
        "auto",
        description="Store and restore a `source` as float32. `auto` does so for images of only a few "
        "counts.",
    )
    repair: bool | RepairKind | tuple[RepairKind, ...] = Field(
        False,
        description="`slices` (or true) fills in folds, debris and missing files, `stripes` removes "
        "curtaining and line noise, and `brightness` gives all slices the same brightness and contrast.",
    )
    slice_thickness: Thickness = Field(
        0.0,
        description="The thickness of a slice as a fraction of the spacing: 1 for serial sections and "
        "SBF-SEM, and 0 for FIB-SEM.",
    )
    tissue_mask: PathText | None = added_field(
        None,
        description="A mask in any resolution, drawn on the raw data, that is not 0 in the tissue. Only the "
        "tissue is restored, trained on and checked. Derived datasets inherit it.",
    )
    keep_every: KeepEvery | None = Field(
        None, description="Instead of `source`: keep every n-th slice of another dataset."
    )
    pairs: Pairs | None = Field(
        None,
        description="Instead of `source`: image pairs to learn from or to evaluate on, or just their folder.",
    )
    degrade: Degrade | None = Field(
        None, description="Instead of `source`: pairs made by degrading the slices of another dataset."
    )
    alignment: Alignment = Field(
        default_factory=Alignment, description="Registration of pairs, and alignment check of slices."
    )
    group: Name | None = added_field(
        None,
        description="Who receives the results. With `export`, the folder `results/exported/GROUP` holds all "
        "that is theirs, and an index.",
    )
    notes: dict[str, str] = added_field(
        {}, description="Texts for the pages, such as `{genotype: wild type}`; in a sheet, your own columns."
    )
    export: ExportFormat | None = added_field(
        None, description="The format of its results, if it is not that of the top-level key `export`."
    )
    part_of: SkipJsonSchema[Name | None] = added_field(None)  # its folder's entry; see `unlike_images`

    @field_validator("pairs", mode="before")
    @classmethod
    def _accept_folder(cls, pairs: Any) -> Any:
        return {"folder": pairs} if isinstance(pairs, str | os.PathLike) else pairs

    @field_validator("voxel_size", mode="before")
    @classmethod
    def _parse_voxel_size_text(cls, size: Any) -> Any:
        if size is None or isinstance(size, dict | VoxelSize):
            return size
        return voxel_size_keys(size)

    @field_validator("voxel_size")
    @classmethod
    def _check_square_pixels(cls, size: VoxelSize | None, info: ValidationInfo) -> VoxelSize | None:
        if not (size and size.y and size.x):
            return size
        if abs(size.y - size.x) > size.y / 1000 and not info.data.get("square_pixels"):
            raise ValueError(f"pixels must be square, but y is {size.y:g} and x is {size.x:g}")
        return size

    @model_validator(mode="before")
    @classmethod
    def _apply_instrument_defaults(cls, values: Any) -> Any:
        if not isinstance(values, dict) or str(values.get("instrument")).lower() not in list(Instrument):
            return values
        instrument = Instrument(values["instrument"])
        alignment = values.get("alignment", {})
        if isinstance(alignment, dict) and alignment.get("method", "auto") == "auto":
            alignment = {**alignment, "method": instrument.alignment}
        return {
            "slice_thickness": instrument.thickness,
            **values,
            "instrument": instrument.value,
            "alignment": alignment,
        }

    @model_validator(mode="after")
    def _check_keys_for_origin(self) -> Dataset:
        origins = (self.source, self.pairs, self.keep_every, self.degrade)
        if sum(origin is not None for origin in origins) != 1:
            raise ValueError("give exactly one of `source`, `pairs`, `keep_every` and `degrade`")
        # The format "raw" is a headerless file, which cannot state a voxel size.
        is_headerless = self.source is not None and parse_source(self.source).kind == "raw"
        if is_headerless and self.whole_voxel_size is None and not self.images:
            raise ValueError("`voxel_size` is missing, or lacks one of `z`, `y` and `x`")
        if self.source is None:
            self._refuse_reading_keys()
        self._check_stack_keys()
        self._check_repairs()
        if self.derived is not None:
            self._refuse_inherited_keys()
        return self

    @property
    def whole_voxel_size(self) -> tuple[float, float, float] | None:
        """The voxel size (z, y, x) in nanometers, or None if any side must be read from the files."""
        z, y, x = self.voxel_size.nanometers if self.voxel_size else UNKNOWN_SIZE
        return (z, y, x) if z and y and x else None

    @property
    def combines(self) -> bool:
        """Whether several images are averaged into each slice."""
        return bool(self.scans) or super().combines

    @property
    def _is_raw_volume(self) -> bool:
        return self.source is not None and not self.images

    def _refuse_reading_keys(self) -> None:
        """Refuse the keys that say how a `source` is read, except for those that also apply to pairs."""
        allowed = PAIR_READING_KEYS if self.pairs else ()
        keys = [key for key in self.reading.changed if key not in allowed]
        if self.float32 is True:
            keys.append("float32")
        if self.scans:
            keys.append("scans")
        if self.images and self.degrade is None:
            keys.append("images")
        if keys:
            raise ValueError(f"`{keys[0]}` applies only to a `source`; remove it")

    def _check_stack_keys(self) -> None:
        """Refuse keys for stacks on separate images or pairs, and keys for images on a stack."""
        is_stack = self._is_raw_volume or self.aligned_by is not None
        for key in ("instrument", "slice_thickness"):
            if getattr(self, key) and not is_stack:
                raise ValueError(f"`{key}` applies only to a `source` that is a volume; remove it")
        if self.aligned_by and self.alignment != Alignment(method=self.aligned_by):
            raise ValueError("`alignment` of separate images follows from their `instrument`; remove it")
        if self.tissue_mask and self.holds_pairs:
            raise ValueError("`tissue_mask` does not apply to image pairs; remove it")
        if self.scans and (len(set(self.scans)) < 2 or self.aligned_by):
            raise ValueError("`scans` needs two or more names, and with an `instrument`, no `images`")
        if self.frames and self.source and not self.images:
            raise ValueError("`frames` gives a single image; also set `images: true`")
        if self.without and self.images and not self.frames:
            raise ValueError("`without` applies only to the slices of a volume; remove it")

    def _check_repairs(self) -> None:
        if self.repairs_slices and not self._is_raw_volume:
            raise ValueError("`repair` applies only to the slices of a volume; remove it")
        if self.repairs_stripes and self.source is None:
            raise ValueError("`repair: stripes` applies only to a `source`; remove it")
        if self.repairs_brightness and not self._is_raw_volume:
            raise ValueError("`repair: brightness` applies only to a `source` that is a volume; remove it")

    def _refuse_inherited_keys(self) -> None:
        """Refuse the keys that a derived dataset takes from its origin."""
        name = "keep_every" if self.keep_every else "degrade"
        if self.invert:
            raise ValueError(f"`invert` follows from the dataset of `{name}`; remove it")
        if self.voxel_size is not None:
            raise ValueError(f"`voxel_size` follows from `{name}`; remove it")

    def for_conversion(self) -> str:
        """Return the settings that affect the conversion of the raw data, as canonical JSON."""
        later_stage_keys = {"alignment", "tissue_mask", "keep_every", "degrade", *DELIVERY_KEYS}
        keys = type(self).model_fields.keys() - later_stage_keys
        if self.aligned_by:  # only then does the instrument affect the conversion
            return self.canonical(keys)
        keys.remove("instrument")
        if self.on_canvas:  # every aligning method gives the same canvas, so one stands for all
            return self.but(alignment=Alignment(method="elastic")).canonical(keys | {"alignment"})
        return self.canonical(keys)

    @property
    def aligned_by(self) -> Literal["elastic", "if-needed"] | None:
        """The method that aligns slices before they are converted to separate images, if any."""
        is_stack = self.source and self.images and not self.frames
        return Instrument(self.instrument).alignment if self.instrument and is_stack else None

    @property
    def on_canvas(self) -> bool:
        """Whether slices of different sizes are placed on a common canvas, as they are aligned afterwards."""
        return self.alignment.moves_slices and self.source is not None

    @property
    def repairs_slices(self) -> bool:
        """Whether missing or damaged slices are restored."""
        return "slices" in repair_kinds(self.repair)

    @property
    def repairs_stripes(self) -> bool:
        """Whether stripes are removed."""
        return "stripes" in repair_kinds(self.repair)

    @property
    def repairs_brightness(self) -> bool:
        """Whether the slices of a volume are given the same brightness and contrast."""
        return "brightness" in repair_kinds(self.repair)

    @property
    def derived(self) -> KeepEvery | Degrade | None:
        """The settings by which the dataset is made from another one, or None for raw data."""
        return self.keep_every or self.degrade

    @property
    def holds_pairs(self) -> bool:
        """Whether the dataset contains image pairs."""
        return self.pairs is not None or (self.degrade is not None and not self.images)

    @property
    def holds_clean_images(self) -> bool:
        """Whether the pairs have a clean image, unlike repeated noisy scans."""
        return self.holds_pairs and not (self.pairs is not None and self.pairs.scans)


def training_factors(factors: Iterable[float | Fraction]) -> tuple[int, ...]:
    """Round anisotropy factors both down and up, and clip them to the range that models are trained on."""
    nearest = {integer for factor in factors for integer in (floor(factor), ceil(factor))}
    return tuple(sorted({min(max(integer, MINIMUM_FACTOR), MAXIMUM_FACTOR) for integer in nearest}))


def anisotropy_factor(
    voxel_size: tuple[float, float, float], key: str = "voxel_size", isotropic: bool = False
) -> Fraction:
    """Return the ratio z/y of a voxel size as an exact fraction.

    The ratio must be above 1 and at most 20; with `isotropic`, it may also be 1. Error messages begin with
    `key`.
    """
    z, y, x = (Fraction(side).limit_denominator(10**6) for side in voxel_size)
    if not y:
        raise ConfigError(f"{key}: a pixel height of {voxel_size[1]:g} is invalid; correct the voxel size")
    if abs(y - x) > y / 1000:
        raise ConfigError(f"{key}: pixels must be square, but y is {float(y):g} and x is {float(x):g}")
    factor = (z / y).limit_denominator(1000)
    if not 1 < factor <= MAX_FILLED_FACTOR and not (isotropic and factor == 1):
        remedy = "correct the voxel size, or denoise the slices with emdiffuse-n"
        if factor > 1:
            binning = pixel_binning(float(factor))
            export = f"emdiffuse export --voxel-size 1,{binning},{binning}px"
            remedy = f"bin the pixels first, with `{export}`, or {remedy}"
        raise ConfigError(
            f"{key}: the anisotropy factor z/y is {float(factor):g}, but gaps are filled only if it is above "
            f"1 and at most {MAX_FILLED_FACTOR}; {remedy}"
        )
    return factor


def pixel_binning(factor: float) -> int:
    """Return the binning of pixels that takes too large an anisotropy factor to about `MAXIMUM_FACTOR`."""
    return round(factor / MAXIMUM_FACTOR)
