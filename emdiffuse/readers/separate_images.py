"""Tell a folder of separate images from the slices of a stack, before it is opened."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from emdiffuse.core.boxes import central_box
from emdiffuse.readers import open_source
from emdiffuse.readers.continuity import (
    COMPARED_PAIRS,
    COMPARISON_WINDOW,
    MIN_COMPARABLE_SIDE,
    MIN_SIMILARITY,
    similarity,
)
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.manifest import is_own_folder
from emdiffuse.runtime.wording import natural_key


def are_separate_images(files: Sequence[Path]) -> bool:
    """Return whether the files hold one image each, of any size, and most are unrelated to the next."""
    ordered = sorted(files, key=lambda file: natural_key(file.name))
    if len(ordered) < 2 or is_own_folder(ordered[0].parent):  # emdiffuse marks the stacks that it writes
        return False
    return show_same_field(ordered) is False


def show_same_field(ordered: Sequence[Path]) -> bool | None:
    """Return whether most files resemble the next.

    Return None if a sampled file is unreadable, has several slices, or is too small to compare.
    """
    similarities = []
    for number in np.unique(np.linspace(0, len(ordered) - 2, COMPARED_PAIRS).astype(int)):
        try:
            sources = [open_source(file) for file in ordered[number : number + 2]]
            side = min(COMPARISON_WINDOW, *(length for source in sources for length in source.shape[1:]))
            if side < MIN_COMPARABLE_SIDE or any(source.shape[0] > 1 for source in sources):
                return None
            images = [source.plane(0, *central_box(source.shape[1:], side)) for source in sources]
        except DataError:  # which is reported when the files are used
            return None
        similarities.append(similarity(*images))
    return float(np.median(similarities)) >= MIN_SIMILARITY
