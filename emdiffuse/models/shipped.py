"""The models that come with the package: their licences, and verification of their files.

Conventions
-----------
* Each model is a folder in ``weights``: ``model.safetensors``, ``model.json`` and the card, ``README.md``.
* `emdiffuse.config.shipped` reads the table of these files, and finds a model by its name. Nothing is ever
  downloaded.
"""

from pathlib import Path

import yaml

from emdiffuse.config.shipped import SHIPPED_FOLDER, read_model_table
from emdiffuse.models.card import CARD_FILE
from emdiffuse.models.description import verified_sha256


def read_licences(folder: Path) -> tuple[str, list[str]]:
    """Return the licence of a shipped model and those of its training data, as its card states them."""
    card = folder / CARD_FILE
    # The card begins with YAML front matter between two lines of "---".
    parts = card.read_text(encoding="utf-8").split("---\n", 2) if card.is_file() else []
    front_matter = yaml.safe_load(parts[1]) if len(parts) == 3 else {}
    data_licences = {str(data["license"]) for data in front_matter.get("training_data", [])}
    return str(front_matter.get("license", "not stated")), sorted(data_licences)


def verify_shipped(folder: Path = SHIPPED_FOLDER) -> int:
    """Compare the files of the shipped models with their checksums; return their number."""
    files = read_model_table(folder)
    for row in files:
        verified_sha256(folder / row.file, row.sha256)
    return len(files)
