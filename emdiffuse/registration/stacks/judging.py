"""Judge a stack by the measurements of its alignment.

* A stack is aligned as it lies if no region would move by more than the limit, relative to its neighbours.
  After an alignment, the residuals take the place of these moves, and say where it failed.
* Tissue bends more between slices that are farther apart, so the limit is the tolerance times the square root
  of the slice spacing in pixels. Oblique tissue may drift by the tolerance times the spacing.
* Two slices are *unmatched* if both show tissue, but do not match. They are also *unrelated* unless the stack
  matches so weakly that a miss is to be expected. Sections were then lost or misplaced.
* A stack is called aligned only if no slice is unmatched or bridged, or has damage that was kept.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from emdiffuse.config.slice_numbers import in_words
from emdiffuse.core.boxes import Box
from emdiffuse.imaging.slice_matching.patches import CHANCE, SIGNIFICANCE
from emdiffuse.registration.stacks.measuring import STRETCH, Measurements
from emdiffuse.registration.stacks.solving import WITH_PARTS, Settings, Solution, smallest_field
from emdiffuse.runtime.wording import first_few
from emdiffuse.stores.findings import slices_of

Quality = dict[str, Any]
"""The content of a quality file, with distances in pixels."""
NOTABLE_DRIFT = 10.0
"""Distance in pixels from which the drift through a whole stack is mentioned."""
COMMON_DRIFT, AMONG_DISPLACED = 1.5, 0.8
"""Drift per slice, relative to the scatter of the patches, from which it may be the microscope's; and that in
a stack whose slices were displaced too. Of 16 aligned stacks, 15 have at most 1.2."""
SMALL_FIELD = "In so small a field, a fold or a tear can go unnoticed."
FIRM_SIDE = 120
"""Side of the smallest field that has enough patches for a firm match across a gap."""
FIRM_SIGNIFICANCE = 2 * SIGNIFICANCE
"""Median significance of links at which none is missed by chance. Intact hippocampus misses some at 5.6."""
CHANCE_LINKS = 0.3
"""Share of unrelated slices that may be linked by chance."""
UNMATCHED = 0.65
"""Fraction of a region's best correlation nearby below which it is unmatched."""
GROSS = 2.0
"""Multiple of the limits by which most slices are off in a stack that was never aligned."""


def judge(
    links: Measurements, solution: Solution, settings: Settings, field: Box, is_applied: bool
) -> Quality:
    """Return the quality of the slices in a `field` (y, x), as they lie or after the solution is applied."""
    limits = _limits(settings, links.source.evenly_spaced)
    pairs = _pairs(links, solution, is_applied)
    steps = np.array([(pair["y"], pair["x"]) for pair in pairs] or [(0.0, 0.0)])
    correlations = [pair["ncc"] for pair in pairs] or [0.0]
    drift = np.median(steps, axis=0)
    offsets = solution.survey.residuals if is_applied else solution.survey.offsets
    sizes = offsets.max((1, 2))
    extent = float(np.sqrt(np.prod(links.size)) / smallest_field(settings.spacing))
    is_large = extent >= 1
    unmatched = _unmatched(links, pairs, limits["drift"], is_large)
    # Pixels of an unknown size may be so fine that a patch holds too little tissue to match.
    must_match = extent >= (1 if settings.pixel_size else WITH_PARTS)
    unrelated = {
        *(z for z in unmatched if _is_unrelated(links, z, must_match)),
        *_out_of_place(links, solution),
    }
    quality: Quality = {
        "conclusive": is_large and bool(pairs),
        "caveat": SMALL_FIELD if extent < WITH_PARTS else "",
        "tolerance": settings.tolerance,
        "limits": limits,
        "field": [[int(side.start), int(side.stop)] for side in field],
        "drift": {"y": float(drift[0]), "x": float(drift[1]), "pixels": float(np.hypot(*drift))},
        "scatter": _summary([link.matches.spread.scatter for link in links if link.matches])["median"],
        "jitter": _summary(sizes.tolist()),
        "shift": _summary(np.hypot(*steps.T).tolist()),
        "ncc": {"median": float(np.median(correlations)), "smallest": min(correlations)},
        "exceeding": np.flatnonzero(sizes > limits["jitter"]).tolist(),
        "blank": [link.z for link in links if link.is_blank],
        "unmatched": unmatched,
        "unrelated": sorted(unrelated),
        "damaged": [each.first for each in links.source.findings if each.kind == "damaged" and each.is_open],
        "bridged": [z for link in links for z in range(link.earlier + 1, link.z) if links[z].is_unmatched],
        "pairs": pairs,
        "slices": _slices(pairs),
        "regions": {
            "moves": solution.survey.moves.round(1).tolist(),
            "offsets": offsets.round(2).tolist(),
            "matches": solution.survey.matches.round(2).tolist(),
        },
    }
    reason = _describe_excess(quality)
    verdict = _verdict(quality, reason) if is_large else _too_small(links.size, settings.spacing)
    is_aligned = not (quality["conclusive"] and reason)
    return {"aligned": is_aligned, "conclusion": f"The slices are {verdict}.", "reason": reason, **quality}


def is_unaligned(quality: Quality) -> bool:
    """Return whether most slices are far off as a whole. Any lesser misalignment is only a finding."""
    limits = quality["limits"]
    offsets = [np.hypot(each["y"], each["x"]) for each in quality["slices"]]
    jitters = _summary(offsets)["median"] > GROSS * limits["jitter"]
    drifts = quality["drift"]["pixels"] > GROSS * limits["drift"]
    return not quality["aligned"] and (jitters or drifts)


def doubtful_slices(quality: Quality) -> list[int]:
    """Return the slices of which some tissue could not be matched."""
    return sorted({z for kind in ("unmatched", "unrelated", "damaged", "bridged") for z in quality[kind]})


def _limits(settings: Settings, is_evenly_spaced: bool) -> dict[str, float]:
    spacing = max(settings.spacing, 1.0)
    bending = spacing**0.5
    if not is_evenly_spaced:  # oblique tissue is then not midway between its neighbours
        bending += spacing / 2
    return {"drift": settings.tolerance * spacing, "jitter": settings.tolerance * bending}


def _pairs(links: Measurements, solution: Solution, is_applied: bool) -> list[dict[str, float]]:
    """Return the step per slice and the correlation of each link."""
    pairs = []
    for link in links:
        if link.matches is None:
            continue
        step = solution.steps[link.z] if is_applied else link.matches.shift + link.refinement
        y, x = (step / (link.z - link.earlier)).tolist()
        pairs.append({"slice": link.earlier, "y": y, "x": x, "ncc": link.matches.similarity})
    return pairs


def _verdict(quality: Quality, reason: str) -> str:
    if not quality["pairs"]:
        return "assumed to be aligned: they have too little structure in common to judge"
    if reason:
        return f"not aligned: {reason}"
    if unmatched := doubtful_slices(quality):
        return f"in place where they match, but some tissue of {in_words(unmatched)} could not be matched"
    limit = quality["limits"]["jitter"]
    return f"aligned: no matched region is more than {limit:.1f} pixels off its neighbours"


def _too_small(size: tuple[int, int], spacing: float) -> str:
    needed = smallest_field(spacing)
    return (
        f"assumed to be aligned: {size[0]} x {size[1]} pixels are too few to judge; "
        f"{needed:.0f} x {needed:.0f} are needed at this slice spacing"
    )


def _slices(pairs: list[dict[str, float]]) -> list[dict[str, float]]:
    """Return the offset of each whole slice from the line between its neighbours."""
    return [
        {"slice": after["slice"], "y": (before["y"] - after["y"]) / 2, "x": (before["x"] - after["x"]) / 2}
        for before, after in pairwise(pairs)
        if after["slice"] == before["slice"] + 1
    ]


def _unmatched(
    links: Measurements, pairs: list[dict[str, float]], fastest: float, is_large: bool
) -> list[int]:
    """Return the slices whose tissue was not found in the next one with an image.

    Across a gap, the match must be firm, and must leave no more motion than the `fastest` tissue has. In a
    small field, where matches are weak, only gaps are judged.
    """
    if not is_large and np.prod(links.size) < FIRM_SIDE**2:
        return []
    speeds = {pair["slice"]: np.hypot(pair["y"], pair["x"]) for pair in pairs}
    unmatched = []
    for first, then in pairwise(link for link in links if not link.is_blank):
        continues = then.matches is not None or (then.z - first.z == 1 and not is_large)
        if then.z - then.earlier > 1:
            continues = then.significance > SIGNIFICANCE and speeds[then.earlier] <= fastest
        if first.has_tissue and then.has_tissue and not continues:
            unmatched.append(first.z)
    return unmatched


def _is_unrelated(links: Measurements, z: int, must_match: bool) -> bool:
    """Return whether an unmatched slice is evidence of other tissue.

    It is before a gap, and where the slices nearby match firmly, or hardly ever in a field so large that
    they `must_match`.
    """
    if links[z + 1].is_blank:
        return True
    zs = range(max(z - STRETCH // 2, 1), min(z + STRETCH // 2, links.depth))
    nearby = [links[n] for n in zs if links[n].has_tissue and not links[n].is_blank]
    significances = [link.significance for link in nearby if link.matches]
    if len(significances) <= CHANCE_LINKS * len(nearby):
        return must_match
    return bool(np.median(significances) >= FIRM_SIGNIFICANCE)


def _out_of_place(links: Measurements, solution: Solution) -> Iterator[int]:
    """Yield the repaired slices in which a region still matches neither neighbour.

    Far from a fold in a wide slice, the tissue that it has drawn aside looks intact, and is not filled in.
    """
    matches = solution.survey.matches
    for z in slices_of(each for each in links.source.findings if each.action == "filled in"):
        usual = matches[max(z - 2, 0) : z + 4].max(0)
        if np.any((matches[z : z + 2].max(0) < UNMATCHED * usual) & (usual > CHANCE / UNMATCHED)):
            yield z


def _describe_excess(quality: Quality) -> str:
    """Name the worst slices, with the place in each, and a drift that exceeds its limit."""
    limits = quality["limits"]
    offsets = np.array(quality["regions"]["offsets"])
    starts, stops = np.transpose(quality["field"])
    slices = []
    for z in sorted(quality["exceeding"], key=lambda z: -offsets[z].max()):
        slices.append(f"slice {z} by {offsets[z].max():.1f} pixels")
        if offsets[z].min() < limits["jitter"]:
            region = np.unravel_index(offsets[z].argmax(), offsets[z].shape)
            y, x = starts + (stops - starts) * np.add(region, 0.5) / offsets[z].shape
            slices[-1] += f" near x = {x:.0f} and y = {y:.0f}"
    reasons = []
    if slices:
        reasons.append(
            f"{first_few(slices, 5)}, relative to the neighbouring slices (limit {limits['jitter']:.2f})"
        )
    drift = quality["drift"]["pixels"]
    if drift > limits["drift"]:
        reasons.append(f"a steady drift of {drift:.1f} pixels per slice (limit {limits['drift']:.2f})")
    return "; ".join(reasons)


def describe_drift(quality: Quality, pixel_size: float | None) -> str:
    """Return a sentence on the drift that remains, if it is notable; the pixel size is in nanometers."""
    pairs = quality["pairs"]
    total = np.hypot(sum(pair["y"] for pair in pairs), sum(pair["x"] for pair in pairs))
    if total < NOTABLE_DRIFT:
        return ""
    distance, unit = (total * pixel_size, "nm") if pixel_size else (total, "pixels")
    statement = f"The content drifts by {distance:.0f} {unit} ({distance / len(pairs):.2f} per slice)"
    needed = AMONG_DISPLACED if np.any(quality["regions"]["moves"]) else COMMON_DRIFT
    if total / len(pairs) < needed * quality["scatter"]:
        return f"{statement}, probably because the tissue is oblique."
    return (
        f"{statement} as a whole, which oblique tissue may do too; if the microscope has drifted, add "
        "`--drift remove`, or set `alignment.drift` in a project."
    )


def describe_unrelated(zs: Sequence[int]) -> str:
    """Return the warning for slices that show other tissue than the next one."""
    return (
        f"the tissue does not continue after {in_words(zs)} (counted from 0), so whatever is restored there "
        "is invented, and may be out of place; check for lost or folded sections, and a wrong order"
    )


def describe_turned(mirrored: Sequence[int], rotated: Sequence[int]) -> str:
    """Return the warning for slices that the alignment has mirrored or rotated far."""
    moves = {"mirrored": mirrored, "rotated": rotated}
    done = " and ".join(f"{verb} {in_words(zs)}" for verb, zs in moves.items() if zs)
    return f"the alignment has {done} (counted from 0); check in a side view that the tissue continues there"


def _summary(sizes: list[float]) -> dict[str, float]:
    """Return the median, 95th percentile and maximum of sizes in pixels; zeros if empty."""
    values = np.array(sizes or [0.0])
    return {
        "median": float(np.median(values)),
        "percentile_95": float(np.percentile(values, 95)),
        "largest": float(values.max()),
    }
