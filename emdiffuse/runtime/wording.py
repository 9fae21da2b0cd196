"""Phrases that several messages use, and the natural sort order of names."""

import re
import shutil
from collections.abc import Iterable, Sequence
from decimal import Decimal

LINE_WIDTH = 120


def plural(count: int, noun: str) -> str:
    """Return a count with its noun, such as "1 image" or "3 images"."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def spell_count(count: int) -> str:
    """Return a count for running text: a word up to nine, and digits above."""
    words = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")
    return words[count] if count < len(words) else str(count)


def abbreviated_list(names: Sequence[object], most: int = 20) -> str:
    """Join the first `most` names and count the rest, as in "a, b and 3 more"."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(map(str, names[:most])) + more


def join_with_or(names: Iterable[str]) -> str:
    """Return alternatives, such as "a, b or c"."""
    return " or ".join(", ".join(names).rsplit(", ", 1))


def join_with_and(words: Sequence[str]) -> str:
    """Return words as "a, b and c"."""
    *others, last = words
    return f"{', '.join(others)} and {last}" if others else last


def format_sides(sides: Iterable[float]) -> str:
    """Return the sides of a voxel as "40 x 4.5 x 4.5"."""
    return " x ".join(f"{side:g}" for side in sides)


def format_distance(pixels: float, pixel_size: float | None) -> str:
    """Return a distance in nanometres, or in pixels if their size is unknown."""
    if pixel_size is None:
        number = f"{pixels:.3g}"
        return "1 pixel" if number == "1" else f"{number} pixels"
    nanometres = pixels * pixel_size
    return f"{nanometres:.0f} nm" if nanometres >= 100 else f"{nanometres:.3g} nm"


def format_two_digits(value: float) -> str:
    """Return a number with two significant digits and without an exponent."""
    return f"{Decimal(f'{value:.2g}'):f}"


def natural_key(name: str) -> list[tuple[int, str]]:
    """Return a natural sort key: image 2 before image 10."""
    return [(int(part), "") if part.isdecimal() else (0, part) for part in re.split(r"(\d+)", name)]


def terminal_width() -> int:
    """Return the columns that a line of a workflow may take: 120, unless the terminal is wider."""
    return max(shutil.get_terminal_size().columns, LINE_WIDTH)


def wrap_line(text: str) -> str:
    """Break long lines between words, but not within a command in backticks or a name in quotes."""
    width = terminal_width()
    lines = []
    for line in text.split("\n"):
        words = re.findall(r" *(?:`[^`]*`|(?<!\w)'[^']*'(?!\w)|[^ ])+", line) if len(line) > width else [line]
        lines.append(words[0] if words else "")
        for word in words[1:]:
            if len(lines[-1] + word) <= width:
                lines[-1] += word
            else:
                lines.append(f"    {word.lstrip()}")
    return "\n".join(lines)
