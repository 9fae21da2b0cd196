"""Continuity along z: how much neighbouring slices differ, relative to the truth.

Differences between two generated slices are measured separately from those between a generated and a real
slice. The latter reveal a restoration that jumps where it meets the real slices.

*Real* slices were acquired, and *generated* ones are interpolated between them. A *step* is the summed
absolute difference of two neighbouring slices. For each slice, the metric sums the steps of the restoration
(`ours`) and those of the truth, and finally divides the two.
"""

from itertools import pairwise

import numpy as np

from emdiffuse.evaluation.blocks import EvaluationBlock
from emdiffuse.evaluation.metrics.base import Measure, Metric, Piece, Scores, Setting, Vector, safe_divide


class SliceContinuity(Metric):
    """The differences between neighbouring slices, relative to those of the truth; for volumes only."""

    measures = (
        Measure(
            "step_ratio",
            "Step between slices (truth = 1)",
            "mean absolute difference of neighbouring generated slices, relative to the truth",
            digits=2,
            better=0,
        ),
        Measure(
            "real_step_ratio",
            "Step to real slices (truth = 1)",
            "the same for a generated slice and the real one beside it, relative to the truth",
            digits=2,
            better=0,
        ),
    )

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        if not setting.images:
            self.per_plane("step_ratio", "real_step_ratio", entries=(2,))

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add the steps from generated slices to their neighbours, each step once."""
        if self.setting.images:
            return
        steps = _slice_differences(ours)
        true_steps = truth.once(_slice_differences)
        # `row` is the index of a generated slice in the block, and `index` its position in `self.sums`.
        for row, index in zip(block.counted[0], block.places[0], strict=True):
            for neighbour in (row - 1, row + 1):
                if not 0 <= neighbour < len(block.generated):
                    continue
                # A step between two generated slices is counted at the later one.
                if neighbour > row and block.generated[neighbour]:
                    continue
                step = min(row, neighbour)
                name = "step_ratio" if block.generated[neighbour] else "real_step_ratio"
                self.sums[name][index] += steps[step], true_steps[step]

    def score(self) -> Scores:
        """Return both ratios in xy."""
        return {"xy": {name: safe_divide(*sums.T) for name, sums in self.sums.items()}}


def _slice_differences(piece: Piece) -> Vector:
    """Sum the absolute differences of each slice and the next over the counted voxels."""
    _, y, x = piece.block.own
    core = piece.centred[:, y, x]
    return np.array([np.abs(after - before).sum(dtype=np.float64) for before, after in pairwise(core)])
