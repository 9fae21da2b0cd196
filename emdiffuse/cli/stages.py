"""One thin command per stage of the pipeline after `preparation`, in order."""

from __future__ import annotations

import json
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from emdiffuse.cli.app import (
    STAGES,
    TOOLS,
    Device,
    Done,
    ModelFolder,
    Settings,
    Share,
    Store,
    Stores,
    app,
    folder,
    text_or_file,
)
from emdiffuse.cli.options import Denoiser, TissueMask
from emdiffuse.cli.values import parse_batch, parse_share, warn_obsolete
from emdiffuse.config import Calibration, Config, Model, Restoration
from emdiffuse.config.restorations import Precision
from emdiffuse.config.settings import parse
from emdiffuse.config.sources import source_text
from emdiffuse.config.tasks import TASKS
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.errors import ConfigError

Lpips = Annotated[
    Path | None, typer.Option(help="AlexNet weights of torchvision (.pth): also measure LPIPS.")
]


class Launcher(StrEnum):
    """Where a training runs."""

    local = "local"
    submitit = "submitit"


class Compilation(StrEnum):
    """Modes of torch.compile."""

    default = "default"
    reduce_overhead = "reduce-overhead"
    max_autotune = "max-autotune"


@app.command(rich_help_panel=STAGES)
def patches(
    volumes: Stores,
    out: Annotated[Path, typer.Option(parser=folder)],
    settings: Settings,
    tissue_mask: Annotated[
        list[str] | None,
        typer.Option(metavar="DATASET=FILE", help="The tissue mask of one of the model's datasets."),
    ] = None,
) -> None:
    """Cut training patches from registered volumes into a store."""
    from emdiffuse.patches.cut import cut_patches

    model = parse(Model, settings, "model")
    masks = {name: source_text(file) for name, _, file in (text.partition("=") for text in tissue_mask or ())}
    if unknown := [name for name, file in masks.items() if name not in model.datasets or not file]:
        raise ConfigError(f"--tissue-mask {unknown[0]}: give DATASET=FILE, with one of the model's datasets")
    cut_patches(volumes, model, out, masks)


@app.command(rich_help_panel=STAGES)
def train(
    store: Store,
    name: str,
    experiment: Path,
    settings: Settings,
    device: Device = "auto",
    processes: Annotated[
        int, typer.Option(min=1, max=1024, help="Processes on this machine that share a batch: one per GPU.")
    ] = 1,
    launcher: Annotated[Launcher, typer.Option(help="Train here, or as a SLURM job.")] = Launcher.local,
    resources: Annotated[
        str, typer.Option(help="Resources of the job, as JSON: partition, gpus, ...")
    ] = "{}",
) -> None:
    """Train a model from a patch store, or resume an interrupted training.

    To watch the curves in TensorBoard, run `tensorboard --logdir EXPERIMENT/run/tensorboard`.
    To continue a finished run, add `training.extra_steps` to the settings.
    """
    from emdiffuse.training import launch, submission

    job = launch.TrainingJob(store, parse(Model, settings, f"models.{name}"), name, experiment, device)
    if launcher is Launcher.local:
        launch.train_locally(job, processes)
    else:
        submission.train_on_slurm(job, parse(submission.Resources, resources, "--resources"))


@app.command(rich_help_panel=STAGES)
def plan(
    dataset: Store,
    model: ModelFolder,
    out: Path,
    settings: Settings,
    calibration: Annotated[
        Path | None, typer.Option(help="Output of `calibrate`: also write intervals.")
    ] = None,
    tissue_mask: TissueMask = None,
    denoiser: Denoiser = None,
    workers: Annotated[int, typer.Option(min=1, hidden=True)] = 1,  # of earlier versions; no effect
) -> None:
    """Plan the restoration of a volume: tiles, settings and their hash."""
    from emdiffuse.restoration.planning.planner import make_plan

    restoration = parse(Restoration, settings, "restoration")
    make_plan(dataset, model, restoration, out, calibration, tissue_mask=tissue_mask, denoiser=denoiser)


@app.command(rich_help_panel=STAGES)
def restore(
    plan: Annotated[Path, typer.Argument(help="The plan.json that `plan` wrote.")],
    worker: Share = "1-of-1",
    done: Done = None,
    device: Device = "auto",
    batch: Annotated[
        str,
        typer.Option(
            metavar="auto|N",
            help="Tiles per network call. With auto, this is one on a CPU; on a GPU, it is as many as fit "
            "into a quarter of its memory, up to `tiling.block`. The number is halved if that runs out.",
        ),
    ] = "auto",
    compilation: Annotated[
        Compilation | None,
        typer.Option(
            "--compile",
            help="Compile the network first (torch.compile), which takes minutes. reduce-overhead: also "
            "replay each call as a CUDA graph; max-autotune: also try several kernels. Needs a C++ compiler.",
        ),
    ] = None,
    precision: Annotated[
        Precision, typer.Option(help="Numerical precision of the network. auto: half precision on a GPU.")
    ] = Precision.auto,
) -> None:
    """Restore and write a worker's share of the volume; finished parts are skipped.

    Batch size and compilation change the volume only by rounding.
    """
    from emdiffuse.models.gpus import claimed_devices
    from emdiffuse.restoration.planning.plan import read_plan
    from emdiffuse.restoration.running.worker import restore as run

    keep_freed_memory()
    (number, workers), tiles = parse_share(worker), parse_batch(batch)
    with claimed_devices(device, 1, number) as (chosen,):
        run(
            read_plan(plan),
            number,
            workers,
            chosen,
            batch=tiles,
            compilation=compilation,
            precision=precision,
            done=done,
        )


@app.command(rich_help_panel=STAGES)
def stitch(plan: Path, worker: Share = "1-of-1", done: Done = None) -> None:
    """Build a worker's share of the coarser levels, the layer of empty regions and the scores."""
    from emdiffuse.restoration.output.stitch import stitch as run
    from emdiffuse.restoration.planning.plan import read_plan

    keep_freed_memory()
    number, workers = parse_share(worker)
    run(read_plan(plan), number, workers, done)


@app.command(rich_help_panel=STAGES)
def pyramid(plan: Path) -> None:
    """Add the coarsest levels and the metadata, which finishes the restored volume."""
    from emdiffuse.restoration.output.stitch import pyramid as run
    from emdiffuse.restoration.planning.plan import read_plan

    keep_freed_memory()
    run(read_plan(plan))


@app.command(rich_help_panel=TOOLS)
def verify(
    store: Annotated[Path, typer.Argument(help="A store in results/, or the plan.json of a restoration.")],
    repair: Annotated[
        bool, typer.Option("--repair", help="Have the next run of the workflow recompute lost parts.")
    ] = False,
    worker: Share = "1-of-1",
) -> None:
    """Read every chunk and all metadata of a store or a restored volume, and list what is missing or damaged.

    Without --repair, nothing is changed, and the exit code is 1 if something is lost. With --worker, only
    that share of the chunks is read.
    """
    from emdiffuse.restoration.output.verify import plan_of, verify_restoration
    from emdiffuse.stores.verification import verify_store

    if (plan := plan_of(store)) is not None:
        verify_restoration(plan, repair, parse_share(worker))
    else:
        verify_store(store, repair, parse_share(worker))


@app.command(rich_help_panel=STAGES)
def calibrate(
    restored: Store,
    dataset: Store,
    truth: Store,
    out: Path,
    settings: Settings,
    second_scan: Annotated[
        bool, typer.Option("--second-scan", help="TRUTH is a second noisy scan of the same fields.")
    ] = False,
) -> None:
    """Calibrate the width of intervals that contain the truth, on data that the model has not seen."""
    from emdiffuse.evaluation.calibration import calibrate as run

    run(restored, dataset, truth, out, parse(Calibration, settings, "calibration"), second_scan)


@app.command(rich_help_panel=STAGES)
def check_dataset(
    dataset: Store,
    model: ModelFolder,
    out: Path,
    settings: Settings,
    device: Device = "auto",
    tissue_mask: TissueMask = None,
    denoiser: Denoiser = None,
) -> None:
    """Test a model on a dataset that it restores without ground truth."""
    from emdiffuse.enhance.check_files import check_dataset as run

    keep_freed_memory()
    run(dataset, model, parse(Restoration, settings), out, device, tissue_mask, denoiser)


@app.command(rich_help_panel=STAGES)
def baselines(
    dataset: Store,
    truth: Store,
    out: Path,
    task: Annotated[
        str, typer.Option(help="Task of the models that restore the dataset, such as vemdiffuse-i.")
    ],
    lpips: Lpips = None,
) -> None:
    """Measure classical methods against ground truth, once for all restorations of a dataset."""
    from emdiffuse.evaluation.evaluate import measure_baselines as run

    if task not in TASKS:
        raise ConfigError(f"--task: there is no '{task}'; known: {', '.join(TASKS)}")
    run(dataset, truth, task, out, lpips)


@app.command(rich_help_panel=STAGES)
def evaluate(
    restored: Store,
    dataset: Store,
    truth: Store,
    out: Path,
    baselines: Annotated[
        Path | None, typer.Option(help="Output of `emdiffuse baselines`; measured here by default.")
    ] = None,
    lpips: Lpips = None,
    beside: Annotated[list[Path] | None, typer.Option(hidden=True)] = None,
) -> None:
    """Evaluate a restored volume against ground truth, alongside classical methods on the same voxels."""
    warn_obsolete("--beside", beside)
    from emdiffuse.evaluation.evaluate import evaluate as run

    run(restored, dataset, truth, out, baselines, lpips)


@app.command(rich_help_panel=STAGES)
def report(
    results: Path,
    experiments: Path,
    out: Path,
    settings: Settings,
    failures: Annotated[str, typer.Option(callback=text_or_file, hidden=True)] = "[]",
) -> None:
    """Write the report: one HTML file with images, tables and parameters."""
    from emdiffuse.evaluation.report.write import write_report

    write_report(parse(Config, settings), results, experiments, out, json.loads(failures))
