"""Measure the displacement between neighbouring slices, from coarse to fine, over the whole field.

* A *link* (`SliceMatch`) says where the patches of an earlier slice lie in a slice. Each slice is linked to
  the nearest earlier one that it matches, so a ruined slice is skipped.
* The *similarity* of a link is the mean correlation of its patches. Its *significance* says by how many
  standard deviations the patches agree better than by chance.
* A *stretch* is a run of `STRETCH_SLICES` consecutive slices. Links describe the slices as they are stored,
  so stretches are measured independently, by any number of workers, and only again if their pixels change.
* An *overview* is a binned slice that is held in memory. The overviews decide which slices are linked. Finer
  levels of large slices are then read region by region, for all slices together, because these share chunks.
"""

import base64
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from math import prod
from threading import Lock
from typing import Any

import numpy as np
from cachetools import LRUCache

from emdiffuse.core.boxes import Box, expand, overlapping_cells, relative_to, shape_of
from emdiffuse.imaging.slice_matching.matcher import MIN_CONTROL_RATIO, SliceMatcher
from emdiffuse.imaging.slice_matching.patches import (
    CONTRAST_WINDOW,
    MIN_SIGNIFICANCE,
    PATCH_SIDE,
    SEARCH_RADIUS,
    PatchGrid,
    PatchMatches,
    PatchSearch,
    normalised_texture,
    significance_of,
)
from emdiffuse.imaging.warping import Image, bin_image
from emdiffuse.readers.base import Source
from emdiffuse.registration.stacks.fine_shift import fine_detail, shift_refinement
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.threads import map_in_threads
from emdiffuse.stores.digests import UNKNOWN_DIGEST

STRETCH_SLICES = 32
"""Number of slices that are measured together."""
MIN_BINNING = 2
"""Binning that averages out enough noise for a match."""
BINNED_SPACING_RANGE = (0.5, 4)
"""Range of the slice spacing in binned pixels. Finer detail does not continue from one slice to the next."""
BINNED_PIXEL_NM = 20.0
"""Preferred side of a binned pixel, in nanometers.

With smaller pixels, several patches lie in one biological cell, and so do not move independently.
"""
MIN_BINNED_SIDE = 50
"""Smallest side of a binned slice, in pixels, that has enough patches to compare with each other."""
LEVEL_RATIO = 4
"""Ratio of the binnings of two levels."""
GAP_BINNING_FACTORS = (2, 4)
"""Further binnings at which slices are compared across lost ones, where only larger structures continue."""
MAX_OVERVIEW_PIXELS = 2**20
"""Maximum number of pixels of an overview, which is a binned slice that is held in memory."""
MAX_REFINED_PIXELS = 2**19
"""Maximum number of pixels of a slice whose shift is refined. In larger ones, tissue motion cancels."""
REGION_SIDE = 1024
"""Side of the regions in which a chunked volume is read, in pixels."""
MAX_READING_THREADS = 4
"""Number of threads that hold such a region at once."""
MAX_LINK_CANDIDATES = 4
"""Number of earlier slices among which a slice looks for its match."""
MAX_RECENT_FAILURES = 5
"""Number of recent slices without a significant match, after which the search for large rotations stops."""
MIN_SWAP_GAIN = 1.1
"""Factor by which two slices must match their neighbours better in the other order."""


@dataclass(frozen=True)
class SliceMatch:
    """The link from a slice to the earlier slice that it matches.

    * z: the number of the slice.
    * earlier: the number of the earlier slice.
    * matches: where the earlier slice's patches lie in this one; None if it matches no slice.
    * is_blank: whether the slice has no image.
    * has_tissue: whether it shows more than noise.
    * is_swapped: whether it belongs before its predecessor.
    * refinement: a correction (y, x) of the shift of the whole field; see `fine_shift`.
    """

    z: int
    earlier: int
    matches: PatchMatches | None = None
    is_blank: bool = False
    has_tissue: bool = True
    is_swapped: bool = False
    refinement: Sequence[float] = (0.0, 0.0)

    @property
    def significance(self) -> float:
        """The significance of the matches, or 0 without any."""
        return significance_of(self.matches)

    @property
    def similarity(self) -> float:
        """The mean correlation of the matches, or 0 without any."""
        return self.matches.similarity if self.matches else 0.0

    @property
    def is_unmatched(self) -> bool:
        """Whether its slice has an image that matches no earlier one."""
        return not (self.matches or self.is_blank)

    def packed(self) -> dict[str, Any]:
        """Return the link as a dictionary that can be saved; the values of the patches are in base64."""
        if self.matches is None:
            return vars(self)
        matches = self.matches
        patches = base64.b64encode(np.dstack([matches.residuals, matches.correlations]).tobytes()).decode()
        return vars(self) | {"matches": (matches.grid.binning, matches.linear, matches.shift, patches)}

    @classmethod
    def unpacked(cls, record: dict[str, Any], grids: Callable[[int], PatchGrid]) -> SliceMatch:
        """Return the link of a record, given the grid of each binning."""
        if record["matches"] is None:
            return cls(**record)
        binning, linear, shift, text = record["matches"]
        grid = grids(binning)
        # The shape is (rows, columns, 3): the residual (y, x) and the correlation of each patch.
        patches = np.frombuffer(base64.b64decode(text), np.float16).reshape(len(grid.centres), -1, 3)
        return replace(
            cls(**record), matches=PatchMatches(grid, linear, shift, patches[..., :2], patches[..., 2])
        )


def finest_binning(size: tuple[int, int], spacing: float, pixel_size: float | None) -> int:
    """Return the binning for a slice spacing in pixels, and a pixel size in nanometers if that is known.

    Finer pixels of the same tissue thus give the same patches.
    """
    coarsest, finest = np.divide(spacing, BINNED_SPACING_RANGE)
    binning = np.clip(BINNED_PIXEL_NM / pixel_size, finest, coarsest) if pixel_size else finest
    return max(min(round(binning), min(size) // MIN_BINNED_SIDE), MIN_BINNING)


def pyramid_grids(size: tuple[int, int], finest: int) -> list[PatchGrid]:
    """Return the grids on which slices of a size are compared, from coarse to fine."""
    binnings = [finest]
    # Add a coarser level while the coarsest is more than 16 patches long, and the next would still be one
    # patch wide.
    while max(size) > 16 * PATCH_SIDE * binnings[0] and min(size) >= LEVEL_RATIO * PATCH_SIDE * binnings[0]:
        binnings.insert(0, LEVEL_RATIO * binnings[0])
    return [PatchGrid(size, binning) for binning in binnings]


class StackMatches:
    """The links of all slices of a stack, indexed by slice number.

    * journal: keeps the links on disk instead of in memory.
    * digests: the checksums of the slices. Where they are unchanged, the links of an earlier run are reused.
    * binning: the finest binning at which slices are compared.
    * any_angle: whether slices may be mirrored or rotated far.
    """

    def __init__(
        self,
        source: Source,
        journal: Journal,
        digests: Sequence[str] = (),
        binning: int = MIN_BINNING,
        any_angle: bool = True,
    ) -> None:
        self.source = source
        self.depth = source.shape[0]
        self.size = source.shape[1:]
        self.binning = binning
        self.any_angle = any_angle
        self._journal = journal if digests else replace(journal, memory=None)
        self._grids = cache(partial(PatchGrid, self.size))
        # Links that are saved on disk can be read again, so only a few stretches then stay in memory.
        self._stretches: LRUCache[int, list[SliceMatch]] = LRUCache(3 if journal.folder else self.depth)
        self._lock = Lock()
        self._digests = digests or [UNKNOWN_DIGEST] * self.depth
        journal.map("measured", self._measure, self.depth, "measuring shifts", "slice", size=STRETCH_SLICES)

    def __getitem__(self, z: int) -> SliceMatch:
        return self._stretch(z - z % STRETCH_SLICES)[z % STRETCH_SLICES]

    def __iter__(self) -> Iterator[SliceMatch]:
        return (self[z] for z in range(self.depth))

    def _measure(self, zs: range) -> list[None]:
        """Measure one stretch as a task of the journal. Its links are saved separately, not returned."""
        return [None] * len(self._stretch(zs.start))

    def _stretch(self, start: int) -> list[SliceMatch]:
        """Return the links of a stretch. A cached method would form a cycle, which keeps the source open."""
        with self._lock:
            links = self._stretches.get(start)
        if links is None:
            links = self._load_or_measure(start)
            with self._lock:
                self._stretches[start] = links
        return links

    def _load_or_measure(self, start: int) -> list[SliceMatch]:
        """Return the links of the stretch that begins at slice `start`."""
        source = self.source
        zs = range(start, min(start + STRETCH_SLICES, self.depth))
        # The result is cached under the digests of all slices that it depends on.
        before = [z for z in range(max(start - STRETCH_SLICES // 2, 0), start) if z not in source.missing]
        after = [z for z in range(start, min(zs.stop + 1, self.depth)) if z not in source.missing]
        needed = before[-MAX_LINK_CANDIDATES:] + after
        search = (self.binning, self.any_angle)
        inputs = ("links", zs, self.size, source.dtype.name, search, [(z, self._digests[z]) for z in needed])
        measure = partial(measure_stretch, source, zs, needed, *search)
        recall = partial(self._journal.cached_result, inputs, measure)
        return [
            SliceMatch.unpacked(record, self._grids)
            for record in self._journal.compute_once(f"links-{start}", recall)
        ]


def measure_stretch(
    source: Source, zs: range, needed: list[int], binning: int, any_angle: bool
) -> list[dict[str, Any]]:
    """Return the packed links of consecutive slices.

    * zs: the slices to link.
    * needed: the slices to read, which include neighbours but no missing slices.
    * binning, any_angle: see `StackMatches`.
    """
    shorter, longer = sorted(source.shape[1:])
    # Slices with room for only one patch stay unlinked, since no other patch could confirm its match.
    if shorter < binning * PATCH_SIDE or longer < binning * (PATCH_SIDE + SEARCH_RADIUS):
        return [SliceMatch(z, z - 1, is_blank=z not in needed).packed() for z in zs]
    stretch = _StretchMatcher(source, needed, binning, any_angle)
    by_slice = stretch.links(zs.start)
    links = [by_slice.get(z, SliceMatch(z, z - 1, is_blank=True, has_tissue=False)) for z in zs]
    for grid in stretch.finer_levels:
        links = stretch.refined(links, grid)
    if shorter * longer <= MAX_REFINED_PIXELS:
        links = list(map_in_threads(stretch.with_fine_shift, links))
    return [link.packed() for link in links]


class _StretchMatcher(SliceMatcher):
    """Links the slices `zs` of a source.

    It inherits the matching of two slices (`match`, `match_near`, `run`), the `overviews` and their
    `binning`, and the `finest` binning of all levels. `finer_levels` are the grids of the levels that are too
    large to be held in memory.
    """

    def __init__(self, source: Source, zs: list[int], finest: int, any_angle: bool) -> None:
        self.source = source
        # `source.block` is the shape that is decoded at once. Larger regions are read if it spans only one
        # slice.
        self.region = REGION_SIDE if source.block[0] > 1 else 4 * REGION_SIDE
        size = source.shape[1:]
        coarsest, *others = pyramid_grids(size, finest)
        self.finer_levels = [grid for grid in others if prod(size) > MAX_OVERVIEW_PIXELS * grid.binning**2]
        in_memory = [coarsest, *others[: len(others) - len(self.finer_levels)]]
        super().__init__({}, in_memory[-1].binning, in_memory, finest, may_rotate=any_angle)

        # The overviews are read region by region, for all slices together, because these share chunks.
        whole = self._whole_box(self.binning)
        overviews = np.empty((len(zs), *shape_of(whole)), np.float32)
        for _, box in overlapping_cells(whole, (self.region // self.binning,) * 2, shape_of(whole)):
            read = partial(self._read, binning=self.binning, box=box)
            for overview, part in zip(overviews, map_in_threads(read, zs, MAX_READING_THREADS), strict=True):
                overview[box] = part
        self.overviews = {z: image for z, image in zip(zs, overviews, strict=True) if np.ptp(image) > 0}

    def _read(self, z: int, binning: int, box: Box) -> Image:
        """Read a box (y, x) of a slice, which is given in binned pixels, and bin it."""
        sides = (slice(int(side.start) * binning, int(side.stop) * binning) for side in box)
        return bin_image(self.source.read(z, z + 1, *sides)[0], binning)

    def _texture_within(self, z: int, binning: int, box: Box) -> Image:
        """Return a box of the contrast-normalised slice; a level finer than the overviews is read anew."""
        if binning >= self.binning:
            return super()._texture_within(z, binning, box)
        padded = expand(box, CONTRAST_WINDOW, shape_of(self._whole_box(binning)))
        return normalised_texture(self._read(z, binning, padded))[relative_to(box, padded)]

    def links(self, start: int) -> dict[int, SliceMatch]:
        """Link the slices from the one before `start` on, by their overviews."""
        links: dict[int, SliceMatch] = {}
        failures = 0.0
        # A link depends on the earlier ones, but the search in the nearest slice does not, and runs ahead.
        for z in map_in_threads(self._searched, [z for z in self.overviews if z >= start - 1]):
            links[z] = self._link(z, links, search_widely=failures < MAX_RECENT_FAILURES)
            # A match cancels only a quarter of a failure, so that lone matches among many failures do not
            # restart the slow searches.
            if links[z].significance > MIN_SIGNIFICANCE:
                failures = max(failures - 0.25, 0)
            else:
                failures = min(failures + 1, MAX_RECENT_FAILURES + 1)
        links = {z: self._with_opposite_step(link, links) for z, link in links.items()}
        return {z: replace(link, is_swapped=self._is_swapped(z, links)) for z, link in links.items()}

    def _candidates(self, z: int) -> list[int]:
        """Return the earlier slices to which a slice may be linked, the nearest first."""
        return sorted((earlier for earlier in self.overviews if earlier < z), reverse=True)[
            :MAX_LINK_CANDIDATES
        ]

    def _searched(self, z: int) -> int:
        """Search for the nearest candidate in a slice, and return the number of that slice."""
        if candidates := self._candidates(z):
            self.search_nearby(candidates[0], z)
        return z

    def _link(self, z: int, links: dict[int, SliceMatch], search_widely: bool) -> SliceMatch:
        """Link slice z to the first of its candidates that it matches.

        The `links` of the candidates themselves help to reject three kinds of chance matches:

        * A weak match that skips a better linked slice, because that slice is intact and nearer.
        * After lost sections, any match that skips a linked slice.
        * A doubtful match with a large shift, if the slice before that candidate matches clearly better. This
          happens beside a mirrored slice.
        """
        candidates = self._candidates(z)
        has_tissue = self.has_tissue(z)
        link = SliceMatch(z, z - 1, has_tissue=has_tissue)
        for number, earlier in enumerate(candidates if search_widely else candidates[:1]):
            skipped_significance = max(
                (links[n].significance for n in candidates[:number] if n in links), default=0
            )
            if skipped_significance and z - candidates[0] > 1:
                break
            matches = self.match(earlier, z, any_angle=has_tissue and search_widely and number < 2)
            is_nearest = number == 0
            if z - earlier > 1 and is_nearest:
                matches = self._across_gap(earlier, z, matches)
            candidate = SliceMatch(z, earlier, matches)
            is_credible = candidate.significance > min(skipped_significance, MIN_SIGNIFICANCE)
            if is_credible and candidate.similarity > MIN_CONTROL_RATIO * link.similarity:
                link = candidate
            # Stop at a match, unless it is a doubtful one with a large shift to the nearest candidate.
            if not link.matches:
                continue
            if not is_nearest or link.matches.is_convincing or not self._is_far(link.matches):
                break
        return link

    def _is_far(self, matches: PatchMatches) -> bool:
        """Return whether a shift lies beyond the reach of the patches, so that it had to be searched for."""
        return bool(np.abs(matches.shift).max() > SEARCH_RADIUS * self.finest)

    def _with_opposite_step(self, link: SliceMatch, links: dict[int, SliceMatch]) -> SliceMatch:
        """Return a link, or a better one that undoes a large step just before or after it.

        A displaced slice has two opposite steps. If only one were found, it would pass for a lasting jump.
        """
        z = link.z
        if z - 1 not in self.overviews:
            return link
        for adjacent in (links[n] for n in (z - 1, z + 1) if n in links):
            step = adjacent.matches
            if step and self._is_far(step) and adjacent.similarity > link.similarity:
                returning = replace(link, earlier=z - 1, matches=self.match_near(z - 1, z, -step.shift))
                link = max(link, returning, key=lambda option: option.similarity)
        return link

    def _across_gap(self, first: int, second: int, matches: PatchMatches | None) -> PatchMatches | None:
        """Return the finest significant match of two slices with a gap between them, or else the best one."""
        for binning in (ratio * self.finest for ratio in GAP_BINNING_FACTORS):
            fits = self.binning <= binning <= min(self.size) / (PATCH_SIDE + SEARCH_RADIUS)
            if fits and significance_of(matches) < MIN_SIGNIFICANCE:
                grids = [PatchGrid(self.size, binning)]
                matcher = SliceMatcher(self.overviews, self.binning, grids, may_rotate=self.may_rotate)
                coarse = matcher.match(first, second)
                # Few and overlapping patches also agree by chance.
                if coarse and matcher.beats_control(first, second, coarse):
                    matches = max(matches, coarse, key=significance_of)
        return matches

    def _is_swapped(self, z: int, links: dict[int, SliceMatch]) -> bool:
        """Return whether slices z - 1 and z both match their other neighbours better in the other order."""
        similarities = []
        for n in (z - 1, z, z + 1):
            link = links.get(n)
            if link is None or link.matches is None or link.earlier != link.z - 1:
                return False
            similarities.append(link.matches.similarity)
        before, between, after = similarities
        if between < MIN_SWAP_GAIN * max(before, after):
            return False
        # In the other order, z - 2 would be next to z, and z - 1 next to z + 1.
        crossed = (self.match(first, first + 2) for first in (z - 2, z - 1))
        exchanged = zip(crossed, (before, after), strict=True)
        return all(matches and matches.similarity > MIN_SWAP_GAIN * stored for matches, stored in exchanged)

    def _detail(self, z: int) -> Image:
        return self._textures.get((z, 1), lambda: fine_detail(self._read(z, 1, self._whole_box(1))))

    def with_fine_shift(self, link: SliceMatch) -> SliceMatch:
        """Return a link with the refinement of its shift."""
        if link.matches is None:
            return link
        change = shift_refinement(self._detail(link.earlier), self._detail(link.z), link.matches)
        return replace(link, refinement=change.tolist())

    def refined(self, links: list[SliceMatch], grid: PatchGrid) -> list[SliceMatch]:
        """Repeat the matches on a level that is too large for the memory.

        A link keeps its coarser match if the finer one is not significant, as in very noisy slices.
        """
        searches = {n: PatchSearch(grid, link.matches) for n, link in enumerate(links) if link.matches}

        def run(region: Box, n: int) -> None:
            self.run(searches[n], links[n].earlier, links[n].z, region)

        for region in grid.regions(self.region):
            list(map_in_threads(partial(run, region), searches, MAX_READING_THREADS))
        refined = list(links)
        for n, search in searches.items():
            result = search.result()
            if result.significance > MIN_SIGNIFICANCE:
                refined[n] = replace(links[n], matches=result)
        return refined
