"""Search every part of the slices of a stack for `damage`.

A wide slice is examined in overlapping blocks of a fixed size, so that debris is found at any width. The
thumbnail of the whole tissue, which `screening` reads anyway, adds what is too large for a block, and what
lies in slices that are displaced by much of one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import product, starmap
from math import ceil, prod
from typing import NamedTuple

import cv2
import numpy as np

from emdiffuse.acquisition.defects.appearance import Appearance, appearance_of
from emdiffuse.acquisition.defects.damage import damaged_region
from emdiffuse.acquisition.defects.thumbnails import Area
from emdiffuse.core.boxes import Box, expand, hull, intersect, overlaps, relative_to, shape_of
from emdiffuse.imaging.morphology import Mask
from emdiffuse.imaging.warping import Image
from emdiffuse.readers.base import Source
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.findings import Action, Finding, findings_for

BLOCK = 1024
"""Largest side of a block without its overlap, in pixels."""
OVERLAP = 16
"""Bins that a block is widened by on each side, so that it shows all of the debris on its border."""
DEPTHS = (8, 64)
"""Fewest and most slices of a task, which otherwise takes those that the source decodes at once."""
BINS_AT_ONCE = 2**25
"""Most bins of a task, which takes fewer slices if they are very wide."""
Bounds = tuple[int, int, int, int]
"""Top, bottom, left and right."""
Pieces = dict[int, list[Bounds]]
"""The bounds of the separate pieces of damage in each slice that has any."""


class Damage(NamedTuple):
    """Damage of slice `z` that an `area` shows; its `pieces` are given in the bins of that area.

    The `core` of a block has its bins without the overlap.
    """

    z: int
    area: Area
    pieces: list[Bounds]
    core: Box = ()

    @property
    def boxes(self) -> list[Box]:
        """The pixels around each piece."""
        return [self.area.part((slice(*piece[:2]), slice(*piece[2:]))).box for piece in self.pieces]


def findings_of_damage(damage: Iterable[Damage], action: Action = "kept") -> list[Finding]:
    """Return one finding for each damaged slice; a place that several areas show counts once."""
    pieces = [(each.z, box) for each in damage for box in each.boxes]
    places: dict[int, list[Box]] = {}
    for z, box in sorted(pieces, key=lambda piece: -prod(shape_of(piece[1]))):
        boxes = places.setdefault(z, [])
        if not any(overlaps(box, larger) for larger in boxes):
            boxes.append(box)
    findings = []
    for z, boxes in sorted(places.items()):
        (finding,) = findings_for("damaged", [z], action)
        largest, *others = ((y.start, y.stop, x.start, x.stop) for y, x in boxes)
        findings.append(finding.but(region=largest, elsewhere=tuple(others)))
    return findings


def damaged_thumbnails(
    thumbnails: Iterable[tuple[int, Image]], ends: Collection[int], binning: int, core: Box = ()
) -> Pieces:
    """Return the damage in a series of numbered thumbnails; the outer ones count if they are the `ends`."""
    recent: deque[tuple[int, Appearance]] = deque(maxlen=3)
    damaged = {}
    for last, thumbnail in thumbnails:
        recent.append((last, appearance_of(thumbnail)))
        numbers, appearances = zip(*recent, strict=True)
        for index, z in enumerate(numbers if len(recent) == 3 else ()):
            mask = damaged_region(appearances, binning, core, index) if index == 1 or z in ends else None
            if mask is not None:
                pieces = cv2.connectedComponentsWithStats(mask.view(np.uint8))[2][1:]
                damaged[z] = [(y, y + height, x, x + width) for x, y, width, height, _ in pieces.tolist()]
    return damaged


def ends_among(source: Source, zs: Iterable[int]) -> list[int]:
    """Return those of some slices that are the first or the last one of a stack, without missing ones."""
    first, *_, last = _present(source)
    return [z for z in zs if z in (first, last)]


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
        results = journal.map("damaged pieces", search, len(tasks), label, "block")
    damage = []
    for (blocks, _), result in zip(tasks, results, strict=True):
        for bins, by_slice in zip(blocks, result, strict=True):
            seen = expand(bins, OVERLAP, field.shape)
            damage += [
                Damage(z, field.part(seen), pieces, relative_to(bins, seen)) for z, pieces in by_slice.items()
            ]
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


def mask_of(source: Source, damage: Damage) -> Mask | None:
    """Return the damaged bins of an area, if the source shows any."""
    present = _present(source)
    numbers = present[: max(present.index(damage.z) + 2, 3)][-3:]
    slices = [appearance_of(damage.area.of_slice(source, z)) for z in numbers]
    return damaged_region(slices, damage.area.binning, damage.core, numbers.index(damage.z))


class DetectedDamage:
    """The masks of the damage that was found in a source, which are computed when they are needed."""

    def __init__(self, source: Source, damage: Iterable[Damage] = ()) -> None:
        self._source = source
        self._by_slice: dict[int, list[Damage]] = defaultdict(list)
        for each in damage:
            self._by_slice[each.z].append(each)
        self._masks: Memo[Mask | None] = Memo(256)

    def pixels(self, z: int, box: Box) -> Mask:
        """Return the damaged pixels in a box (y, x) of a slice."""
        damaged = np.zeros(shape_of(box), np.bool_)
        for number, damage in enumerate(self._by_slice[z]):
            area = damage.area
            if not overlaps(box, area.box):
                continue
            bins = self._masks.get((z, number), partial(mask_of, self._source, damage))
            if bins is not None:
                part = intersect(box, area.box)
                rows, columns = (np.r_[side] // area.binning for side in relative_to(part, area.box))
                enlarged = bins.take(rows, 0, mode="clip").take(columns, 1, mode="clip")
                damaged[relative_to(part, box)] |= enlarged
        return damaged
