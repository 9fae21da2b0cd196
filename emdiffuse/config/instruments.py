"""The kinds of instrument that users can name, and the defaults that each implies.

An instrument only supplies defaults: a model, thickness or alignment that the user sets takes precedence.

FIB-SEM and SBF-SEM image the *block face*, the surface of the specimen after each cut. Serial sections are
cut first, and then imaged one by one.
"""

from enum import StrEnum
from typing import Final, Literal

MAX_ISOTROPIC_RATIO = 1.05
"""Largest ratio of the sides of a voxel that still counts as isotropic."""
MIN_SECTION_NANOMETERS = 20
"""Thinnest section that a knife cuts; a smaller slice spacing suggests FIB-SEM."""
IF_NEEDED: Final = "if-needed"
"""The method of alignment that corrects nothing in a stack whose slices are aligned."""


class Drift(StrEnum):
    """What an alignment does with a steady drift, which looks like oblique tissue."""

    keep = "keep"
    remove = "remove"


class Instrument(StrEnum):
    """How the slices of a volume were acquired."""

    fib_sem = "fib-sem"
    sbf_sem = "sbf-sem"
    serial_sections = "serial-sections"

    @classmethod
    def _missing_(cls, value: object) -> Instrument | None:
        """Accept a name in any letter case."""
        return next((instrument for instrument in cls if instrument == str(value).lower()), None)

    @property
    def thickness(self) -> float:
        """Fraction of the slice spacing that a slice averages over."""
        return 0.0 if self is Instrument.fib_sem else 1.0

    @property
    def alignment(self) -> Literal["elastic", "if-needed"]:
        """Method of alignment: each section is deformed in its own way, but a block face rarely moves."""
        return "elastic" if self is Instrument.serial_sections else IF_NEEDED

    @property
    def align(self) -> Literal[True, "if-needed"]:
        """The method of alignment, as a value of the option ``--align``."""
        return IF_NEEDED if self.alignment == IF_NEEDED else True


def searches_large_rotations(instrument: str | None, method: str = IF_NEEDED) -> bool:
    """Return whether an alignment searches for slices that are mirrored or rotated by a large angle.

    Neither can happen to a block face, so the search is skipped there unless the method allows rotations.
    """
    is_block_face = instrument in (Instrument.fib_sem, Instrument.sbf_sem)
    return not (is_block_face and method in (IF_NEEDED, "shift"))


def has_gaps(factor: float) -> bool:
    """Return whether an anisotropy factor is large enough to need a model that fills gaps."""
    return factor > MAX_ISOTROPIC_RATIO


def guess_instrument(spacing: float | None, thick: bool = False, displaced: bool = False) -> Instrument:
    """Guess the instrument, so that a hint can suggest one.

    * spacing: distance between slices in nanometers, if known.
    * thick: whether each slice averages over its thickness.
    * displaced: whether the slices are misaligned.
    """
    if spacing is not None and spacing < MIN_SECTION_NANOMETERS and not thick:
        return Instrument.fib_sem
    return Instrument.serial_sections if displaced else Instrument.sbf_sem
