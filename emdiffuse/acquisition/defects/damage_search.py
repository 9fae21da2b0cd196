"""Search every part of the slices of a stack for folds, tears and debris, with `damage.find_damage`.

* A *thumbnail* is a binned area of a slice, and *bins* are its pixels. "Pixels" are those of the stack.
* A wide slice is examined in overlapping *blocks* of a fixed size, each with its own thumbnail, so that small
  debris is found however wide the slice is.
* `screening` also searches one thumbnail of the whole tissue. That finds damage that is too large for a
  block, and damage in slices that are displaced by a large part of a block.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice, product
from math import ceil, prod
from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.appearance import SliceAppearance, appearance_of
from emdiffuse.acquisition.defects.damage import find_damage
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.core.boxes import (
    Box,
    bounding_box,
    expand,
    intersect,
    overlaps,
    relative_to,
    shape_of,
    slice_around,
)
from emdiffuse.imaging.morphology import Mask
from emdiffuse.imaging.warping import Image
from emdiffuse.readers.base import Source
from emdiffuse.runtime.computing_pool import computing_pool, map_in_processes
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.threads import map_in_threads
from emdiffuse.stores.findings import Action, Finding

MAX_BLOCK_SIDE = 1024
"""Largest side of a block without its overlap, in pixels."""
OVERLAP_BINS = 16
"""Number of bins by which a block is widened on each side, so that debris on its border is seen whole."""
TASK_DEPTH_RANGE = (8, 64)
"""Limits of the number of slices in one task of the search. Within them, it is the source's chunk depth."""
MAX_TASK_BINS = 2**25
"""Maximum number of bins in a task, which takes fewer slices if they are very wide."""
RUN_SLICES = 8
"""Number of slices of one block that a process searches at a time."""
MIN_HOLE_FRACTION = 0.25
"""Fraction of NaN from which a piece of damage is a hole. Its outline includes a margin."""
Outline = NDArray[Any]
"""The corners (n, 1, 2) of a piece of damage as (x, y), in the bins of a thumbnail."""
DamageOutlines = list[tuple[int, Outline, bool]]
"""The separate pieces of damage, each with the number of its slice, and whether it is certain."""


class Damage(NamedTuple):
    """A piece of damage in one slice.

    * area: the part of the slice in whose thumbnail it was found.
    * outline: its corners, in the bins of that thumbnail.
    * is_certain: whether it may be filled in.
    """

    area: BinnedArea
    z: int
    outline: Outline
    is_certain: bool

    @property
    def box(self) -> Box:
        """The bounding box (y, x), in pixels of the slice."""
        x, y, width, height = cv2.boundingRect(self.outline)
        return self.area.part((slice(y, y + height), slice(x, x + width))).box

    def mark(self, mask: Mask, box: Box) -> None:
        """Set the damaged pixels in a mask that covers a box (y, x) of the slice."""
        area = self.area
        if overlaps(box, area.box):
            bins = self.bins_in(area)
            part = intersect(box, area.box)
            # Enlarge the mask from bins to pixels. Pixels beyond the last whole bin take its value.
            rows, columns = (np.r_[side] // area.binning for side in relative_to(part, area.box))
            mask[relative_to(part, box)] |= bins.take(rows, 0, mode="clip").take(columns, 1, mode="clip")

    def bins_in(self, area: BinnedArea) -> Mask:
        """Return the mask of this damage in the thumbnail of any area."""
        offset = [own.start - other.start for own, other in zip(self.area.box, area.box, strict=True)]
        # Convert to pixels, shift, and convert to the other area's bins. The offset is reversed to (x, y).
        outline = (self.outline * self.area.binning + offset[::-1]) // area.binning
        return np.asarray(cv2.fillPoly(np.zeros(area.shape, np.uint8), [outline.astype(np.int32)], 1) > 0)

    def is_hole(self, source: Source) -> bool:
        """Return whether this piece is a hole of NaN, judging by its central part if it is very large."""
        box = tuple(slice_around((side.start + side.stop) // 2, MAX_BLOCK_SIDE, side) for side in self.box)
        marked = np.zeros(shape_of(box), np.bool_)
        self.mark(marked, box)
        return bool(np.isnan(source.plane(self.z, *box))[marked].sum() > MIN_HOLE_FRACTION * marked.sum())

    def lies_within(self, others: Iterable[Damage]) -> bool:
        """Return whether more than half of this piece is covered by other pieces."""
        own = self.bins_in(self.area)
        remaining = own.copy()
        for other in others:
            if other.z == self.z and overlaps(other.box, self.box):
                remaining &= ~other.bins_in(self.area)
        return bool(2 * remaining.sum() < own.sum())


def findings_of_damage(damage: Collection[Damage], action: Action = "kept") -> list[Finding]:
    """Return the findings about damage; the `action` applies only to certain damage."""
    certain = [piece for piece in damage if piece.is_certain]
    uncertain = [piece for piece in damage if not piece.is_certain and not piece.lies_within(certain)]
    findings = [finding.but(action=action) for finding in _findings_by_slice(certain)]
    findings += [finding.but(uncertain=True) for finding in _findings_by_slice(uncertain)]
    return sorted(findings, key=lambda finding: finding.first)


def _findings_by_slice(damage: Iterable[Damage]) -> Iterator[Finding]:
    """Yield one finding for each damaged slice; a region that several areas show counts once."""
    boxes_by_slice: dict[int, list[Box]] = {}
    for piece in sorted(damage, key=lambda piece: -prod(shape_of(piece.box))):
        boxes = boxes_by_slice.setdefault(piece.z, [])
        if not any(overlaps(piece.box, larger) for larger in boxes):
            boxes.append(piece.box)
    for z, boxes in boxes_by_slice.items():
        largest, *others = ((y.start, y.stop, x.start, x.stop) for y, x in boxes)
        yield Finding(kind="damaged", first=z, last=z, region=largest, elsewhere=others)


def search_thumbnails(
    thumbnails: Iterable[tuple[int, Image]], ends: Collection[int], binning: int, core: Box = ()
) -> DamageOutlines:
    """Return the damage in a series of thumbnails.

    * thumbnails: pairs of a slice number and its thumbnail, in order.
    * ends: the first and last slice of the stack. Other slices are examined only between two neighbours.
    * binning: the side of a thumbnail's pixel, in pixels of the stack.
    * core: the part of a block that damage must reach to count.
    """
    return list(
        chain.from_iterable(map_in_processes(SliceRun.search, _runs(thumbnails, ends, binning, core)))
    )


class SliceRun(NamedTuple):
    """Consecutive thumbnails by their slice number, and the other arguments of `search_thumbnails`."""

    thumbnails: dict[int, Image]
    ends: Collection[int]
    binning: int
    core: Box

    def search(self) -> DamageOutlines:
        """Return the damage in all but the outer two slices, and in those if they end the stack."""
        return list(chain.from_iterable(map_in_threads(self._search_triple, self._triples())))

    def _triples(self) -> Iterator[dict[int, SliceAppearance]]:
        recent: deque[tuple[int, SliceAppearance]] = deque(maxlen=3)
        appearances = map_in_threads(appearance_of, self.thumbnails.values())
        for numbered in zip(self.thumbnails, appearances, strict=True):
            recent.append(numbered)
            if len(recent) == 3:
                yield dict(recent)

    def _search_triple(self, triple: dict[int, SliceAppearance]) -> DamageOutlines:
        damaged = []
        for index, z in enumerate(triple):
            if index == 1 or z in self.ends:
                for mask, is_certain in find_damage(list(triple.values()), self.binning, self.core, index):
                    damaged += [(z, outline, is_certain) for outline in _outlines(mask)]
        return damaged


def _runs(
    thumbnails: Iterable[tuple[int, Image]], ends: Collection[int], binning: int, core: Box
) -> list[SliceRun]:
    """Divide a search into runs that overlap by two slices."""
    # The slices beside a blank one are compared across it.
    shown = [(z, thumbnail) for z, thumbnail in thumbnails if thumbnail.min() != thumbnail.max()]
    starts = range(0, len(shown) - 2, RUN_SLICES)
    return [SliceRun(dict(shown[start : start + RUN_SLICES + 2]), ends, binning, core) for start in starts]


def _outlines(mask: Mask) -> Sequence[Outline]:
    outlines, _ = cv2.findContours(mask.view(np.uint8), cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_SIMPLE)
    return outlines


def end_slices(source: Source, zs: Iterable[int]) -> list[int]:
    """Return those of `zs` that are the first or the last slice of the stack, ignoring missing slices."""
    present = _present_slices(source)
    return [z for z in zs if z in (present[0], present[-1])]


def search_blocks(source: Source, tissue: Box, zs: range, journal: Journal | None) -> list[Damage]:
    """Return the damage in the blocks that overlap the `tissue`; with a journal, progress is shown."""
    if max(shape_of(tissue)) <= MAX_BLOCK_SIDE:
        return []
    # The whole slice (`field`) is binned by the factor that reduces one block to a thumbnail.
    block = BinnedArea.of(tuple(slice(0, min(length, MAX_BLOCK_SIDE)) for length in shape_of(source.valid)))
    field = BinnedArea(source.valid, block.binning)
    # Each task searches a few slices of one group of blocks.
    max_depth = np.clip(source.block[0], *TASK_DEPTH_RANGE)
    tasks = []
    for blocks in _blocks_read_together(source, field, tissue):
        depth = int(np.clip(MAX_TASK_BINS // prod(shape_of(bounding_box(blocks))), 1, max_depth))
        tasks += [(blocks, zs[start : start + depth]) for start in range(0, len(zs), depth)]

    def search(numbers: range) -> Iterator[list[DamageOutlines]]:
        for number in numbers:
            yield _search_group(source, field, *tasks[number], journal or NO_JOURNAL)

    if journal is None:
        results = list(search(range(len(tasks))))
    else:
        label = f"searching {source.name} for damage"
        with computing_pool(source.shape):
            results = journal.map("pieces of damage", search, len(tasks), label, "block")
    damage = []
    for (blocks, _), result in zip(tasks, results, strict=True):
        for bins, pieces in zip(blocks, result, strict=True):
            area = field.part(expand(bins, OVERLAP_BINS, field.shape))
            damage += [Damage(area, *piece) for piece in pieces]
    return damage


def _blocks_read_together(source: Source, field: BinnedArea, tissue: Box) -> Iterator[Sequence[Box]]:
    """Yield the bins of the blocks that overlap the tissue, in groups that the source decodes at once."""
    axes = []
    for length, decoded in zip(field.shape, source.block[1:], strict=True):
        # Split the axis into `count` equal blocks, and group as many as one chunk of the source spans.
        count = ceil(length * field.binning / MAX_BLOCK_SIDE)
        sides = [slice(n * length // count, (n + 1) * length // count) for n in range(count)]
        group_size = ceil(decoded / MAX_BLOCK_SIDE)
        axes.append([sides[n : n + group_size] for n in range(0, count, group_size)])
    for rows, columns in product(*axes):
        blocks = [bins for bins in product(rows, columns) if overlaps(field.part(bins).box, tissue)]
        if blocks:
            yield blocks


def _search_group(
    source: Source, field: BinnedArea, blocks: Sequence[Box], zs: range, journal: Journal
) -> list[DamageOutlines]:
    """Return the damage of some slices in each block of a group."""
    bins = expand(bounding_box(blocks), OVERLAP_BINS, field.shape)
    area = field.part(bins)
    images = dict(zip(zs, area.read(source, zs), strict=True))
    present = _present_slices(source)
    # Add the nearest present slice on each side, so that the first and last of `zs` have two neighbours.
    numbers = present[max(bisect_left(present, zs.start) - 1, 0) : bisect_left(present, zs.stop) + 1]
    images |= {z: area.read_slice(source, z) for z in numbers if z not in zs}
    inputs = []
    for block in blocks:
        padded = expand(block, OVERLAP_BINS, field.shape)
        thumbnails = [(z, images[z][relative_to(padded, bins)]) for z in numbers]
        inputs.append((thumbnails, end_slices(source, numbers), field.binning, relative_to(block, padded)))

    def search() -> list[DamageOutlines]:
        runs = [_runs(*arguments) for arguments in inputs]
        results = map_in_processes(SliceRun.search, chain.from_iterable(runs))
        return [list(chain.from_iterable(islice(results, len(of_block)))) for of_block in runs]

    return journal.cached_result(("damage", inputs), search)


def _present_slices(source: Source) -> list[int]:
    return sorted(set(range(source.shape[0])) - set(source.missing))
