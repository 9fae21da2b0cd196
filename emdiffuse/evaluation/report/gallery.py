"""A picture of each exported image beside its original, read from the files that are handed over."""

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_box
from emdiffuse.evaluation.report.pictures import (
    MAX_REGION_SIDE,
    display_limits,
    encode_webp_within_budget,
    scale_bar_fields,
    to_gray,
)
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.progress import progress, silence_logging
from emdiffuse.writers.export_record import ExportedImage

QUALITIES = (90, 75)


def gallery(images: Sequence[ExportedImage], budget: int) -> list[dict[str, Any]]:
    """Return the middle of each image, as measured and as restored, within `budget` bytes in all."""
    entries = []
    for image in progress(images, len(images), "pictures", "image"):
        entry: dict[str, Any] = {"image": image}
        with suppress(EmdiffuseError):  # a user may have saved anything over the file
            entry["pictures"] = _pictures(image, budget // len(images))
        entries.append(entry)
    return entries


def _pictures(image: ExportedImage, budget: int) -> dict[str, Any]:
    restored, width, pixel_size = _middle(image.restored)
    planes = [_middle(image.measured, width)[0], restored] if image.measured else [restored]
    limits = display_limits(planes[0])
    tops = encode_webp_within_budget([to_gray(plane, *limits) for plane in planes], budget, QUALITIES)
    shown = restored.shape[1]
    return {"tops": tops, "width": shown, "bar": scale_bar_fields(shown, pixel_size)}


def _middle(file: Path, full_width: int | None = None) -> tuple[NDArray[Any], int, float | None]:
    """Return the middle of an image, its width and its pixel size. Its result is `full_width` wide."""
    with silence_logging(), closing(open_source(file)) as stored:
        source = as_upright(stored)
        width = source.shape[2]
        box = central_box(source.shape[1:], MAX_REGION_SIDE * width // (full_width or width))
        return np.nan_to_num(source.plane(0, *box)), width, source.stated_size[2]
