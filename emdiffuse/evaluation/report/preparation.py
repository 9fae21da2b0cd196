"""The alignment of datasets and the training of models, for the report."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, layout
from emdiffuse.config.shipped import shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.evaluation.report.captions import data_kind
from emdiffuse.evaluation.report.charts import chart
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.report.pictures import data_uri
from emdiffuse.evaluation.report.portraits import stacks_of
from emdiffuse.evaluation.report.settings import datasets_of
from emdiffuse.evaluation.report.shipped import with_datasets
from emdiffuse.evaluation.report.tables import field_rows
from emdiffuse.evaluation.verdict import Gain, against_shipped
from emdiffuse.runtime.progress import duration

LISTED = 12
"""Maximum number of datasets whose alignment is shown."""
FACTS: dict[str, Callable[[Any], str]] = {
    "steps": "{} steps".format,
    "seconds": duration,
    "device": "on {}".format,
    "learned": str,
}
"""How the line about a training run words each of these metrics."""


def alignable(config: Config) -> list[str]:
    """Return the pairs, and the volumes that are only trained on; restored stacks have their own section."""
    stacks = set(stacks_of(config))
    return [name for name in datasets_of(config) if not (config.datasets[name].images or name in stacks)]


def alignments(config: Config, results: Path) -> list[dict[str, Any]]:
    """Return the sections on the alignment of up to `LISTED` datasets, misaligned ones first."""
    qualities = {name: read_json(layout.alignment_quality(results, name)) for name in alignable(config)}
    names = sorted(qualities, key=lambda name: (qualities[name] or {}).get("aligned") is not False)
    return [
        {
            "name": name,
            "data_kind": data_kind(config, [name]),
            "conclusion": quality.get("conclusion"),
            "image": _embedded(layout.alignment_quality(results, name).with_suffix(".png")),
            "fields": field_rows(quality.get("fields", [])),
        }
        for name in names[:LISTED]
        if (quality := qualities[name]) is not None
    ]


def training(
    config: Config, experiments: Path, name: str, metrics: dict[str, Any], tested: dict[str, Gain]
) -> dict[str, Any]:
    """Return how a model was trained: its gains on test data, a line of facts, curves, and a batch."""
    model = config.models[name]
    facts = [wording(metrics[key]) for key, wording in FACTS.items() if key in metrics]
    history = [entry for entry in metrics.get("history", []) if "step" in entry]
    charts = [
        chart("Training loss", history, {"loss": "training"}),
        chart("Validation PSNR (dB)", history, {"validation_psnr": "model", "plain_psnr": "input or linear"}),
        chart(
            "Validation error to noisy pixels (range 2, noise included)",
            history,
            {"validation_loss": "model", "plain_loss": "pixels around"},
        ),
        chart("Validation SSIM", history, {"validation_ssim": "model", "plain_ssim": "input or linear"}),
    ]
    return {
        "name": name,
        "facts": ", ".join(facts),
        "tested": [against_shipped(gain) for gain in with_datasets(tested)],
        "shipped": shipped_model_for(model.task),
        "outlook": metrics.get("outlook", {}).get("sentences", []),
        "charts": [curve for curve in charts if curve],
        "batch": _embedded(experiments / name / "best" / "batch.png"),
        "data_kind": data_kind(config, model.datasets, degraded=TASKS[model.task].volumetric),
    }


def _embedded(path: Path) -> str | None:
    """Return a PNG as a data URI, or None if it does not exist."""
    return data_uri(path.read_bytes(), "png") if path.exists() else None
