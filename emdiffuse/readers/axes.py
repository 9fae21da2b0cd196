"""The axes of a stored array, and which part of it is the stack (z, y, x) to read.

Conventions
-----------
* An axis has one letter: ``z``, ``y``, ``x``, ``c`` (channels), ``t`` (time), ``s`` (colour samples), ``o``
  (others) or ``?``. Axis names in a file are honoured; without names, the last three axes are (z, y, x).
* A *stated* axis is one that the user (with the option `axes`) or the file names.
* If there are several channels or time points, none is chosen silently.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from math import prod
from typing import Any

from numpy.typing import NDArray

from emdiffuse.config.reading import Reading
from emdiffuse.readers.contents import Axis, format_shape
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.remedies import Remedy, advise, corrected_call
from emdiffuse.runtime.wording import abbreviated_list

LETTER_BY_NAME = {
    "plane": "z", "slice": "z", "depth": "z", "section": "z", "row": "y", "height": "y", "column": "x",
    "col": "x", "width": "x", "channel": "c", "channels": "c", "ch": "c", "band": "c", "time": "t",
    "frame": "t", "timepoint": "t", "rgb": "s",
}  # fmt: skip
LETTERS_BY_KIND = {"space": "zyx", "channel": "cs", "time": "t"}
"""Letters of the axes of each kind."""
SPECTRAL_AXIS = re.compile(r"energy|wavelength|\b[km]?ev\b|electron ?volt", re.IGNORECASE)
"""Names and units of the axis of a spectrum."""
RECIPROCAL_UNIT = re.compile(r"1 ?/|.*(\^ ?-1|⁻¹)|m?rad(ian)?s?$", re.IGNORECASE)
"""Units of the axes of Fourier transforms and diffraction patterns, such as 1/nm or mrad."""
MAX_CHANNELS = 8
"""A last axis up to this length is ambiguous if the others are much longer: it may hold channels."""


@dataclass(frozen=True)
class AxisLayout:
    """Position of the stack in a stored array.

    * letters: one letter for each stored axis, slowest first.
    * lengths: the length of each stored axis.
    * fixed: for each axis that is not part of the stack, such as the channels, maps its position in `letters`
      to the one index that is read along it.
    * frames: whether the slices are time points.
    """

    letters: str
    lengths: tuple[int, ...]
    fixed: dict[int, int]
    frames: bool = False

    @property
    def shape(self) -> tuple[int, int, int]:
        """Shape (z, y, x) of the stack; one slice without a z axis."""
        return self.zyx_lengths(self.lengths)

    @property
    def setting(self) -> str:
        """The value of `axes` that gives this layout; empty if one of the inner axes has no name."""
        letters = self.letters.lstrip("?o")
        return "" if set(letters) & set("?o") else letters

    @property
    def channel_count(self) -> int:
        """Number of stored channels."""
        return self.lengths[self.letters.index("c")] if "c" in self.letters else 1

    def zyx_lengths(self, sizes: Sequence[int] | None) -> tuple[int, int, int]:
        """Reorder lengths along the stored axes, such as the chunk shape, to (z, y, x); absent ones are 1."""
        z, y, x = (int(size) for size in self.pick_zyx(sizes or (), default=1))
        return z, y, x

    def pick_zyx[Value](self, values: Sequence[Value], default: Value) -> tuple[Value, ...]:
        """Pick the entries for z, y and x from one value per stored axis; absent axes get the default."""
        by_letter = dict(zip(self.letters, values, strict=False))
        return tuple(by_letter.get(letter, default) for letter in "zyx")

    def region(self, z0: int, z1: int, y: slice, x: slice) -> tuple[int | slice, ...]:
        """Return the index of a part of the stack in the stored array."""
        parts = {"z": slice(z0, z1), "y": y, "x": x}
        return tuple(
            self.fixed[i] if i in self.fixed else parts.get(letter, slice(0, length))
            for i, (letter, length) in enumerate(zip(self.letters, self.lengths, strict=True))
        )

    def to_zyx(self, values: NDArray[Any]) -> NDArray[Any]:
        """Reorder the values of a `region` to (z, y, x), followed by the colour samples if there are any."""
        remaining = "".join(a for i, a in enumerate(self.letters) if i not in self.fixed)
        values = values.transpose([remaining.index(a) for a in "zyxs" if a in remaining])
        return values if "z" in remaining else values[None]


def axis_letters(axes: Sequence[Axis]) -> str:
    """Return one letter per axis: ``?`` for an unknown one, ``o`` for one of another kind, such as angles.

    The `kind` of an axis takes precedence over its name. Spatial axes with unknown names become z, y, x.
    """
    letters = []
    for axis in axes:
        name = str(axis.name or "?").strip().lower()
        letter = name if name in tuple("zyxcts") else LETTER_BY_NAME.get(name, "?")
        # If the name contradicts the kind of the axis, the kind decides.
        if axis.kind is not None and letter not in LETTERS_BY_KIND.get(axis.kind, ""):
            letter = {"space": "?", "channel": "c", "time": "t"}.get(axis.kind, "o")
        letters.append(letter)
    spatial = [i for i, axis in enumerate(axes) if axis.kind == "space"]
    if any(letters[i] == "?" for i in spatial) and len(spatial) <= 3:
        for i, letter in zip(spatial, "zyx"[-len(spatial) :], strict=True):
            letters[i] = letter
    return "".join(letters)


def default_letters(lengths: Sequence[int]) -> str:
    """Return the axes of an array without names: the last three, ignoring axes of length 1 at either end."""
    letters = ["?"] * len(lengths)
    candidates = list(range(len(lengths)))  # positions of the axes that may be z, y and x
    # Drop leading axes of length 1, as in (1, z, y, x).
    while len(candidates) > 3 and lengths[candidates[0]] == 1:
        candidates.pop(0)
    # Drop a single channel at the end, as in (y, x, 1).
    while len(candidates) > 2 and lengths[candidates[-1]] == 1 and lengths[candidates[0]] != 1:
        candidates.pop()
    while len(candidates) > 3 and lengths[candidates[-1]] == 1:
        candidates.pop()
    for position, letter in zip(candidates[-3:], "zyx"[-len(candidates) :], strict=True):
        letters[position] = letter
    return "".join(letters)


def find_layout(
    lengths: Sequence[int],
    axes: Sequence[Axis],
    reading: Reading,
    channels: Sequence[str] = (),
    is_slice: bool = False,
) -> AxisLayout:
    """Locate the stack (z, y, x) in a stored array.

    * lengths, axes: shape and axes of the array, as stored.
    * reading: the user's choice of axes, channel and time point.
    * channels: names of the channels, if the file states them.
    * is_slice: whether the array is one slice of a stack, so that its channels cannot be the slices.
    """
    lengths = tuple(int(n) for n in lengths)
    if len(lengths) < 2:
        _refuse_one_dimensional(lengths)
    letters = _stated_or_default_letters(lengths, axes, reading)
    length_by_letter = dict(zip(letters, lengths, strict=True))
    # If there is no z axis, the time points or a single unnamed axis are read as the slices.
    is_movie = length_by_letter.get("t", 1) > 1 and length_by_letter.get("z", 1) == 1
    frames = is_movie and reading.axes is None and reading.timepoint is None
    if frames:
        letters = [{"z": "?", "t": "z"}.get(letter, letter) for letter in letters]
    unnamed = _unnamed_axes(letters, lengths)
    if "z" not in letters and len(unnamed) == 1:
        letters[unnamed[0]] = "z"
    # Refuse an array without y and x, or with a further axis of unknown meaning.
    expected = "expected an array of three axes (z, y, x), but"
    if "y" not in letters or "x" not in letters:
        _refuse_one_dimensional(lengths)
        raise ReadFailure(
            f"{expected} the axes are {_format_axes(letters, lengths)}; state which is which with `axes`"
        )
    if any(letter in "?o" and length > 1 for letter, length in zip(letters, lengths, strict=True)):
        example = "tczyx"[-len(lengths) :]
        raise ReadFailure(
            f"{expected} its shape is {format_shape(lengths)}; state the axes, such as `axes: {example}`"
            + corrected_call(Remedy({"axes": example}))
        )
    channel_count = length_by_letter.get("c", 1)
    has_slices = is_slice or dict(zip(letters, lengths, strict=True)).get("z", 1) > 1
    if channel_count > 1 and reading.channel is None and reading.axes is None and not has_slices:
        _refuse_channels_without_slices(AxisLayout("".join(letters), lengths, {}), channels)
    return AxisLayout("".join(letters), lengths, _fixed_indices(letters, lengths, reading, channels), frames)


def _refuse_channels_without_slices(layout: AxisLayout, names: Sequence[str]) -> None:
    """Refuse one image of several channels, which is how `tifffile` labels a stack for ImageJ by default."""
    axes = layout.setting.translate(str.maketrans("cz", "zc"))
    remedies = [Remedy({"channel": 0}, wording="choose one with `channel`, such as 0", keeps_volume=False)]
    if axes:
        as_slices = Remedy({"axes": axes}, "if they are the slices of a volume")
        remedies.insert(0 if layout.channel_count > MAX_CHANNELS else 1, as_slices)
    raise ReadFailure(
        f"there {_describe_choices('channel', layout.channel_count, names)}; {advise(*remedies)}"
    )


def _unnamed_axes(letters: Sequence[str], lengths: Sequence[int]) -> list[int]:
    """Return the positions of the axes that have no name, and more than one entry."""
    return [i for i, letter in enumerate(letters) if letter == "?" and lengths[i] > 1]


def _fixed_indices(
    letters: Sequence[str], lengths: Sequence[int], reading: Reading, channels: Sequence[str]
) -> dict[int, int]:
    """Return the index that is read along each axis other than z, y and x, by the position of the axis."""
    fixed = {i: 0 for i, letter in enumerate(letters) if letter in "?o"}
    for option, letter, names in (("channel", "c", channels), ("timepoint", "t", ())):
        choice = getattr(reading, option)
        if letter in letters:
            position = letters.index(letter)
            fixed[position] = _select_index(option, lengths[position], choice, names)
        elif choice not in (None, 0, *channels[:1]):  # without such an axis, only the first can be chosen
            raise ReadFailure(f"`{option}` is {choice!r}, but there is only one; remove it")
    return fixed


def _refuse_one_dimensional(lengths: Sequence[int]) -> None:
    """Refuse a single row of numbers, which no choice of axes makes an image."""
    if sum(length > 1 for length in lengths) < 2:
        content = f"one row of {prod(lengths)} numbers" if prod(lengths) != 1 else "a single number"
        raise ReadFailure(f"this is {content}, such as a spectrum or a profile; give an image or a volume")


def require_spatial(axes: Sequence[Axis], lengths: Sequence[int]) -> None:
    """Refuse spectra and Fourier transforms, whose axes are not spatial."""
    for axis in (axis for axis, length in zip(axes, lengths, strict=False) if length > 1):
        unit = axis.unit if isinstance(axis.unit, str) else ""
        if SPECTRAL_AXIS.search(f"{axis.name} {unit}"):
            _refuse_one_dimensional(lengths)
            label = " in ".join(text for text in (axis.name, unit) if text)
            raise ReadFailure(
                f"these are spectra, not slices: an axis is {label}; export an image, or choose one energy "
                "as a channel by stating `axes`, such as `axes: cyx`"
            )
        if RECIPROCAL_UNIT.match(unit.strip()):
            raise ReadFailure(
                f"its pixels are in {unit.strip()}: this is a Fourier transform or a diffraction pattern; "
                "give the image itself"
            )


def _stated_or_default_letters(lengths: tuple[int, ...], axes: Sequence[Axis], reading: Reading) -> list[str]:
    """Return the axes stated by the user or the file, or else the default ones."""
    if reading.axes is not None:
        leading = max(len(lengths) - len(reading.axes), 0)  # axes of length 1 before the stated ones
        letters = "?" * leading + reading.axes
        if len(letters) != len(lengths) or set(lengths[:leading]) - {1} or _has_duplicates(letters):
            raise ReadFailure(
                f"`axes` is '{reading.axes}', but the shape is {format_shape(lengths)}; give one letter per "
                "axis, each once"
            )
        return list(letters)
    letters = axis_letters(axes)
    if letters.strip("?") and not _has_duplicates(letters):
        return list(letters) if {"y", "x"} <= set(letters) else _complete_letters(letters, lengths)
    letters = default_letters(lengths)
    # Without usable names, a last axis that is much shorter than the two before it may hold channels.
    if letters.endswith("zyx") and lengths[-1] <= MAX_CHANNELS and min(lengths[-3:-1]) > 8 * lengths[-1]:
        rest = letters[:-3].replace("?", "t")
        raise ReadFailure(
            f"its shape is {format_shape(lengths)}; the last axis may be {lengths[-1]} columns or channels. "
            f"Set `axes: {rest}yxc`, `axes: {rest}yxs` for colours, or `axes: {rest}zyx`"
        )
    return list(letters)


def _has_duplicates(letters: str) -> bool:
    return any(letters.count(letter) > 1 for letter in "zyxcts")


def _complete_letters(letters: str, lengths: tuple[int, ...]) -> list[str]:
    """Return the letters of all axes if a file names only some; the unnamed ones get what is left of zyx."""
    unnamed = _unnamed_axes(letters, lengths)
    unused = "".join(letter for letter in "zyx" if letter not in letters)
    if unused == "zyx":  # only channels and times are named
        unused = default_letters([lengths[i] for i in unnamed])
    elif not len(unused) == len(unnamed) == 1:
        _refuse_one_dimensional(lengths)
        raise ReadFailure(f"only some of its axes are named: {_format_axes(letters, lengths)}; set `axes`")
    completed = list(letters)
    for position, letter in zip(unnamed, unused, strict=True):
        completed[position] = letter
    return completed


def resolve_choice(choice: int | str, names: Sequence[str], count: int) -> int | None:
    """Return the index selected by a name or a number, or None if there is no match.

    Names may be numeric, such as a wavelength; an integer below `count` is taken as an index.
    """
    is_number = isinstance(choice, int) or choice.isdigit()
    if choice not in names and is_number and int(choice) < count:
        return int(choice)
    return list(names).index(str(choice)) if str(choice) in names else None


def _select_index(option: str, length: int, choice: int | str | None, names: Sequence[str]) -> int:
    """Return the index of the chosen channel or time point, and refuse an absent or invalid choice."""
    if choice is None and length == 1:
        return 0
    available = _describe_choices(option, length, names)
    if choice is None:
        example = corrected_call(Remedy({option: 0}))
        raise ReadFailure(f"there {available}; choose one with `{option}`, such as 0{example}")
    number = resolve_choice(choice, names, length)
    if number is None or number < 0:
        available = f"{available}, counted from 0" if length > 1 else "is only one"
        raise ReadFailure(f"`{option}` is {choice!r}, but there {available}")
    return number


def _describe_choices(option: str, length: int, names: Sequence[str]) -> str:
    listed = f" ({abbreviated_list(names, MAX_CHANNELS)})" if len(names) == length else ""
    return f"are {length} {'channels' if option == 'channel' else 'time points'}{listed}"


def _format_axes(letters: Sequence[str], lengths: Sequence[int]) -> str:
    return " and ".join(f"{n} along {a}" for a, n in zip(letters, lengths, strict=True)) or "none"
