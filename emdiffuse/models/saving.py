"""Write the folder of a model. See `description` for its files."""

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
from emdiffuse.runtime.paths import without_folders


def write_model(directory: Path, save_weights: Callable[..., None], description: ModelDescription) -> None:
    """Write a model atomically, the description last, so that a folder with a description is complete.

    `save_weights` takes the path and the `metadata` of a safetensors file.
    """
    description = _for_sharing(description)
    directory.mkdir(parents=True, exist_ok=True)
    separate_sources = len(description.sources) > MAX_INLINE_SOURCES
    if separate_sources:
        sources = ",\n".join(json.dumps(source.as_json()) for source in description.sources)
        write_atomically(directory / SOURCES_FILE, f"[\n{sources}\n]\n")
        description = description.but(sources=description.sources[:MAX_INLINE_SOURCES])  # its own come first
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


def _for_sharing(description: ModelDescription) -> ModelDescription:
    """Return a description that names no folder of the user, and no dataset. No hash covers these names."""
    sources = (file.but(path=without_folders(file.path)) for file in description.sources)
    training = description.training
    if training and (start := training.get("init_from")):
        training = training | {"init_from": without_folders(str(start))}
    made = description.made.without_training_names() if description.made else None
    return description.but(sources=tuple(dict.fromkeys(sources)), training=training, made=made)


def require_model_folder(directory: Path, inputs: Iterable[Path] = ()) -> None:
    """Refuse a folder in which a model's files would replace an input or foreign files."""
    inputs = list(inputs)
    # If emdiffuse wrote the description, the folder is a model, and foreign files are kept under other names.
    is_own_model = is_own_output(directory / DESCRIPTION_FILE)
    with overwrite_option(is_allowed=True) if is_own_model else nullcontext():
        for name in (WEIGHTS_FILE, DESCRIPTION_FILE):
            require_replaceable_file(directory / name, inputs)
        if not is_own_output(directory / CARD_FILE):  # a card of ours is kept if it was edited
            require_replaceable_file(directory / CARD_FILE, inputs)
