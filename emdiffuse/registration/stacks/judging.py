"""Judge whether a stack is aligned, from the measured matches between its slices.

A *link* is the match of a slice to an earlier one, and its *step* is the shift between the two. Its
*significance* is in standard deviations above chance. A *gap* is a run of blank or skipped slices. The
*field* is the measured part of the slices, and is divided into a few *regions*.

* A stack is already aligned if no region would have to move by more than a limit, relative to the
  neighbouring slices. After an alignment, the same limit applies to the offsets that remain.
* Tissue bends more between slices that are farther apart, so the limit is the tolerance times the square root
  of the slice spacing in pixels. Oblique tissue may drift by the tolerance times the spacing.
* Two slices are *unmatched* if both show tissue, but do not match. They are also *unrelated* unless the stack
  matches so weakly that a miss is to be expected. Sections were then lost or misplaced.
* A slice is *bridged* if it matches no earlier slice, and a later link skips it.
* In a field that is too small to judge, lasting motion is not removed, and its *jumps* are reported.
* A stack is called aligned only if no slice is unmatched or bridged, or has damage that was not repaired.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.core.boxes import Box
from emdiffuse.imaging.slice_matching.patches import CHANCE_CORRELATION, MIN_SIGNIFICANCE
from emdiffuse.registration.stacks.measuring import STRETCH_SLICES, StackMatches
from emdiffuse.registration.stacks.solving import (
    MESH_FIELD_MULTIPLE,
    SMALL_FIELD_ERROR_FACTOR,
    SolverSettings,
    StackSolution,
    min_field_side,
)
from emdiffuse.registration.stacks.trajectory import MIN_STEP_SIGNIFICANCE
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.findings import affected_slices

AlignmentQuality = dict[str, Any]
"""The content of a quality file, with distances in pixels."""
NOTABLE_DRIFT = 10.0
"""Distance in pixels from which the drift through a whole stack is mentioned."""
MIN_DRIFT_RATIO = 1.5
"""Drift per slice, relative to the scatter of the patches, from which it may be the microscope's.

Of 16 aligned stacks, 15 have at most 1.2.
"""
MIN_DRIFT_RATIO_IF_DISPLACED = 0.8
"""Replaces `MIN_DRIFT_RATIO` in a stack that also has displaced slices."""
SMALL_FIELD_CAVEAT = "In so small a field, a fold or a tear can go unnoticed."
DRIFT_REMEDY = "add `--drift remove`, or set `alignment.drift` in a project"
MIN_GAP_FIELD_SIDE = 120
"""Side of the smallest field that has enough patches for a significant match across a gap."""
RELIABLE_SIGNIFICANCE = 2 * MIN_SIGNIFICANCE
"""Median significance of links at which none is missed by chance. Intact hippocampus misses some at 5.6."""
CHANCE_LINK_FRACTION = 0.3
"""Fraction of unrelated slices that may be linked by chance."""
UNMATCHED_FRACTION = 0.65
"""A region is unmatched if its correlation is below this fraction of its best in the nearby slices."""
UNALIGNED_FACTOR = 2.0
"""Multiple of the limits by which most slices are off in a stack that was never aligned."""


def judge_alignment(
    links: StackMatches, solution: StackSolution, settings: SolverSettings, field: Box, is_applied: bool
) -> AlignmentQuality:
    """Return the content of the quality file for a stack.

    * links: the matches between its slices.
    * field: the box (y, x) of the slices that was measured.
    * is_applied: whether to judge the slices after the solution is applied, or as they are.
    """
    limits = _limits(settings, links.source.evenly_spaced)
    pairs = _pair_entries(links, solution, is_applied)
    steps = np.array([(pair["y"], pair["x"]) for pair in pairs] or [(0.0, 0.0)])
    correlations = [pair["ncc"] for pair in pairs] or [0.0]
    drift = np.median(steps, axis=0)
    offsets = solution.survey.residuals if is_applied else solution.survey.offsets
    worst_offsets = offsets.max((1, 2))  # the offset of each slice's worst region
    # The size of the field decides which verdicts are possible.
    relative_side = float(np.sqrt(np.prod(links.size)) / min_field_side(settings.spacing))
    is_large = relative_side >= 1
    unmatched = _unmatched_slices(links, pairs, limits["drift"], is_large)
    # Pixels of an unknown size may be so fine that a patch holds too little tissue to match.
    must_match = relative_side >= (1 if settings.pixel_size else MESH_FIELD_MULTIPLE)
    unrelated = {
        *(z for z in unmatched if _is_unrelated(links, z, must_match)),
        *_misplaced_repairs(links, solution),
    }

    scatters = [link.matches.spread.scatter for link in links if link.matches]
    quality: AlignmentQuality = {
        "conclusive": is_large and bool(pairs),
        "caveat": SMALL_FIELD_CAVEAT if relative_side < MESH_FIELD_MULTIPLE else "",
        "tolerance": settings.tolerance,
        "limits": limits,
        "field": [[int(side.start), int(side.stop)] for side in field],
        "drift": {"y": float(drift[0]), "x": float(drift[1]), "pixels": float(np.hypot(*drift))},
        "removed_drift": solution.removed_drift if is_applied else 0.0,
        "jumps": _jumps(links, pairs, limits["jitter"]) if settings.keeps_course(links.size) else [],
        "scatter": _size_statistics(scatters)["median"],
        "jitter": _size_statistics(worst_offsets.tolist()),
        "shift": _size_statistics(np.hypot(*steps.T).tolist()),
        "ncc": {"median": float(np.median(correlations)), "smallest": min(correlations)},
        "exceeding": np.flatnonzero(worst_offsets > limits["jitter"]).tolist(),
        "blank": [link.z for link in links if link.is_blank],
        "unmatched": unmatched,
        "unrelated": sorted(unrelated),
        "damaged": [
            finding.first
            for finding in links.source.findings
            if finding.kind == "damaged" and finding.is_open
        ],
        "bridged": [z for link in links for z in range(link.earlier + 1, link.z) if links[z].is_unmatched],
        "pairs": pairs,
        "slices": _slice_offsets(pairs),
        "regions": {
            "moves": solution.survey.moves.round(1).tolist(),
            "offsets": offsets.round(2).tolist(),
            "matches": solution.survey.matches.round(2).tolist(),
        },
    }
    reason = _describe_excess(quality)
    verdict = _verdict(quality, reason) if is_large else _describe_too_small(links.size, settings.spacing)
    is_aligned = not (quality["conclusive"] and reason)
    return {"aligned": is_aligned, "conclusion": f"The slices are {verdict}.", "reason": reason, **quality}


def is_unaligned(quality: AlignmentQuality) -> bool:
    """Return whether most slices are far out of place. A lesser misalignment is reported, but is no error."""
    limits = quality["limits"]
    offsets = [np.hypot(offset["y"], offset["x"]) for offset in quality["slices"]]
    jitters = _size_statistics(offsets)["median"] > UNALIGNED_FACTOR * limits["jitter"]
    drifts = quality["drift"]["pixels"] > UNALIGNED_FACTOR * limits["drift"]
    return not quality["aligned"] and (jitters or drifts)


def doubtful_slices(quality: AlignmentQuality) -> list[int]:
    """Return the slices of which some tissue could not be matched."""
    return sorted({z for kind in ("unmatched", "unrelated", "damaged", "bridged") for z in quality[kind]})


def _limits(settings: SolverSettings, is_evenly_spaced: bool) -> dict[str, float]:
    """Return the largest tolerated drift per slice, and offset from the neighbours (jitter), in pixels."""
    spacing = max(settings.spacing, 1.0)
    bending = spacing**0.5
    if not is_evenly_spaced:  # oblique tissue is then not midway between its neighbours
        bending += spacing / 2
    return {"drift": settings.tolerance * spacing, "jitter": settings.tolerance * bending}


def _pair_entries(links: StackMatches, solution: StackSolution, is_applied: bool) -> list[dict[str, float]]:
    """Return the step per slice and the correlation of each link."""
    pairs = []
    for link in links:
        if link.matches is None:
            continue
        step = solution.steps[link.z] if is_applied else link.matches.shift + link.refinement
        y, x = (step / (link.z - link.earlier)).tolist()
        pairs.append({"slice": link.earlier, "y": y, "x": x, "ncc": link.matches.similarity})
    return pairs


def _jumps(links: StackMatches, pairs: list[dict[str, float]], tolerance: float) -> list[dict[str, float]]:
    """Return the slices whose step from the earlier one clearly differs from the typical step."""
    matched = [(link, link.matches) for link in links if link.matches]
    if not matched:
        return []
    steps = np.array([(pair["y"], pair["x"]) for pair in pairs])
    gaps = [link.z - link.earlier for link, _ in matched]
    sizes = np.hypot(*(steps - np.median(steps, axis=0)).T) * gaps
    errors = SMALL_FIELD_ERROR_FACTOR * np.array([matches.spread.error for _, matches in matched])
    limits = tolerance + MIN_STEP_SIGNIFICANCE * errors.clip(np.median(errors))
    return [{"slice": matched[n][0].z, "pixels": float(sizes[n])} for n in np.flatnonzero(sizes > limits)]


def _verdict(quality: AlignmentQuality, reason: str) -> str:
    if not quality["pairs"]:
        return "assumed to be aligned: they have too little structure in common to judge"
    if reason:
        return f"not aligned: {reason}"
    if unmatched := doubtful_slices(quality):
        return (
            f"in place where they match, but some tissue of {describe_slices(unmatched)} could not be matched"
        )
    limit = quality["limits"]["jitter"]
    return f"aligned: no matched region is more than {limit:.1f} pixels off its neighbours"


def _describe_too_small(size: tuple[int, int], spacing: float) -> str:
    needed = min_field_side(spacing)
    return (
        f"assumed to be aligned: {size[0]} x {size[1]} pixels are too few to judge; "
        f"{needed:.0f} x {needed:.0f} are needed at this slice spacing"
    )


def _slice_offsets(pairs: list[dict[str, float]]) -> list[dict[str, float]]:
    """Return the offset of each whole slice from the line between its neighbours."""
    return [
        {"slice": after["slice"], "y": (before["y"] - after["y"]) / 2, "x": (before["x"] - after["x"]) / 2}
        for before, after in pairwise(pairs)
        if after["slice"] == before["slice"] + 1
    ]


def _unmatched_slices(
    links: StackMatches, pairs: list[dict[str, float]], max_step: float, is_large: bool
) -> list[int]:
    """Return the slices whose tissue was not found in the next one with an image.

    Across a gap, the match must be significant, with at most `max_step` pixels of motion per slice. In a
    small field, where matches are weak, only gaps are judged.
    """
    if not is_large and np.prod(links.size) < MIN_GAP_FIELD_SIDE**2:
        return []
    speeds = {pair["slice"]: np.hypot(pair["y"], pair["x"]) for pair in pairs}
    unmatched = []
    for first, second in pairwise(link for link in links if not link.is_blank):
        continues = second.matches is not None or (second.z - first.z == 1 and not is_large)
        if second.z - second.earlier > 1:
            continues = second.significance > MIN_SIGNIFICANCE and bool(speeds[second.earlier] <= max_step)
        if first.has_tissue and second.has_tissue and not continues:
            unmatched.append(first.z)
    return unmatched


def _is_unrelated(links: StackMatches, z: int, must_match: bool) -> bool:
    """Return whether the failure to match slice z to the next one shows that their tissue differs.

    It does if a gap follows the slice, or if the nearby slices match reliably. If those hardly ever match,
    the answer is `must_match`: whether the field is so large that they should have.
    """
    if links[z + 1].is_blank:
        return True
    zs = range(max(z - STRETCH_SLICES // 2, 1), min(z + STRETCH_SLICES // 2, links.depth))
    nearby = [links[n] for n in zs if links[n].has_tissue and not links[n].is_blank]
    significances = [link.significance for link in nearby if link.matches]
    if len(significances) <= CHANCE_LINK_FRACTION * len(nearby):
        return must_match
    return bool(np.median(significances) >= RELIABLE_SIGNIFICANCE)


def _misplaced_repairs(links: StackMatches, solution: StackSolution) -> Iterator[int]:
    """Yield the repaired slices in which a region still matches neither neighbour.

    Far from a fold in a wide slice, the tissue that it has drawn aside looks intact, and is not filled in.
    """
    matches = solution.survey.matches
    for z in affected_slices(finding for finding in links.source.findings if finding.action == "filled in"):
        # matches[z] holds the correlation of each region with the slice before, so the links z and z + 1
        # involve this slice. They are compared with the best link up to two slices further on either side.
        best_nearby = matches[max(z - 2, 0) : z + 4].max(0)
        is_unmatched = matches[z : z + 2].max(0) < UNMATCHED_FRACTION * best_nearby
        is_matchable = best_nearby > CHANCE_CORRELATION / UNMATCHED_FRACTION
        if np.any(is_unmatched & is_matchable):
            yield z


def _describe_excess(quality: AlignmentQuality) -> str:
    """Name the worst slices, with the position in each, and a drift that exceeds its limit."""
    limits = quality["limits"]
    offsets = np.array(quality["regions"]["offsets"])
    starts, stops = np.transpose(quality["field"])
    slices = []
    for z in sorted(quality["exceeding"], key=lambda z: -offsets[z].max()):
        slices.append(f"slice {z} by {offsets[z].max():.1f} pixels")
        # If only a part of the slice is displaced, name the centre of its worst region.
        if offsets[z].min() < limits["jitter"]:
            region = np.unravel_index(offsets[z].argmax(), offsets[z].shape)
            y, x = starts + (stops - starts) * np.add(region, 0.5) / offsets[z].shape
            slices[-1] += f" near x = {x:.0f} and y = {y:.0f}"
    reasons = []
    if slices:
        reasons.append(
            f"{abbreviated_list(slices, 5)}, relative to the neighbouring slices (limit "
            f"{limits['jitter']:.2f})"
        )
    drift = quality["drift"]["pixels"]
    if drift > limits["drift"]:
        reasons.append(f"a steady drift of {drift:.1f} pixels per slice (limit {limits['drift']:.2f})")
    return "; ".join(reasons)


def describe_lasting_motion(quality: AlignmentQuality, pixel_size: float | None, drift: str = "keep") -> str:
    """Return a sentence on the drift that was removed, or else on the jumps or the drift that remain."""
    if removed := quality["removed_drift"]:
        return f"A steady drift of up to {removed:.2f} pixels per slice was removed."
    if quality["jumps"]:
        return f"However, {describe_jumps(quality['jumps'])}."
    return describe_drift(quality, pixel_size) if drift == "keep" else ""


def describe_jumps(jumps: Sequence[dict[str, Any]]) -> str:
    """Return the warning for the jumps that remain in a field that is too small to judge."""
    slices = describe_slices([jump["slice"] for jump in jumps])
    largest = max(jump["pixels"] for jump in jumps)
    return (
        f"the content jumps by up to {largest:.0f} pixels at {slices} (counted from 0), which was left "
        f"because tissue can do the same in so small a field; if the microscope has moved, {DRIFT_REMEDY}"
    )


def describe_drift(quality: AlignmentQuality, pixel_size: float | None) -> str:
    """Return a sentence on the drift that remains, if it is notable; the pixel size is in nanometers."""
    pairs = quality["pairs"]
    total = np.hypot(sum(pair["y"] for pair in pairs), sum(pair["x"] for pair in pairs))
    if total < NOTABLE_DRIFT:
        return ""
    distance, unit = (total * pixel_size, "nm") if pixel_size else (total, "pixels")
    per_slice = np.format_float_positional(distance / len(pairs), precision=2, fractional=False, trim="-")
    statement = f"The content drifts by {distance:.0f} {unit} ({per_slice} {unit} per slice)"
    min_ratio = MIN_DRIFT_RATIO_IF_DISPLACED if np.any(quality["regions"]["moves"]) else MIN_DRIFT_RATIO
    if total / len(pairs) < min_ratio * quality["scatter"]:
        return f"{statement}, probably because the tissue is oblique."
    return (
        f"{statement} as a whole, which oblique tissue may do too; if the microscope has drifted, "
        f"{DRIFT_REMEDY}."
    )


def describe_unrelated(zs: Sequence[int]) -> str:
    """Return the warning for slices that show other tissue than the next one."""
    return (
        f"the tissue does not continue after {describe_slices(zs)} (counted from 0), so whatever is restored "
        "there is invented, and may be out of place; check for lost or folded sections, and a wrong order"
    )


def describe_reoriented(mirrored: Sequence[int], rotated: Sequence[int]) -> str:
    """Return the warning for slices that the alignment has mirrored or rotated far."""
    moves = {"mirrored": mirrored, "rotated": rotated}
    actions = " and ".join(f"{verb} {describe_slices(zs)}" for verb, zs in moves.items() if zs)
    return (
        f"the alignment has {actions} (counted from 0); check in a side view that the tissue continues there"
    )


def _size_statistics(sizes: list[float]) -> dict[str, float]:
    """Return the median, 95th percentile and maximum of sizes in pixels; zeros if empty."""
    values = np.array(sizes or [0.0])
    return {
        "median": float(np.median(values)),
        "percentile_95": float(np.percentile(values, 95)),
        "largest": float(values.max()),
    }
