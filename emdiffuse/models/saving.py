"""Write the folder of a model. See `description` for its files."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from pathlib import Path

from emdiffuse.models.card import CARD_FILE
from emdiffuse.models.description import (
    DESCRIPTION_FILE,
    MAX_INLINE_SOURCES,
    SOURCES_FILE,
    WEIGHTS_FILE,
    ModelDescription,
)
from emdiffuse.runtime.files.atomic import atomic_file, write_atomically
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.outputs import is_own_output, require_replaceable_file
from emdiffuse.runtime.files.replacing import keep_if_foreign, overwrite_option


def write_model(directory: Path, save_weights: Callable[..., None], description: ModelDescription) -> None:
    """Write a model atomically, the description last, so that a folder with a description is complete.

    `save_weights` takes the path and the `metadata` of a safetensors file.
    """
    directory.mkdir(parents=True, exist_ok=True)
    separate_sources = len(description.sources) > MAX_INLINE_SOURCES
    if separate_sources:
        sources = ",\n".join(json.dumps(source.as_json()) for source in description.sources)
        write_atomically(directory / SOURCES_FILE, f"[\n{sources}\n]\n")
        description = description.but(sources=())
    # Format the description with one line for each top-level key.
    lines = (f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in description.as_json().items())
    text = "{\n" + ",\n".join(lines) + "\n}\n"
    with atomic_file(directory / DESCRIPTION_FILE) as new_description:  # renamed last
        new_description.write_text(text, encoding="utf-8")
        with atomic_file(directory / WEIGHTS_FILE) as new_weights:
            save_weights(new_weights, metadata={"program": PROGRAM})
    if not separate_sources:
        keep_if_foreign(directory / SOURCES_FILE)
        (directory / SOURCES_FILE).unlink(missing_ok=True)


def require_model_folder(directory: Path, inputs: Iterable[Path] = ()) -> None:
    """Refuse a folder in which a model's files would replace an input or foreign files."""
    inputs = list(inputs)
    # If emdiffuse wrote the description, the folder is a model, and foreign files are kept under other names.
    is_own_model = is_own_output(directory / DESCRIPTION_FILE)
    with overwrite_option(is_allowed=True) if is_own_model else nullcontext():
        for name in (WEIGHTS_FILE, DESCRIPTION_FILE, CARD_FILE):
            require_replaceable_file(directory / name, inputs)
