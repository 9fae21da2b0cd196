"""The recipe with which an interrupted `adapt` began; earlier versions lacked some of its parts."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass


@dataclass(frozen=True)
class RecipeParts:
    """The parts that an adaptation may use. New work has them all.

    * restored_planes: gaps are learned from lateral planes that were restored, not interpolated.
    * other_noise: simulated noise is mixed into the pairs.
    * uncertainty: a variance head is trained at the end.
    * reverse_process: the mean network of images also learns to sharpen and to draw samples.
    """

    restored_planes: bool = True
    other_noise: bool = True
    uncertainty: bool = True
    reverse_process: bool = True


def recipe_parts(recorded: Container[str] | None) -> RecipeParts:
    """Return the parts that an interrupted adaptation has `recorded`, or all of them for a new one."""
    if recorded is None:
        return RecipeParts()
    return RecipeParts(
        restored_planes="restored_planes" in recorded,
        other_noise="other_noise" in recorded,
        uncertainty="uncertainty" in recorded,
        reverse_process="reverse_process" in recorded,
    )
