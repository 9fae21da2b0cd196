"""Commands that set up and monitor a workflow: init, doctor, estimate, progress and clean."""

import dataclasses
import itertools
import json
import shlex
import sys
import time
from pathlib import Path
from typing import Annotated, Literal

import typer

from emdiffuse.cli.app import (
    PROJECTS_PANEL,
    TOOLS_PANEL,
    DeviceOption,
    app,
    require_outputs,
    source_argument,
    source_option,
)
from emdiffuse.cli.groups import section_options, with_options
from emdiffuse.cli.options import (
    READING_KEYS,
    READING_PANEL,
    FactorOption,
    FramesOption,
    OverrideOption,
    RepairOption,
    RolesOption,
    TissueMaskOption,
)
from emdiffuse.cli.values import parse_factor, parse_roles
from emdiffuse.config import read_config
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.layout import RESULTS
from emdiffuse.config.notation import parse_raw
from emdiffuse.config.reading import Raw, Reading
from emdiffuse.config.settings import parse
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.runtime.errors import ConfigError, StoreError
from emdiffuse.runtime.progress import echo, logger
from emdiffuse.runtime.system import NO_WORKFLOW_MESSAGE, WINDOWS
from emdiffuse.runtime.wording import plural

WATCH_SECONDS = 5
"""Time between the updates of `progress --watch`."""
UPDATES_PER_DISK_SCAN = 60
"""Number of those updates between two measurements of disk use."""


@app.command(rich_help_panel=PROJECTS_PANEL)
@with_options(
    reading=section_options(Reading, [key for key in READING_KEYS if key.name != "raw"], READING_PANEL)
)
def init(
    folder: Annotated[Path, typer.Argument(metavar="DIR", help="Folder to create for the workflow.")],
    raw: Annotated[
        list[str], source_option("PATH", "Data: a file, a folder, a pattern or a URL; may be repeated.")
    ],
    more: Annotated[list[str] | None, source_argument("PATH", hidden=True)] = None,
    *,
    instrument: Annotated[
        list[Instrument] | None,
        typer.Option(
            metavar="NAME",
            case_sensitive=False,
            help=f"How a volume was acquired ({', '.join(Instrument)}): once for all, or once per --raw.",
        ),
    ] = None,
    voxel_size: Annotated[
        list[str] | None,
        typer.Option(
            metavar="Z,Y,X",
            help="Voxel size in nanometres: once for all files that do not state it, or once per --raw.",
        ),
    ] = None,
    images: Annotated[
        bool, typer.Option("--images", help="Stacks contain separate images, not the slices of a volume.")
    ] = False,
    thickness: Annotated[
        list[float] | None,
        typer.Option(
            min=0,
            max=1,
            help="Slice thickness as a fraction of the spacing; by default 0, or that of --instrument.",
        ),
    ] = None,
    model: Annotated[
        str | None,
        source_option(
            "MODEL",
            "A model to use, to score on pairs, or with --train to fine-tune: "
            "its folder, or a pretrained one.",
        ),
    ] = None,
    denoiser: Annotated[str | None, source_option("MODEL", "The model of the denoising step.")] = None,
    train: Annotated[
        bool,
        typer.Option(
            "--train", help="Train a model on the data, even if a pretrained one could restore them."
        ),
    ] = False,
    task: Annotated[
        Literal["emdiffuse-n", "emdiffuse-r", "vemdiffuse-i", "vemdiffuse-a"] | None,
        typer.Option(help="The task to train; by default, one that suits the data. Implies --train."),
    ] = None,
    recipe: Annotated[
        Literal["fine-tune", "published"] | None,
        typer.Option(help="Fine-tune a model (the default), or train the paper's network. Implies --train."),
    ] = None,
    minutes: Annotated[
        float | None,
        typer.Option(
            min=0.01, help="Training time, which sets the steps and the amount of data. Implies --train."
        ),
    ] = None,
    roles: RolesOption = None,
    sheet: Annotated[bool, typer.Option("--sheet", help="List the data in datasets.tsv.")] = False,
    partition: Annotated[str | None, typer.Option(help="SLURM partition for jobs without a GPU.")] = None,
    gpu_partition: Annotated[str | None, typer.Option(help="SLURM partition for jobs with a GPU.")] = None,
    account: Annotated[str | None, typer.Option(help="SLURM account.")] = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Ask no questions; use the defaults.")] = False,
    factor: FactorOption = None,
    frames: FramesOption = False,
    tissue_mask: TissueMaskOption = None,
    reading: Reading,
    raw_layout: Annotated[
        str | None,
        typer.Option(
            metavar="Z,Y,X,TYPE",
            help="Layout of a headerless file, like --raw of `enhance`.",
            rich_help_panel=READING_PANEL,
        ),
    ] = None,
    repair: RepairOption = False,
    override: OverrideOption = False,
) -> None:
    """Write a workflow folder for your data: configuration, Snakefile, and profiles."""
    from emdiffuse.enhance.settings import repair_fields
    from emdiffuse.project.creation.cluster import ClusterSettings
    from emdiffuse.project.creation.initialise import InitOptions, initialise
    from emdiffuse.project.creation.opening import SourceOptions
    from emdiffuse.project.creation.proposal import named_model
    from emdiffuse.project.estimation.capacity import usual_profile

    require_outputs(folder)
    # If the shell has expanded an unquoted pattern after --raw, its other files arrive in `more`. Refuse them
    # if there are several --raw, or if one of the files seems to have been taken for the folder.
    if more:
        is_beside_raw_file = folder.parent != Path() and folder.parent == Path(raw[0]).parent
        if len(raw) > 1 or folder.is_file() or is_beside_raw_file:
            raise ConfigError(f"{more[0]}: it is unclear where this path belongs; put each pattern in quotes")
    if raw_layout:
        reading = reading.but(raw=parse(Raw, parse_raw(raw_layout, "--raw-layout: "), "--raw-layout"))
    anisotropy = None if factor is None else parse_factor(factor)
    opening = SourceOptions(
        reading=reading.but(frames=frames),
        override=override,
        tissue_mask=tissue_mask,
        factor=anisotropy,
        **repair_fields(repair),
    )
    options = InitOptions(
        raw=((*raw, *more),) if more else tuple(raw),  # the files of an expanded pattern are one source
        sizes=tuple(parse_voxel_size(text, "--voxel-size") for text in voxel_size or ()),
        images=images,
        model=named_model(model, folder),
        denoiser=named_model(denoiser, folder),
        train=train,
        task=task,
        recipe=recipe,
        minutes=minutes,
        roles=parse_roles(roles),
        sheet=sheet,
        cluster=ClusterSettings(partition, gpu_partition, account),
        thickness=tuple(thickness or ()),
        instrument=tuple(instrument or ()),
        opening=opening,
    )
    # Write the folder, and tell the user how to run it.
    is_interactive = not yes and sys.stdin and sys.stdin.isatty()
    initialise(folder, options, _ask if is_interactive else None)
    echo(f"{folder} is ready. Check {folder / 'config.yaml'}, then run:")
    profile = usual_profile(folder).name
    echo(f"  cd {shlex.quote(str(folder))}")
    print(f"  snakemake --profile profiles/{profile} --dry-run   # what would run")
    print(f"  snakemake --profile profiles/{profile}")
    if WINDOWS:
        print(f"Note that {NO_WORKFLOW_MESSAGE}.")


@app.command(rich_help_panel=TOOLS_PANEL)
def doctor(
    folder: Annotated[
        Path, typer.Option(help="Folder for the results; the speed of its disk is measured.")
    ] = Path(),
    device: DeviceOption = "auto",
) -> None:
    """Report what this machine can do and what to change, and try the pretrained models on its device."""
    from emdiffuse.doctor.checks import check_machine, check_models, format_checks

    checks = list(check_machine(folder))
    echo(format_checks(checks))
    if not any(check.fatal for check in checks):
        for check in check_models(device):  # line by line, in case a driver ends the process
            checks.append(check)
            echo(format_checks([check]))
    if any(check.fatal for check in checks):
        raise typer.Exit(1)


@app.command(rich_help_panel=PROJECTS_PANEL)
def estimate(
    config: Annotated[
        Path, typer.Argument(metavar="CONFIG", help="The configuration, or the folder of a project.")
    ] = Path(),
    workers: Annotated[
        int | None,
        typer.Option(
            min=1, help="Jobs that run at once; by default, as many as the project's profile allows."
        ),
    ] = None,
    card: Annotated[
        list[str] | None,
        typer.Option(help="Name of another GPU to list. To get its time, run this command on it."),
    ] = None,
    device: DeviceOption = "auto",
) -> None:
    """Estimate the CPU hours, GPU hours, disk space and wall time of a configuration, stage by stage.

    The figures are for profiles/slurm if that names a partition or an account, and else for profiles/local.
    """
    from emdiffuse.costs.speed import measure_speed
    from emdiffuse.project.estimation import summary
    from emdiffuse.project.estimation.estimate import Estimate

    if config.is_dir():
        config /= "config.yaml"
    folder = config.parent if (config.parent / "profiles").is_dir() else Path()
    work = Estimate(read_config(config), folder, measure_speed(device), workers, [config.parent])
    stages = work.stages()
    echo(summary.format_estimate(work, stages, card or ()))
    if warning := summary.disk_warning(stages, folder):
        logger.warning("%s", warning)


@app.command(rich_help_panel=PROJECTS_PANEL)
def progress(
    results: Annotated[Path, typer.Argument(help="The folder of a run, or its results folder.")] = RESULTS,
    watch: Annotated[bool, typer.Option("--watch", help="Keep updating until nothing is running.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON, one line per update.")] = False,
) -> None:
    """Show the state of every dataset and stage of a run, its disk use, and its findings."""
    from emdiffuse.evaluation import findings
    from emdiffuse.project.running.folder import is_running
    from emdiffuse.project.running.status.progress import disk_use, format_progress, read_stages, run_folder

    folder, results = run_folder(results)
    for update in itertools.count():
        is_active = is_running(folder)
        stages = read_stages(folder, results)
        has_work = is_active or any(stage.state in ("running", "queued") for stage in stages)
        is_last_update = not (watch and has_work)
        if is_last_update or update % UPDATES_PER_DISK_SCAN == 0:
            disk = disk_use(folder, results)
            datasets = (stage.name.partition("/")[0] for stage in stages)
            dataset_findings = findings.findings_by_dataset(results, datasets)
        if as_json:
            stage_values = [dataclasses.asdict(stage) for stage in stages]
            values = {"running": is_active, "stages": stage_values, "disk": disk}
            print(json.dumps(values | {"findings": findings.findings_as_json(dataset_findings)}), flush=True)
        else:
            clear_screen = "\x1b[H\x1b[2J" if watch and sys.stdout.isatty() else ""
            lines = [format_progress(stages, disk, is_active), *findings.finding_lines(dataset_findings)]
            print(clear_screen, end="")
            echo("\n".join(lines))
        if is_last_update:
            return
        time.sleep(WATCH_SECONDS)


@app.command(rich_help_panel=PROJECTS_PANEL)
def clean(
    folder: Annotated[Path, typer.Argument(help="The folder of a run.")] = Path(),
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Delete without asking.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be deleted.")] = False,
    orders: Annotated[
        bool,
        typer.Option(
            "--orders",
            help="Delete only the datasets that have left the sheet or the configuration, but all of them, "
            "even the last copies.",
        ),
    ] = False,
) -> None:
    """Free disk space: delete intermediate stores, and results and exports that are no longer listed.

    The stores are converted volumes, registered volumes and patches; each is made again if later work needs
    it. Raw data, models and listed results are never touched.
    """
    from emdiffuse.project.running.data.cleaning import StoreCleaner, format_cleaning_plan
    from emdiffuse.project.running.folder import enter_run_folder, hold_lock
    from emdiffuse.project.running.status.progress import run_folder

    folder, results = run_folder(folder if folder.name else folder.absolute())
    if not results.is_dir():
        raise StoreError(f"{results}: there is no such folder; give the folder of a run that has results")
    with enter_run_folder(folder) as (config, run):
        if not dry_run:
            hold_lock(Path.cwd())
        cleaning = StoreCleaner(config, run, orders)
        stores = cleaning.stores()
        echo(format_cleaning_plan(stores))
        unneeded = [store.path for store in stores if not store.kept]
        if dry_run or not unneeded:
            return
        if not (yes or _user_confirms("Delete them?")):
            print("Nothing was deleted. To delete these stores, add --yes.")
            return
        for line in cleaning.delete(unneeded):
            echo(line)
    print(f"Deleted {plural(len(unneeded), 'store')}.")


def _user_confirms(question: str) -> bool:
    return bool(sys.stdin and sys.stdin.isatty()) and typer.confirm(question, err=True)


def _ask(question: str, default: str) -> str:
    return str(typer.prompt(question, default=default or None, err=True))
