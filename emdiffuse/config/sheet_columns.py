"""Tell the user's own columns of a sample sheet from keys that are misspelt or belong elsewhere."""

import re
from difflib import SequenceMatcher

from emdiffuse.config.datasets import Alignment, Dataset
from emdiffuse.config.entries import Entries
from emdiffuse.config.restorations import Restoration, Sampler
from emdiffuse.config.text import SchemaNode
from emdiffuse.config.unknown_keys import MIN_SIMILARITY, unknown_key_advice

VOXEL_SIZE_COLUMNS = ("z", "y", "x", "unit", "override")
RESTORATION_COLUMNS = ("truth", "model", "strength")
"""The columns that go to the restorations of their row."""
DATASET_COLUMNS = tuple(key for key in Dataset.model_fields if key not in ("notes", "part_of"))
KEY_COLUMNS = ("name", *DATASET_COLUMNS, *VOXEL_SIZE_COLUMNS, *RESTORATION_COLUMNS)
"""The column `alignment` holds the alignment method."""
OPTION_ADVICE = {
    "align": "call it `alignment`, and write `check` to leave the slices in place, or else `elastic`",
    "no_align": "call it `alignment`, and write `check` to leave the slices in place",
    "factor": "state the spacing in `voxel_size`, or in the columns `z`, `y` and `x`",
    "format": "call it `export`",
    "auto_correct": "call it `odd_slices`",
    "sampler": "call it `strength`, or set `sampler` under `restorations`",
    "raw": "call it `source`",
    **dict.fromkeys(("device", "precision", "tile", "out", "overwrite"), "a sheet cannot set this option"),
}
"""What to write instead of an option of `enhance`."""
MISPLACED_KEYS = {
    *Restoration.model_fields,
    *Sampler.model_fields,
    *Alignment.model_fields,
}
"""Keys that a user may expect to work in a sheet."""


def is_key(column: str) -> bool:
    """Return whether a column sets a key."""
    return column.partition(".")[0] in KEY_COLUMNS


def column_advice(column: str) -> str | None:
    """Return how to correct a column that sets no key, but seems meant to; None for one of the user's own."""
    word = re.split(r"_*[.(\[]", column)[0]  # without an inner key, or a unit in brackets
    if word in OPTION_ADVICE:
        return OPTION_ADVICE[word]
    if word in MISPLACED_KEYS and word not in KEY_COLUMNS:
        return unknown_key_advice([word], "VALUE", (), SchemaNode.of(Entries), {})
    return next((f"did you mean '{key}'?" for key in KEY_COLUMNS if _resembles(word, key)), None)


def _resembles(word: str, key: str) -> bool:
    is_similar = SequenceMatcher(None, word, key).ratio() >= MIN_SIMILARITY
    return is_similar or key.endswith(f"_{word}") or _is_slip(word, key)


def _is_slip(word: str, key: str) -> bool:
    """Return whether one letter of a short key is wrong, or two are swapped."""
    if len(word) != len(key) or len(key) < 4:
        return False
    wrong = sum(typed != meant for typed, meant in zip(word, key, strict=True))
    return wrong == 1 or (wrong == 2 and sorted(word) == sorted(key))
