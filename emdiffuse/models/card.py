"""The model card, ``README.md`` in the model's folder: use, training data, quality and limits.

Conventions
-----------
* A card contains only what ``model.json`` and ``metrics.json`` record; authors extend it before sharing a
  model. A card that may have been edited is never deleted.
* The front matter follows the Hugging Face hub (Mitchell et al. 2019, "Model cards", arXiv 1810.03993).
"""

import json
from collections.abc import Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

from emdiffuse.config.registry import PLUGINS_VARIABLE
from emdiffuse.config.tasks import TASKS
from emdiffuse.models.description import ModelDescription, read_description, training_sources
from emdiffuse.models.private_data import without_private_parts
from emdiffuse.models.specs import NativeSpec, PluginSpec
from emdiffuse.runtime.files.atomic import atomic_file, write_bytes
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, write_checksums
from emdiffuse.runtime.files.moving import move_aside
from emdiffuse.runtime.files.replacing import keep_if_foreign
from emdiffuse.runtime.progress import format_clock
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.provenance import SourceFile

CARD_FILE = "README.md"
MAX_LISTED_SOURCES = 10
SCORE_CAPTIONS = {
    "measured": "On held-out patches of its datasets:",
    "degraded": "On degraded copies of held-out patches of its datasets; real scans may score otherwise:",
    "estimated": "On held-out patches of its datasets, against targets that a model has estimated. These "
    "scores only compare the rows, and are higher than those against the truth would be:",
}
"""The caption of the scores, by what the targets of the training were."""
CARD_TEMPLATE = """\
---
library_name: emdiffuse
# {checksum}emdiffuse keeps a card that no longer matches this.
pipeline_tag: image-to-image
tags: [electron-microscopy, image-restoration, diffusion]
---
# {name}

Task {task}.

{usage}

## Training data

{sources}

## Results

{results}

## Limits

{limits}

The method: Lu et al., Nature Communications 2024, doi 10.1038/s41467-024-49125-z.
"""


def write_card(directory: Path) -> None:
    """Write the card of a trained or imported model into its folder."""
    metrics_file = directory / "metrics.json"
    metrics = json.loads(metrics_file.read_text(encoding="utf-8")) if metrics_file.exists() else None
    with atomic_file(directory / CARD_FILE) as new_card:
        new_card.write_bytes(card_text(directory, metrics).encode(errors="backslashreplace"))
        write_checksums(new_card)
        _keep_edited_card(directory, new_card.read_bytes())


def copy_card(source: Path, directory: Path) -> None:
    """Give a copy of a model the card of the original, or a new one if that has none."""
    card = source / CARD_FILE
    if not card.exists():
        write_card(directory)
        return
    content = without_private_parts(card.read_bytes())
    copy = directory / CARD_FILE
    if not (copy.is_file() and copy.read_bytes() == content):
        _keep_edited_card(directory, content)
        write_bytes(copy, content)


def _keep_edited_card(directory: Path, new_content: bytes) -> None:
    """Make way for a new card. An edited one is kept outside the model, since it may name folders."""
    card = directory / CARD_FILE
    if card.is_file() and card.read_bytes() != new_content:
        keep_if_foreign(card, keep=partial(move_aside, folder=directory.absolute().parent))


def card_text(directory: Path, metrics: dict[str, Any] | None) -> str:
    """Return the card as Markdown; `metrics` is the content of ``metrics.json``, if there is one."""
    description = read_description(directory)
    task = TASKS[description.task]
    name = description.name or description.task
    zoom = f" ({description.scale}x)" if description.scale > 1 else ""
    return CARD_TEMPLATE.format(
        checksum=CHECKSUM_PLACEHOLDER,
        name=name,
        task=f"`{description.task}`: {task.title}{zoom}",
        usage=_usage_section(description),
        sources=_sources_section(training_sources(directory)),
        results=_results_section(description, metrics),
        limits=_limits_section(description),
    )


def _usage_section(description: ModelDescription) -> str:
    """Return the section that explains how to run the model."""
    network = description.network.model_dump(exclude={"residual_scale", "mean"})
    factor_option = "--factor N " if description.fills_gaps else ""
    calls = plural(description.sampler.steps, "network evaluation")
    sampling = f"A sample takes {calls} ({description.sampler.name}) by default."
    if description.has_reverse_process:
        sampling = f"`--sharpen 0.3` and `--texture 1` go on from the mean for {calls}."
    if description.mean_only:
        sampling = "It gives the mean, and draws no samples."
    if description.has_variance:
        sampling += " `--uncertainty FILE` writes the predicted error, without samples."
    if isinstance(description.network, PluginSpec):
        sampling = f"Its plug-in must be installed, or named in the variable {PLUGINS_VARIABLE}."
    sizes = ", ".join(f"{key} {value}" for key, value in network.items())
    command = f"emdiffuse enhance INPUT.tif OUTPUT.tif {factor_option}{description.usage_option} FOLDER"
    return f"    {command}\n\nNetwork: {sizes}. {sampling}"


def _sources_section(sources: Sequence[SourceFile]) -> str:
    """Return the section that lists the training files."""
    listed = [
        f"* `{source.path}` (sha256 `{source.sha256[:16]}…`)" for source in sources[:MAX_LISTED_SOURCES]
    ]
    if len(sources) > MAX_LISTED_SOURCES:
        listed.append(f"* and {len(sources) - MAX_LISTED_SOURCES} more files, see `sources.json`")
    return "\n".join(listed) or "The training files are unknown."


def _results_section(description: ModelDescription, metrics: dict[str, Any] | None) -> str:
    """Return the validation scores of the weights that were kept, beside their baseline."""
    if metrics is None:
        return "Not measured here: the weights were imported."
    history = metrics["history"]
    # The outlook is the final assessment of the training run; it names the step whose weights were kept.
    outlook = metrics.get("outlook") or {}
    kept = next((entry for entry in history if entry["step"] == outlook.get("kept_step")), None)
    if "validation_psnr" in history[-1]:
        best = kept or max(history, key=lambda entry: entry["validation_psnr"])
        scores = _score_table(description, best, history[0], metrics.get("targets", "measured"))
    else:
        best = kept or min(history, key=lambda entry: entry["validation_loss"])
        scores = _noisy_error_table(description, best)
    text = f"{metrics['steps']} steps in {format_clock(metrics['seconds'])} on {metrics['device']}. {scores}"
    if outlook:
        text += "\n" + "".join(f"\n* {sentence}." for sentence in outlook["sentences"])
    return text


def _score_table(
    description: ModelDescription, best: dict[str, float], initial: dict[str, float], targets: str
) -> str:
    """Return the caption and the table of a validation against clean or estimated `targets`.

    `best` and `initial` are the validation results of the weights that were kept, and the first of the run.
    """
    baseline = "linear interpolation" if description.fills_gaps else "the (enlarged) input"
    entries = {"this model": best}
    if initial["step"] == 0:
        entries["the starting model"] = initial
    text = f"{SCORE_CAPTIONS[targets]}\n\n| | PSNR (dB) | SSIM |\n| --- | --- | --- |\n"
    for name, entry in entries.items():
        text += f"| {name} | {entry['validation_psnr']:.2f} | {entry['validation_ssim']:.3f} |\n"
    if targets == "estimated" and len(entries) > 1:  # the gain over the input would be far too high
        return text.rstrip()
    # The "plain" scores are those of the baseline. Its PSNR is infinite if an earlier version validated only
    # on pairs of identical images.
    return f"{text}| {baseline} | {best['plain_psnr'] or inf:.2f} | {best['plain_ssim']:.3f} |"


def _noisy_error_table(description: ModelDescription, best: dict[str, float]) -> str:
    """Return the caption and the table of the error against noisy pixels, the only available reference."""
    reference = "the second scan"
    baseline = "the first"
    if description.learned_from == "hidden pixels":
        reference = "hidden noisy pixels"
        baseline = "the pixels around them"
    return (
        "There were no clean images to compare with. On held-out patches of its datasets, squared error "
        f"against {reference}, which includes the noise variance (intensities in [-1, 1]):\n\n"
        "| | squared error |\n"
        "| --- | --- |\n"
        f"| this model | {best['validation_loss']:.5f} |\n"
        f"| {baseline} | {best['plain_loss']:.5f} |"
    )


def _limits_section(description: ModelDescription) -> str:
    """Return the section on the limits of the model."""
    limits = [
        "* The detail that it adds is typical of such data, not measured: it can be wrong and still look "
        "convincing. Evaluate it on your own data with ground truth (`emdiffuse evaluate`).",
        "* The results apply only to the tissue, stain, microscope and voxel size of the training data.",
    ]
    if description.underperformance_warning:
        limits.append(f"* {description.underperformance_warning}.")
    if description.neighbours:
        limits.append(
            "* On a stack, it also uses the neighbouring slices, as the pretrained model does. The results "
            "hold only for single images: on a stack, the training gains less, and sometimes nothing."
        )
    if description.learned_from:
        limits.append(
            f"* It was trained on noisy images alone ({description.learned_from}). It gives the mean of the "
            "possible clean images, and draws no samples: there is no uncertainty."
        )
    if isinstance(description.network, NativeSpec) and description.network.blind_spot:
        y, x = description.network.blind_spot
        limits.append(
            f"* It assumes that noise is independent beyond {x} pixels along x, the fast scan axis, and {y} "
            "along y. Noise correlated over longer distances remains in its images."
        )
    if description.fills_gaps and description.factors:
        limits.append(f"* Anisotropy factors from {min(description.factors)} to {max(description.factors)}.")
    return "\n".join(limits)
