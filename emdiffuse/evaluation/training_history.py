"""Describe how a user's model was trained, for the methods section of a paper; see `procedure`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

from emdiffuse.models.description import read_description
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.provenance import Link

OPTIMIZERS = {"adamw": "AdamW", "muon": "Muon"}


def training_sentences(folder: Path) -> Iterator[str]:
    """Yield the sentences on the training of the model in a folder; none if it was not trained here."""
    description = read_description(folder)
    settings = description.training
    made = description.made
    if not (settings and made and made.stage == "train" and (folder / "metrics.json").is_file()):
        return
    metrics = json.loads((folder / "metrics.json").read_bytes())
    if metrics.get("outlook", {}).get("kept_step") == 0:
        yield "Fine-tuning brought no clear gain on held-out data, so the starting model was kept."
        return

    patches, *others = made.inputs
    yield from _pairs(patches)
    start = f"fine-tuned from {others[0].name}" if settings.get("init_from") else "trained from scratch"
    optimizer = OPTIMIZERS[str(settings.get("optimizer", "adamw"))]
    size = patches.settings["size"]
    yield (
        f"The network of the task {description.task} was {start} for {plural(metrics['steps'], 'step')} "
        f"({optimizer}, peak learning rate {settings['learning_rate']:g}, batches of {settings['batch']} "
        f"patches of {size} x {size} pixels), and the weights that did best on held-out data were kept."
    )


def _pairs(patches: Link) -> Iterator[str]:
    """Say how the training pairs were made or registered."""
    links = [link for _, link in patches.chain()]
    if any(link.stage == "degrade" for link in links):
        yield "The training pairs were simulated by degrading clean images."
    registrations = [
        link for link in links if link.stage == "register" and link.settings.get("kind") == "pairs"
    ]
    if any("tolerance" not in link.settings for link in registrations):  # with it, they were only checked
        yield (
            "The training pairs were registered by a homography from ORB features, followed by optical flow "
            "(RAFT, Teed and Deng 2020)."
        )
