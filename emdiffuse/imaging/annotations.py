"""Detect what software draws over an image: data bars, scale bars, labels and padding.

A network mistakes their sharp edges for strong signal, and leaves the adjacent tissue noisy; `mirroring`
hides them from it. Boxes are recognised as runs of equal pixels (`fill_mask`) that end at straight edges,
whereas clipped regions (vacuum, resin, charging) have ragged or soft outlines, or specks of noise all over.
Padding may also be slanted.

A pixel in such a run is called *flat*. Detection works on whole slices, so all tiles of a slice agree.

Text and scale bars may also be drawn directly on the image, in its darkest or brightest value (the *ink*).
A glyph is a connected component of ink with thin strokes and a sharp outline. It counts as text if it shares
a baseline with two others, or is large. How strict the tests are depends on the tissue: if it stays well away
from the ink, anti-aliased and compressed text is accepted; if it is clipped to the same value, a large glyph
counts only if it is a straight bar. A line of text must stand clear of other ink.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import ceil, floor
from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand, relative_to, shape_of
from emdiffuse.imaging.fill import MIN_RUN_LENGTH, fill_mask
from emdiffuse.imaging.morphology import (
    Mask,
    binary_closing,
    connected_components,
    covered_fraction,
    dilate,
    widest_stroke,
)

MAX_SEARCHED_PIXELS = 2**25
"""Largest slice that is searched, in pixels; scanning microscopes write annotations into smaller ones."""
MIN_BOX_SIDE = 3
"""Smallest side of a box, in pixels."""
MIN_SOLIDITY = 0.7
"""Fraction of a box that must be flat once short gaps are closed; the rest may be dense text."""
MIN_FLAT_INSIDE = 0.9
"""Smallest fraction of flat pixels just inside the sides of a box."""
MAX_FLAT_OUTSIDE = 0.2
"""Largest fraction of flat pixels just outside them."""
MAX_FLAT_FRACTION = 0.9
"""An image with a larger flat fraction is noise-free rather than annotated."""
MAX_FIELD_CORNERS = 8
"""Number of corners that a rotated image can have on its canvas."""
MAX_FIELD_BEND = 0.01
"""Distance by which its sides may deviate from straight lines, as a fraction of the canvas."""
MAX_PADDING_BULGE = 0.15
"""Fraction of the padding that may bulge into that image; of a round body in a corner, a third does."""
JPEG_BLOCK = 8
"""Side of the blocks of a JPEG, in pixels."""
MIN_FLAT_FRACTION = 1e-3
"""Fraction of flat pixels above which boxes blurred by JPEG compression are searched for."""
BLUR_RATIO = 1.1
"""Ratio of nearly flat to exactly flat pixels that indicates such blurring."""
SPECK_BLOCK = 16
"""Side of the blocks of a box in which specks of noise are looked for, in pixels."""
MAX_SPECK_DEPTH = 0.35
"""Deviation from the background, as a fraction of the image's range, beyond which a block holds ink."""
MAX_SPECKLED_FRACTION = 0.5
"""Fraction of the blocks that may have specks. A JPEG has them only beside text and edges."""

JPEG_TOLERANCE = 0.03
"""Deviation of originally equal pixels in a JPEG, as a fraction of the image's range."""
MIN_GLYPH_SIZE = 6
"""Size of the smallest glyph, in pixels."""
LARGE_GLYPH_SIZE = 24
"""Size of the smallest glyph that counts as text by itself, in pixels."""
MAX_GLYPH_HEIGHT = 150
"""Height of the tallest glyph, in pixels."""
MIN_GLYPH_DENSITY = 0.15
"""Fraction of its bounding box that a glyph must fill, unless it is a bar."""
MAX_STROKE_FRACTION = 0.35
"""Widest stroke, as a fraction of the longer side of its glyph."""
MIN_INK_FRACTION = (0.8, 0.5)
"""Fraction of a glyph's pixels that must equal the ink: (lossless image, JPEG)."""
MIN_SHARPNESS = (0.8, 0.98)
"""Sharpness that a glyph must have: (lossless image, JPEG)."""
MIN_HEADROOM = 0.3
"""Headroom from which the ink is distinct from all tissue.

The headroom is the intensity difference between the ink and the tissue's extreme values, as a fraction of
that between the ink and the median.
"""
MAX_STRAY_INK = 0.1
"""Largest density of ink around a line of text, relative to that within it."""
CELL_SIZE = 32
"""Side of the cells in which the tissue's extremes are measured, in pixels."""
ANTIALIASING_MARGIN = 2
"""Pixels of anti-aliasing around a glyph."""


def find_annotations(plane: NDArray[Any]) -> Mask | None:
    """Return the mask of annotated pixels (y, x) of a slice, or None if there are none.

    Beside zeros, 16-bit tissue with a narrow range looks flat itself. Flatness is therefore
    judged by the range of the pixels that are not fill.
    """
    if not _is_searchable(plane):
        return None
    annotated = np.zeros(plane.shape, np.bool_)
    flat = fill_mask(plane)
    margin = 0

    # Find boxes of exactly equal pixels.
    boxes = list(_find_flat_boxes(flat, depth=1))
    if any(np.count_nonzero(mask) > MAX_FLAT_FRACTION * plane.size for _, mask in boxes):
        return None  # a mostly blank canvas, which the last line would also reject after a longer search

    # Add boxes that JPEG compression has blurred.
    if covered_fraction(flat) >= MIN_FLAT_FRACTION:
        imaged = plane if flat.all() else plane[~flat]
        nearly_flat = _nearly_flat(plane, float(imaged.max()) - float(imaged.min()))
        if not boxes or covered_fraction(nearly_flat) > BLUR_RATIO * covered_fraction(flat):
            boxes = [*boxes, *_find_flat_boxes(nearly_flat, depth=JPEG_BLOCK)]
            margin = ANTIALIASING_MARGIN

    # Mark the boxes, then the slanted padding and the text outside them.
    for box, mask in boxes:
        if not _is_clipped_noise(plane, box):
            annotated[box] |= mask
    annotated = dilate(annotated, margin)
    annotated |= _slanted_padding(plane, flat & ~annotated)
    for box, mask in find_lettering(plane, annotated):
        annotated[box] |= mask
    return annotated if 0 < covered_fraction(annotated) <= MAX_FLAT_FRACTION else None


def box_inside_frame(plane: NDArray[Any]) -> Box:
    """Return the box (y, x) inside the blank lines along the edges of a slice, reading few other pixels.

    Only lines that end at a straight edge count. `find_annotations` finds them too, but much more slowly.
    """
    whole = tuple(slice(0, length) for length in plane.shape)
    if not _is_searchable(plane):
        return whole
    tolerance = JPEG_TOLERANCE * np.ptp(plane[::MIN_RUN_LENGTH, ::MIN_RUN_LENGTH].astype(np.float64))

    def count_blank_lines(lines: NDArray[Any]) -> int:
        value = lines[0, 0]
        # Count the leading lines of one value. The edge is straight if the next line has few such pixels.
        count = next((n for n, line in enumerate(lines) if (line != value).any()), 0)
        is_straight = np.mean(np.abs(lines[count] - np.float64(value)) <= tolerance) <= MAX_FLAT_OUTSIDE
        return count if is_straight and count >= MIN_BOX_SIDE else 0

    inside = tuple(
        slice(count_blank_lines(lines), len(lines) - count_blank_lines(lines[::-1]))
        for lines in (plane, plane.T)
    )
    return inside if plane[inside].size >= (1 - MAX_FLAT_FRACTION) * plane.size else whole


def _is_searchable(plane: NDArray[Any]) -> bool:
    if plane.size > MAX_SEARCHED_PIXELS or min(plane.shape) < 2 * MIN_RUN_LENGTH:
        return False
    return plane.dtype.kind != "f" or bool(np.isfinite(plane).all())


def _nearly_flat(plane: NDArray[Any], span: float) -> Mask:
    """Return the mask of pixels in runs that differ by no more than the artefacts of a JPEG."""
    tolerance = JPEG_TOLERANCE * span
    values = plane.astype(np.float32)
    flat = np.zeros(plane.shape, np.bool_)
    for height, width in ((MIN_RUN_LENGTH, 1), (1, MIN_RUN_LENGTH)):
        line = np.ones((height, width))
        # Mark the first pixel of each run whose range is within the tolerance, except for runs that would
        # leave the image. Then extend each mark over its run.
        runs = cv2.morphologyEx(values, cv2.MORPH_GRADIENT, line, anchor=(0, 0)) <= tolerance
        runs[runs.shape[0] - height + 1 :] = runs[:, runs.shape[1] - width + 1 :] = False
        flat |= cv2.dilate(runs.view(np.uint8), line, anchor=(width - 1, height - 1)) > 0
    return flat


def _find_flat_boxes(flat: Mask, depth: int) -> Iterator[tuple[Box, Mask | np.bool_]]:
    """Yield boxes that are filled with runs of equal pixels, and padding around an image.

    Each box comes with its mask, or with True if all of it counts. On each side of a box, at least one of the
    outermost `depth` lines must be flat.
    """
    if not flat.any():
        return
    closed = binary_closing(flat, MIN_RUN_LENGTH // 2)  # text on a flat background has runs around it
    for box, mask in connected_components(closed, min_size=2 * MIN_RUN_LENGTH):
        frame = _find_frame(mask, box, flat.shape)
        if frame is not None:
            yield box, frame
        elif mask.mean() >= MIN_SOLIDITY:
            # Trim off flat parts of the image that adjoin the box.
            rows, columns = (np.flatnonzero(mask.mean(axis) >= 0.5) for axis in (1, 0))
            top = box[0].start
            left = box[1].start
            inner = (
                slice(top + rows[0], top + rows[-1] + 1),
                slice(left + columns[0], left + columns[-1] + 1),
            )
            if _has_straight_sides(flat, inner, depth):
                yield inner, np.True_


def _is_clipped_noise(plane: NDArray[Any], box: Box) -> bool:
    """Return whether a flat box was imaged, like a lumen that is clipped to white but for faint specks."""
    inside = plane[box][JPEG_BLOCK:-JPEG_BLOCK, JPEG_BLOCK:-JPEG_BLOCK]
    rows, columns = (side // SPECK_BLOCK for side in inside.shape)
    if not rows * columns:
        return False
    extremes = float(plane.min()), float(plane.max())
    blocks = inside[: rows * SPECK_BLOCK, : columns * SPECK_BLOCK].reshape(rows, SPECK_BLOCK, columns, -1)
    low, high = blocks.min((1, 3)).astype(np.float64), blocks.max((1, 3))
    is_clipped = (low == extremes[0]) | (high == extremes[1])
    is_speckled = is_clipped & (low < high) & (high - low < MAX_SPECK_DEPTH * np.ptp(extremes))
    return bool(is_speckled.mean() > MAX_SPECKLED_FRACTION)


def _has_straight_sides(flat: Mask, box: Box, depth: int) -> bool:
    """Return whether runs of equal pixels end along straight sides, apart from the edges of the image."""
    short, long = sorted(shape_of(box))
    if long < 2 * MIN_RUN_LENGTH or short < (MIN_BOX_SIDE if depth == 1 else JPEG_BLOCK):
        return False
    sides = []
    # Test the top and bottom sides, and then the left and right ones in the transposed mask. Each side must
    # be flat just inside, and not flat two lines outside.
    for mask, along, across in ((flat, box[0], box[1]), (flat.T, box[1], box[0])):
        fractions = mask[along, across].mean(1)
        for inside, outside in ((fractions[:depth], along.start - 2), (fractions[-depth:], along.stop + 1)):
            if 0 <= outside < len(mask):
                sides.append(
                    inside.max() >= MIN_FLAT_INSIDE and mask[outside, across].mean() <= MAX_FLAT_OUTSIDE
                )
    return bool(sides) and all(sides)


def _find_frame(mask: Mask, box: Box, shape: tuple[int, ...]) -> Mask | None:
    """Return padding that surrounds an image on two sides or more; None if it is something else."""
    touched = [side.start == 0 or side.stop == n for side, n in zip(box, shape, strict=True)]
    if not all(touched):
        return None
    # A frame consists of whole rows and columns, and must agree with the mask almost everywhere.
    rows, columns = (mask.mean(axis) >= MIN_FLAT_INSIDE for axis in (1, 0))
    frame = rows[:, None] | columns
    agreement = (frame == mask).mean()
    return frame if agreement >= 1 - (1 - MIN_FLAT_INSIDE) ** 2 and not frame.all() else None


def _slanted_padding(plane: NDArray[Any], flat: Mask) -> Mask:
    """Return the padding that an alignment leaves in the corners of a slice which it has rotated."""
    padding = np.zeros_like(flat)
    corners = np.ix_([0, -1], [0, -1])
    for value in np.unique(plane[corners][flat[corners]]):
        blank = plane == value
        outside = _outside_polygon(~blank)
        if outside is None:
            continue
        found = np.zeros_like(flat)
        for box, mask in connected_components(blank & (flat | outside), min_size=2 * MIN_RUN_LENGTH):
            if flat[box][mask].any() and outside[box][mask].mean() >= 1 - MAX_PADDING_BULGE:
                found[box] |= mask
        if _has_sharp_edge(plane, found, float(value)):
            padding |= found
    return dilate(padding, 1)  # the outermost pixels of the image were interpolated with the padding


def _has_sharp_edge(plane: NDArray[Any], region: Mask, value: float) -> bool:
    """Return whether the pixels two steps from a region are nearer to the tissue than to its `value`."""
    ring = plane[dilate(region, 2) & ~dilate(region, 1)]
    if not ring.size:
        return False
    tissue = plane[~region][::MIN_RUN_LENGTH]
    return bool(abs(np.median(ring) - value) > abs(np.median(tissue) - value) / 2)


def _outside_polygon(imaged: Mask) -> Mask | None:
    """Return what is not within the convex hull of a mask; None unless that has a few straight sides."""
    outlines, _ = cv2.findContours(imaged.view(np.uint8), cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_SIMPLE)
    if not outlines:
        return None
    hull = cv2.convexHull(np.concatenate(outlines))
    if len(cv2.approxPolyDP(hull, MAX_FIELD_BEND * max(imaged.shape), closed=True)) > MAX_FIELD_CORNERS:
        return None
    inside = cv2.fillConvexPoly(np.zeros(imaged.shape, np.uint8), hull, 1)
    return dilate(inside == 0, 1)


class Glyph(NamedTuple):
    """A connected component of ink.

    * box, mask: its bounding box, and its pixels in that box.
    * sharpness: the fraction of the pixels around it that clearly differ from the ink.
    """

    box: Box
    mask: Mask
    sharpness: float = 0.0

    @property
    def height(self) -> int:
        """Height in pixels."""
        return len(self.mask)

    @property
    def is_bar(self) -> bool:
        """Whether a straight horizontal line spans it, as in a scale bar with or without end marks."""
        return self.mask.shape[1] >= max(2 * LARGE_GLYPH_SIZE, 3 * self.height) and bool(
            self.mask.all(1).any()
        )

    def follows(self, other: Glyph) -> bool:
        """Return whether this glyph is the right-hand neighbour of another on the same baseline."""
        short, tall = sorted((self.height, other.height))
        gap = self.box[1].start - other.box[1].stop
        aligned = abs(self.box[0].stop - other.box[0].stop) <= 1
        return aligned and 0 <= gap <= tall and short >= max(MIN_GLYPH_SIZE, tall / 2)


class Ink(NamedTuple):
    """The darkest or brightest `value` of a slice (y, x), in which text may be drawn.

    Distances from it are differences in intensity, scaled to be 1 at the slice's `median`.
    """

    plane: NDArray[Any]
    value: float
    median: float

    def distance(self, box: Box) -> NDArray[np.float64]:
        """Return the distance in intensity of each pixel of a box: 0 at the ink, and 1 at the median."""
        return (self.plane[box].astype(np.float64) - self.value) / (self.median - self.value)

    def within(self, distance: float) -> Mask:
        """Return the mask of the pixels whose intensity is within a `distance` of the ink."""
        limit = self.value + distance * (self.median - self.value)
        is_dark = self.value < self.median
        if self.plane.dtype.kind != "f":  # comparing with a float would convert every pixel
            limit = floor(limit) if is_dark else ceil(limit)
        return self.plane <= limit if is_dark else self.plane >= limit

    def headroom(self) -> float:
        """Return the distance of the tissue from the ink, ignoring the closest fifth of the cells."""
        rows, columns = (side // CELL_SIZE for side in self.plane.shape)
        cells = self.plane[: rows * CELL_SIZE, : columns * CELL_SIZE].reshape(
            rows, CELL_SIZE, columns, CELL_SIZE
        )
        # Take the value of each cell that is closest to the ink.
        closest = cells.min(1).min(-1) if self.value < self.median else cells.max(1).max(-1)
        return float(np.quantile((closest - self.value) / (self.median - self.value), 0.2))


def _find_text(ink: Ink, tolerance: float) -> tuple[Mask, list[Glyph]]:
    """Return the mask of the pixels that have the value of the ink, and the glyphs that are text."""
    _, strict_sharpness = MIN_SHARPNESS
    headroom = ink.headroom()
    inked = ink.within(tolerance)
    glyphs = [glyph for glyph in _find_glyphs(inked, ink) if _is_crisp(glyph, ink)]
    sharp = [glyph for glyph in glyphs if glyph.sharpness >= strict_sharpness]
    large = [glyph for glyph in sharp if max(glyph.mask.shape) >= LARGE_GLYPH_SIZE]
    text = _glyphs_in_lines(glyphs) + [glyph for glyph in large if headroom > tolerance or glyph.is_bar]

    # If no tissue comes near the ink, search again and include partly inked (anti-aliased) pixels.
    if headroom >= MIN_HEADROOM:
        inked |= ink.within(min(0.8 * headroom, 0.5))
        sharp = [glyph for glyph in _find_glyphs(inked, ink) if glyph.sharpness >= strict_sharpness]
        text += _glyphs_in_lines(sharp) + [glyph for glyph in sharp if glyph.is_bar]
    return inked, text


def find_lettering(plane: NDArray[Any], covered: Mask) -> Iterator[tuple[Box, Mask]]:
    """Yield the box and mask of each line of text in a slice (y, x), outside the pixels `covered`."""
    visible = plane[~covered] if covered.any() else plane.ravel()
    if not visible.size:
        return
    low = float(visible.min())
    high = float(visible.max())
    median = float(np.median(visible[::16]))
    if visible.size < plane.size:
        plane = np.where(covered, np.float32(median), plane)
    # Text is drawn in the darkest or in the brightest value.
    for value in {low, high} - {median}:
        ink = Ink(plane, value, median)
        tolerance = JPEG_TOLERANCE * (high - low) / abs(median - value)
        inked, text = _find_text(ink, tolerance)
        for line in _isolated_lines(inked, text):
            yield line, dilate(inked[line], ANTIALIASING_MARGIN)


def _isolated_lines(inked: Mask, text: Sequence[Glyph]) -> list[Box]:
    """Return the lines of text that have hardly any ink around them, unlike specks of clipped tissue."""
    lines = [_line_box(inked, glyph) for glyph in text]
    outside = np.ones(inked.shape, np.bool_)
    for line in lines:
        outside[line] = False

    def is_clear(line: Box) -> bool:
        around = expand(line, CELL_SIZE // 2, inked.shape)
        neighbours = inked[around][outside[around]]
        return bool(neighbours.size and neighbours.mean() <= MAX_STRAY_INK * inked[line].mean())

    return [line for line in lines if is_clear(line)]


def _find_glyphs(inked: Mask, ink: Ink) -> Iterator[Glyph]:
    """Yield the connected components that have the size and the thin strokes of a glyph."""
    components = [Glyph(*component) for component in connected_components(inked, MIN_GLYPH_SIZE)]
    in_lines = {id(glyph) for glyph in _glyphs_in_lines(components)}
    for glyph in components:
        box, pixels, _ = glyph
        if max(pixels.shape) < LARGE_GLYPH_SIZE and id(glyph) not in in_lines:
            continue  # it cannot be text, like most specks of clipped tissue
        if glyph.height > MAX_GLYPH_HEIGHT or (pixels.mean() < MIN_GLYPH_DENSITY and not glyph.is_bar):
            continue
        if shape_of(expand(box, 1, inked.shape)) != tuple(side + 2 for side in pixels.shape):
            continue  # a component that touches the border of the image is part of the scene

        # Measure the sharpness in a ring around the component.
        padded = expand(box, 2 * ANTIALIASING_MARGIN, inked.shape)
        mask = np.zeros(shape_of(padded), np.bool_)
        mask[relative_to(box, padded)] = glyph.mask
        ring = dilate(mask, ANTIALIASING_MARGIN) & ~dilate(inked[padded], ANTIALIASING_MARGIN - 1)
        if not ring.any() or (sharpness := (ink.distance(padded)[ring] > 0.5).mean()) < MIN_SHARPNESS[0]:
            continue
        if widest_stroke(pixels) <= MAX_STROKE_FRACTION * max(pixels.shape):
            yield glyph._replace(sharpness=float(sharpness))


def _is_crisp(glyph: Glyph, ink: Ink) -> bool:
    """Return whether a glyph is uniform and sharp enough to be drawn rather than imaged."""
    exact = (ink.distance(glyph.box)[glyph.mask] == 0).mean()
    limits = zip(MIN_INK_FRACTION, MIN_SHARPNESS, strict=True)
    return any(exact >= min_exact and glyph.sharpness >= min_sharpness for min_exact, min_sharpness in limits)


def _glyphs_in_lines(glyphs: Sequence[Glyph]) -> list[Glyph]:
    """Return the glyphs that belong to a run of at least three."""
    on_baseline = defaultdict(list)  # large slices have thousands, too many to compare each with all
    for n, glyph in enumerate(glyphs):
        for baseline in range(glyph.box[0].stop - 1, glyph.box[0].stop + 2):
            on_baseline[baseline].append(n)
    successors = [[n for n in on_baseline[glyph.box[0].stop] if glyphs[n].follows(glyph)] for glyph in glyphs]
    members: set[int] = set()
    for first, seconds in enumerate(successors):
        for second in seconds:
            for third in successors[second]:
                members.update((first, second, third))
    return [glyphs[n] for n in sorted(members)]


def _line_box(inked: Mask, glyph: Glyph) -> Box:
    """Return the box of a glyph's line of text, including punctuation and glyphs that were not detected."""
    rows, columns = expand(glyph.box, max(glyph.height // 2, ANTIALIASING_MARGIN), inked.shape)
    # Split the inked columns at spaces wider than twice the glyph's height, and take the part with the glyph.
    occupied = np.flatnonzero(inked[rows].any(0))
    words = np.split(occupied, np.flatnonzero(np.diff(occupied) > 2 * glyph.height) + 1)
    word = next(word for word in words if word[-1] >= glyph.box[1].start)
    first = min(columns.start, word[0] - ANTIALIASING_MARGIN)
    last = max(columns.stop, word[-1] + 1 + ANTIALIASING_MARGIN)
    return rows, slice(max(int(first), 0), min(int(last), inked.shape[1]))
