"""How a raw source is read: which part of it, and how missing or special values are interpreted.

These keys appear next to `source` in a dataset, and are also command-line options. Indices count from 0.
Only `square_pixels`, `frames` and `damage_mask` change the values that are read.
"""

from typing import Any, Literal

from pydantic import Field, ValidationInfo, ValidatorFunctionWrapHandler, field_validator, model_validator

from emdiffuse.config.notation import parse_crop, parse_raw
from emdiffuse.config.settings import PathText, Section, added_field
from emdiffuse.config.slice_numbers import SliceNumbers
from emdiffuse.config.slice_positions import SlicePositions, match_positions

Interval = tuple[int, int]
ALL_CHANNELS = "all"
"""The `channel` with which detectors were combined; see `removed_keys`."""
SELECTING_KEYS = ("series", "channel", "timepoint", "level", "axes", "crop", "raw", "step", "missing_chunks")
"""The keys that choose what is read of a source, and so no longer apply to an exported copy."""
PAIR_READING_KEYS = (
    "series", "channel", "timepoint", "level", "axes", "crop", "raw", "data_bar", "without", "frames",
    "auto_correct", "step", "missing_chunks", "nan",
)  # fmt: skip
"""The keys that also apply to image pairs."""


class InMemoryMask(str):
    """A placeholder for the path of a mask that is held in memory.

    The text identifies the values of the mask, and `array` holds them.
    """

    array: Any


class Crop(Section):
    """A box of a source, in its own voxels: for each axis [start, stop), stop excluded."""

    z: Interval | None = Field(None, description="Slices, such as [100, 400]; all by default.")
    y: Interval | None = Field(None, description="Rows.")
    x: Interval | None = Field(None, description="Columns.")

    @model_validator(mode="after")
    def _check_not_empty(self) -> Crop:
        for axis, interval in self:
            if interval is not None and not 0 <= interval[0] < interval[1]:
                raise ValueError(
                    f"{axis}: {list(interval)} is empty; the first number must be below the second"
                )
        return self


def crops_are_disjoint(first: Crop | None, second: Crop | None) -> bool:
    """Return whether two crops of one source have no voxel in common."""
    # A missing crop or interval covers the whole axis. Boxes are disjoint if they are so along any one axis.
    intervals = ((getattr(first, axis, None), getattr(second, axis, None)) for axis in "zyx")
    return any(one[1] <= other[0] or other[1] <= one[0] for one, other in intervals if one and other)


class Raw(Section):
    """What a headerless file does not state about itself."""

    shape: tuple[int, ...] = Field(description="Number of slices, rows and columns, or of rows and columns.")
    dtype: Literal["uint8", "int8", "uint16", "int16", "uint32", "int32", "float32", "float64"] = Field(
        description="Data type of a pixel."
    )
    offset: int = Field(0, ge=0, description="Bytes before the first pixel.")
    byte_order: Literal["little", "big"] = Field("little", description="Byte order.")

    @field_validator("shape")
    @classmethod
    def _check_shape(cls, shape: tuple[int, ...]) -> tuple[int, ...]:
        if len(shape) not in (2, 3) or min(shape) < 1:
            raise ValueError("expected two or three numbers above zero: slices, rows and columns")
        return shape


class Reading(Section):
    """Which part of a source is read, and how."""

    series: int | str | None = Field(
        None, description="Which image of a file that contains several: its number (from 0) or its name."
    )
    channel: int | str | None = Field(None, description="Which channel: its number (from 0) or its name.")
    timepoint: int | None = Field(None, ge=0, description="Which time point (from 0).")
    level: int = Field(0, ge=0, description="Which level of a pyramid; 0 is the finest.")
    axes: str | None = Field(
        None,
        pattern="^[zyxcts]{2,6}$",
        description="Order of the axes as stored, slowest first, such as `xyz` or `zcyx`, if the file "
        "does not state it, or states it wrongly.",
    )
    crop: Crop | None = Field(None, description="A box of the source.")
    step: int | None = Field(
        None, ge=1, description="Step between the numbers of neighbouring slices; detected by default."
    )
    raw: Raw | None = Field(None, description="Shape and data type of a headerless file.")
    data_bar: Literal["auto"] | int = Field(
        "auto",
        description="Height in rows of the microscope's data bar at the bottom, or 0 for none; `auto` "
        "detects it.",
    )
    missing_chunks: Literal["refuse", "fill"] = Field(
        "refuse", description="`fill`: read missing chunks as the fill value, instead of refusing them."
    )
    nan: Literal["refuse", "mask"] = Field(
        "refuse", description="`mask`: NaN marks missing data. It stays NaN, except in a single thick slice."
    )
    without: SliceNumbers = added_field(
        (),
        description="Slices to leave out, counted from 0, such as `17,40-42`; a volume model fills the gaps.",
    )
    positions: SlicePositions = added_field(
        (),
        description="For unevenly spaced slices: their positions in nanometres, as a list such as "
        "`0,50,110`, or a text or CSV file.",
    )
    auto_correct: bool = added_field(
        True,
        description="Correct what is detected in the input: leave out blank, repeated and other faulty "
        "slices or frames, allow for the defects of a camera, and restore images of a few counts as float32.",
    )
    odd_slices: Literal["auto", "correct", "keep"] = added_field(
        "auto",
        description="`correct` inverts back or leaves out inverted, repeated, magnified and partly empty "
        "slices, and `keep` does not. `auto` corrects too, but a viewer or a lazy array compares only the "
        "slices near those that it reads.",
    )
    damage_mask: PathText | None = added_field(
        None,
        description="A stack, drawn on the source, that is not 0 where a slice is to be filled in from its "
        "neighbours.",
    )
    particles: Literal["keep", "restore"] = added_field(
        "keep",
        description="Very bright or dark particles, such as gold: `keep` leaves them as they are, and "
        "`restore` denoises them too, but gives worse tissue.",
    )
    labels: bool | None = added_field(
        None,
        description="Whether the values are labels, which cannot be restored; detected by default. Switch it "
        "off for a binary image.",
    )
    frames: bool = added_field(
        False, description="Treat the images as repeated scans of one field: align and average them into one."
    )
    square_pixels: bool = Field(
        False,
        description="Resample pixels that are not square to their shorter side, instead of refusing "
        "them; the pixel size is then the shorter side.",
    )

    @field_validator("crop", "raw", mode="before")
    @classmethod
    def _parse_short_form(cls, value: Any, info: ValidationInfo) -> Any:
        if not isinstance(value, str):
            return value
        parse = parse_crop if info.field_name == "crop" else parse_raw
        return parse(value, prefix="")  # the key is added to the message later

    @field_validator("channel")
    @classmethod
    def _normalise_all_channels(cls, channel: int | str | None) -> int | str | None:
        return ALL_CHANNELS if str(channel).lower() == ALL_CHANNELS else channel

    @field_validator("damage_mask", mode="wrap")
    @classmethod
    def _accept_array_mask(cls, mask: Any, validate: ValidatorFunctionWrapHandler) -> Any:
        return mask if isinstance(mask, InMemoryMask) else validate(mask)

    @field_validator("data_bar")
    @classmethod
    def _check_data_bar_rows(cls, rows: str | int) -> str | int:
        if isinstance(rows, int) and rows < 0:
            raise ValueError("the rows of a data bar must be 0 or more")
        return rows

    def slice_positions(self, slices: int, name: str) -> tuple[float, ...]:
        """Return the position of each slice that is read, in nanometers; empty if none were given.

        * slices: the number of slices that are read.
        * name: the name of the source, for error messages.
        """
        return match_positions(self.positions, slices, self.cropped_slices, name)

    @property
    def cropped_slices(self) -> Interval | None:
        """Start and stop of the slices that the `crop` selects, if it selects any."""
        return self.crop.z if self.crop else None

    @property
    def first_slice(self) -> int:
        """The number, in the file, of the first slice that is read."""
        return self.cropped_slices[0] if self.cropped_slices else 0

    def ends_before(self, z: int) -> bool:
        """Return whether the `crop` ends before slice `z`."""
        return self.cropped_slices is not None and self.cropped_slices[1] <= z

    @property
    def changed(self) -> list[str]:
        """The reading keys that differ from their defaults."""
        return [key for key, field in Reading.model_fields.items() if getattr(self, key) != field.default]

    @property
    def combines(self) -> bool:
        """Whether frames are averaged, or the detectors of a finished conversion were combined."""
        return self.frames or self.channel == ALL_CHANNELS

    @property
    def reading(self) -> Reading:
        """The reading keys alone, without those that a subclass adds."""
        return Reading(**{key: getattr(self, key) for key in Reading.model_fields})


DEFAULT_READING = Reading()
"""The default options, which read the whole source."""
