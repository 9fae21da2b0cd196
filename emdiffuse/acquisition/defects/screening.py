"""Screen a stack for odd slices, warn about them, and decide on corrections.

*Odd* slices are blank, repeated, inverted, magnified or damaged. They are found by comparing *thumbnails*
(binned slices, also called previews). `odd_slices` classifies them, and `readers.corrected` applies the
corrections.

A volume that is converted is screened as a whole, whatever its size. That is too slow for a viewer of a large
volume, which passes the range of slices that it reads as `among`.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from itertools import chain, groupby, islice, pairwise

import numpy as np

from emdiffuse.acquisition.defects.damage_mask import check_damage_mask
from emdiffuse.acquisition.defects.damage_search import (
    Damage,
    DamageOutlines,
    end_slices,
    findings_of_damage,
    search_blocks,
    search_thumbnails,
)
from emdiffuse.acquisition.defects.findings import warn_of_findings
from emdiffuse.acquisition.defects.local_repair import RepairedSource
from emdiffuse.acquisition.defects.odd_slices import OddSlices, find_odd_slices, matching_slices
from emdiffuse.acquisition.defects.slice_comparison import (
    MAX_LAG,
    SliceComparison,
    SliceFeatures,
    compare_slices,
    slice_features,
)
from emdiffuse.acquisition.defects.thumbnails import READ_DEPTH, BinnedArea
from emdiffuse.core.boxes import shape_of
from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.same_tissue import BlockStatistics, measure_cells, measure_intensity_change
from emdiffuse.imaging.sampling import expand_by_one_cell, tissue_field, tissue_region
from emdiffuse.imaging.warping import Image
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import CorrectedSource, Corrections
from emdiffuse.runtime.journal import NO_JOURNAL, Journal, slices_per_task
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.threads import map_in_threads
from emdiffuse.stores.findings import affected_slices, findings_for_slices

MARGIN_SLICES = 12
"""Number of slices on each side of a part of a stack that are screened with it."""
MAX_FIELD_SIDE = 2048
"""Maximum side of the region that is screened for a viewer, in pixels."""
GROUP_SLICES = 32
"""Number of slices whose comparisons are cached together."""
FULL_SCALES = 2.0 ** np.arange(8, 17) - 1
"""Maximum values of detectors with 8 to 16 bits."""
FULL_SCALE_TOLERANCES = (0.08, 0.25)
"""Smallest and largest tolerance for rounding an inversion level to a full scale, relative to the
contrast."""
FLICKER_MULTIPLE = 2
"""Between these two, the tolerance is this multiple of the *flicker*, the brightness jitter between
slices."""
FLICKER_SLICES = 8
"""Number of slices on each side in which the flicker is measured."""
NOT_JUDGED_MESSAGE = (
    "the slices are too few, too small or too unlike each other to judge, so defects can go unnoticed"
)
ComparedSlice = tuple[float, SliceComparison, DamageOutlines]
"""A slice's median, its comparison with earlier slices, and outlines of damage.

The damage of a whole group of `GROUP_SLICES` slices is attached to the group's last slice.
"""


def _comparison_area(source: Source, bounded: bool = False) -> BinnedArea:
    """Return the area in which slices are compared, chosen so that a small specimen fills it.

    If it is `bounded`, its sides are at most `MAX_FIELD_SIDE`.
    """
    if bounded and max(shape_of(source.valid)) > MAX_FIELD_SIDE:
        return BinnedArea.of(tissue_field(source.voxels, MAX_FIELD_SIDE, source.valid))
    return BinnedArea.of(expand_by_one_cell(tissue_region(source.voxels, source.valid), source.valid))


def screen_stack(
    source: Source, aligning: bool = False, journal: Journal = NO_JOURNAL, among: range | None = None
) -> Source:
    """Return a stack with its odd slices corrected and named in a warning, if its settings ask for that.

    * aligning: whether the stack will be aligned, in which case unmatched slices are not reported.
    * among: the only slices for which the result must hold. The caller then checks the mask of damage.
    """
    marked = [] if source.damage is None or among else check_damage_mask(source, source.damage, journal)
    masked = tuple(findings_for_slices("masked", marked, "filled in"))
    # Only what is still odd once the user's mask is filled in needs another finding.
    filled = source if source.damage is None else RepairedSource(source, Corrections(findings=masked))
    if source.odd_slices == "keep":
        return filled
    region = _comparison_area(source, bounded=among is not None)
    odd, medians = classify_slices(filled, journal, region, among)
    corrections = _choose_corrections(source, region, aligning, odd, medians)
    corrections = replace(corrections, findings=masked + corrections.findings)
    if corrections.repaired or source.damage is not None:
        return RepairedSource(source, corrections, odd.certain_damage if source.repair else ())
    return CorrectedSource(source, corrections)


def _choose_corrections(
    source: Source, region: BinnedArea, aligning: bool, odd: OddSlices, medians: Mapping[int, float]
) -> Corrections:
    """Return the corrections of a stack, and warn about them and about what is left as it is."""
    findings = findings_of_damage(odd.damage, "filled in" if source.repair else "kept")
    findings += findings_for_slices("thin cut", odd.thin)
    findings += findings_for_slices("unmatched", () if aligning else odd.unmatched)
    repaired = tuple(sorted({piece.z for piece in odd.certain_damage})) if source.repair else ()
    missing = tuple(sorted(set(chain(*odd.unusable.values()))))
    usable = {z: median for z, median in medians.items() if z not in missing}
    inverted = tuple(z for z in odd.inverted if z in usable)
    if len(usable) < 2:
        missing = inverted = ()
    findings += findings_for_slices("inverted", inverted, "inverted back")
    for kind, zs in odd.unusable.items():
        findings += findings_for_slices(kind, zs, "left out" if missing else "kept")
    warn_of_findings(source, findings)
    levels: list[float] = []
    for run, neighbours in _inverted_runs(list(usable), inverted):
        levels += [_inversion_level(source, region, run, neighbours, usable)] * len(run)
    return Corrections(missing, inverted, tuple(levels), repaired, tuple(findings))


def classify_slices(
    source: Source,
    journal: Journal = NO_JOURNAL,
    region: BinnedArea | None = None,
    among: range | None = None,
) -> tuple[OddSlices, dict[int, float]]:
    """Return the odd slices of a stack or of its part, and the median of each slice that was compared."""
    count = source.shape[0]
    zs = (
        range(max(among.start - MARGIN_SLICES, 0), min(among.stop + MARGIN_SLICES, count))
        if among
        else range(count)
    )
    present = sorted(set(zs) - set(source.missing))
    if len(present) < 2:
        return OddSlices(), {}
    region = region or _comparison_area(source)
    label = f"comparing the slices of {source.name}"
    compare = partial(_compare_slices, source, region, journal)
    if among:
        rows = list(compare(zs))
    else:
        size = slices_per_task(source.shape)
        rows = journal.map("compared slices", compare, count, label, "slice", size=size)
    # Each row is a `ComparedSlice`, or None for a missing slice.
    medians = {z: row[0] for z, row in zip(zs, rows, strict=True) if row}
    compared = {z: SliceComparison(*row[1]) for z, row in zip(zs, rows, strict=True) if row}

    @lru_cache(8)
    def reread(z: int) -> SliceFeatures:
        return slice_features(region.read_slice(source, z))

    # Classify the slices. An end of `zs` is open if the stack continues beyond it.
    open_ends = []
    if zs.start > 0:
        open_ends.append(present[0])
    if zs.stop < count:
        open_ends.append(present[-1])
    odd = find_odd_slices(compared, reread, open_ends)
    if not source.evenly_spaced:  # close slices would look repeated, and distant ones unmatched
        odd = OddSlices(odd.inverted, {kind: zs for kind, zs in odd.unusable.items() if kind != "repeated"})
    if len(matching_slices(compared)) <= max(len(compared) / 2, 2) and not among:
        announce("%s: %s", source.name, NOT_JUDGED_MESSAGE)

    # Collect the damage in the thumbnails, and search wide slices block by block, skipping the odd slices.
    explained = {*odd.inverted, *chain(*odd.unusable.values())}
    usable = CorrectedSource(source, Corrections(missing=tuple(explained)))
    pieces = [piece for row in rows if row for piece in row[2]]
    damage = [
        Damage(region, z, outline, is_certain) for z, outline, is_certain in pieces if z not in explained
    ]
    if among:  # only a repair is worth reading whole slices for a region
        damage += search_blocks(usable, source.valid if source.repair else region.box, zs, journal=None)
    else:
        damage += search_blocks(usable, region.box, zs, journal)
    if source.masked:  # a restoration fills in holes by itself
        damage = [piece for piece in damage if not piece.is_hole(source)]

    # Near damaged or filled-in slices, ordinary slices seem unusually alike, so no thin cut is reported.
    damaged = {item.z for item in damage}
    disturbed = damaged | affected_slices(item for item in source.findings if item.kind == "masked")
    thin = tuple(z for z in odd.thin if all(abs(z - other) > MAX_LAG for other in disturbed))
    return replace(odd, damaged=tuple(sorted(damaged)), damage=tuple(damage), thin=thin), medians


def _inverted_runs(usable: Sequence[int], inverted: Sequence[int]) -> Iterator[tuple[list[int], list[int]]]:
    """Yield each run of inverted slices, and the normal slices before and after it."""
    for is_inverted, group in groupby(usable, set(inverted).__contains__):
        if is_inverted:
            run = list(group)
            before = [z for z in usable if z < run[0]][-1:]
            after = [z for z in usable if z > run[-1]][:1]
            yield run, before + after


def _inversion_level(
    source: Source,
    region: BinnedArea,
    run: Sequence[int],
    neighbours: Sequence[int],
    medians: Mapping[int, float],
) -> float:
    """Estimate the level that restores a run of inverted slices, as ``level - value``.

    The level is the sum of the intensities of the same tissue in an end slice of the run and in its normal
    neighbour. For integers, a full scale such as 255 is preferred if it fits nearly as well.
    """
    if not neighbours:
        return 0.0
    tissue_levels = []
    median_levels = []
    contrasts = []
    for neighbour in neighbours:
        end = run[0] if neighbour < run[0] else run[-1]
        normal = region.read_slice(source, neighbour)
        change = measure_intensity_change(
            _thumbnail_cells(normal), _thumbnail_cells(-region.read_slice(source, end))
        )
        if change:
            tissue_levels.append(change.before - change.after)
        median_levels.append(medians[neighbour] + medians[end])
        contrasts.append(float(np.std(normal, where=~fill_mask(normal))))
    levels = tissue_levels or median_levels  # a median also follows the content, as at the specimen's surface
    level = float(np.mean(levels))
    if source.dtype.kind == "f":
        return level
    # The nearest full scale is taken if its distance from the estimate is within the uncertainty.
    full_scale = float(FULL_SCALES[np.abs(FULL_SCALES - level).argmin()])
    min_tolerance, max_tolerance = np.multiply(FULL_SCALE_TOLERANCES, max(contrasts))
    if not tissue_levels:
        tolerance = max_tolerance + np.ptp(levels) / 2
    # Measuring the flicker reads more slices, so it is done only where it can change the decision.
    elif min_tolerance < abs(level - full_scale) <= max_tolerance:
        tolerance = FLICKER_MULTIPLE * _flicker(source, region, run, medians)
    else:
        tolerance = min_tolerance
    return full_scale if abs(level - full_scale) <= tolerance else float(round(level))


def _flicker(source: Source, region: BinnedArea, run: Sequence[int], usable: Collection[int]) -> float:
    """Return the usual second difference of the brightness beside a run of slices; infinite if unknown."""
    before = range(run[0] - FLICKER_SLICES, run[0])
    after = range(run[-1] + 1, run[-1] + 1 + FLICKER_SLICES)
    second_differences = []
    for side in (before, after):
        cells = [_thumbnail_cells(region.read_slice(source, z)) for z in side if z in usable]
        changes = (measure_intensity_change(earlier, later) for earlier, later in pairwise(cells))
        steps = [change.after - change.before if change else np.nan for change in changes]
        second_differences += np.abs(np.diff(steps)).tolist()
    return float(np.nanmedian(second_differences)) if np.isfinite(second_differences).any() else np.inf


def _thumbnail_cells(thumbnail: Image) -> BlockStatistics:
    return BlockStatistics(*measure_cells(thumbnail, fill_mask(thumbnail), 1))


def _compare_slices(
    source: Source, region: BinnedArea, journal: Journal, zs: range
) -> Iterator[ComparedSlice | None]:
    """Yield what `_compare_previews` finds in some slices, or None for a missing one.

    They are compared in fixed groups, so that the cached results of unchanged groups can be reused.
    """
    missing = set(source.missing)
    # Start reading early enough to have `MAX_LAG` present slices before `zs`.
    first = min([z for z in range(zs.start) if z not in missing][-MAX_LAG:], default=zs.start)
    previews = enumerate(_read_previews(source, region, range(first, zs.stop)), first)
    preceding = [(z, preview) for z, preview in islice(previews, zs.start - first) if z not in missing]
    for _, group in groupby(zs, lambda z: z // GROUP_SLICES):
        group_zs = list(group)
        present = [(z, preview) for z, preview in islice(previews, len(group_zs)) if z not in missing]
        inputs = preceding, present, end_slices(source, dict(preceding + present)), region.binning
        rows = iter(journal.cached_result(("comparisons", *inputs), partial(_compare_previews, *inputs)))
        yield from (None if z in missing else next(rows) for z in group_zs)
        preceding = [*preceding, *present][-MAX_LAG:]
        present.clear()  # before the next previews are read


def _compare_previews(
    preceding: Sequence[tuple[int, Image]],
    previews: Sequence[tuple[int, Image]],
    ends: list[int],
    binning: int,
) -> list[ComparedSlice]:
    """Compare some numbered thumbnails, which follow the `preceding` ones."""
    thumbnails = dict([*preceding, *previews])
    damaged = search_thumbnails([*preceding[-2:], *previews], ends, binning)
    last = max(dict(previews), default=None)
    rows = []
    for (z, thumbnail), compared in zip(thumbnails.items(), compare_slices(thumbnails), strict=True):
        rows.append((float(np.median(thumbnail)), compared, damaged if z == last else []))
    return rows[len(preceding) :]


def _read_previews(source: Source, region: BinnedArea, zs: range) -> Iterator[Image]:
    """Yield the previews of slices, reading ahead in several threads."""
    step = min(source.block[0], READ_DEPTH)
    starts = range(zs.start // step * step, zs.stop, step)
    slabs = [range(max(z, zs.start), min(z + step, zs.stop)) for z in starts]
    return chain.from_iterable(map_in_threads(partial(region.read, source), slabs))
