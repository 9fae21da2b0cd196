"""Run the stages of a project in this process, without Snakemake."""

import contextlib
from pathlib import Path

from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import layout, read_config
from emdiffuse.project.completion import complete_config


def run(*words):
    result = CliRunner().invoke(app, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def run_stages(folder):
    """Run the stages of a project as its rules do, with two workers, and return the path of the result."""
    with contextlib.chdir(folder):
        config = complete_config(read_config("config.yaml"))
        (item,) = config.restorations
        dataset = config.datasets[item.dataset]
        for name, model in config.models.items():
            run("import-weights", model.weights, "--task", model.task, "--out", f"experiments/{name}/best")
        survey = ["--survey"] * config.has_slices(item.dataset)
        acquired = layout.acquired_store(Path("results"), item.dataset)
        aligned = layout.registered_store(Path("results"), item.dataset)
        run("acquire", item.dataset, acquired, *survey, "--settings", dataset.for_conversion())
        alignment = dataset.alignment.canonical()
        run("register", acquired, aligned, "b.json", "b.png", "--settings", alignment)
        run("decide", aligned, ".", "steps.json", "--settings", config.request_of(item).canonical())
        settings = ["--settings", item.canonical(), "--decision", "steps.json"]
        run("plan", aligned, f"experiments/{item.model}/best", "out/plan.json", *settings)
        for worker in ("2-of-2", "1-of-2"):
            run("restore", "out/plan.json", "--worker", worker)
        run("stitch", "out/plan.json")
        run("pyramid", "out/plan.json")
    return folder / "out/restored.ome.zarr"
