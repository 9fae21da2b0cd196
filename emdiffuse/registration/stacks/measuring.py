"""Measure the displacement between neighbouring slices, from coarse to fine, over the whole field.

Each slice is linked to the latest earlier one that it matches, so a ruined slice is bridged. A link describes
two slices as they are stored, and does not depend on any alignment. Stretches of slices are therefore
measured independently, by any number of workers, and only again if their pixels change.

Overviews of a stretch are held in memory, and decide the links. The finer levels of large slices are then
read region by region, for all slices together, because these share chunks.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from math import prod
from typing import Any

import numpy as np

from emdiffuse.core.boxes import Box, cells_in, expand, intersect, relative_to, shape_of
from emdiffuse.imaging.warping import Image, binned
from emdiffuse.readers.base import Source
from emdiffuse.registration.stacks.fine_shift import detail_of, refinement
from emdiffuse.registration.stacks.patches import (
    CONTRAST_WINDOW,
    RADIUS,
    SIDE,
    SIGNIFICANCE,
    Matches,
    PatchGrid,
    Search,
    texture_of,
)
from emdiffuse.registration.stacks.poses import Pose, nearby_pose, searched_pose
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.threads import Memo, thread_count
from emdiffuse.stores.digests import UNKNOWN, pixel_digests

STRETCH = 32
"""Number of slices that are measured together."""
FINEST, RATIO = 2, 4
"""Binning of the finest level, and its ratio between levels."""
OVERVIEW = 2**20
"""Most pixels of an overview."""
SMALL_FIELD = 2**19
"""Most pixels of a slice whose shift is refined. In a larger one, the motion of tissue cancels anyway."""
REGION = 1024
"""Side of the regions in which a chunked volume is read, in pixels."""
REACH = 4
"""Number of earlier slices among which a slice looks for its match."""
CONTROL_GAIN = 1.35
"""Factor by which a weak match must exceed its control. Neighbours at a factor of 10 reach about 1.9."""
PATIENCE = 5
"""Number of recent slices without a firm match, after which large rotations are no longer searched."""
ROUNDS = 3
"""Most searches at one level. Each extends the match from the part of the field that was within reach."""
SWAP_GAIN = 1.1
"""Factor by which two slices must match their neighbours better in the other order."""
STRUCTURE = 0.65
"""Correlation between adjacent pixels of a texture that noise stays below; tissue has about 0.8."""


@dataclass(frozen=True)
class Link:
    """The `matches` of the patches of an `earlier` slice in slice `z`; None if it matches no slice.

    A slice that `is_swapped` belongs before its predecessor. One without an image `is_blank`. The
    `refinement` (y, x) is added to the shift of the whole field; see `fine_shift`.
    """

    z: int
    earlier: int
    matches: Matches | None = None
    is_blank: bool = False
    has_tissue: bool = True
    is_swapped: bool = False
    refinement: Sequence[float] = (0.0, 0.0)

    @property
    def significance(self) -> float:
        """That of its matches, or 0 without any."""
        return self.matches.significance if self.matches else 0.0

    def packed(self) -> dict[str, Any]:
        """Return the link as a record for a journal."""
        if self.matches is None:
            return vars(self)
        found = self.matches
        patches = base64.b64encode(np.dstack([found.residuals, found.correlations]).tobytes()).decode()
        return vars(self) | {"matches": (found.grid.binning, found.linear, found.shift, patches)}

    @classmethod
    def unpacked(cls, record: dict[str, Any], grids: dict[int, PatchGrid]) -> Link:
        """Return the link of a record, given the grid of each binning."""
        if record["matches"] is None:
            return cls(**record)
        binning, linear, shift, text = record["matches"]
        grid = grids[binning]
        patches = np.frombuffer(base64.b64decode(text), np.float16).reshape(len(grid.centres), -1, 3)
        return replace(cls(**record), matches=Matches(grid, linear, shift, patches[..., :2], patches[..., 2]))


def levels(size: tuple[int, int]) -> list[PatchGrid]:
    """Return the grids on which slices of a size are compared, from coarse to fine."""
    binnings = [FINEST]
    while max(size) > 16 * SIDE * binnings[0] and min(size) >= RATIO * SIDE * binnings[0]:
        binnings.insert(0, RATIO * binnings[0])
    return [PatchGrid(size, binning) for binning in binnings]


class Measurements:
    """The links of a stack, which a `journal` keeps on disk instead of in memory."""

    def __init__(self, source: Source, journal: Journal) -> None:
        self.source = source
        self.depth = source.shape[0]
        self.size = source.shape[1:]
        self._journal = journal
        self._grids = {grid.binning: grid for grid in levels(self.size)}
        self._stretch = lru_cache(3 if journal.folder else None)(self._recorded)
        self._digests = [UNKNOWN] * self.depth
        if journal.memory is not None:
            label = "digests of the slices"
            self._digests = pixel_digests(source.voxels, "unaligned", label, journal, thread_count(4))
        journal.map("measured", self._measure, self.depth, "measuring shifts", "slice", size=STRETCH)

    def __getitem__(self, z: int) -> Link:
        return self._stretch(z - z % STRETCH)[z % STRETCH]

    def __iter__(self) -> Iterator[Link]:
        return map(self.__getitem__, range(self.depth))

    def _measure(self, zs: range) -> list[None]:
        return [None] * len(self._stretch(zs.start))

    def _recorded(self, start: int) -> list[Link]:
        source = self.source
        zs = range(start, min(start + STRETCH, self.depth))
        before = [z for z in range(max(start - STRETCH // 2, 0), start) if z not in source.missing]
        after = [z for z in range(start, min(zs.stop + 1, self.depth)) if z not in source.missing]
        needed = before[-REACH:] + after
        inputs = ("links", zs, self.size, source.dtype.name, [(z, self._digests[z]) for z in needed])
        recall = partial(self._journal.recalled, inputs, partial(measure_stretch, source, zs, needed))
        return [Link.unpacked(record, self._grids) for record in self._journal.once(f"links-{start}", recall)]


def measure_stretch(source: Source, zs: range, needed: list[int]) -> list[dict[str, Any]]:
    """Return the packed links of some slices; the `needed` ones are not missing, and include neighbours."""
    shorter, longer = sorted(source.shape[1:])
    if shorter < FINEST * SIDE or longer < FINEST * (SIDE + RADIUS):  # one patch cannot be verified
        return [Link(z, z - 1, is_blank=z not in needed).packed() for z in zs]
    with ThreadPoolExecutor(thread_count(4)) as pool:
        stretch = _Stretch(source, needed, pool)
        found = stretch.links(zs.start)
        links = [found.get(z, Link(z, z - 1, is_blank=True, has_tissue=False)) for z in zs]
        for grid in stretch.finer_levels:
            links = stretch.refined(links, grid)
        if shorter * longer <= SMALL_FIELD:
            links = list(map(stretch.with_fine_shift, links))
    return [link.packed() for link in links]


class _Stretch:
    """Some slices of a source, with their overviews."""

    def __init__(self, source: Source, zs: list[int], pool: ThreadPoolExecutor) -> None:
        self.source = source
        self.size = source.shape[1:]
        self.pool = pool
        self.region = REGION if source.block[0] > 1 else 4 * REGION
        coarsest, *others = levels(self.size)
        self.finer_levels = [grid for grid in others if prod(self.size) > OVERVIEW * grid.binning**2]
        self.levels = [coarsest, *others[: len(others) - len(self.finer_levels)]]
        self.binning = self.levels[-1].binning
        self._textures: Memo[Image] = Memo((REACH + 1) * len(self.levels))

        whole = self._whole(self.binning)
        overviews = np.empty((len(zs), *shape_of(whole)), np.float32)
        for _, box in cells_in(whole, (self.region // self.binning,) * 2, shape_of(whole)):
            for overview, z in zip(overviews, zs, strict=True):
                overview[box] = self._read(z, self.binning, box)
        self.overviews = {z: image for z, image in zip(zs, overviews, strict=True) if np.ptp(image) > 0}

    def _whole(self, binning: int) -> Box:
        return tuple(slice(0, n // binning) for n in self.size)

    def _read(self, z: int, binning: int, box: Box) -> Image:
        sides = (slice(int(side.start) * binning, int(side.stop) * binning) for side in box)
        return binned(self.source.read(z, z + 1, *sides)[0], binning)

    def _texture(self, z: int, binning: int, box: Box) -> Image:
        """Return a box of the texture of a binned slice, which is 0 beyond its edges."""
        texture = np.zeros(shape_of(box), np.float32)
        whole = self._whole(binning)
        inside = intersect(box, whole)
        if min(shape_of(inside)) <= 0:
            return texture
        if binning < self.binning:
            known = expand(inside, CONTRAST_WINDOW, shape_of(whole))
            values = texture_of(self._read(z, binning, known))
        else:
            known = whole
            ratio = binning // self.binning
            values = self._textures.get((z, binning), lambda: texture_of(binned(self.overviews[z], ratio)))
        texture[relative_to(inside, box)] = values[relative_to(inside, known)]
        return texture

    def _run(self, search: Search, first: int, second: int, *region: Box) -> None:
        binning = search.grid.binning
        search.run(partial(self._texture, first, binning), partial(self._texture, second, binning), *region)

    def links(self, start: int) -> dict[int, Link]:
        """Link the slices from the one before `start` on, by their overviews."""
        links: dict[int, Link] = {}
        failures = 0.0
        shown = list(self.overviews)
        for number, z in enumerate(shown):
            if z >= start - 1:
                links[z] = self._link(z, shown[:number][::-1][:REACH], links, is_hopeful=failures < PATIENCE)
                # Lone matches among many failures do not pay for more searches.
                is_firm = links[z].significance > SIGNIFICANCE
                failures = max(failures - 0.25, 0) if is_firm else min(failures + 1, PATIENCE + 1)
        return {z: replace(link, is_swapped=self._is_swapped(z, links)) for z, link in links.items()}

    def _link(self, z: int, candidates: list[int], links: dict[int, Link], is_hopeful: bool) -> Link:
        """Link a slice to the first of the candidates that it matches, given their own `links`.

        A weak match beyond a slice that is better linked is chance, because that slice is intact and nearer.
        """
        has_tissue = _has_structure(self._texture(z, self.binning, self._whole(self.binning)))
        for number, earlier in enumerate(candidates if is_hopeful else candidates[:1]):
            matches = self._match(earlier, z, any_angle=has_tissue and is_hopeful and number < 2)
            skipped = max((links[n].significance for n in candidates[:number] if n in links), default=0)
            if matches and matches.significance > min(skipped, SIGNIFICANCE):
                return Link(z, earlier, matches)
        return Link(z, z - 1, has_tissue=has_tissue)

    def _match(self, first: int, second: int, any_angle: bool = False) -> Matches | None:
        """Match two slices as they lie, or else in the pose that their thumbnails suggest."""
        best = self._descend(first, second, Pose())
        if best.is_convincing:
            return best
        for find_pose in (nearby_pose, searched_pose)[: 1 + any_angle]:
            pose = find_pose(self.overviews[first], self.overviews[second])
            posed = self._descend(first, second, pose) if pose else best
            # A large shift leaves fewer patches to agree, so clearly better correlations count too.
            margin = 0 if posed.similarity > CONTROL_GAIN * best.similarity else 1
            if posed.is_broad and posed.significance > max(best.significance + margin, SIGNIFICANCE / 2):
                best = posed
            if best.significance > SIGNIFICANCE and self._beats_chance(first, second, best):
                return best
        return best if self._beats_chance(first, second, best) else None

    def _beats_chance(self, first: int, second: int, matches: Matches) -> bool:
        """Return whether patches match clearly better than in the same slice upside down.

        Between thick sections the patches move in all directions, so their agreement alone says little.
        """
        if matches.is_convincing:
            return True
        if not SIGNIFICANCE / 4 < matches.significance < 2 * SIGNIFICANCE:
            return matches.significance > SIGNIFICANCE
        control = Search(matches.grid, Matches.assumed(matches.grid, -matches.linear, matches.shift))
        self._run(control, first, second)
        return matches.similarity > CONTROL_GAIN * control.result().similarity

    def _descend(self, first: int, second: int, pose: Pose) -> Matches:
        """Refine a pose on each level of the overviews."""
        shift = self.binning * np.array(pose.shift[::-1])
        matches = Matches.assumed(self.levels[0], pose.linear[::-1, ::-1], shift)
        for grid in self.levels:
            guess = matches
            for _ in range(ROUNDS):
                search = Search(grid, guess)
                self._run(search, first, second)
                found = search.result()
                change = np.abs(found.affine(grid.centres) - guess.affine(grid.centres)).max()
                # Widely scattered patches reach the border of the search, which must then be well centred.
                slack = RADIUS * grid.binning * found.agreement / 2
                if change < slack or found.significance < SIGNIFICANCE / 2:
                    break
                guess = found
            if found.significance > SIGNIFICANCE or (grid.binning == FINEST and not matches.significance):
                matches = found
        return matches

    def _is_swapped(self, z: int, links: dict[int, Link]) -> bool:
        """Return whether slices z - 1 and z both match their other neighbours better in the other order."""
        similarities = []
        for link in map(links.get, (z - 1, z, z + 1)):
            if link is None or link.matches is None or link.earlier != link.z - 1:
                return False
            similarities.append(link.matches.similarity)
        before, between, after = similarities
        if between < SWAP_GAIN * max(before, after):
            return False
        exchanged = zip(map(self._match, (z - 2, z - 1), (z, z + 1)), (before, after), strict=True)
        return all(matches and matches.similarity > SWAP_GAIN * stored for matches, stored in exchanged)

    def _detail(self, z: int) -> Image:
        return self._textures.get((z, 1), lambda: detail_of(self._read(z, 1, self._whole(1))))

    def with_fine_shift(self, link: Link) -> Link:
        """Return a link with the refinement of its shift."""
        if link.matches is None:
            return link
        change = refinement(self._detail(link.earlier), self._detail(link.z), link.matches)
        return replace(link, refinement=change.tolist())

    def refined(self, links: list[Link], grid: PatchGrid) -> list[Link]:
        """Repeat the matches on a level that is too large for the memory; very noisy slices keep theirs."""
        searches = {n: Search(grid, link.matches) for n, link in enumerate(links) if link.matches}

        def run(region: Box, n: int) -> None:
            self._run(searches[n], links[n].earlier, links[n].z, region)

        for region in grid.regions(self.region):
            list(self.pool.map(partial(run, region), searches))
        refined = list(links)
        for n, search in searches.items():
            found = search.result()
            if found.significance > SIGNIFICANCE:
                refined[n] = replace(links[n], matches=found)
        return refined


def _has_structure(texture: Image) -> bool:
    """Return whether a texture is smoother than noise along both axes, which stripes are not."""
    along_y = np.sum(texture[1:] * texture[:-1])
    along_x = np.sum(texture[:, 1:] * texture[:, :-1])
    return bool(min(along_y, along_x) > STRUCTURE * np.sum(texture**2))
