"""Take private data out of a model's folder, which up to 0.7.0 held paths and a picture of training data."""

import re
from pathlib import Path

from emdiffuse.runtime.files.moving import move_aside
from emdiffuse.runtime.paths import without_folders

LISTED_PATH = re.compile(rb"(?<=\n\* `).+(?=` \(sha256 `)")
"""A training file in the list of a card."""
PICTURE_NOTICE = re.compile(rb"\s+The training wrote the file `batch\.png`.+?--exclude batch\.png", re.DOTALL)
"""The warning about the picture in a card."""


def without_private_parts(card: bytes) -> bytes:
    """Return a card, in any encoding, without the folders of its training files and the warning."""
    card = LISTED_PATH.sub(lambda path: without_folders(path[0].decode("latin-1")).encode("latin-1"), card)
    return PICTURE_NOTICE.sub(b"", card)


def move_training_picture(model: Path, run: Path) -> None:
    """Move the picture from a model's folder to that of its training run."""
    picture = model / "batch.png"
    if picture.exists():
        move_aside(picture, run)
