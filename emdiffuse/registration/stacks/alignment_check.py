"""Measure and judge the alignment of a volume's slices.

* Axes are (z, y, x). Shifts are (y, x) in pixels: the movement of tissue from a slice to the next.
* Tissue moves between slices even if they are aligned: an oblique process shifts by as much as the slice
  spacing. In a misaligned slice, however, *all* tissue is off the straight line between the slices before and
  after it. So each patch of a slice is correlated with both neighbours, and the *jitter* j of the slice is
  the common offset with which the movements v of the patches fit best::

      slice k - 1    o                      sum over patches of
      slice k           o <- v + j              max over v of  c1(v + j) + c2(v - j)
      slice k + 1    o  <- 2 v

* Tissue bends more between slices that are farther apart: a slice may be off by `tolerance` pixels times the
  square root of the slice spacing in pixels (at least 1).
* The *drift* is the median of the shifts of all pairs: a steady movement. Oblique tissue drifts too, so it
  may be `tolerance` pixels per pixel of spacing.
* The two can be distinguished only in fields of many patches: of at least 24 pixels per pixel of spacing, and
  40 more (184 pixels if slices are 6 pixels apart). Slices of smaller fields are assumed to be aligned.
* Plain resin has nothing to align. A patch shows tissue if its spectrum is not flat like that of noise, or
  if it matches the next slice. Slices with too few such patches are not judged.
* Two slices are *unrelated* if both show tissue, but no common shift makes their patches match better than by
  chance. Sections were lost or are in a wrong order, or one is displaced too far to be found.
* See `pair_selection` for which pairs of a long stack are measured, and `imaging.phase_correlation` for how
  patches are correlated.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Alignment
from emdiffuse.config.slice_numbers import in_words
from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.imaging.figures import save_figure
from emdiffuse.imaging.phase_correlation import Spectrum, correlate_patches, patch_spectra, peak
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.registration.stacks.pair_selection import chosen_pairs, without_padding_edge
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import replaced, write_json
from emdiffuse.runtime.files.outputs import PROGRAM
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.memory import Memory
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.threads import Memo
from emdiffuse.runtime.wording import first_few
from emdiffuse.stores.array import link
from emdiffuse.stores.provenance import Link, made_by
from emdiffuse.stores.volume import Volume, open_volume, write_image

FIELD = 1024
"""Maximum height and width of the part of the tissue in which slices are compared, in pixels."""
TISSUE_SPECTRUM, TISSUE_MATCH = 3.5, 0.3
"""Ratio of coarse to fine power, and correlation with the next slice, that noise rarely reaches."""
MIN_PATCHES = 16
"""Number of patches that must show tissue; in a small field, half of all are enough."""
CHANCE = 18.0
CHANCE_SIDES = (170, 450)
"""Unrelated tissue matches by less than this, divided by the side of the field in pixels. The side is
kept within these limits: in a small field, neighbours may match no better than unrelated tissue does."""


class NotAligned(DataError):
    """Raised if a volume is not aligned; `reason` names the slices and their offsets."""

    def __init__(self, message: str, reason: str) -> None:
        super().__init__(message)
        self.reason = reason


@dataclasses.dataclass(frozen=True)
class MeasuredAlignment:
    """Measurements in a `field` (y, x) of a volume, by slice number.

    * shifts, ncc: shift (y, x) in pixels and unshifted correlation between slices z and z + 1.
    * jitter: offset (y, x) in pixels from the line between the neighbours.
    * blank: blank or missing slices, which are skipped.
    * empty: slices z that have too little tissue in common with z + 1, so that their shift means nothing.
    * unrelated: slices z that show other tissue than z + 1.
    """

    field: tuple[int, int]
    shifts: dict[int, NDArray[np.float64]]
    ncc: dict[int, float]
    jitter: dict[int, NDArray[np.float64]]
    blank: list[int]
    empty: list[int] = dataclasses.field(default_factory=list)
    unrelated: list[int] = dataclasses.field(default_factory=list)


def check_alignment(
    volume: Path, alignment: Alignment, out: Path, quality: Path, figure: Path, provenance: Link | None = None
) -> None:
    """Write a quality file and a figure, then hard-link the volume to `out` or raise `NotAligned`.

    Pass `provenance` if the slices were moved; the default does not depend on the settings of the check.
    """
    opened = open_volume(volume)
    measured = measure(opened)
    report = report_of(opened, measured, alignment.tolerance)
    if measured.unrelated:
        logger.warning("%s: %s", report["dataset"], describe_unrelated(measured.unrelated))
        report["conclusion"] += f" However, {describe_unrelated(measured.unrelated)}."
    write_json(quality, report)
    _draw(measured, report, figure)
    if not report["aligned"]:
        raise NotAligned(
            f"{volume}: the slices are not aligned: {report['reason']}; set `alignment: {{method: elastic}}` "
            "to align them, or raise `alignment.tolerance` of the dataset",
            report["reason"],
        )
    link_registered(opened, report, out, provenance)


def describe_unrelated(zs: Sequence[int]) -> str:
    """Return the warning for slices that show other tissue than the next one."""
    return (
        f"the tissue does not continue after {in_words(zs)} (counted from 0), so whatever is restored there "
        "is invented; check whether sections were lost or are in a wrong order"
    )


def report_of(volume: Volume, measured: MeasuredAlignment, tolerance: float) -> dict[str, Any]:
    """Return the content of the quality file."""
    name = volume.facts.dataset or volume.path.name.split(".")[0]
    unevenness = float(np.ptp(np.diff(volume.facts.positions or (0, 0)))) / volume.voxel_size[1]
    return {"program": PROGRAM, "dataset": name, **judge(measured, volume.voxel_size, tolerance, unevenness)}


def link_registered(
    volume: Volume,
    report: dict[str, Any],
    out: Path,
    provenance: Link | None = None,
    memory: Memory | None = None,
) -> None:
    """Hard-link a volume to `out`, with a summary of its quality file and the `memory` of its alignment."""
    name = report["dataset"]
    confirmed = report["aligned"] and report["conclusive"]
    logger.log(logging.INFO if confirmed else logging.WARNING, "%s: %s", name, report["conclusion"])
    summary = {
        key: value
        for key, value in report.items()
        if key not in ("program", "dataset", "pairs", "slices", "reason")
    }
    with replaced(out, [volume.path]) as partial:
        link(volume.array.path, partial / "0")
        if memory is not None:
            memory.hand_over(partial)
        made = provenance or made_by("register", name, {}, volume.made)
        facts = volume.facts.but(stage="register", made=made, alignment=summary)
        write_image(partial, name, volume.voxel_size, facts, volume.translation)


def measure(
    volume: Volume, pairs: Sequence[int] | None = None, journal: Journal = NO_JOURNAL
) -> MeasuredAlignment:
    """Measure shifts and jitter in the `pairs` with these first slices, by default in the worst ones.

    A `journal` recalls the pairs whose pixels it has seen before.
    """
    middle = tissue_field(volume.array, FIELD)
    height, width = shape_of(middle)
    fields = _Fields(volume.array, middle)
    blank = set(volume.facts.missing)
    measured = MeasuredAlignment((height, width), {}, {}, {}, [])
    chosen = chosen_pairs(volume.array, middle, blank) if pairs is None else pairs
    for z in progress(chosen, len(chosen), "checking the alignment", "slice pair"):
        blank |= {n for n in (z, z + 1) if fields.is_uniform(n)}
        if blank & {z, z + 1}:
            continue
        with_jitter = z - 1 in measured.shifts and z - 1 not in measured.empty
        first = z - 1 if with_jitter else z
        inputs = ("pair", [fields.pixels(n) for n in range(first, z + 2)])
        pair = _Pair(*journal.recalled(inputs, partial(fields.compare, z, with_jitter)))
        measured.shifts[z] = pair.shift
        measured.ncc[z] = pair.ncc
        if pair.is_empty:
            measured.empty.append(z)
        if pair.is_unrelated:
            measured.unrelated.append(z)
        if pair.jitter is not None:
            measured.jitter[z] = pair.jitter
    if not measured.shifts:
        raise DataError(
            f"{volume.path}: there are no two neighbouring slices with an image; alignment cannot be judged"
        )
    measured.blank.extend(sorted(blank))
    return measured


class _Pair(NamedTuple):
    """The part of a `MeasuredAlignment` that belongs to a slice and the next one."""

    shift: NDArray[np.float64]
    ncc: float
    is_empty: bool = False
    is_unrelated: bool = False
    jitter: NDArray[np.float64] | None = None


class _Fields:
    """The same `box` (y, x) of each slice of an array; what the next pair needs too is cached."""

    def __init__(self, array: Voxels, box: Box) -> None:
        self.array = array
        self.box = box
        self._pixels: Memo[NDArray[Any]] = Memo(3)
        self._images: Memo[NDArray[np.float32]] = Memo(3)
        self._spectra: Memo[Spectrum] = Memo(3)
        self._surfaces: Memo[NDArray[np.float32]] = Memo(2)

    def pixels(self, z: int) -> NDArray[Any]:
        """Return the field of a slice as it is stored."""
        return self._pixels.get(z, lambda: np.asarray(self.array[(slice(z, z + 1), *self.box)][0]))

    def image(self, z: int) -> NDArray[np.float32]:
        """Return the field of a slice without the edge of its padding."""
        return self._images.get(z, lambda: without_padding_edge(self.pixels(z)))

    def spectra(self, z: int) -> Spectrum:
        """Return the spectra of the patches of a slice."""
        return self._spectra.get(z, lambda: patch_spectra(self.image(z)))

    def surfaces(self, z: int) -> NDArray[np.float32]:
        """Return the correlation of each patch of a slice with that of the next one."""
        return self._surfaces.get(z, lambda: correlate_patches(self.spectra(z), self.spectra(z + 1)))

    def is_uniform(self, z: int) -> bool:
        """Return whether a slice has one value, apart from its padding."""
        return bool(np.ptp(self.image(z)) == 0)

    def compare(self, z: int, with_jitter: bool) -> _Pair:
        """Compare a slice with the next one, and for its jitter also with the preceding one."""
        surfaces = self.surfaces(z)
        shift = peak(surfaces.sum(0))
        ncc = float(np.corrcoef(self.image(z).ravel(), self.image(z + 1).ravel())[0, 1])
        structured = _is_structured(self.spectra(z)) & _is_structured(self.spectra(z + 1))
        tissue = structured | (surfaces.max((1, 2)) > TISSUE_MATCH)
        if tissue.sum() < min(MIN_PATCHES, len(tissue) / 2):
            return _Pair(shift, ncc, is_empty=True)
        height, width = shape_of(self.box)
        side = np.clip(np.sqrt(tissue.mean() * height * width), *CHANCE_SIDES)
        is_unrelated = bool(surfaces[tissue].mean(0).max() < CHANCE / side)
        jitter = _jitter(self.surfaces(z - 1), surfaces) if with_jitter else None
        return _Pair(shift, ncc, is_unrelated=is_unrelated, jitter=jitter)


def _is_structured(patches: Spectrum) -> NDArray[np.bool_]:
    """Return which patches have much more power at periods above 12 pixels than at 5 to 8 pixels."""
    y = np.abs(np.fft.fftfreq(patches.shape[0]))[:, None]
    x = np.fft.rfftfreq(patches.shape[1])
    frequency = np.hypot(y, x) * (np.minimum(y, x) > 0.02)  # without the axes, where stripes and shading lie
    coarse, fine = (
        (np.abs(patches.values[:, band]) ** 2).sum(1) / max(band.sum(), 1)
        for band in ((frequency > low) & (frequency < high) for low, high in ((0, 1 / 12), (1 / 8, 1 / 5)))
    )
    return np.asarray(coarse > TISSUE_SPECTRUM * fine)


def _jitter(before: NDArray[np.float32], after: NDArray[np.float32]) -> NDArray[np.float64]:
    """Return a slice's offset (y, x), given its patch correlations with the previous and the next slice."""
    reach = before.shape[1] // 4
    scores = np.empty((2 * reach + 1, 2 * reach + 1))
    for y, x in np.ndindex(*scores.shape):  # the jitter (y - reach, x - reach)
        incoming = before[:, y : y + 2 * reach + 1, x : x + 2 * reach + 1]
        outgoing = after[:, 2 * reach - y : 4 * reach + 1 - y, 2 * reach - x : 4 * reach + 1 - x]
        scores[y, x] = (incoming + outgoing).max((1, 2)).sum()
    return peak(scores)


def smallest_field(spacing: float) -> float:
    """Return the minimum field side at which alignment can be judged, for a slice spacing in pixels."""
    return 24 * max(spacing, 1.0) + 40


def judge(
    measured: MeasuredAlignment,
    voxel_size: tuple[float, float, float],
    tolerance: float,
    unevenness: float = 0.0,
) -> dict[str, Any]:
    """Compare measurements with the tolerance; return the verdict and numbers (in pixels) for the report.

    `unevenness` is the range of the slice spacings in pixels: between unequal gaps, oblique tissue is not
    midway between its neighbours.
    """
    distance = max(1.0, voxel_size[0] / voxel_size[1])
    limits = {"drift": tolerance * distance, "jitter": tolerance * float(np.sqrt(distance) + unevenness / 2)}
    shifts = [shift for z, shift in measured.shifts.items() if z not in measured.empty]
    drift = np.median(shifts or [np.zeros(2)], axis=0)
    steady = float(np.hypot(*drift))
    sizes = {z: float(np.hypot(*offset)) for z, offset in measured.jitter.items()}
    exceeding = sorted((z for z, size in sizes.items() if size > limits["jitter"]), key=lambda z: -sizes[z])
    needed = smallest_field(distance)
    large = float(np.sqrt(np.prod(measured.field))) >= needed
    conclusive = large and bool(shifts)
    reasons = _describe_excess({z: sizes[z] for z in exceeding}, steady, limits)
    jitter = _summary(list(sizes.values()))
    if not large:
        verdict = (
            f"assumed to be aligned: {measured.field[0]} x {measured.field[1]} pixels are too few to judge; "
            f"{needed:.0f} x {needed:.0f} are needed at this slice spacing"
        )
    elif not shifts:
        verdict = "assumed to be aligned: they show too little structure to judge"
    elif reasons:
        verdict = "not aligned: " + "; ".join(reasons)
    else:
        verdict = (
            f"aligned: relative to their neighbours, half of them are within {jitter['median']:.2f} pixels "
            f"and all within {jitter['largest']:.2f} (limit {limits['jitter']:.2f}), with a steady drift of "
            f"{steady:.2f} pixels per slice (limit {limits['drift']:.2f})"
        )
    return {
        "aligned": not (conclusive and reasons),
        "conclusive": conclusive,
        "conclusion": f"The slices are {verdict}.",
        "reason": "; ".join(reasons),
        "tolerance": tolerance,
        "limits": limits,
        "drift": {"y": float(drift[0]), "x": float(drift[1]), "pixels": steady},
        "jitter": jitter,
        "shift": _summary([float(np.hypot(*shift)) for shift in measured.shifts.values()]),
        "ncc": {
            "median": float(np.median(list(measured.ncc.values()))),
            "smallest": min(measured.ncc.values()),
        },
        "exceeding": sorted(exceeding),
        "blank": measured.blank,
        "pairs": [
            {"slice": z, "y": float(y), "x": float(x), "ncc": measured.ncc[z]}
            for z, (y, x) in measured.shifts.items()
        ],
        "slices": [{"slice": z, "y": float(y), "x": float(x)} for z, (y, x) in measured.jitter.items()],
    }


def _describe_excess(exceeding: dict[int, float], drift: float, limits: dict[str, float]) -> list[str]:
    """Return a phrase for each exceeded limit; `exceeding` maps slices to their jitter, the largest first."""
    reasons = []
    if exceeding:
        worst = first_few([f"slice {z} by {size:.1f} pixels" for z, size in exceeding.items()], 5)
        reasons.append(f"{worst}, relative to the neighbouring slices (limit {limits['jitter']:.2f})")
    if drift > limits["drift"]:
        reasons.append(f"a steady drift of {drift:.1f} pixels per slice (limit {limits['drift']:.2f})")
    return reasons


def _summary(sizes: list[float]) -> dict[str, float]:
    """Return the median, 95th percentile and maximum of sizes in pixels; zeros if empty."""
    values = np.array(sizes or [0.0])
    return {
        "median": float(np.median(values)),
        "percentile_95": float(np.percentile(values, 95)),
        "largest": float(values.max()),
    }


def _draw(measured: MeasuredAlignment, report: dict[str, Any], path: Path) -> None:
    """Plot shift, jitter and correlation by slice, with the limits."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9, 7), dpi=110, layout="constrained")
    axes = figure.subplots(3, 1, sharex=True)
    colors = {"y": "#0072b2", "x": "#d55e00"}
    for panel, values, kind in ((axes[0], measured.shifts, "drift"), (axes[1], measured.jitter, "jitter")):
        limit = report["limits"][kind]
        panel.axhspan(-limit, limit, color="0.93", zorder=0, label=f"tolerated {kind}: {limit:.2f} px")
        for index, name in enumerate("yx"):
            offsets = [offset[index] for offset in values.values()]
            panel.plot(list(values), offsets, ".-", color=colors[name], linewidth=0.8, label=name)
    sizes = [float(np.hypot(*offset)) for offset in measured.jitter.values()]
    axes[1].plot(list(measured.jitter), sizes, "-", color="0.5", linewidth=1.6, zorder=1, label="size")
    for z in report["exceeding"]:
        axes[1].axvline(z, color="0.4", linewidth=0.8, linestyle=":", zorder=0)
    drift = report["drift"]
    for name in "yx":
        axes[0].axhline(drift[name], color=colors[name], linewidth=1, linestyle="--", alpha=0.6)
    axes[2].plot(list(measured.ncc), list(measured.ncc.values()), ".-", color="0.25", linewidth=0.8)
    axes[0].set(ylabel="shift to the next slice (px)")
    axes[1].set(ylabel="jitter: displacement from\nthe neighbours (px)")
    axes[2].set(ylabel="NCC with the next slice", xlabel="slice")
    axes[0].legend(title="dashed: median (drift)", ncols=3, fontsize="small", title_fontsize="small")
    axes[1].legend(ncols=4, fontsize="small")
    for panel in axes:
        panel.grid(color="0.9", linewidth=0.6)
        panel.spines[["top", "right"]].set_visible(False)
    verdict = "aligned" if report["aligned"] else "NOT aligned"
    if not report["conclusive"]:
        verdict = "not judged"
    figure.suptitle(f"{report['dataset']}: {verdict}")
    save_figure(figure, path)
