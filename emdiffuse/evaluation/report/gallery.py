"""The pictures on the first screen of the report, and thumbnails for long tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.report.pictures import View, encode, scale_bar, to_gray

CARDS = 3
"""Maximum number of restorations that are pictured on the first screen."""
CARD_BYTES = 200_000
"""Budget of the pictures of a restoration on the first screen."""
THUMBNAIL_SIDE, THUMBNAIL_BYTES = 64, 2_400
"""Side of a thumbnail in pixels, and the budget of a pair of them."""


def side_by_side(view: View, names: Sequence[str], budget: int) -> dict[str, Any]:
    """Return pictures of some methods, in the plane that changes most: xz if gaps were filled, else xy."""
    axis = 0 if isinstance(view.grid, ImageStack) else 1
    planes = [to_gray(view.plane(name, axis), *view.contrast) for name in names]
    bar = scale_bar(len(view.box[2]), view.volumes["restored"].voxel_size[2])
    pictures = dict(zip(names, encode(planes, budget), strict=True))
    return {"pictures": pictures, "plane": ("xy", "xz")[axis], "bar": bar}


def card(view: View, evaluation: dict[str, Any] | None) -> dict[str, Any]:
    """Return the input, the baseline with the best PSNR or else a usual one, the result and the truth."""
    baseline = evaluation["best"]["psnr"]["method"] if evaluation else view.baseline
    if baseline in ("input", "bm3d"):  # one is shown anyway, and the other may not be installed
        baseline = view.baseline
    truth = ["truth"] if "truth" in view.volumes else []
    return side_by_side(view, ["input", baseline, "restored", *truth], CARD_BYTES)


def choose_cards(restorations: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the restorations to picture on the first screen: the first one of each dataset."""
    first: dict[str, dict[str, Any]] = {}
    for item in restorations:
        first.setdefault(item["name"], item)
    return list(first.values())[:CARDS]
