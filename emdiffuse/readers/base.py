"""Base class of all formats: a stack of slices that is read lazily, box by box.

Conventions
-----------
* Axes are (z, y, x); slices are counted from 0.
* Values are those that a viewer shows: as stored, in native byte order, but inverted if the file states that
  0 is white, and turned as the orientation tag of a TIFF or picture says. Only if `upright` is false, as in
  MRC files, is row 0 the bottom of the picture.
* Types that are not in `DTYPES` are converted as listed in `DTYPE_CONVERSIONS`. Masks and labels keep their
  values and type (see the module `labels`).
* A source may be *cropped*. Its `shape` and the coordinates of its public methods then refer to the crop,
  whereas `_read` and `_where` take coordinates in the whole stack.
* A *data bar* is the strip with text and a scale bar that a scanning microscope writes below an image.
* A `Placement` records how the voxels relate to those of the raw file: by which crops, alignments and
  resamplings they were made.
* Opening checks all metadata; pixels are read later, by several threads at a time.
* A fault in the data raises `DataError`: one sentence that names the file and what to do. Reading slices
  outside the stack is a fault of the caller, and raises `IndexError`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, fields
from itertools import islice
from math import prod
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import Crop
from emdiffuse.config.slice_numbers import with_file_names
from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.contents import format_shape
from emdiffuse.readers.reasons import warn_once
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.remedies import Remedy, advise
from emdiffuse.stores.facts import Artefact
from emdiffuse.stores.findings import Finding, affected_slices
from emdiffuse.stores.placement import Directions, GridStep, Placement, VoxelGrid

if TYPE_CHECKING:
    from emdiffuse.readers.formats.tiff_transform import PixelTransform
    from emdiffuse.stores.provenance import SourceFile

DTYPES = ("uint8", "uint16", "int16", "float32")
DTYPE_CONVERSIONS = {"bool": "uint8", "int8": "int16"} | dict.fromkeys(
    ("float16", "int32", "uint32", "int64", "uint64", "float64"), "float32"
)
"""Conversions of unsupported types; exact, except for float64, which is rounded."""
MAX_EXACT_INTEGER = 2**24
"""Largest integer up to which all are exact in float32."""
Shape = tuple[int, int, int]
WHOLE_AXIS = slice(None)
MAX_SLICE_BYTES = 2**35
"""Maximum bytes of a slice, or of a block decoded at once: 32 GiB, more than any microscope writes."""
LARGE_SLICE_BYTES = 2**26
"""Size above which a slice is read in bands of rows, if its format allows that."""
MAX_AXIS_LENGTH = 2**22
"""Maximum number of slices, rows or columns."""
MAX_LISTED_CHUNKS = 3
"""Maximum number of missing chunks that a message names."""
MAX_COUNTED_CHUNKS = 1000
"""Maximum number of missing chunks that are counted, since a damaged header may imply billions."""


@dataclass(eq=False, repr=False)
class Source(ABC):
    """A stack of slices (z, y, x) on disk or on the web.

    * name: how messages refer to it.
    * stored: data type of the values in the file. The attribute `dtype` is that of the values that are read:
      one of `DTYPES` (except for labels), in native byte order.
    * block: shape (z, y, x) that is decoded at once; reading less costs as much.
    * files: files of the source; empty for a URL. A folder includes all its content.
    * voxel_size: (z, y, x) in nanometers as stated by the file; None where unknown.
    * missing: indices of the missing slices; reading one returns a neighbouring slice.
    * labels: whether it was opened as a mask or as labels.

    What the files state:

    * nominal_sides: which sides of `voxel_size` are only nominal; see `contents.Axis`.
    * stored_axes: the value of `axes` that describes how the array is read; empty for several files.
    * start: position (z, y, x) of the whole image's first voxel in nanometers; 0 if not stated.
    * upright: whether row 0 is the top of the picture; in MRC files it is the bottom.
    * directions: those that a NIfTI or NRRD file states for its axes.
    * bar: rows of the microscope's data bar at the bottom.
    * series: the number of the image in its file.
    * channel: name of the selected channel.
    * channel_count: number of channels in the file.
    * display_range: values that viewers show as black and white.
    * frames: whether the slices are the frames of a movie.
    * interval: seconds between two frames.
    * declared_labels: whether the file states that it holds labels.
    * tiff_transform: for a TIFF, how its stored pixels were converted to those that are read.
    * placement_record: the placement that an output of emdiffuse records, as JSON; see `placement`.
    * separate: whether the stack is a series of files, one for each slice.
    * flat: whether it is one image (y, x) rather than a stack; None if the number of slices decides.
    * chunks: number of chunks of a complete store.

    What the user asks for:

    * masked: whether NaN marks voxels without data, and is kept.
    * trusted_axes: whether the user has stated the axes, or they were checked against the images.
    * evenly_spaced: False if the user lists the positions of the slices.
    * auto_correct, odd_slices, particles: the options for correcting defects; see `Reading`.
    * repair: whether detected damage is filled in.
    * damage: the user's mask of damaged regions.

    What identifies the voxels, and what was done to them:

    * compute_fingerprint: returns bytes that change with the data; see the property `metadata`.
    * checksums: size and SHA-256 of each file that was read completely.
    * archived: name and checksum of each file that is no longer on disk, by its position among all files.
    * stored_digests: the digest of each whole slice before any correction, if its store records them.
    * correction_history: fingerprint of the corrections applied to the stored slices, such as an alignment.
    * corrected: the number of slices whose contrast was "inverted" back, and of those that were "repaired";
      "marked" is 1 if the user gave a mask of the damage.
    * findings: the defects of its slices that are known so far.
    * artefacts: the stripes that were found in it; None until it has been searched.
    * destriped, evened: whether they were removed, and the brightness of its slices equalised.

    Four attributes describe positions. `start` locates the whole image, in nanometers, and `_origin` locates
    the crop within it, in voxels. `translation` combines both into the position of the crop, in nanometers.
    `placement` is more than a position: it maps each voxel back to the raw data.
    """

    name: str
    shape: Shape
    stored: np.dtype[Any]
    block: Shape
    files: Sequence[Path]
    voxel_size: Size | None = None
    missing: tuple[int, ...] = ()
    labels: bool = False

    # what the files state
    nominal_sides: tuple[bool, ...] = (False, False, False)
    stored_axes: str = ""
    start: tuple[float, float, float] = (0.0, 0.0, 0.0)
    upright: bool = True
    directions: Directions | None = None
    bar: int = 0
    series: int = 0
    channel: str | None = None
    channel_count: int = 1
    display_range: tuple[float, float] | None = None
    frames: bool = False
    interval: float | None = None
    declared_labels: bool = False
    tiff_transform: PixelTransform | None = None
    placement_record: Any = None
    separate: bool = False
    flat: bool | None = None
    chunks: int = 1

    # what the user asks for
    masked: bool = False
    trusted_axes: bool = False
    evenly_spaced: bool = True
    auto_correct: bool = True
    odd_slices: str = "auto"
    particles: str = "keep"
    repair: bool = False
    damage: Source | None = None

    # what identifies the voxels, and what was done to them
    compute_fingerprint: Callable[[], bytes] = bytes
    checksums: dict[Path, tuple[int, str]] = field(default_factory=dict)
    archived: dict[int, SourceFile] = field(default_factory=dict)
    stored_digests: Sequence[str] = ()
    correction_history: str = ""
    corrected: dict[str, int] = field(default_factory=dict)
    findings: tuple[Finding, ...] = ()
    artefacts: tuple[Artefact, ...] | None = None
    destriped: bool = False
    evened: bool = False

    def __post_init__(self) -> None:
        name = self.name
        _, height, width = shape = self.shape
        self._placement: Placement | None = None
        self.stored = self.stored.newbyteorder("=")
        keeps_stored_type = self.labels and self.stored.kind in "iuf"  # integers and floats
        if keeps_stored_type:
            self.dtype = self.stored
        else:
            self.dtype = np.dtype(DTYPE_CONVERSIONS.get(self.stored.name, self.stored))
        self._origin = (0, 0, 0)  # first voxel (z, y, x) of the crop, in the whole stack
        self._uncropped_height = height
        if not keeps_stored_type and self.dtype.name not in DTYPES:
            raise DataError(
                f"{name}: pixels of type {self.dtype.name} are not supported; convert them to "
                f"{', '.join(DTYPES)}"
            )
        if height * width * self.stored.itemsize > MAX_SLICE_BYTES:
            raise DataError(
                f"{name}: a slice of {height} x {width} pixels is too large for memory; the header may be "
                "damaged, otherwise divide it into smaller ones"
            )
        if max(shape) > MAX_AXIS_LENGTH:
            raise DataError(
                f"{name}: its header states {format_shape(shape)} voxels, but the limit is "
                f"{MAX_AXIS_LENGTH:,} along each axis; the header may be damaged, otherwise divide the data "
                "into smaller parts"
            )
        if prod(self.block) * self.stored.itemsize > MAX_SLICE_BYTES:
            raise DataError(
                f"{name}: the chunks are too large to be read one by one; store the data in smaller ones"
            )
        if 0 in shape:
            raise DataError(f"{name}: there are no pixels in {format_shape(shape)}; export it again")

    def copy_common_metadata(self, first: Source) -> None:
        """Copy the metadata that all files of a stack have in common from its first file."""
        self.nominal_sides = first.nominal_sides
        self.bar = first.bar
        self.upright = first.upright
        self.directions = first.directions
        self.display_range = first.display_range
        self.channel = first.channel
        self.channel_count = first.channel_count
        self.frames = first.frames
        self.interval = first.interval

    @property
    def valid(self) -> tuple[slice, slice]:
        """Rows and columns of the image, without the data bar."""
        return slice(0, self.shape[1] - self.bar), slice(0, self.shape[2])

    @property
    def valid_bounds(self) -> tuple[int, int, int, int] | None:
        """Top, bottom, left and right of `valid`, as a store records them; None without a data bar."""
        rows, columns = self.valid
        return (0, rows.stop, 0, columns.stop) if self.bar else None

    @property
    def stated_size(self) -> Size:
        """The `voxel_size`, with None for each side that is unknown."""
        return self.voxel_size or UNKNOWN_SIZE

    @property
    def decodes_whole_slices(self) -> bool:
        """Whether reading a part of a slice costs as much as reading all of it."""
        return self.block[1:] == self.shape[1:]

    @property
    def voxels(self) -> LazyVoxels:
        """The stack as an array (z, y, x)."""
        return LazyVoxels(self.shape, self.dtype, lambda box: self.read(box[0].start, box[0].stop, *box[1:]))

    @property
    def metadata(self) -> bytes:
        """A fingerprint by which changes are detected in a source that has no local files.

        For a URL it is made from the address and the metadata, hence the name; for an array it is a checksum.
        """
        return self.compute_fingerprint()

    def wrap(self, source: Source) -> None:
        """Become a view of another source, which is kept as `_source`, and copy all its fields.

        Subclasses that transform the voxels of another source call this instead of `__init__`.
        """
        self._source = source
        self._origin = (0, 0, 0)
        self._uncropped_height = source.shape[1]
        for attribute in fields(Source):
            setattr(self, attribute.name, getattr(source, attribute.name))
        self.dtype = source.dtype
        self.placement = source.placement
        self.placement_record = None

    @property
    def placement(self) -> Placement:
        """Position of these voxels in the file, and in the raw data from which the file was made."""
        if self._placement is not None:
            return self._placement
        record = self._recorded_placement()
        grid = VoxelGrid(
            shape=self.shape,
            voxel_size=self.stated_size,
            origin=np.nan_to_num(self.translation).tolist(),
            upright=self.upright,
            directions=record.raw.directions if record else self.directions,
        )
        # The recorded steps do not hold if the file was resized, or a coarser level is read.
        has_steps = record is not None and record.shape == self.shape and record.all_steps
        return Placement(raw=grid, earlier=record if has_steps else None)

    @placement.setter
    def placement(self, placement: Placement | None) -> None:
        self._placement = placement

    def _recorded_placement(self) -> Placement | None:
        """Return the placement that the file records, if any."""
        if not self.placement_record:
            return None
        try:
            if isinstance(self.placement_record, str | bytes):
                return Placement.model_validate_json(self.placement_record)
            return Placement.model_validate(self.placement_record)
        except ValueError:
            warn_once("%s: its record of where it lies in the raw data is damaged, and is ignored", self.name)
            return None

    @property
    def translation(self) -> tuple[float, float, float]:
        """Position (z, y, x) in nanometers of the first voxel that is read, with the stated voxel size."""
        return self.translation_at(self.stated_size)

    def translation_at(self, voxel_size: Sequence[float | None]) -> tuple[float, float, float]:
        """Return the position (z, y, x) of the first voxel that is read, for the given voxel size."""
        z, y, x = (
            start + crop_offset * (side or 0.0)
            for start, crop_offset, side in zip(self.start, self._origin, voxel_size, strict=True)
        )
        return z, y, x

    @property
    def cropped_rows(self) -> tuple[int, int]:
        """Number of rows that the crop removes after its last row, and before its first."""
        before = self._origin[1]
        return self._uncropped_height - before - self.shape[1], before

    def look_for_data_bar(self) -> None:
        """Detect a data bar in the first and last slice, unless the metadata already give one."""
        from emdiffuse.readers.data_bar import detect_data_bar

        _, height, width = self.shape
        # A large slice is read in bands of rows, of which only every `column_step`-th column is kept.
        slice_bytes = height * width * self.stored.itemsize
        column_step = -(-slice_bytes // LARGE_SLICE_BYTES)  # rounded up
        block_depth, _, block_width = self.block
        decodes_whole_rows = block_depth == 1 and block_width == width
        in_bands = column_step > 1 and decodes_whole_rows and self.cropped_rows == (0, 0)
        if self.bar or not (in_bands or self.decodes_whole_slices):
            return  # microscopes write bars only below whole images
        band_height = max(self.block[1], height // column_step)

        def read_sample(z: int) -> NDArray[Any]:
            """Read every row, but only some of the columns of a large slice."""
            bands = (self.plane(z, slice(top, top + band_height)) for top in range(0, height, band_height))
            return np.concatenate([part[:, ::column_step].copy() for part in bands])

        # Both ends of the stack must have a bar of the same height.
        ends = {0, self.shape[0] - 1} - set(self.missing)
        bar_heights = {detect_data_bar(read_sample(z)) for z in ends}
        if len(bar_heights) == 1 and (rows := bar_heights.pop()):
            self.bar = rows
            message = (
                "%s: the lowest %d rows are a data bar and stay as they are; `data_bar: 0` switches this off"
            )
            announce(message, self.name, rows)

    def crop(self, box: Crop) -> None:
        """Restrict the source to a part; slices and rows are then counted within it."""
        bounds = []
        for axis, length in zip("zyx", self.shape, strict=True):
            start, stop = getattr(box, axis) or (0, length)
            if stop > length:
                raise DataError(
                    f"{self.name}: `crop` asks for {axis} from {start} to {stop}, but there are {length}"
                )
            bounds.append((start, stop))
        (z0, z1), (y0, y1), (x0, x1) = bounds
        shape = (z1 - z0, y1 - y0, x1 - x0)
        rows_after = self.shape[1] - y1
        # A placement counts rows from the top of the picture, even if the file stores the bottom row first.
        top = y0 if self.upright else rows_after
        self.placement = self.placement.then(GridStep(shape=shape, start=(z0, top, x0)))
        z, y, x = self._origin
        self._origin = (z + z0, y + y0, x + x0)
        self.bar = max(0, self.bar - rows_after)
        self.shape = shape
        self.missing = tuple(number - z0 for number in self.missing if z0 <= number < z1)
        if self.bar >= self.shape[1]:
            raise DataError(f"{self.name}: `crop` contains only the data bar; choose other rows")

    def missing_chunks(self) -> Iterator[tuple[slice, ...]]:
        """Yield the boxes (z, y, x) of missing chunks, as far as they are known without reading."""
        yield from ()

    def require_chunks(self, fill: bool) -> None:
        """Refuse missing chunks as damage; with `fill`, only warn that they are read as the fill value."""
        absent = list(islice(self.missing_chunks(), MAX_COUNTED_CHUNKS + 1))
        if not absent:
            return
        boxes = [zip("zyx", box, strict=True) for box in absent[:MAX_LISTED_CHUNKS]]
        listed = "; ".join(", ".join(f"{axis} {n.start}-{n.stop}" for axis, n in box) for box in boxes)
        count = str(len(absent))
        more = f" and {len(absent) - MAX_LISTED_CHUNKS} more" if absent[MAX_LISTED_CHUNKS:] else ""
        if len(absent) > MAX_COUNTED_CHUNKS:
            count = f"more than {MAX_COUNTED_CHUNKS}"
            more = " and so on"
        problem = f"{count} of {self.chunks} chunks are missing ({listed}{more})"
        if not fill:
            remedy = Remedy({"missing_chunks": "fill"}, "if they stand for its fill value", source=self.name)
            raise DataError(f"{self.name}: {problem}; copy the store again, or {advise(remedy)}")
        warn_once("%s: %s; they are read as the fill value, as set by `missing_chunks`", self.name, problem)

    def read(self, z0: int, z1: int, y: slice = WHOLE_AXIS, x: slice = WHOLE_AXIS) -> NDArray[Any]:
        """Return the slices z0 to z1 - 1, or a part of them, as an array (z, y, x) of the stack's type.

        Raises `DataError` if a slice cannot be decoded or is not finite.
        """
        if not 0 <= z0 < z1 <= self.shape[0]:
            raise IndexError(f"slices {z0} to {z1} of {self.shape[0]}")
        _, height, width = self.shape
        y0, y1, _ = y.indices(height)
        x0, x1, _ = x.indices(width)
        # Convert the coordinates from the crop to the whole stack.
        front, top, left = self._origin
        values = self._read(front + z0, front + z1, slice(top + y0, top + y1), slice(left + x0, left + x1))
        if values.dtype != self.dtype:
            values = self._convert_dtype(values, z0)
        if self.dtype.kind == "f" and not self.labels:
            self._check_finite(values, z0)
        return values

    def plane(self, z: int, *window: slice) -> NDArray[Any]:
        """Return a slice (y, x), or some rows and columns of it; see `read`."""
        (values,) = self.read(z, z + 1, *window)
        return values

    def require_last_row(self) -> None:
        """Raise `DataError` unless the stack can be read to its end."""
        self.plane(self.shape[0] - 1, slice(-1, None))

    def _convert_dtype(self, values: NDArray[Any], z0: int) -> NDArray[Any]:
        if self.dtype.kind == "f" and values.dtype.kind in "iu" and values.size:
            largest = max(abs(int(values.min())), abs(int(values.max())))
            if largest > MAX_EXACT_INTEGER:
                raise DataError(
                    f"{self.where(z0)}: there are values of {largest}, which no supported type represents "
                    "exactly; if these are intensities, scale them to 16 bits, and if they are labels, use "
                    "`emdiffuse export --labels`"
                )
        with np.errstate(over="ignore"):  # values beyond float32 become infinite, and are refused
            return values.astype(self.dtype)

    def _check_finite(self, values: NDArray[Any], z0: int) -> None:
        for z, plane in enumerate(values, z0):
            if (np.isinf(plane) if self.masked else ~np.isfinite(plane)).any():
                problem = "infinite values" if self.masked else "NaN or infinite values"
                masking = Remedy({"nan": "mask"}, "if NaN marks voxels without data", source=self.name)
                remedy = "" if self.masked else f", or {advise(masking)}"
                raise DataError(f"{self.where(z)}: there are {problem}; replace them by numbers{remedy}")

    def close(self) -> None:  # noqa: B027
        """Close the file, if one is held open."""

    def where(self, z: int) -> str:
        """Return the name of a slice, for messages."""
        return self._where(z + self._origin[0])

    def file_of(self, z: int) -> str:
        """Return the name of the file that holds a slice; empty if one file holds them all."""
        # `where` returns either a path, or "PATH: slice N (counted from 0)".
        path, _, _ = self.where(z).partition(": slice ")
        return "" if path == self.name else Path(path).name

    def with_file_names(self, message: str) -> str:
        """Add the file name to each slice that a message mentions."""
        # A missing slice has no file, unless a finding shows that it was left out deliberately.
        absent = set(self.missing) - affected_slices(self.findings)
        return with_file_names(
            message, lambda z: "" if z in absent or z >= self.shape[0] else self.file_of(z)
        )

    def _where(self, z: int) -> str:
        return f"{self.name}: slice {z} (counted from 0)"

    @abstractmethod
    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        """Read a region, in coordinates before cropping, as a new array of the stored type.

        The region is within bounds, and the result has native byte order.
        """
