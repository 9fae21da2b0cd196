"""What is wrong with some slices of a stack, what was done about it, and what the user can do instead.

A *finding* is one such defect. A converted volume keeps its findings among its metadata. Warnings, the
report, the command `progress` and the table of slices all take their wording from here. Slices are numbered
from 0 within any crop, as in the setting `without`, which leaves slices out.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Literal

from pydantic import Field

from emdiffuse.config.reading import Crop
from emdiffuse.config.settings import Record, added_field
from emdiffuse.config.slice_numbers import consecutive_runs, describe_slices, format_ranges

Action = Literal["kept", "left out", "inverted back", "turned back", "filled in"]
Region = tuple[int, int, int, int]
"""Top, bottom, left and right, in pixels."""
KIND_DESCRIPTIONS = {
    "excluded": "excluded by your settings",
    "missing": "missing or unusable",
    "blank": "blank",
    "partly empty": "partly empty",
    "saturated": "mostly black or white",
    "repeated": "repeated (the same block face scanned twice)",
    "thin cut": "nearly the same as the slice before, as if the cut took off next to nothing",
    "magnified": "at another magnification",
    "inverted": "inverted in contrast",
    "damaged": "damaged by a fold, a tear or debris",
    "masked": "marked as damaged by your mask",
    "blurred": "out of focus",
    "noisy": "much noisier than the rest",
    "brighter": "much brighter than the slices before",
    "darker": "much darker than the slices before",
    "unmatched": "unlike the slices nearby, so the tissue does not continue",
    "unrelated": "followed by other tissue, as if sections were lost",
    "displaced": "not aligned with the slices nearby",
    "mirrored": "mirrored, compared with the rest of the stack",
    "rotated": "rotated far, compared with the rest of the stack",
}
"""What each kind of finding says about its slices."""
QUALITY_KINDS = ("blurred", "noisy", "brighter", "darker")
"""Kinds that local image statistics reveal. If a stack is aligned, they refer to the aligned slices."""
ORIENTATION_KINDS = ("mirrored", "rotated")
"""Kinds that the alignment finds and corrects."""
HARMLESS_KINDS = ("noisy", "brighter", "darker")
"""Kinds that leave the tissue as it is, and that a restoration allows for."""
MAX_BRIDGED_SLICES = 3
"""Maximum number of consecutive slices that the user is advised to leave out."""
MAX_NAMED_REGIONS = 3
"""Maximum number of regions of a slice that a message names."""
MAY_BE_TISSUE = "It can also be tissue that only one slice shows, such as a lump of myelin."


class Finding(Record):
    """One defect of a run of slices, or of a region of them.

    * first, last: the first and the last slice, inclusive.
    * action: what was done about the defect.
    * region: the damaged region, or the largest if there are several.
    * files: the files of the first and the last slice, if the stack has several.
    * rest: the largest part of the source without a lasting defect.
    * elsewhere: the smaller damaged regions.
    * uncertain: whether the damage could also be tissue, judging by the adjacent slices.
    """

    kind: str = Field(pattern=f"^({'|'.join(KIND_DESCRIPTIONS)})$")
    first: int = Field(ge=0)
    last: int = Field(ge=0)
    action: Action = "kept"
    region: Region | None = None
    files: tuple[str, ...] = added_field(())
    rest: Crop | None = None
    elsewhere: tuple[Region, ...] = added_field(())
    uncertain: bool = added_field(False)

    @property
    def regions(self) -> tuple[Region, ...]:
        """All its regions, the largest first."""
        return (self.region, *self.elsewhere) if self.region else ()

    @property
    def slices(self) -> range:
        """The numbers of its slices."""
        return range(self.first, self.last + 1)

    @property
    def is_lasting(self) -> bool:
        """Whether it has too many slices to estimate them from the adjacent ones."""
        return len(self.slices) > MAX_BRIDGED_SLICES

    @property
    def is_open(self) -> bool:
        """Whether the defect reaches the result, so that the user has to judge it."""
        return self.action == "kept" and self.kind not in HARMLESS_KINDS

    def with_files(self, file_name: Callable[[int], str]) -> Finding:
        """Return the finding with the names of its files."""
        names = [file_name(z) for z in (self.first, self.last)]
        return self.but(files=tuple(name for name in names if name))

    @property
    def statement(self) -> str:
        """What was found where, as a clause."""
        subject = describe_slices(self.slices)
        if self.files:
            # `dict.fromkeys` drops the second name if it equals the first.
            subject += f" ({' to '.join(dict.fromkeys(self.files))})"
        verb = "is" if self.first == self.last else "are"
        statement = f"{subject} {verb} {KIND_DESCRIPTIONS[self.kind]}"
        for top, bottom, left, right in self.regions[:MAX_NAMED_REGIONS]:
            statement += f", around x = {(left + right) // 2} and y = {(top + bottom) // 2}"
        return f"{statement}, and elsewhere" if len(self.regions) > MAX_NAMED_REGIONS else statement

    @property
    def treatment(self) -> str:
        """What was done about it, as a sentence."""
        if self.action == "filled in":
            return "The region was filled in from the adjacent slices."
        if self.uncertain:
            return "It was kept, because it could also be tissue: the adjacent slices do not confirm it."
        if self.kind == "damaged":
            return "The damage was kept, and will spread into the new slices around it."
        subject = "It was" if self.first == self.last else "They were"
        return f"{subject} {self.action}."

    def advice(self, findings: Sequence[Finding]) -> str:
        """Return a sentence on how to treat the defect differently; `findings` are all those of the stack."""
        them = "it" if self.first == self.last else "them"
        if self.kind in ("excluded", "missing", "masked", "noisy"):
            return ""
        if self.action == "filled in":
            return f"{MAY_BE_TISSUE} To keep it as it was measured, use `repair: false`."
        if self.action == "turned back":
            return "If the side views show that this was wrong, use `alignment: {method: check}`."
        if self.action != "kept":
            return f"To keep {them} unchanged, use `auto_correct: false`."
        if self.uncertain:
            return "If it is damage, mark it with `damage_mask: FILE` to fill it in."
        if self.kind == "damaged":
            return f"{MAY_BE_TISSUE} If it is not, fill it in with `repair: true`."
        if self.kind in ("brighter", "darker"):
            return "To give all slices the same brightness, use `repair: brightness`."
        if self.kind == "unrelated":
            return "Check the order of the files, or state the depth of each slice with `positions: FILE`."
        if self.kind == "displaced":
            return (
                "If the stack was only checked, use `alignment: {method: elastic}`; otherwise apply the "
                "alignment of another program with `alignment: {transforms: FILE}`."
            )
        if self.rest:
            sides = ", ".join(f"{axis}: {list(side)}" for axis, side in self.rest if side)
            return f"To restore only the longest part without them, use `crop: {{{sides}}}`."
        excluded = affected_slices(finding for finding in findings if finding.kind == "excluded")
        setting = f"`without: {format_ranges(excluded.union(self.slices))}`"
        if self.kind == "blurred":
            reason = "A replaced slice is less accurate than a slightly blurred one"
            return f"{reason}, so use {setting} only if no membranes are visible."
        return f"To leave {them} out, use {setting}."

    def describe(self, findings: Sequence[Finding]) -> str:
        """Return the statement, the treatment and the advice."""
        return f"{self.statement}. {self.treatment} {self.advice(findings)}".rstrip()


def affected_slices(findings: Iterable[Finding]) -> set[int]:
    """Return the numbers of all slices that the findings affect."""
    return {z for finding in findings for z in finding.slices}


def findings_for_slices(kind: str, slices: Iterable[int], action: Action = "kept") -> list[Finding]:
    """Return one finding for each run of consecutive slices."""
    return [
        Finding(kind=kind, first=first, last=last, action=action) for first, last in consecutive_runs(slices)
    ]
