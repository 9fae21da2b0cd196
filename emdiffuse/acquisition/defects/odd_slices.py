"""Find the *odd* slices of a stack: those that are blank, repeated, inverted or at another magnification.

* Slices are compared as band-passed thumbnails. Two slices of the same tissue have a sharp peak in their
  phase correlation, whatever their shift. The peak is negative if one is inverted, and appears only after
  rescaling if their magnifications differ. Its height h is a z-score, so its log-likelihood is h**2 / 2.
* Polarity (normal or inverted contrast) and magnification are estimated for all slices jointly: each slice is
  labelled normal or odd, with a penalty for each change of label. The smaller group is the odd one. Slices
  that have too little in common with their neighbours are never reported.
* Blank and partly empty slices are found from the contrast in a grid of cells, and repeated block faces from
  an unusually small difference to the preceding slice.
* A verdict depends only on the slices nearby (`PART_SLICES`), except that the majority sets the normal
  polarity.

The *coarse structure* of a slice is its strongly smoothed thumbnail. *Resin* is the featureless medium around
the specimen. Throughout, `zs` are slice numbers in order, and `reread` and `open_ends` are as described in
`find_odd_slices`.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby, pairwise, product
from math import hypot
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.damage_search import Damage
from emdiffuse.acquisition.defects.slice_comparison import (
    MAX_LAG,
    SliceComparison,
    SliceFeatures,
    SlicePair,
    coarse_correlation,
    correlation_z_scores,
    peak_heights,
)
from emdiffuse.imaging.morphology import dilate
from emdiffuse.imaging.phase_correlation import windowed_spectrum
from emdiffuse.imaging.warping import warp_affine
from emdiffuse.runtime.threads import map_in_threads

PART_SLICES = 64
"""Number of slices that are judged together."""
PART_MARGIN_SLICES = 32
"""Number of slices on each side of them that serve as context."""
CONTEXT_SLICES = 8
"""Number of slices on each side that define the expected contrast and difference."""
MIN_MATCH_PEAK = 6.5
"""Peak height above which two slices show the same tissue."""
MIN_INVERTED_PEAK = 5.0
"""Peak height that confirms a change of polarity."""
MIN_RESCALED_PEAK = 8.5
"""Peak height that confirms a change of magnification that is seen at only one boundary."""
MAX_COARSE_CORRELATION = -0.2
"""Correlation of the coarse structure that confirms a change of polarity. Periodic detail, such as cristae,
also gives a negative peak when it moves by half a period."""
COARSE_PEAK_HEIGHT = 7.0
"""Factor that converts a correlation of the coarse structure to a peak height, for pairs without a peak."""
MIN_MEDIAN_LEAP = 1.5
"""Jump of a slice's median, in standard deviations of its intensities, that suggests an inversion."""
UNCONFIRMED_LEAP = 20.0
"""Jump of the median, in standard deviations of the coarse structure, that alone proves an inversion.

Such a slice is plain resin, so a wrong verdict spoils no tissue.
"""
MIN_IMPROVEMENT = 1.6
"""Factor by which inverting or rescaling a slice must raise its peak."""
CHANGE_PENALTY = 12.5
"""Log-likelihood cost of a change of polarity or magnification: five standard deviations."""
ODD_SLICE_PENALTY = 1e-3
"""Cost per odd slice, so that the minority is the odd group."""
EMPTY_CONTRAST = 0.2
"""Fraction of the expected contrast below which a cell is empty, if most slices match a neighbour."""
FLAT_CONTRAST = 0.001
"""The same fraction in a stack whose slices mostly do not match."""
PARTLY_EMPTY_FRACTION = 0.2
"""Fraction of empty cells above which a slice is partly empty."""
BLANK_FRACTION = 0.9
"""Fraction of empty cells above which a slice is blank."""
MARGIN_CHANGE_FACTOR = 6.0
"""Allowance for padding that moves between slices. This multiple of the median change of its area is added to
`PARTLY_EMPTY_FRACTION`."""
MAX_PARTLY_EMPTY = 0.6
"""Upper limit of the tolerated fraction of empty cells, including that allowance."""
REPEAT_RATIO = 1 / 3
"""A slice is a repeat if its difference to the preceding one is below this fraction of the usual one."""
MIN_SAME_DEPTH_RATIO = 0.93
"""Two similar slices are scans of one block face if the farther one's peak with a third slice is at least
this fraction of the nearer one's."""
TRIAL_SCALES = np.exp(0.05 * np.delete(np.arange(-14, 15), 14))
"""Relative magnifications to try: from 0.5 to 2 in steps of 5 %, without 1."""
MIN_LOG_SCALE = 0.15
"""Smaller differences of magnification are left to affine alignment."""
RESIN_CONTRAST = 0.3
"""Fraction of a slice's high contrast below which a cell is resin."""
MAX_RESIN_FRACTION = 0.15
"""Fraction of resin cells above which the magnification of a slice is not judged."""
WEAK_PEAK_FRACTION = 0.6
"""Fraction of the usual peak below which two neighbours are searched for a change of scale."""
MAX_SEARCHES = 8
"""Maximum number of pairs that are searched."""

Slices = tuple[int, ...]
FeatureReader = Callable[[int], SliceFeatures]
PeakHeights = Mapping[SlicePair, tuple[float, ...]]
"""Peak heights of pairs of slices: [0] if both are of one kind, [1] if only the later one is odd, [-1] if
only the earlier one is."""
Correlations = Mapping[SlicePair, float]


@dataclass(frozen=True)
class OddSlices:
    """The numbers of the slices that stand out from a stack.

    * inverted: slices of the opposite polarity.
    * unusable: slices by kind: "blank", "partly empty", "repeated" or "magnified".
    * unmatched: slices that resemble no neighbour for an unknown reason; they may only need alignment.
    * damaged: slices with a fold or debris.
    * thin: slices that differ very little from the slice before, but lie deeper.
    * damage: where the damaged slices are damaged.
    """

    inverted: Slices = ()
    unusable: dict[str, Slices] = field(default_factory=dict)
    unmatched: Slices = ()
    damaged: Slices = ()
    thin: Slices = ()
    damage: tuple[Damage, ...] = field(default=(), compare=False)

    @property
    def certain_damage(self) -> list[Damage]:
        """The pieces of damage that may be filled in."""
        return [piece for piece in self.damage if piece.is_certain]


def find_odd_slices(
    slices: Mapping[int, SliceComparison], reread: FeatureReader, open_ends: Collection[int] = ()
) -> OddSlices:
    """Classify slices by their comparisons with the preceding ones.

    * slices: the comparison of each slice, by its number.
    * reread: returns the features of a slice, for the few whose polarity or magnification is in doubt.
    * open_ends: slices beyond which the stack continues, so that a run that reaches them may be the majority.
    """
    unusable: dict[str, Slices] = {}
    unmatched: Slices = ()
    thin: Slices = ()
    heights: dict[SlicePair, tuple[float, ...]] = {}
    # Each part of the stack is judged with a margin, but only the verdicts on its own slices are kept.
    for part, group in groupby(slices, lambda z: z // PART_SLICES):
        own = set(group)
        window = range(part * PART_SLICES - PART_MARGIN_SLICES, (part + 1) * PART_SLICES + PART_MARGIN_SLICES)
        nearby = {z: slices[z] for z in window if z in slices}
        inner_ends = {min(nearby), max(nearby)} - {min(slices), max(slices)}
        odd, part_heights = _judge_part(nearby, reread, {*open_ends, *inner_ends})
        for kind, zs in odd.unusable.items():
            unusable[kind] = unusable.get(kind, ()) + tuple(z for z in zs if z in own)
        unmatched += tuple(z for z in odd.unmatched if z in own)
        thin += tuple(z for z in odd.thin if z in own)
        heights |= {pair: peaks for pair, peaks in part_heights.items() if pair[1] in own}
    # The polarity is judged over the whole stack, since the majority defines it.
    incomparable = {z for kind, zs in unusable.items() if kind != "repeated" for z in zs}
    comparable = {z: compared for z, compared in slices.items() if z not in incomparable}
    inverted = _inverted_slices(comparable, heights, reread, open_ends) if heights else ()
    return OddSlices(inverted, {kind: zs for kind, zs in unusable.items() if zs}, unmatched, thin=thin)


def matching_slices(slices: Mapping[int, SliceComparison]) -> set[int]:
    """Return the slices that show the same tissue as another one."""
    heights = (item for compared in slices.values() for item in compared.heights.items())
    return {z for pair, peaks in heights if max(peaks) > MIN_MATCH_PEAK for z in pair}


def _judge_part(
    slices: Mapping[int, SliceComparison], reread: FeatureReader, open_ends: Collection[int]
) -> tuple[OddSlices, PeakHeights]:
    """Return the unusable and the unmatched among some slices, and their peak heights above the noise."""
    contrasts = {z: compared.contrast for z, compared in slices.items()}
    heights: PeakHeights = {
        pair: peaks for compared in slices.values() for pair, peaks in compared.heights.items()
    }
    differences = {
        pair: value for compared in slices.values() for pair, value in compared.differences.items()
    }
    matching = matching_slices(slices)
    margin_change = float(np.median([compared.margin_change for compared in slices.values()]))
    unusable = _empty_slices(
        contrasts,
        matching,
        min(PARTLY_EMPTY_FRACTION + MARGIN_CHANGE_FACTOR * margin_change, MAX_PARTLY_EMPTY),
    )
    zs = [z for z in contrasts if z not in unusable["blank"] + unusable["partly empty"]]
    neighbours = [pair for pair in pairwise(zs) if pair in differences]
    if not neighbours:
        return OddSlices(unusable=unusable), {}

    # The lower of a pair's two peaks is always noise. All peaks are raised to just above that noise level.
    noise = 1.1 * float(np.median([min(peaks) for peaks in heights.values()]))
    heights = {pair: tuple(max(peak, noise) for peak in peaks) for pair, peaks in heights.items()}
    unchanged = _unchanged_slices({pair: differences[pair] for pair in neighbours}, contrasts)
    unusable["repeated"] = tuple(z for z in unchanged if _is_at_same_depth(z, heights))
    thin = tuple(z for z in unchanged if z not in unusable["repeated"])
    unusable["magnified"] = _magnified_slices(zs, heights, noise, reread, open_ends)
    zs = [z for z in zs if z not in unusable["magnified"]]

    # Only slices with tissue are reported as unmatched, because resin has nothing to match.
    faint = EMPTY_CONTRAST * np.percentile(list(contrasts.values()), 75)
    tissue = {z for z, cells in contrasts.items() if np.median(cells) > faint}
    # Noisy resin is not faint, but it lies before the first slice that matches another, or after the last.
    specimen = range(min(matching, default=0), max(matching, default=0))
    inner = [z for z in _unmatched_slices(zs, heights) if z in specimen]
    unmatched = tuple(z for z in inner if z in tissue or {z - 1, z + 1} <= tissue)
    return OddSlices(unusable=unusable, unmatched=unmatched, thin=thin), heights


def _empty_slices(
    contrasts: Mapping[int, NDArray[np.float64]], matching: Collection[int], tolerated: float
) -> dict[str, Slices]:
    """Return the blank slices, and those that lack more than the `tolerated` fraction of their tissue.

    A faint slice is not blank if it is among those that match a neighbour (`matching`).
    """
    cells = np.stack(list(contrasts.values()))  # (slice, row, column)
    typical = float(np.percentile(cells, 75))
    threshold = EMPTY_CONTRAST if 2 * len(matching) > len(cells) else FLAT_CONTRAST
    blank = []
    partly_empty = []
    for index, (z, contrast) in enumerate(contrasts.items()):
        # Tissue is expected in cells that have some before and after, so a specimen's end is not a defect.
        sides = cells[max(index - CONTEXT_SLICES, 0) : index], cells[index + 1 : index + 1 + CONTEXT_SLICES]
        if not all(len(side) for side in sides):
            continue
        expected = np.min([np.percentile(side, 60, axis=0) for side in sides], axis=0)
        tissue = expected > EMPTY_CONTRAST * typical
        if not tissue.any():
            continue
        # Compare with the expected contrast. `gain` allows for a slice that is fainter as a whole.
        ratios = contrast[tissue] / expected[tissue]
        gain = min(float(np.quantile(ratios, BLANK_FRACTION)), 1.0)
        strongest, usual = (np.quantile(values[tissue], BLANK_FRACTION) for values in (contrast, expected))
        inner = ratios[~dilate(~tissue, 1)[tissue]]  # the outline of a specimen may move
        if strongest < threshold * usual and z not in matching:
            blank.append(z)
        elif np.sum(inner <= threshold * gain) > max(tolerated * len(inner), 1):
            partly_empty.append(z)
    return {"blank": tuple(blank), "partly empty": tuple(partly_empty)}


def _unchanged_slices(
    differences: Mapping[SlicePair, float], contrasts: Mapping[int, NDArray[np.float64]]
) -> Slices:
    """Return the slices that differ much less from the preceding one than is usual."""
    logs = np.log(np.maximum(list(differences.values()), 1e-6))
    contrast = np.array([min(contrasts[z].mean() for z in pair) for pair in differences])
    unchanged = []
    for index, (_, z) in enumerate(differences):
        spans = slice(max(index - CONTEXT_SLICES, 0), index), slice(index + 1, index + 1 + CONTEXT_SLICES)
        # Leave out pairs of much lower contrast: they are resin, and differ only by their noise.
        sides = [logs[span][contrast[span] > contrast[index] / 2] for span in spans]
        nearby = np.concatenate(sides)
        if len(nearby) < 2:
            continue
        # The usual difference is the lowest median: before, after, or of both. So a lasting change of noise
        # or slice spacing is not taken for a series of repeats. A side with few pairs is not used alone.
        usual = min(np.median(side) for side in (*sides, nearby) if len(side) > MAX_LAG or side is nearby)
        scatter = 1.5 * np.median(np.abs(nearby - np.median(nearby)))  # a robust standard deviation
        if logs[index] - usual < min(np.log(REPEAT_RATIO), -5 * scatter):
            unchanged.append(z)
    return tuple(unchanged)


def _is_at_same_depth(z: int, heights: PeakHeights) -> bool:
    """Return whether a slice and the preceding one match the slices around them equally well.

    Two scans of one block face do. After a thin cut, each of the two is closer to its own neighbour.
    """
    sides = [((z - 2, z), (z - 2, z - 1)), ((z - 1, z + 1), (z, z + 1))]
    measured = [(far, near) for far, near in sides if far in heights and near in heights]
    farther = sum(max(heights[far]) for far, _ in measured)
    nearer = sum(max(heights[near]) for _, near in measured)
    return farther >= MIN_SAME_DEPTH_RATIO * nearer


def _weak_pairs(zs: Sequence[int], heights: PeakHeights) -> list[SlicePair]:
    """Return the consecutive slices that match much worse than is usual in the stack, worst first."""
    ranked = sorted((max(heights[pair]), pair) for pair in pairwise(zs) if pair in heights)
    if not ranked:
        return []
    median_height, _ = ranked[len(ranked) // 2]
    if median_height < MIN_MATCH_PEAK:
        return []
    typical_height, _ = ranked[len(ranked) * 2 // 3]
    return [pair for height, pair in ranked if height < WEAK_PEAK_FRACTION * typical_height]


def _inverted_slices(
    slices: Mapping[int, SliceComparison],
    heights: PeakHeights,
    reread: FeatureReader,
    open_ends: Collection[int],
) -> Slices:
    """Return the slices whose polarity differs from that of the majority."""
    correlations = {
        pair: value for compared in slices.values() for pair, value in compared.correlations.items()
    }
    opposite = _inverted_in_resin(slices, heights, correlations, reread)
    specimen = _specimen_range(heights, open_ends)
    zs = [z for z in slices if z in specimen and z not in opposite]
    runs = _inverted_runs(zs, heights, correlations, reread, open_ends)
    # A slice that is opposite to an inverted predecessor is itself normal.
    singles = [z for z, predecessor in opposite.items() if predecessor not in runs]
    return tuple(sorted([*runs, *singles]))


def _specimen_range(heights: PeakHeights, open_ends: Collection[int]) -> range:
    """Return the slices without the resin at either end, which must not count towards a majority."""
    matching = [z for pair, peaks in heights.items() if max(peaks) > MIN_INVERTED_PEAK for z in pair]
    ends = [*matching, *open_ends]
    return range(min(ends), max(ends) + 1) if ends else range(0)


def _inverted_in_resin(
    slices: Mapping[int, SliceComparison],
    heights: PeakHeights,
    correlations: Correlations,
    reread: FeatureReader,
) -> dict[int, int]:
    """Return the single slices whose polarity only their brightness reveals, each with its predecessor.

    Where a specimen begins, there is too little tissue for a peak. But resin is far from the middle of the
    grey scale, so the median of an inverted slice leaps, and any outline of the specimen is inverted too.
    """
    zs = list(slices)
    matching = matching_slices(slices)
    opposite = {}
    for before, z, after in zip(zs, zs[1:], zs[2:], strict=False):
        leaps = [slices[z].median - slices[n].median for n in (before, after)]
        min_leap = MIN_MEDIAN_LEAP * max(slices[n].deviation for n in (before, z, after))
        leaps_and_returns = min(leaps) > min_leap or max(leaps) < -min_leap
        matches = any(heights.get(pair, (0.0,))[0] > MIN_MATCH_PEAK for pair in ((before, z), (z, after)))
        if matches or not leaps_and_returns:
            continue
        sides = {before: correlations.get((before, z), 0.0), after: correlations.get((z, after), 0.0)}
        max_deviation = min(abs(leap) for leap in leaps) / UNCONFIRMED_LEAP
        is_plain = {n: reread(n).coarse_deviation < max_deviation for n in (before, z, after)}
        witnesses = [n for n in sides if is_plain[z] and is_plain[n]]
        if not witnesses and np.mean(list(sides.values())) < MAX_COARSE_CORRELATION:
            witnesses = [n for n, correlation in sides.items() if correlation < 0]
        # A witness may itself be the inverted one, so the resin nearby decides.
        resin = [n for n in range(z - CONTEXT_SLICES, z + CONTEXT_SLICES + 1) if n not in matching]
        medians = [slices[n].median for n in {*resin, *witnesses, z} if n in slices]
        if any(_is_rarer(slices[z].median, slices[n].median, medians) for n in witnesses):
            opposite[z] = before
    return opposite


def _is_rarer(level: float, other: float, levels: Sequence[float]) -> bool:
    """Return whether fewer of some `levels` lie near one level than near another."""
    is_near = np.abs(np.subtract.outer((level, other), levels)) < abs(level - other) / 4
    count, other_count = is_near.sum(axis=1)
    return bool(count < other_count)


def _inverted_runs(
    zs: Sequence[int],
    heights: PeakHeights,
    correlations: Correlations,
    reread: FeatureReader,
    open_ends: Collection[int],
) -> Slices:
    """Return the slices that negative peaks set apart from the majority.

    Where the fine detail has no peak, the coarse structure helps to tell where such a run ends. It does not
    suffice by itself, because a section that is rotated by 180 degrees may reverse it too.
    """
    flips = [pair for pair, peaks in heights.items() if _looks_inverted(*peaks)]

    def has_peak(a: int, b: int) -> bool:
        """Return whether a negative peak across the boundary a, b is confirmed by the coarse structure."""
        spanning = ((reread(first), reread(last)) for first, last in flips if first <= a and b <= last)
        return any(coarse_correlation(*slices) < MAX_COARSE_CORRELATION for slices in spanning)

    def is_confirmed(boundaries: Sequence[SlicePair]) -> bool:
        """Return whether a run has a peak at one boundary, and at least a reversed structure at the other."""
        without_peak = [pair for pair in boundaries if not has_peak(*pair)]
        is_reversed = all(correlations.get(pair, 0.0) < MAX_COARSE_CORRELATION for pair in without_peak)
        return is_reversed and len(without_peak) < len(boundaries)

    evidence = {
        pair: _peaks_with_coarse_evidence(peaks, correlations.get(pair, 0.0))
        for pair, peaks in heights.items()
    }
    _, inverted = _most_likely_labelling(zs, evidence)
    return _confirmed_runs(zs, inverted, open_ends, is_confirmed)


def _peaks_with_coarse_evidence(peaks: tuple[float, ...], correlation: float) -> tuple[float, ...]:
    """Raise the insignificant peaks of two slices by what the correlation of their coarse structure says."""
    if max(peaks) > MIN_MATCH_PEAK:
        return peaks
    same, opposite = peaks
    height = COARSE_PEAK_HEIGHT * correlation
    return hypot(same, max(height, 0)), hypot(opposite, min(height, 0))


def _looks_inverted(same: float, opposite: float) -> bool:
    """Return whether a negative peak is high, and clearly above any positive one that is more than chance."""
    if same < MIN_INVERTED_PEAK:
        return opposite > MIN_INVERTED_PEAK
    return opposite > MIN_IMPROVEMENT * same


def _confirmed_runs(
    zs: Sequence[int],
    odd: Slices,
    open_ends: Collection[int],
    is_confirmed: Callable[[Sequence[SlicePair]], bool],
) -> Slices:
    """Keep the runs of odd slices that include none of the `open_ends`, and whose boundaries pass a test.

    The likelihood treats pairs as independent, so by itself it overrates weak peaks in small fields.
    """
    kept = []
    for is_odd, group in groupby(zs, set(odd).__contains__):
        run = list(group)
        if not is_odd or not set(run).isdisjoint(open_ends):
            continue
        if is_confirmed([(a, b) for a, b in pairwise(zs) if b == run[0] or a == run[-1]]):
            kept += run
    return tuple(kept)


def _unmatched_slices(zs: Sequence[int], heights: PeakHeights) -> Slices:
    """Return short runs of slices that match the stack on neither side."""
    weak = _weak_pairs(zs, heights)
    if not weak:
        return ()
    usual = np.median([max(heights[pair]) for pair in pairwise(zs) if pair in heights])
    chance = min(usual / 3, MIN_MATCH_PEAK)  # where all matches are weak, a miss proves nothing
    # A break is a slice that does not match its predecessor. The runs lie between two breaks.
    breaks = sorted(b for a, b in weak if b == a + 1 and max(heights[a, b]) < chance)
    unmatched: list[int] = []
    for start, stop in pairwise(breaks):
        # Right after an unmatched slice, several slices that match each other are normal ones.
        if stop - start <= (1 if start - 1 in unmatched else MAX_LAG):
            unmatched += range(start, stop)
    return tuple(unmatched)


def _most_likely_labelling(
    zs: Sequence[int], heights: PeakHeights, breaks: Collection[int] = ()
) -> tuple[float, Slices]:
    """Return the log-likelihood and the odd slices of the labelling that best explains the peak heights.

    Uses the Viterbi algorithm (1967, doi 10.1109/TIT.1967.1054010) over the last `MAX_LAG` labels. A run of
    odd slices costs `CHANGE_PENALTY` at an end of the stack and 1.5 times that elsewhere. A change costs a
    quarter at `breaks`, the slices that do not match their predecessor at all.
    """
    # A state holds the latest labels, newest first, with 1 for odd. It maps to its best score and path.
    best: dict[tuple[int, ...], tuple[float, Any]] = {(0,) * MAX_LAG: (0.0, None)}
    for n, z in enumerate(zs):
        reached: dict[tuple[int, ...], tuple[float, Any]] = {}
        for (labels, (score, path)), odd in product(best.items(), (0, 1)):
            # Entering an odd run costs a full penalty (half at the first slice), and leaving one costs half.
            changes = (odd > labels[0]) * (1 if n else 0.5) + (odd < labels[0]) / 2
            score -= CHANGE_PENALTY * changes * (0.25 if z in breaks else 1)
            score -= ODD_SLICE_PENALTY * (odd if n else 1.5 * odd)
            # Add the log-likelihood of the peaks that these labels predict; see `PeakHeights` for the index.
            for lag, earlier in enumerate(labels[:n], 1):
                score += heights.get((zs[n - lag], z), (0.0,) * 3)[odd - earlier] ** 2 / 2
            state = (odd, *labels[:-1])
            if state not in reached or score > reached[state][0]:
                reached[state] = (score, (z, path) if odd else path)
        best = reached
    # The best path is a linked list of the odd slices, latest first.
    likelihood, path = max(best.values(), key=lambda item: item[0])
    odd_slices = []
    while path:
        z, path = path
        odd_slices.append(z)
    return likelihood, tuple(reversed(odd_slices))


def _magnified_slices(
    zs: Sequence[int], heights: PeakHeights, noise: float, reread: FeatureReader, open_ends: Collection[int]
) -> Slices:
    """Return the slices whose magnification differs from that of the majority."""
    height = partial(_rescaled_height, reread, noise)
    unscaled = {pair: max(heights[pair]) for pair in pairwise(zs) if pair in heights}
    weak = _weak_pairs(zs, heights)
    scale = _best_scale({pair: unscaled[pair] for pair in weak[:MAX_SEARCHES]}, height)
    if scale is None:
        return ()

    # The odd slices may be the larger ones or the smaller ones, so both labellings are tried. Each pair gets
    # three `PeakHeights`: unscaled, and rescaled either way. Only pairs near a weak one are rescaled.
    if_larger = {pair: (max(peaks), 0.0, 0.0) for pair, peaks in heights.items()}
    for pair in heights:
        if any(abs(pair[0] - first) <= CONTEXT_SLICES for first, _ in weak):
            if_larger[pair] = (max(heights[pair]), height(pair, scale), height(pair, 1 / scale))
    if_smaller = {pair: (same, down, up) for pair, (same, up, down) in if_larger.items()}
    breaks = {pair[1] for pair in weak if max(if_larger[pair]) < MIN_MATCH_PEAK}
    _, magnified = max(
        _most_likely_labelling(zs, if_larger, breaks), _most_likely_labelling(zs, if_smaller, breaks)
    )
    # If slices of one kind also match better when rescaled, a structure is growing, such as a droplet.
    alike = [peaks for (a, b), peaks in if_larger.items() if (a in magnified) == (b in magnified)]
    if any(max(rescaled) > max(same, MIN_MATCH_PEAK) for same, *rescaled in alike):
        return ()
    usual = WEAK_PEAK_FRACTION * float(np.median(list(unscaled.values())))

    def is_confirmed(boundaries: Sequence[SlicePair]) -> bool:
        min_height = max(usual, MIN_MATCH_PEAK if len(boundaries) == 2 else MIN_RESCALED_PEAK)
        # The outline of a cell that ends in resin shrinks as if it were seen at a lower magnification.
        in_tissue = [pair for pair in boundaries if not any(_shows_resin(reread(z)) for z in pair)]
        peaks = [if_larger[pair] for pair in in_tissue if pair in if_larger]
        return any(max(rescaled) > max(min_height, MIN_IMPROVEMENT * same) for same, *rescaled in peaks)

    return _confirmed_runs(zs, magnified, open_ends, is_confirmed)


def _rescaled_height(reread: FeatureReader, noise: float, pair: SlicePair, scale: float) -> float:
    """Return the peak height of two slices after the larger one was shrunk; it is at least the `noise`."""
    larger, smaller = (reread(z) for z in (pair if scale < 1 else pair[::-1]))
    shrunk = windowed_spectrum(warp_affine(larger.texture, max(scale, 1 / scale) * np.eye(2)), taper=0.5)
    surface = correlation_z_scores(shrunk, smaller.spectrum, max(larger.extent, smaller.extent))
    return max(noise, *peak_heights(surface))


def _best_scale(
    unscaled: Mapping[SlicePair, float], height: Callable[[SlicePair, float], float]
) -> float | None:
    """Return the scale that raises the peak of any of some pairs most; None if no scale clearly does."""
    if not unscaled:
        return None

    def try_scale(trial: tuple[SlicePair, float]) -> tuple[float, float, SlicePair]:
        pair, scale = trial
        return height(pair, scale) - unscaled[pair], scale, pair

    _, scale, best = max(map_in_threads(try_scale, product(unscaled, TRIAL_SCALES)))
    for step in (0.025, 0.0125):  # refine by a half and a quarter of the step between the trial scales
        scale = max(scale * np.exp([-step, 0, step]), key=partial(height, best))
    gain = (height(best, scale) ** 2 - unscaled[best] ** 2) / 2
    if gain < CHANGE_PENALTY or abs(np.log(scale)) < MIN_LOG_SCALE:
        return None
    return float(scale)


def _shows_resin(features: SliceFeatures) -> bool:
    """Return whether a considerable part of a slice, not counting its padding, has no structure."""
    contrast = features.contrast[features.contrast > 0]
    if not contrast.size:
        return True
    plain = contrast < RESIN_CONTRAST * np.percentile(contrast, 90)
    return bool(plain.mean() > MAX_RESIN_FRACTION)
