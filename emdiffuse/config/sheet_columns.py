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
MIN_SIMILARITY_OF_EQUAL_LENGTH = 0.75
"""That of a word of four letters, in which one is wrong or two are swapped."""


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
    threshold = MIN_SIMILARITY_OF_EQUAL_LENGTH if len(word) == len(key) else MIN_SIMILARITY
    return key.endswith(f"_{word}") or SequenceMatcher(None, word, key).ratio() >= threshold
