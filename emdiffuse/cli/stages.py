"""One thin command per stage of the pipeline, in order. The rules of the Snakemake workflow call them.

A *store* is an OME-Zarr folder that a stage writes. Some stages can be divided among several jobs, called
*workers*. A *worker slot* is the pair (number of this worker, number of workers), typed as ``I-of-N``.
"""

import json
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from emdiffuse.cli.app import STAGES_PANEL, TOOLS_PANEL, DeviceOption, app, folder, run_command, text_or_file
from emdiffuse.cli.options import DenoiserOption, TissueMaskOption
from emdiffuse.cli.values import parse_batch, parse_worker_slot
from emdiffuse.config import Alignment, Calibration, Config, Dataset, Degrade, Model, Restoration, layout
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.restorations import Precision
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import model_folder
from emdiffuse.config.sources import parse_source, source_text
from emdiffuse.config.tasks import TASKS
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.work_folders import work_folder
from emdiffuse.runtime.result_warnings import collect_warnings

if TYPE_CHECKING:
    from emdiffuse.decision.steps import Steps

# Rules pass the zarr.json of a store and the model.json of a model; users name the folder.
StoreArgument = Annotated[Path, typer.Argument(parser=folder)]
StoresArgument = Annotated[list[Path], typer.Argument(parser=folder)]
ModelArgument = Annotated[Path, typer.Argument(parser=model_folder)]
SettingsOption = Annotated[
    str, typer.Option(callback=text_or_file, help="Section of the configuration as JSON or YAML, or @FILE.")
]
WorkerSlotOption = Annotated[
    str, typer.Option(metavar="I-of-N", help="This worker's number, and the number of workers, e.g. 1-of-4.")
]
StopIfGpuUnusable = Annotated[
    bool,
    typer.Option(
        "--stop-if-gpu-unusable",
        help="Stop if the job holds a GPU that PyTorch cannot use, instead of using the CPU.",
    ),
]
DoneMarkerOption = Annotated[
    Path | None, typer.Option(help="File to write when this worker's share is done.")
]
OptionalWorkerOption = Annotated[
    str | None,
    typer.Option(
        metavar="I-of-N",
        help="Run as one of N workers that share a large dataset. The same command without this option then "
        "finishes it.",
    ),
]
StageInstrumentOption = Annotated[
    Instrument | None,
    typer.Option(help="How a volume was acquired, which limits how far its slices may turn."),
]
StagePrecisionOption = Annotated[
    Precision, typer.Option(help="Numerical precision of the network. auto: half precision on a GPU.")
]
DecisionOption = Annotated[
    Path | None,
    typer.Option(help="Output of `decide`, whose sampler and models are used; they must lie beside MODEL."),
]
LpipsOption = Annotated[
    Path | None,
    typer.Option(help="Also measure LPIPS: AlexNet weights (.pth), or `torchvision` to fetch them."),
]


@app.command(rich_help_panel=STAGES_PANEL)
def acquire(
    name: str,
    out: StoreArgument,
    settings: SettingsOption,
    worker: OptionalWorkerOption = None,
    done: DoneMarkerOption = None,
    survey: Annotated[
        bool, typer.Option("--survey", help="Also measure what the stage `decide` needs to know.")
    ] = False,
    last_file: Annotated[
        Path | None, typer.Option(help="End a stack with this file, whatever has arrived since.")
    ] = None,
) -> None:
    """Convert a raw volume of any supported format, or image pairs, to OME-Zarr."""
    from emdiffuse.readers.arrivals import stacks_ending_at

    dataset = parse(Dataset, settings, f"datasets.{name}")
    with stacks_ending_at(last_file), collect_warnings():
        _acquire(dataset, name, out, _optional_worker_slot(worker), survey)
    _mark_done(done)


def _acquire(
    dataset: Dataset, name: str, out: Path, worker_slot: tuple[int, int] | None, survey: bool
) -> None:
    """Convert a raw dataset.

    * worker_slot: this worker's number and the number of workers; None for the job that finishes the store.
    * survey: whether to measure what the stage `decide` needs to know.
    """
    from emdiffuse.acquisition.acquire import convert_source, warn_of_lost_tilt_angles
    from emdiffuse.acquisition.conversion.provenance import ConversionSettings
    from emdiffuse.acquisition.conversion.recorded_size import keep_recorded_size
    from emdiffuse.acquisition.conversion.surveying import inspect_dataset
    from emdiffuse.acquisition.datasets import acquire_dataset
    from emdiffuse.config.settings import has_surrogates
    from emdiffuse.project.running.data.raw_inputs import RawInput
    from emdiffuse.registration.stacks.geometry import warn_of_geometry
    from emdiffuse.runtime.files.replacing import Replacement, require_replaceable

    # Refuse what cannot be converted, and an output that must not be replaced.
    if dataset.derived is not None:
        raise ConfigError(f"datasets.{name}: only raw data can be acquired; see `keep-every` and `degrade`")
    pairs = dataset.pairs
    if pairs is not None and worker_slot is not None:
        raise ConfigError(f"datasets.{name}: image pairs are converted by one job; remove `--worker`")
    raw_input = RawInput(dataset, name, out)
    if file := next((file for file in raw_input.files if has_surrogates(str(file))), None):
        raise DataError(f"{file}: this name has a character in an old encoding instead of UTF-8; rename it")
    data_loss_error = DataError(raw_input.refusal) if raw_input.refusal else None
    require_replaceable(
        out, Replacement(is_folder=True, inputs=[parse_source(raw_input.location).path], loss=data_loss_error)
    )
    if worker_slot is None:
        raw_input.set_aside_last_exports()

    # Convert the pairs, or the volume.
    if pairs is not None:
        acquire_dataset(dataset, out, name)
    elif dataset.source is not None:
        alignment_folder = work_folder(out, "aligning")
        findings = inspect_dataset(dataset, survey and worker_slot is None, raw_input.open_source)
        dataset = dataset.but(float32=findings.float32)
        if worker_slot is None:
            warn_of_geometry(dataset, raw_input.open_source)
        if dataset.aligned_by:
            from emdiffuse.enhance.inputs import aligned_images

            source = aligned_images(dataset, alignment_folder, worker_slot)
        else:
            source = raw_input.open_source()
        keep_recorded_size(source, raw_input.record)
        if worker_slot is None:
            warn_of_lost_tilt_angles(source.files)
        convert_source(source, ConversionSettings.of(dataset), out, name, worker_slot, findings.survey)
        if dataset.aligned_by and worker_slot is None:
            shutil.rmtree(alignment_folder, ignore_errors=True)
    if worker_slot is None:
        raw_input.forget_confirmation()


@app.command(rich_help_panel=STAGES_PANEL)
def keep_every(
    volume: StoreArgument,
    factor: int,
    name: str,
    out: StoreArgument,
    thickness: Annotated[
        float, typer.Option(min=0, max=1, help="Fraction of the slice spacing that each slice averages over.")
    ] = 0.0,
    disturbances: Annotated[
        str | None, typer.Option(help="The section `keep_every.disturbances`, as JSON or YAML.")
    ] = None,
    worker: OptionalWorkerOption = None,
    done: DoneMarkerOption = None,
) -> None:
    """Make an anisotropic volume from an isotropic one by keeping every n-th slice."""
    from emdiffuse.acquisition.acquire import keep_every as run

    added_disturbances = parse(Disturbances, disturbances, "--disturbances") if disturbances else None
    run(
        volume,
        factor,
        out,
        name,
        thickness,
        share=_optional_worker_slot(worker),
        disturbances=added_disturbances,
    )
    _mark_done(done)


@app.command(rich_help_panel=STAGES_PANEL)
def degrade(
    volume: StoreArgument,
    name: str,
    out: StoreArgument,
    settings: SettingsOption,
    images: Annotated[
        bool, typer.Option("--images", help="Write only the degraded images, not pairs.")
    ] = False,
    worker: OptionalWorkerOption = None,
    done: DoneMarkerOption = None,
) -> None:
    """Make image pairs, degraded and clean, from the slices of a clean volume."""
    from emdiffuse.acquisition.degradation import degrade as run

    run(
        volume,
        parse(Degrade, settings, f"datasets.{name}.degrade"),
        out,
        name,
        images,
        _optional_worker_slot(worker),
    )
    _mark_done(done)


@app.command(rich_help_panel=STAGES_PANEL)
def register(
    volume: StoreArgument,
    out: StoreArgument,
    quality: Path,
    figure: Path,
    settings: SettingsOption,
    instrument: StageInstrumentOption = None,
) -> None:
    """Register image pairs, or check that the slices of a volume are aligned."""
    from emdiffuse.acquisition.conversion.checksums import require_unchanged
    from emdiffuse.registration.register import register as run

    require_unchanged(volume)
    run(volume, parse(Alignment, settings, "alignment"), out, quality, figure, instrument)


@app.command(rich_help_panel=STAGES_PANEL)
def split_pairs(
    pairs: StoreArgument, inputs: StoreArgument, truth: StoreArgument, settings: SettingsOption
) -> None:
    """Split held-out pairs into the images to restore and their registered ground truth."""
    from emdiffuse.acquisition.conversion.checksums import require_unchanged
    from emdiffuse.registration.pairs.split import split_pairs as run

    require_unchanged(pairs)
    run(pairs, parse(Alignment, settings, "alignment"), inputs, truth)


@app.command(rich_help_panel=STAGES_PANEL)
def move_slices(
    volume: StoreArgument,
    out: StoreArgument,
    settings: SettingsOption,
    worker: Annotated[
        str | None,
        typer.Option(
            metavar="I-of-N", help="Write this share of the aligned slices; without it, find the transforms."
        ),
    ] = None,
    measure: Annotated[
        bool,
        typer.Option("--measure", help="Only measure the motion between slices; workers can share this too."),
    ] = False,
    done: DoneMarkerOption = None,
    instrument: StageInstrumentOption = None,
) -> None:
    """Align a very large volume in several jobs, before `register` finishes it."""
    from emdiffuse.registration.register import move_slices as run

    run(
        volume,
        parse(Alignment, settings, "alignment"),
        out,
        _optional_worker_slot(worker),
        measure,
        instrument,
    )
    _mark_done(done)


@app.command(rich_help_panel=STAGES_PANEL)
def patches(
    volumes: StoresArgument,
    out: Annotated[Path, typer.Option(parser=folder)],
    settings: SettingsOption,
    tissue_mask: Annotated[
        list[str] | None,
        typer.Option(metavar="DATASET=FILE", help="The tissue mask of one of the model's datasets."),
    ] = None,
    sections: Annotated[
        list[str] | None,
        typer.Option(metavar="DATASET=STORE", help="A registered volume of thick slices to learn from too."),
    ] = None,
) -> None:
    """Cut training patches from registered volumes into a store."""
    from emdiffuse.patches.cut import cut_patches

    model = parse(Model, settings, "model")
    masks = {name: source_text(file) for name, _, file in (text.partition("=") for text in tissue_mask or ())}
    stacks = {name: folder(store) for name, _, store in (text.partition("=") for text in sections or ())}
    known = {*model.datasets, *stacks}
    if unknown := [name for name, file in masks.items() if name not in known or not file]:
        raise ConfigError(f"--tissue-mask {unknown[0]}: give DATASET=FILE, with one of the model's datasets")
    cut_patches(volumes, model, out, masks, stacks)


@app.command(rich_help_panel=STAGES_PANEL)
def train(
    store: StoreArgument,
    name: str,
    experiment: Path,
    settings: SettingsOption,
    device: DeviceOption = "auto",
    processes: Annotated[
        int, typer.Option(min=1, max=1024, help="Processes on this machine that share a batch: one per GPU.")
    ] = 1,
    launcher: Annotated[
        Literal["local", "submitit"], typer.Option(help="Train here, or as a SLURM job.")
    ] = "local",
    resources: Annotated[
        str, typer.Option(help="Resources of the job, as JSON: partition, gpus, ...")
    ] = "{}",
    stop_if_gpu_unusable: StopIfGpuUnusable = False,
) -> None:
    """Train a model from a patch store, or resume an interrupted training.

    To watch the curves in TensorBoard, run `tensorboard --logdir EXPERIMENT/run/tensorboard`.
    To continue a finished run, or to end a stopped one, change `training.steps` or `training.minutes`.
    """
    from emdiffuse.training import launch, submission

    model = parse(Model, settings, f"models.{name}")
    job = launch.TrainingJob(
        store, model, name, experiment, device, stop_if_gpu_unusable=stop_if_gpu_unusable
    )
    if launcher == "local":
        launch.train_locally(job, processes)
    else:
        submission.train_on_slurm(job, parse(submission.Resources, resources, "--resources"))


@app.command(rich_help_panel=STAGES_PANEL)
def decide(
    dataset: StoreArgument,
    run: Annotated[Path, typer.Argument(help="The folder of the run, whose `experiments` holds the models.")],
    out: Path,
    settings: SettingsOption,
) -> None:
    """Choose the steps and models for a volume, from its instrument and voxel size."""
    from emdiffuse.decision.in_project import ProjectRequest, decide_restoration
    from emdiffuse.restoration.planning.stack_survey import compare_stored_slices

    request = parse(ProjectRequest, settings, "restoration")
    if request.fallbacks:
        from emdiffuse.enhance.choosing import judge  # loads the checks

        decide_restoration(dataset, request, run, out, compare_stored_slices, judge)
    else:
        decide_restoration(dataset, request, run, out, compare_stored_slices)


@app.command(rich_help_panel=STAGES_PANEL)
def plan(
    dataset: StoreArgument,
    model: ModelArgument,
    out: Path,
    settings: SettingsOption,
    calibration: Annotated[
        Path | None, typer.Option(help="Output of `calibrate`: also write intervals.")
    ] = None,
    tissue_mask: TissueMaskOption = None,
    denoiser: DenoiserOption = None,
    decision: DecisionOption = None,
) -> None:
    """Plan the restoration of a volume: tiles, settings and their hash."""
    from emdiffuse.restoration.planning.planner import make_plan

    restoration = parse(Restoration, settings, "restoration")
    denoiser_folder = denoiser.folder if denoiser else None
    steps: Steps = ()
    if decision is not None:
        restoration, model, denoiser_folder, steps = _apply_decision(decision, restoration, model)
    with collect_warnings():
        make_plan(dataset, model, restoration, out, calibration, tissue_mask, denoiser_folder, steps)


@app.command(rich_help_panel=STAGES_PANEL)
def restore(
    plan: Annotated[Path, typer.Argument(help="The plan.json that `plan` wrote.")],
    worker: WorkerSlotOption = "1-of-1",
    done: DoneMarkerOption = None,
    device: DeviceOption = "auto",
    batch: Annotated[
        str,
        typer.Option(
            metavar="auto|N",
            help="Tiles per network call. With auto, this is one on a CPU; on a GPU, it is as many as fit "
            "into a quarter of its memory, up to `tiling.block`. The number is halved if that runs out.",
        ),
    ] = "auto",
    compilation: Annotated[
        Literal["default", "reduce-overhead", "max-autotune"] | None,
        typer.Option(
            "--compile",
            help="Compile the network first (torch.compile), which takes minutes. reduce-overhead: also "
            "replay each call as a CUDA graph; max-autotune: also try several kernels. Needs a C++ compiler.",
        ),
    ] = None,
    precision: StagePrecisionOption = Precision.auto,
    stop_if_gpu_unusable: StopIfGpuUnusable = False,
) -> None:
    """Restore and write a worker's share of the volume; finished parts are skipped.

    Batch size and compilation change the volume only by rounding. On an NVIDIA GPU, one process for each
    thread shares the card, up to four and as far as the memory allows.
    """
    from emdiffuse.models.devices import require_usable_gpu
    from emdiffuse.models.gpus import claimed_devices
    from emdiffuse.restoration.plans.plan import read_plan
    from emdiffuse.restoration.running.worker import restore as run

    worker_number, worker_count = parse_worker_slot(worker)
    batch_size = parse_batch(batch)
    if stop_if_gpu_unusable:
        require_usable_gpu()
    with claimed_devices(device, 1, worker_number) as (claimed_device,):
        run(
            read_plan(plan),
            worker_number,
            worker_count,
            claimed_device,
            batch=batch_size,
            compilation=compilation,
            precision=precision,
            done=done,
        )


@app.command(rich_help_panel=STAGES_PANEL)
def stitch(plan: Path, worker: WorkerSlotOption = "1-of-1", done: DoneMarkerOption = None) -> None:
    """Build a worker's share of the coarser levels, the layer of empty regions and the scores."""
    from emdiffuse.restoration.output.stitch import stitch as run
    from emdiffuse.restoration.plans.plan import read_plan

    worker_number, worker_count = parse_worker_slot(worker)
    run(read_plan(plan), worker_number, worker_count, done)


@app.command(rich_help_panel=STAGES_PANEL)
def pyramid(plan: Path) -> None:
    """Add the coarsest levels and the metadata, which finishes the restored volume."""
    from emdiffuse.evaluation.history import result_description
    from emdiffuse.evaluation.own_result import load_or_compare, restores_stack
    from emdiffuse.restoration.output.stitch import pyramid as run
    from emdiffuse.restoration.plans.plan import read_plan
    from emdiffuse.runtime.files.replacing import spread_permissions

    planned = read_plan(plan)
    run(planned, result_description(planned))
    spread_permissions(planned.restored)
    if comparison := load_or_compare(planned):
        comparison.log(str(planned.restored), restores_stack(planned))


@app.command(rich_help_panel=STAGES_PANEL)
def export_result(
    restored: StoreArgument,
    out: Path,
    format: Annotated[layout.ExportFormat, typer.Option(help="The format to write.")],
    done: Annotated[Path, typer.Option(help="File that records which result was exported.")],
    settings: SettingsOption = "",
    images: Annotated[bool, typer.Option("--images", help="The dataset holds separate images.")] = False,
    if_pretrained: Annotated[
        Path | None, typer.Option(help="The output if the trained model in its name has given way.")
    ] = None,
) -> None:
    """Write the result of a project in another format, in place of its earlier export.

    With the settings of its dataset, it comes with what was measured, and separate images get a file each.
    """
    from emdiffuse.project.export_names import has_misleading_label
    from emdiffuse.project.exports import export_result as run

    if if_pretrained and has_misleading_label(restored):
        out = if_pretrained
    run(restored, out, format, done, parse(Dataset, settings) if settings else None, images)


@app.command(rich_help_panel=TOOLS_PANEL)
def verify(
    store: Annotated[Path, typer.Argument(help="A store in results/, or the plan.json of a restoration.")],
    recompute: Annotated[
        bool, typer.Option("--repair", help="Have the next run of the workflow recompute lost parts.")
    ] = False,
    worker: WorkerSlotOption = "1-of-1",
) -> None:
    """Read every chunk and all metadata of a store or a restored volume, and list what is missing or damaged.

    Without --repair, nothing is changed, and the exit code is 1 if something is lost. With --worker, only
    that share of the chunks is read.
    """
    from emdiffuse.project.running.data.remaking import obstacle_to_repair
    from emdiffuse.restoration.output.verify import find_plan_file, verify_restoration
    from emdiffuse.stores.verification import verify_store

    plan = find_plan_file(store)
    # If there is an obstacle, the error for a lost part names it.
    repair = recompute and not obstacle_to_repair(plan.with_name("restored.ome.zarr") if plan else store)
    if plan is not None:
        verify_restoration(plan, repair, parse_worker_slot(worker))
    else:
        verify_store(store, repair, parse_worker_slot(worker))


@app.command(rich_help_panel=STAGES_PANEL)
def calibrate(
    restored: StoreArgument,
    dataset: StoreArgument,
    truth: StoreArgument,
    out: Path,
    settings: SettingsOption,
    second_scan: Annotated[
        bool, typer.Option("--second-scan", help="TRUTH is a second noisy scan of the same fields.")
    ] = False,
) -> None:
    """Calibrate the width of intervals that contain the truth, on data that the model has not seen."""
    from emdiffuse.evaluation.calibration import calibrate as run

    run(restored, dataset, truth, out, parse(Calibration, settings, "calibration"), second_scan)


@app.command(rich_help_panel=STAGES_PANEL)
def check_dataset(
    dataset: StoreArgument,
    model: ModelArgument,
    out: Path,
    settings: SettingsOption,
    device: DeviceOption = "auto",
    tissue_mask: TissueMaskOption = None,
    denoiser: DenoiserOption = None,
    decision: DecisionOption = None,
    particles: Annotated[str, typer.Option(help="That key of the dataset: keep or restore.")] = "keep",
    precision: StagePrecisionOption = Precision.auto,
) -> None:
    """Test a model on a dataset that it restores without ground truth."""
    from emdiffuse.config.reading import Reading
    from emdiffuse.enhance.check_files import check_dataset as run

    restoration = parse(Restoration, settings)
    denoiser_folder = denoiser.folder if denoiser else None
    steps: Steps = ()
    if decision is not None:
        restoration, model, denoiser_folder, steps = _apply_decision(decision, restoration, model)
    reading = parse(Reading, {"particles": particles})
    run(
        dataset, model, restoration, out, device, tissue_mask, denoiser_folder, reading, str(precision), steps
    )


@app.command(rich_help_panel=STAGES_PANEL)
def baselines(
    dataset: StoreArgument,
    truth: StoreArgument,
    out: Path,
    task: Annotated[
        str, typer.Option(help="Task of the models that restore the dataset, such as vemdiffuse-i.")
    ],
    lpips: LpipsOption = None,
) -> None:
    """Measure classical methods against ground truth, once for all restorations of a dataset."""
    from emdiffuse.evaluation.evaluate import measure_baselines as run

    if task not in TASKS:
        raise ConfigError(f"--task: there is no '{task}'; known: {', '.join(TASKS)}")
    run(dataset, truth, task, out, lpips)


@app.command(rich_help_panel=STAGES_PANEL)
def evaluate(
    restored: StoreArgument,
    dataset: StoreArgument,
    truth: StoreArgument,
    out: Path,
    baselines: Annotated[
        Path | None, typer.Option(help="Output of `emdiffuse baselines`; measured here by default.")
    ] = None,
    lpips: LpipsOption = None,
) -> None:
    """Evaluate a restored volume against ground truth, alongside classical methods on the same voxels."""
    from emdiffuse.evaluation.evaluate import evaluate as run

    run(restored, dataset, truth, out, baselines, lpips)


@app.command(rich_help_panel=STAGES_PANEL)
def report(
    results: Path,
    experiments: Path,
    out: Path,
    settings: SettingsOption,
    failures: Annotated[str, typer.Option(callback=text_or_file, hidden=True)] = "[]",
    left_out: Annotated[str, typer.Option(callback=text_or_file, hidden=True)] = "{}",
) -> None:
    """Write the report, and draw the page of each exported result."""
    from emdiffuse.decision.record import with_decisions
    from emdiffuse.evaluation.report.write import write_report
    from emdiffuse.project.completion import complete_config

    config = parse(Config, settings)
    if not config.lists_all_models:  # a configuration from the workflow is already complete
        config = complete_config(config)
    config = with_decisions(config, results)
    write_report(config, results, experiments, out, json.loads(failures), json.loads(left_out))


@app.command(rich_help_panel=STAGES_PANEL)
def short_jobs(
    marker: Annotated[Path, typer.Argument(help="The marker of a batch of the workflow.")],
) -> None:
    """Run several short jobs of the workflow in one process."""
    from emdiffuse.project.jobs.orders import run_batch

    run_batch(marker, run_command)


def _apply_decision(
    decision: Path, restoration: Restoration, model: Path
) -> tuple[Restoration, Path, Path | None, Steps]:
    """Apply a saved decision; return the restoration, the folders of its model and denoiser, and its steps.

    These folders lie in the same run as `model`.
    """
    from emdiffuse.decision.record import read_decision

    saved = read_decision(decision)
    restoration = saved.applied_to(restoration)
    run = model.parent.parent.parent  # the model is in RUN/experiments/NAME/best
    denoiser = layout.model(run, restoration.denoiser) if restoration.denoiser else None
    return restoration, layout.model(run, restoration.model), denoiser, saved.chain


def _optional_worker_slot(worker: str | None) -> tuple[int, int] | None:
    return None if worker is None else parse_worker_slot(worker)


def _mark_done(marker: Path | None) -> None:
    if marker is not None:
        write_atomically(marker, "done\n")
