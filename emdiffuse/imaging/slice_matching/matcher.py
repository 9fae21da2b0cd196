"""Match two slices patch by patch, after a coarse search if they are too far apart for the patches.

* A *texture* is a binned slice whose local mean and contrast are normalised.
* A *pose* is a coarse guess of the shift, rotation and mirroring between two slices.
* The *similarity* of a match is the mean correlation of its patches. Its *significance* says by how many
  standard deviations their motions agree better than by chance.
* A *control* is the same match with one slice rotated by 180 degrees, which shows what chance can reach.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import numpy as np

from emdiffuse.core.boxes import Box, intersect, relative_to, shape_of
from emdiffuse.imaging.slice_matching.patches import (
    MIN_SIGNIFICANCE,
    SEARCH_RADIUS,
    Float64Array,
    PatchGrid,
    PatchMatches,
    PatchSearch,
    normalised_texture,
)
from emdiffuse.imaging.slice_matching.poses import Pose, find_nearby_pose, search_all_poses
from emdiffuse.imaging.warping import Image, bin_image
from emdiffuse.runtime.threads import MAX_THREADS, ThreadSafeCache, thread_count

MIN_CONTROL_RATIO = 1.35
"""Factor by which a weak match must exceed its control. Neighbours at an anisotropy of 10 reach about 1.9."""
MAX_SEARCH_ROUNDS = 3
"""Maximum number of searches at one level. Each is centred on the previous result, and so reaches further."""
MIN_KEPT_SIMILARITY = 0.92
"""Fraction of the previous similarity that a repeated search must keep, or else its result is discarded.

A search that is centred on one side of a fold fits an affine map better, but loses the other side, which an
elastic mesh could have moved back.
"""
MIN_TISSUE_CORRELATION = 0.65
"""Correlation between adjacent pixels of a texture that noise stays below; tissue has about 0.8."""
CACHED_SLICES = 5
"""Number of slices whose textures and matches are kept, besides one for each thread."""


class SliceMatcher:
    """Matches pairs of slices from coarse to fine.

    * overviews: the binned slices, by their numbers.
    * binning: the binning of the overviews.
    * levels: the grids of patches, from coarse to fine.
    * finest: the only binning at which a weak match counts; by default that of the last level.
    * may_rotate: whether rotations beyond the reach of the patches are searched.
    """

    def __init__(
        self,
        overviews: Mapping[int, Image],
        binning: int,
        levels: Sequence[PatchGrid],
        finest: int = 0,
        may_rotate: bool = True,
    ) -> None:
        self.overviews = overviews
        self.binning = binning
        self.levels = levels
        self.finest = finest or levels[-1].binning
        self.may_rotate = may_rotate
        self.size = levels[-1].size
        slices = CACHED_SLICES + thread_count(MAX_THREADS)
        self._textures: ThreadSafeCache[Image] = ThreadSafeCache(slices * len(levels))
        self._nearby: ThreadSafeCache[tuple[PatchMatches, bool]] = ThreadSafeCache(slices)

    def _whole_box(self, binning: int) -> Box:
        return tuple(slice(0, n // binning) for n in self.size)

    def _texture_within(self, z: int, binning: int, box: Box) -> Image:
        """Return a box of the cached texture of slice z; the box must lie within the binned slice."""
        ratio = binning // self.binning
        return self._textures.get(
            (z, binning), lambda: normalised_texture(bin_image(self.overviews[z], ratio))
        )[box]

    def _texture(self, z: int, binning: int, box: Box) -> Image:
        """Return a box of the texture of a binned slice, which is 0 beyond its edges."""
        texture = np.zeros(shape_of(box), np.float32)
        inside = intersect(box, self._whole_box(binning))
        if min(shape_of(inside)) > 0:
            texture[relative_to(inside, box)] = self._texture_within(z, binning, inside)
        return texture

    def has_tissue(self, z: int) -> bool:
        """Return whether a slice is smoother than noise along both axes, which stripes are not."""
        texture = self._texture_within(z, self.binning, self._whole_box(self.binning))
        along_y = np.sum(texture[1:] * texture[:-1])
        along_x = np.sum(texture[:, 1:] * texture[:, :-1])
        return bool(min(along_y, along_x) > MIN_TISSUE_CORRELATION * np.sum(texture**2))

    def run(self, search: PatchSearch, first: int, second: int, *region: Box) -> None:
        """Search for the patches of one slice in another."""
        binning = search.grid.binning
        search.run(partial(self._texture, first, binning), partial(self._texture, second, binning), *region)

    def match(self, first: int, second: int, any_angle: bool = False) -> PatchMatches | None:
        """Match two slices as they are, or else in the pose that their thumbnails suggest."""
        best, is_settled = self.search_nearby(first, second)
        if is_settled:
            return best
        if any_angle and self.may_rotate:
            best = self._with_pose(first, second, best, search_all_poses)
        return best if self._beats_chance(first, second, best) else None

    def search_nearby(self, first: int, second: int) -> tuple[PatchMatches, bool]:
        """Return the best match without a large rotation, and whether it needs no further search.

        The result is cached, so that other threads can search ahead of `match`.
        """

        def search() -> tuple[PatchMatches, bool]:
            best = self._refine_pose(first, second, Pose())
            if best.is_convincing:
                return best, True
            best = self._with_pose(first, second, best, partial(find_nearby_pose, may_rotate=self.may_rotate))
            return best, best.significance > MIN_SIGNIFICANCE and self._beats_chance(first, second, best)

        return self._nearby.get((first, second), search)

    def _with_pose(
        self, first: int, second: int, current: PatchMatches, find_pose: Callable[[Image, Image], Pose | None]
    ) -> PatchMatches:
        """Return the match in the pose that a search finds, if it is better than the `current` one."""
        pose = find_pose(self.overviews[first], self.overviews[second])
        if pose is None:
            return current
        posed = self._refine_pose(first, second, pose)
        return posed if _is_better(posed, current, is_reoriented=pose.is_reoriented) else current

    def match_near(self, first: int, second: int, shift: Float64Array) -> PatchMatches | None:
        """Match two slices around an expected shift (y, x) in unbinned pixels."""
        y, x = shift / self.binning
        matches = self._refine_pose(first, second, Pose(shift=(x, y)))
        return matches if self._beats_chance(first, second, matches) else None

    def _beats_chance(self, first: int, second: int, matches: PatchMatches) -> bool:
        """Return whether a match is real: by its significance, or in borderline cases by a control."""
        if matches.is_convincing:
            return True
        if not MIN_SIGNIFICANCE / 4 < matches.significance < 2 * MIN_SIGNIFICANCE:
            return matches.significance > MIN_SIGNIFICANCE
        return self.beats_control(first, second, matches)

    def beats_control(self, first: int, second: int, matches: PatchMatches) -> bool:
        """Return whether patches match clearly better than in the same slice upside down.

        Between thick sections the patches move in all directions, so their agreement alone says little.
        """
        control = PatchSearch(
            matches.grid, PatchMatches.from_affine(matches.grid, -matches.linear, matches.shift)
        )
        self.run(control, first, second)
        return matches.similarity > MIN_CONTROL_RATIO * control.result().similarity

    def _refine_pose(self, first: int, second: int, pose: Pose) -> PatchMatches:
        """Refine a pose on each level of the overviews."""
        # A pose is (x, y) in binned pixels, whereas matches are (y, x) in unbinned pixels.
        shift = self.binning * np.array(pose.shift[::-1])
        matches = PatchMatches.from_affine(self.levels[0], pose.linear[::-1, ::-1], shift)
        for grid in self.levels:
            # The search is repeated around its own result until that hardly changes.
            guess = matches
            for _ in range(MAX_SEARCH_ROUNDS):
                search = PatchSearch(grid, guess)
                self.run(search, first, second)
                result = search.result()
                if guess is not matches and result.similarity < MIN_KEPT_SIMILARITY * guess.similarity:
                    result = guess
                change = np.abs(result.affine(grid.centres) - guess.affine(grid.centres)).max()
                # Widely scattered patches reach the border of the search, which must then be well centred.
                slack = SEARCH_RADIUS * grid.binning * result.agreement / 2
                if change < slack or result.significance < MIN_SIGNIFICANCE / 2:
                    break
                guess = result
            # An insignificant result is kept only at the finest level, and only if no coarser level has
            # matched.
            is_last_resort = grid.binning == self.finest and not matches.significance
            if result.significance > MIN_SIGNIFICANCE or is_last_resort:
                matches = result
        return matches


def _is_better(posed: PatchMatches, current: PatchMatches, is_reoriented: bool) -> bool:
    """Return whether the match in a pose that was searched for should replace the current one."""
    if not posed.is_broad or posed.similarity <= MIN_KEPT_SIMILARITY * current.similarity:
        return False
    # A large shift leaves fewer patches to agree, so clearly better correlations count too.
    if posed.similarity > MIN_CONTROL_RATIO * current.similarity:
        return posed.significance > max(current.significance, MIN_SIGNIFICANCE / 2)
    # Among many orientations, one gives a weak match by chance.
    min_significance = MIN_SIGNIFICANCE if is_reoriented else MIN_SIGNIFICANCE / 2
    return posed.significance > max(current.significance + 1, min_significance)
