"""The recipes of `fine_tune.py`: which examples each version of a model is trained on, and for how long."""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np

from examples import CoarseExamples, Examples

WARMUP = 50
"""Number of steps over which the learning rate rises from zero."""

Mixture = dict[str, tuple[float, float]]
"""For each kind of example (see `Examples`): its relative share, and its weight in the loss."""


@dataclass(frozen=True)
class Stage:
    """The examples in one part of a run."""

    mixture: Mixture
    grain: dict[str, float] = field(default_factory=dict)
    """For some kinds, the share of the noise that stays in the target; it is less if the noise is strong.

    Real specimens have a fine grain that looks like noise, which binned and synthetic targets lack. A network
    that learns to remove all noise erases it.
    """


@dataclass(frozen=True)
class Recipe:
    """A training run."""

    examples: type[Examples]
    stages: dict[int, Stage]
    """The stages, by their first step."""
    penalty: float
    """The weight of the detail that the network adds to structureless examples."""
    learning_rates: dict[int, float]
    """The learning rate at some steps, between which it is interpolated. The last step ends the run."""
    filters: tuple[str, ...] = ("keep_periodic",)
    """The filters of the result that the finished model uses; see `MeanNetwork`."""

    @property
    def steps(self) -> int:
        """Number of steps."""
        return max(self.learning_rates)

    def stage(self, step: int) -> Stage:
        """Return the stage that a step belongs to."""
        return self.stages[max(first for first in self.stages if first <= step)]

    def learning_rate(self, step: int) -> float:
        """Return the learning rate of a step."""
        rate = np.interp(step, list(self.learning_rates), list(self.learning_rates.values()))
        return float(rate) * min(1, (step + 1) / WARMUP)


# fmt: off
COARSE: Mixture = {
    "tissue": (55, 1.4), "cells": (17, 1), "structureless": (20, 1), "dots": (2, 1), "lattice": (6, 0.5),
}
BASIC: Mixture = {
    "tissue": (24, 1.6), "scans": (7, 1), "rescans": (3, 2), "brain": (3, 2.5), "spheres": (6, 6),
    "correlated": (3, 1), "cells": (24, 1.8), "field": (4, 1.5), "structureless": (12, 1.4), "dots": (2, 1),
    "lattice": (3, 0.5), "enlarged": (9, 1),
}
WITH_GRAIN: Mixture = {
    "tissue": (20, 1.6), "scans": (5, 1), "rescans": (2, 2), "brain": (3, 2.5), "spheres": (5, 6),
    "sections": (9, 3), "correlated": (2, 1), "cells": (16, 1.8), "grainy": (9, 3), "field": (3, 1.5),
    "structureless": (13, 1.4), "dots": (2, 1), "lattice": (3, 0.5), "enlarged": (8, 1),
}
WITH_SCRAMBLED: Mixture = {
    "tissue": (17, 1.8), "scans": (9, 1.6), "rescans": (2, 2), "brain": (3, 3), "spheres": (4, 6),
    "sections": (9, 3.5), "correlated": (2, 1), "cells": (15, 2.2), "grainy": (8, 3.5), "field": (2, 1.5),
    "structureless": (9, 1.6), "scrambled": (6, 1.4), "dots": (2, 1), "lattice": (3, 0.5),
    "enlarged": (9, 1.3),
}
# fmt: on
WITH_FAST_SCANS = WITH_SCRAMBLED | {"fast_scans": (7, 2)}
GRAIN = dict.fromkeys(("tissue", "correlated", "cells", "structureless", "field"), 0.12)
OWN_GRAIN = {"sections": 0.1, "grainy": 0.25}

RECIPES = {
    "emdiffuse-r@3": Recipe(
        CoarseExamples, {0: Stage(COARSE)}, penalty=8, learning_rates={250: 4e-4, 500: 0}
    ),
    "emdiffuse-n@3": Recipe(Examples, {0: Stage(BASIC)}, penalty=10, learning_rates={5000: 5e-4, 14000: 0}),
    "emdiffuse-n@4": Recipe(
        Examples,
        {
            0: Stage(WITH_GRAIN, GRAIN),
            5000: Stage(WITH_SCRAMBLED, GRAIN),
            10000: Stage(WITH_FAST_SCANS, GRAIN | OWN_GRAIN),
            13000: Stage(WITH_FAST_SCANS, dict.fromkeys(GRAIN, 0.04) | OWN_GRAIN),
        },
        penalty=14,
        learning_rates={
            2000: 3.5e-4,
            5000: 1.75e-4,
            10000: 0,
            10050: 1.3e-4,
            13000: 0,
            13050: 1e-4,
            14500: 0,
        },
        filters=("keep_periodic", "drop_faint"),
    ),
}
