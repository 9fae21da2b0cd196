"""The alignment of datasets and the training of models, for the report."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, layout
from emdiffuse.config.tasks import TASKS
from emdiffuse.evaluation.report.captions import describe_data_kind
from emdiffuse.evaluation.report.charts import training_chart
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.report.methods import describe_model_origin
from emdiffuse.evaluation.report.pictures import figure_uri
from emdiffuse.evaluation.report.portraits import stack_datasets
from emdiffuse.evaluation.report.settings import used_datasets
from emdiffuse.evaluation.report.shipped import gains_naming_datasets
from emdiffuse.evaluation.report.tables import pair_rows
from emdiffuse.evaluation.verdict import Gain, verdict_against_shipped
from emdiffuse.runtime.progress import format_duration

MAX_SHOWN_DATASETS = 12
"""Maximum number of datasets whose alignment is shown."""
TRAINING_FORMATTERS: dict[str, Callable[[Any], str]] = {
    "steps": "{} steps".format,
    "seconds": format_duration,
    "device": "on {}".format,
    "learned": str,
}
"""Formatters of the metrics that the summary line of a training run states."""


def datasets_with_alignment_section(config: Config) -> list[str]:
    """Return the datasets of image pairs, and the volumes that are only used for training.

    The alignment of a restored stack is shown in the section on that stack instead.
    """
    stacks = set(stack_datasets(config))
    return [name for name in used_datasets(config) if not (config.datasets[name].images or name in stacks)]


def alignment_sections(config: Config, results: Path) -> list[dict[str, Any]]:
    """Return the sections on the alignment of the first few datasets, misaligned ones first."""
    qualities = {
        name: read_json(layout.alignment_quality(results, name))
        for name in datasets_with_alignment_section(config)
    }
    misaligned = {name for name in qualities if (qualities[name] or {}).get("aligned") is False}
    names = sorted(qualities, key=lambda name: name not in misaligned)
    return [
        {
            "name": name,
            "data_kind": describe_data_kind(config, [name]),
            "conclusion": quality.get("conclusion"),
            "doubt": quality.get("doubt"),
            "image": figure_uri(layout.alignment_quality(results, name).with_suffix(".png")),
            "fields": pair_rows(quality.get("fields", [])),
        }
        for name in names[:MAX_SHOWN_DATASETS]
        if (quality := qualities[name]) is not None
    ]


def training_section(
    config: Config, experiments: Path, name: str, metrics: dict[str, Any], tested: dict[str, Gain]
) -> dict[str, Any]:
    """Return the section on a model's training: its gains on test data, its data, and its curves.

    * experiments: the folder that holds the training runs
    * name: the model's key in the configuration
    * metrics: the metrics that the training run wrote
    * tested: the gain over the shipped model, by dataset
    """
    model = config.models[name]
    summary_parts = [
        formatter(metrics[key]) for key, formatter in TRAINING_FORMATTERS.items() if key in metrics
    ]
    verdicts = [f"{name} is {metrics['verdict']}"] if "verdict" in metrics else []
    # Step 0 is the starting model, with which only the verdict compares.
    history = [entry for entry in metrics.get("history", []) if entry.get("step")]
    charts = [
        training_chart("Training loss", history, {"loss": "training"}),
        training_chart(
            "Validation PSNR (dB)", history, {"validation_psnr": "model", "plain_psnr": "input or linear"}
        ),
        training_chart(
            "Validation error to noisy pixels (range 2, noise included)",
            history,
            {"validation_loss": "model", "plain_loss": "pixels around"},
        ),
        training_chart(
            "Validation SSIM", history, {"validation_ssim": "model", "plain_ssim": "input or linear"}
        ),
    ]
    return {
        "name": name,
        "facts": ", ".join(summary_parts),
        "tested": [*verdicts, *(verdict_against_shipped(gain) for gain in gains_naming_datasets(tested))],
        "outlook": metrics.get("outlook", {}).get("sentences", []),
        "charts": [curve for curve in charts if curve],
        "origin": describe_model_origin(name, model, experiments / name / "best", metrics),
        "data_kind": describe_data_kind(config, model.datasets, degraded=TASKS[model.task].volumetric),
    }
