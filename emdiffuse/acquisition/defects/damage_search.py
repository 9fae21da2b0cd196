"""Search every part of the slices of a stack for `damage`.

A wide slice is examined in overlapping blocks of a fixed size, so that debris is found at any width. The
thumbnail of the whole tissue, which `screening` reads anyway, adds what is too large for a block, and what
lies in slices that are displaced by much of one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import product, starmap
from math import ceil, prod
from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.appearance import Appearance, appearance_of
from emdiffuse.acquisition.defects.damage import find_damage
from emdiffuse.acquisition.defects.thumbnails import Area
from emdiffuse.core.boxes import Box, expand, hull, intersect, overlaps, relative_to, shape_of
from emdiffuse.imaging.morphology import Mask
from emdiffuse.imaging.warping import Image
from emdiffuse.readers.base import Source
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.findings import Action, Finding

BLOCK = 1024
"""Largest side of a block without its overlap, in pixels."""
OVERLAP = 16
"""Bins that a block is widened by on each side, so that it shows all of the debris on its border."""
DEPTHS = (8, 64)
"""Fewest and most slices of a task, which otherwise takes those that the source decodes at once."""
BINS_AT_ONCE = 2**25
"""Most bins of a task, which takes fewer slices if they are very wide."""
Outline = NDArray[Any]
"""The corners (n, 1, 2) of a piece of damage as (x, y), in the bins of a thumbnail."""
Pieces = list[tuple[int, Outline, bool]]
"""The separate pieces of damage, each with the number of its slice, and whether it is certain."""


class Damage(NamedTuple):
    """A piece of damage that an `area` shows in slice `z`. Only one that `is_certain` is ever filled in."""

    area: Area
    z: int
    outline: Outline
    is_certain: bool

    @property
    def box(self) -> Box:
        """The pixels around it."""
        x, y, width, height = cv2.boundingRect(self.outline)
        return self.area.part((slice(y, y + height), slice(x, x + width))).box

    def mark(self, mask: Mask, box: Box) -> None:
        """Set its pixels in the mask of a box (y, x)."""
        area = self.area
        if overlaps(box, area.box):
            bins = self.bins_in(area)
            part = intersect(box, area.box)
            rows, columns = (np.r_[side] // area.binning for side in relative_to(part, area.box))
            mask[relative_to(part, box)] |= bins.take(rows, 0, mode="clip").take(columns, 1, mode="clip")

    def bins_in(self, area: Area) -> Mask:
        """Return its bins in the thumbnail of any area."""
        offset = [own.start - other.start for own, other in zip(self.area.box, area.box, strict=True)]
        outline = (self.outline * self.area.binning + offset[::-1]) // area.binning
        return np.asarray(cv2.fillPoly(np.zeros(area.shape, np.uint8), [outline.astype(np.int32)], 1) > 0)

    def lies_within(self, others: Iterable[Damage]) -> bool:
        """Return whether most of it is covered by other pieces."""
        own = self.bins_in(self.area)
        remaining = own.copy()
        for other in others:
            if other.z == self.z and overlaps(other.box, self.box):
                remaining &= ~other.bins_in(self.area)
        return bool(2 * remaining.sum() < own.sum())


def findings_of_damage(damage: Collection[Damage], action: Action = "kept") -> list[Finding]:
    """Return the findings about certain damage, which gets the `action`, and about the rest."""
    certain = [piece for piece in damage if piece.is_certain]
    uncertain = [piece for piece in damage if not piece.is_certain and not piece.lies_within(certain)]
    findings = [finding.but(action=action) for finding in _by_slice(certain)]
    findings += [finding.but(uncertain=True) for finding in _by_slice(uncertain)]
    return sorted(findings, key=lambda finding: finding.first)


def _by_slice(damage: Iterable[Damage]) -> Iterator[Finding]:
    """Yield one finding for each damaged slice; a place that several areas show counts once."""
    places: dict[int, list[Box]] = {}
    for piece in sorted(damage, key=lambda piece: -prod(shape_of(piece.box))):
        boxes = places.setdefault(piece.z, [])
        if not any(overlaps(piece.box, larger) for larger in boxes):
            boxes.append(piece.box)
    for z, boxes in places.items():
        largest, *others = ((y.start, y.stop, x.start, x.stop) for y, x in boxes)
        yield Finding(kind="damaged", first=z, last=z, region=largest, elsewhere=others)


def damaged_thumbnails(
    thumbnails: Iterable[tuple[int, Image]], ends: Collection[int], binning: int, core: Box = ()
) -> Pieces:
    """Return the damage in a series of numbered thumbnails; the outer ones count if they are the `ends`."""
    recent: deque[tuple[int, Appearance]] = deque(maxlen=3)
    damaged = []
    for last, thumbnail in thumbnails:
        if thumbnail.min() == thumbnail.max():  # the slices beside a blank one are compared across it
            continue
        recent.append((last, appearance_of(thumbnail)))
        numbers, appearances = zip(*recent, strict=True)
        for index, z in enumerate(numbers if len(recent) == 3 else ()):
            if index == 1 or z in ends:
                for mask, is_certain in find_damage(appearances, binning, core, index):
                    damaged += [(z, outline, is_certain) for outline in _outlines(mask)]
    return damaged


def _outlines(mask: Mask) -> Sequence[Outline]:
    outlines, _ = cv2.findContours(mask.view(np.uint8), cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_SIMPLE)
    return outlines


def ends_among(source: Source, zs: Iterable[int]) -> list[int]:
    """Return those of some slices that are the first or the last one of a stack, without missing ones."""
    present = _present(source)
    return [z for z in zs if z in (present[0], present[-1])]


def search_blocks(source: Source, tissue: Box, zs: range, journal: Journal | None) -> list[Damage]:
    """Return the damage in the blocks that overlap the `tissue`; with a journal, progress is shown."""
    if max(shape_of(tissue)) <= BLOCK:
        return []
    block = Area.of(tuple(slice(0, min(length, BLOCK)) for length in shape_of(source.valid)))
    field = Area(source.valid, block.binning)
    deepest = np.clip(source.block[0], *DEPTHS)
    tasks = []
    for blocks in _blocks_read_together(source, field, tissue):
        depth = int(np.clip(BINS_AT_ONCE // prod(shape_of(hull(blocks))), 1, deepest))
        tasks += [(blocks, zs[start : start + depth]) for start in range(0, len(zs), depth)]

    def search(numbers: range) -> Iterator[list[Pieces]]:
        for number in numbers:
            yield _search(source, field, *tasks[number], journal or NO_JOURNAL)

    if journal is None:
        results = list(search(range(len(tasks))))
    else:
        label = f"searching {source.name} for damage"
        results = journal.map("pieces of damage", search, len(tasks), label, "block")
    damage = []
    for (blocks, _), result in zip(tasks, results, strict=True):
        for bins, pieces in zip(blocks, result, strict=True):
            area = field.part(expand(bins, OVERLAP, field.shape))
            damage += [Damage(area, *piece) for piece in pieces]
    return damage


def _blocks_read_together(source: Source, field: Area, tissue: Box) -> Iterator[Sequence[Box]]:
    """Yield the bins of the blocks that overlap the tissue, in groups that the source decodes at once."""
    axes = []
    for length, decoded in zip(field.shape, source.block[1:], strict=True):
        count = ceil(length * field.binning / BLOCK)
        sides = [slice(n * length // count, (n + 1) * length // count) for n in range(count)]
        together = ceil(decoded / BLOCK)
        axes.append([sides[n : n + together] for n in range(0, count, together)])
    for rows, columns in product(*axes):
        blocks = [bins for bins in product(rows, columns) if overlaps(field.part(bins).box, tissue)]
        if blocks:
            yield blocks


def _search(source: Source, field: Area, blocks: Sequence[Box], zs: range, journal: Journal) -> list[Pieces]:
    """Return the damage of some slices in each block of a group."""
    bins = expand(hull(blocks), OVERLAP, field.shape)
    area = field.part(bins)
    images = dict(zip(zs, area.read(source, zs), strict=True))
    present = _present(source)
    numbers = present[max(bisect_left(present, zs.start) - 1, 0) : bisect_left(present, zs.stop) + 1]
    images |= {z: area.of_slice(source, z) for z in numbers if z not in zs}
    inputs = []
    for block in blocks:
        seen = expand(block, OVERLAP, field.shape)
        thumbnails = [(z, images[z][relative_to(seen, bins)]) for z in numbers]
        inputs.append((thumbnails, ends_among(source, numbers), field.binning, relative_to(block, seen)))
    return journal.recalled(("damage", inputs), lambda: list(starmap(damaged_thumbnails, inputs)))


def _present(source: Source) -> list[int]:
    return sorted(set(range(source.shape[0])) - set(source.missing))
