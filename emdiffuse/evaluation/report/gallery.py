"""Before-and-after pictures for the first screen of the report, and thumbnails for long tables."""

from __future__ import annotations

from typing import Any

from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.report.pictures import View, encode, scale_bar, to_gray

CARDS = 4
"""Maximum number of restorations that are pictured on the first screen."""
CARD_BYTES = 100_000
"""Budget of the two pictures of a restoration on the first screen."""
THUMBNAIL_SIDE, THUMBNAIL_BYTES = 64, 2_400
"""Side of a thumbnail in pixels, and the budget of a pair of them."""


def before_and_after(view: View, budget: int) -> dict[str, Any]:
    """Return the input and the result, in the plane that changes most: xz if gaps were filled, else xy."""
    axis = 0 if isinstance(view.grid, ImageStack) else 1
    planes = [to_gray(view.plane(name, axis), *view.contrast) for name in ("input", "restored")]
    before, after = encode(planes, budget)
    bar = scale_bar(len(view.box[2]), view.volumes["restored"].voxel_size[2])
    return {"before": before, "after": after, "plane": ("xy", "xz")[axis], "bar": bar}


def choose_cards(restorations: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the restorations to picture on the first screen: the first one of each dataset."""
    first: dict[str, dict[str, Any]] = {}
    for item in restorations:
        first.setdefault(item["name"], item)
    return list(first.values())[:CARDS]
