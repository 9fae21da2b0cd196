"""Tell the user's own columns of a sample sheet from keys that are misspelt or belong elsewhere."""

import re
from difflib import SequenceMatcher

from emdiffuse.config.datasets import Alignment, Dataset
from emdiffuse.config.entries import Entries
from emdiffuse.config.restorations import Restoration, Sampler
from emdiffuse.config.text import SchemaNode
from emdiffuse.config.unknown_keys import MIN_SIMILARITY, unknown_key_advice

VOXEL_SIZE_COLUMNS = ("z", "y", "x", "unit", "override")
KEY_COLUMNS = ("name", *(key for key in Dataset.model_fields if key != "notes"), *VOXEL_SIZE_COLUMNS, "truth")
"""The column `alignment` holds the alignment method. `truth` goes to the dataset's restoration."""
MISPLACED_KEYS = {*Restoration.model_fields, *Sampler.model_fields, *Alignment.model_fields, "export"}
"""Keys that a user may expect to work in a sheet."""


def is_key(column: str) -> bool:
    """Return whether a column sets a key."""
    return column.partition(".")[0] in KEY_COLUMNS


def column_advice(column: str) -> str | None:
    """Return how to correct a column that sets no key, but seems meant to; None for one of the user's own."""
    word = re.split(r"_*[.(\[]", column)[0]  # without an inner key, or a unit in brackets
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
