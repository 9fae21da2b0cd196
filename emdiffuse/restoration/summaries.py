"""The layer of empty regions and the reliability scores, computed part by part by the stitch workers.

A part is a shard of the layer ``empty``, which has one uint8 per block of `empty.BLOCK` input pixels: 255 if
the block is empty and 0 if it is structured. Each part leaves a small summary, and `pyramid` adds them up.
"""

from __future__ import annotations

import itertools
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, cells_in, relative_to, shape_of
from emdiffuse.restoration.empty import BLOCK, CONTRAST, NOISE_FACTOR, EmptyRegions
from emdiffuse.restoration.plan import Plan
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import replaced_file
from emdiffuse.stores.array import SHARD, Array, create_image_array
from emdiffuse.stores.facts import EMPTY_LAYER, EmptyFacts, Reliability
from emdiffuse.stores.volume import Volume

SCORE_PERCENTILE = 99
"""Percentile of a slice's uncertainty that is its score."""
BINS = 1000
"""Number of bins of the uncertainty, between 0 and the intensity range."""
Summary = dict[str, NDArray[Any]]


class Summaries:
    """The summaries of a plan whose level 0 is complete; `volume` is its input."""

    def __init__(self, plan: Plan, volume: Volume) -> None:
        self.plan, self.volume, self.block = plan, volume, BLOCK * plan.scale
        self.marks_empty, self.has_scores = plan.sampler.empty != "restore", "uncertainty" in plan.outputs
        part = (SHARD[0], SHARD[1] * self.block, SHARD[2] * self.block)
        whole = tuple(slice(0, n) for n in plan.shape)
        self.parts = dict(cells_in(whole, part, plan.shape)) if self.marks_empty or self.has_scores else {}

    @cached_property
    def layer(self) -> Array:
        """The layer of empty regions, created if necessary."""
        path = self.plan.restored / EMPTY_LAYER / "0"
        with suppress(StoreError):
            layer = Array(path)
            self.plan.require_current()  # otherwise this is the layer of another plan
            return layer
        shape = shape_of(self._in_blocks(tuple(slice(0, n) for n in self.plan.shape)))
        axes = "tyx" if self.plan.facts.display.frames else "zyx"
        attributes, check = {"hash": self.plan.hash}, self.plan.require_current
        return create_image_array(path, shape, np.uint8, attributes, axes, keep_chunks=True, check=check)

    def of_part(self, index: tuple[int, ...]) -> Summary:
        """Return the summary of a part; compute it, and write its shard of the layer, unless they exist."""
        path = self.plan.summaries / str(index[0]) / f"{index[1]}-{index[2]}.npz"
        if not self.marks_empty or self.layer.exists(index):
            with suppress(OSError, EOFError, ValueError, zipfile.BadZipFile), path.open("rb") as stored:
                return dict(np.load(stored))
        summary = {}
        if self.marks_empty:
            summary["empty"] = np.array(self._write_layer(index))
        if self.has_scores:
            summary["histograms"] = self._histograms(self.parts[index])
        with replaced_file(path, self.plan.require_current) as temporary, temporary.open("wb") as file:
            np.savez_compressed(file, allow_pickle=False, **summary)
        return summary

    def facts(self) -> dict[str, EmptyFacts | Reliability]:
        """Return the facts `empty` and `reliability` of the restored volume, as far as it has them."""
        grid, empty = self.plan.grid.z, 0.0
        counts = np.zeros((grid.length * self.has_scores, BINS), np.int64)
        for index, box in self.parts.items():
            summary = self.of_part(index)
            empty += float(summary.get("empty", 0))
            counts[box[0]] += summary.get("histograms", 0)
        generated = [z for gap in range(grid.gaps) for z in grid.generated(gap)]
        facts: dict[str, EmptyFacts | Reliability] = {}
        if self.marks_empty:
            share = empty / max(len(generated) * self.layer.shape[1] * self.layer.shape[2], 1)
            facts["empty"] = EmptyFacts(
                share=round(share, 6), block=self.block, contrast=CONTRAST, noisy=NOISE_FACTOR
            )
        if self.has_scores:
            facts["reliability"] = _reliability(counts, generated, self.plan.reliable)
        return facts

    def _write_layer(self, index: tuple[int, ...]) -> float:
        """Write a shard of the layer, and return the number of its empty blocks."""
        box, total = self._in_blocks(self.parts[index]), 0.0
        levels = np.zeros(shape_of(box), np.uint8)
        for piece in self._pieces(self.parts[index]):
            inside = relative_to(self._in_blocks(piece), box)
            for images, emptiness in self._emptiness(piece):
                levels[inside][images] = np.rint(255 * emptiness)
                total += len(images) * float(emptiness.sum())
        if not self.layer.exists(index):
            self.layer[box] = levels
        return total

    def _emptiness(self, box: Box) -> Iterator[tuple[list[int], NDArray[np.float64]]]:
        """Yield the generated slices of each gap, counted from the start of a box, and their emptiness."""
        grid, regions = self.plan.grid.z, EmptyRegions(self.plan, self.volume, box[1:])
        inside = self._in_blocks((box[0], *regions.sides))[1:]
        generated = (z for z in range(box[0].start, box[0].stop) if grid.real(z) is None)
        for slices, zs in itertools.groupby(generated, grid.beside):
            yield [z - box[0].start for z in zs], 1 - regions.structure(slices)[inside]

    def _histograms(self, box: Box) -> NDArray[np.int64]:
        """Return the histogram of the uncertainty of each slice of a box, (z, bin)."""
        array, zs = Array(self.plan.restored / "uncertainty" / "0"), range(box[0].start, box[0].stop)
        spans = self.plan.intensity.at(zs).span.astype(np.float32)
        counts = np.zeros((len(zs), BINS), np.int64)
        for piece in self._pieces(box):
            for row, image, span in zip(counts, array[piece], spans, strict=True):
                bins = np.minimum(BINS * (image / span), BINS - 1).astype(np.int64)
                row += np.bincount(bins.ravel(), minlength=BINS)
        return counts

    def _pieces(self, box: Box) -> Iterator[Box]:
        """Yield the shards of the restored volume in a part, which is too large to hold in memory."""
        return (piece for _, piece in cells_in(box, SHARD, self.plan.shape))

    def _in_blocks(self, box: Box) -> Box:
        return (box[0], *(slice(side.start // self.block, -(-side.stop // self.block)) for side in box[1:]))


def _reliability(counts: NDArray[np.int64], generated: list[int], threshold: float) -> Reliability:
    """Score each generated slice by a percentile of its uncertainty, as a fraction of the intensity range."""
    below = counts.cumsum(axis=1) / counts.sum(axis=1, keepdims=True) < SCORE_PERCENTILE / 100
    scores = tuple(float(below[z].sum() + 1) / BINS for z in generated)
    reliable = sum(score <= threshold for score in scores)
    return Reliability(slices=tuple(generated), scores=scores, threshold=threshold, reliable=reliable)
