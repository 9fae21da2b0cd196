"""Describe how a user's model was trained, for the methods section of a paper; see `procedure`."""

import json
from collections.abc import Iterator
from pathlib import Path

from emdiffuse.config.shipped import model_name_of
from emdiffuse.models.description import read_description
from emdiffuse.patches.provenance import data_history, reference_of
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.provenance import Provenance

OPTIMIZER_NAMES = {"adamw": "AdamW", "muon": "Muon"}
REFERENCE_SENTENCES = {
    "degraded": "The training pairs were simulated by degrading clean images.",
    "estimated": "The training targets were estimated from the neighbouring slices of the noisy volume.",
}


def training_sentences(folder: Path) -> Iterator[str]:
    """Yield the sentences on the training of the model in a folder; none if it was not trained here."""
    description = read_description(folder)
    settings = description.training
    provenance = description.made
    if not (settings and provenance and provenance.stage == "train" and (folder / "metrics.json").is_file()):
        return
    metrics = json.loads((folder / "metrics.json").read_bytes())
    name = model_name_of(folder)
    if metrics.get("outlook", {}).get("kept_step") == 0:
        yield f"Fine-tuning brought no clear gain on held-out data, so {name} equals its starting model."
        return

    # The inputs of the training are the patches and, for fine-tuning, the starting model.
    patches, *other_inputs = provenance.inputs
    yield from _pair_sentences(patches)
    start = f"fine-tuned from {other_inputs[0].name}" if settings.get("init_from") else "trained from scratch"
    optimizer = OPTIMIZER_NAMES[str(settings.get("optimizer", "adamw"))]
    size = patches.settings["size"]
    yield (
        f"The model {name} (task {description.task}) was {start} for {plural(metrics['steps'], 'step')} "
        f"({optimizer}, peak learning rate {settings['learning_rate']:g}, batches of {settings['batch']} "
        f"patches of {size} x {size} pixels), and the weights that did best on held-out data were kept."
    )


def _pair_sentences(patches: Provenance) -> Iterator[str]:
    """Say how the training pairs were made or registered, given the provenance of the training patches."""
    steps = list(data_history(patches))
    if sentence := REFERENCE_SENTENCES.get(reference_of(patches)):
        yield sentence
    registrations = [
        step for step in steps if step.stage == "register" and step.settings.get("kind") == "pairs"
    ]
    if any("tolerance" not in step.settings for step in registrations):
        # A step with a tolerance only checked the alignment of the pairs, and moved nothing.
        yield (
            "The training pairs were registered by a homography from ORB features, followed by optical flow "
            "(RAFT, Teed and Deng 2020)."
        )
