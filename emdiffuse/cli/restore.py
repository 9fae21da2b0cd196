"""The commands that apply a model to the user's files: enhance, watch, check, view and adapt."""

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from emdiffuse.cli.app import (
    START_PANEL,
    TOOLS_PANEL,
    OverwriteOption,
    app,
    require_outputs,
    source_argument,
    source_option,
)
from emdiffuse.cli.groups import with_options
from emdiffuse.cli.options import (
    ADVANCED_PANEL,
    RolesOption,
    adaptation_options,
    enhancement_options,
    viewing_options,
)
from emdiffuse.cli.switches import TRUTH_VALUES
from emdiffuse.cli.values import format_option, parse_roles
from emdiffuse.enhance.calls import narrowed_to
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.mentions import respell_settings, warn_no_effect
from emdiffuse.runtime.progress import echo, logger
from emdiffuse.runtime.system import shell_command
from emdiffuse.writers import VolumeFormat

if TYPE_CHECKING:
    from emdiffuse.enhance.forecast import Forecast
    from emdiffuse.enhance.settings import Enhancement

LOOPBACK = "127.0.0.1"
ENHANCE_EXAMPLES = """\b
emdiffuse enhance sbf.tif --instrument sbf-sem   makes the voxels cubic
emdiffuse enhance scan.png                       denoises, into scan_restored.png
emdiffuse enhance scan.tif --model emdiffuse-r   halves the pixel size
emdiffuse enhance *.tif --out cleaned            restores several files
emdiffuse enhance a.tif b.tif --frames           combines repeated scans
"""


@app.command(rich_help_panel=START_PANEL, epilog=ENHANCE_EXAMPLES)
@with_options(settings=enhancement_options)
def enhance(
    source: Annotated[
        str,
        source_argument("INPUT", "A file, a folder, a pattern or a store; several with --out or --frames."),
    ],
    output: Annotated[
        str | None,
        source_argument(
            "OUTPUT",
            "A .tif, .png, .ome.zarr, .mrc, .h5 or .precomputed, or a folder for TIFF slices; "
            "INPUT_restored by default.",
        ),
    ] = None,
    more: Annotated[list[str] | None, source_argument("INPUT", hidden=True)] = None,
    *,
    settings: Enhancement,
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="FOLDER",
            help="Folder for the results, which keep their names. Every argument is then an input.",
        ),
    ] = None,
    uncertainty: Annotated[
        Path | None,
        typer.Option(
            help="Also write the uncertainty, into this file. With true or --samples, it is beside the "
            "output.",
            rich_help_panel=ADVANCED_PANEL,
        ),
    ] = None,
    format: Annotated[
        VolumeFormat | None,
        typer.Option(
            help=f"Output format, if not that of the extension: {', '.join(VolumeFormat)}.",
            metavar="NAME",
            rich_help_panel=ADVANCED_PANEL,
        ),
    ] = None,
    overwrite: OverwriteOption = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Write nothing; list the steps, the result and the time.")
    ] = False,
) -> None:
    """Denoise or enlarge images, or fill in the missing slices of a volume."""
    from emdiffuse.enhance.many_files import FolderJob, assign_paths, enhance_several
    from emdiffuse.enhance.one_file import enhance as run
    from emdiffuse.models.description import descriptions_read_once
    from emdiffuse.runtime.files.manifest import Manifest

    if format and not (output or out):
        raise ConfigError("--format: also name the output")
    if str(uncertainty).lower() in TRUTH_VALUES:  # the value of the key, and not a file
        if TRUTH_VALUES[str(uncertainty).lower()] and settings.sampler.samples == 1:
            settings = replace(settings, sampler=settings.sampler.but(uncertainty=True))
        uncertainty = None
    paths = [source, *([output] if output else []), *(more or [])]
    has_default_outputs = not (uncertainty or format)
    with descriptions_read_once():
        # The job is either several inputs with a folder for their results, or one input and its output.
        job = assign_paths(paths, out, settings, has_default_outputs)
        if isinstance(job, FolderJob):
            require_outputs(job.folder)
            if not has_default_outputs:
                raise ConfigError("--out: several files take neither --uncertainty nor --format; omit them")
            _log_expected_time(enhance_several(job.datasets, job.folder, settings, dry_run))
            return
        outputs = [job.output] if output or out else []
        with narrowed_to(job.source, *outputs, out=None) if isinstance(job.source, str) else nullcontext():
            forecast = run(*job, settings, uncertainty, format=format, dry_run=dry_run)
    if forecast:  # only a dry run returns one
        _log_expected_time([forecast])
    elif Manifest(job.output).methods:
        command = shell_command(["emdiffuse", "provenance", str(job.output)])
        logger.info("for a methods section, run: %s", command)


def _log_expected_time(forecasts: list[Forecast]) -> None:
    """Log how long the work that a dry run has planned would take, if there is any."""
    if forecasts:
        from emdiffuse.enhance.forecast_time import describe_time  # loads PyTorch

        logger.info("%s", describe_time(forecasts))


@app.command(rich_help_panel=TOOLS_PANEL)
@with_options(settings=enhancement_options)
def watch(
    folder: Annotated[Path, typer.Argument(help="Folder that the microscope writes its images to.")],
    out: Annotated[Path, typer.Option(help="Folder for the restored TIFFs.")],
    *,
    once: Annotated[bool, typer.Option(help="Stop when every file is restored or skipped.")] = False,
    settle: Annotated[
        float, typer.Option(help="Seconds without a change after which a file counts as complete.")
    ] = 5,
    patience: Annotated[
        float,
        typer.Option(
            help="Seconds after which an unreadable file is skipped, with the reason in OUT/failed."
        ),
    ] = 60,
    settings: Enhancement,
) -> None:
    """Restore each image that arrives in a folder, until Ctrl-C."""
    from emdiffuse.enhance.watch import watch as run

    require_outputs(out)
    run(folder, out, settings, once, settle, patience)


@app.command(rich_help_panel=START_PANEL)
@with_options(settings=enhancement_options)
def check(
    *,
    source: Annotated[str, source_argument("INPUT", "A file, a folder, a pattern or a store.")],
    more: Annotated[list[str] | None, source_argument("INPUT", "More files.")] = None,
    settings: Enhancement,
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="PNG|FOLDER", help="Where to write the picture; by default INPUT.check.png, beside it."
        ),
    ] = None,
    second_scan: Annotated[
        str | None,
        source_option(
            "FILE", "A second scan of the same field, aligned to INPUT, for a more reliable answer."
        ),
    ] = None,
    json: Annotated[
        Path | None, typer.Option(help="Also write the measurements to this file, or into this folder.")
    ] = None,
    overwrite: OverwriteOption = False,
) -> None:
    """Test whether a model helps on your data; needs no ground truth."""
    from emdiffuse.enhance.check_files import check_files

    def report(answer: str) -> None:
        # Where the answer mentions a setting of the sampler, write it as an option.
        echo(respell_settings(answer, lambda mention: format_option(mention, {"strength", "consistent"})))

    require_outputs(out, json)
    check_files([source, *(more or [])], settings, report, out, json, second_scan)


@app.command(rich_help_panel=START_PANEL)
@with_options(settings=viewing_options)
def view(
    path: Annotated[str, source_argument("PATH", "An OME-Zarr volume, or any file that `enhance` takes.")],
    settings: Enhancement,
    host: Annotated[str, typer.Option(help="Address to listen on; by default only this machine.")] = LOOPBACK,
    port: Annotated[int, typer.Option(help="Port; 0 for a free one.")] = 0,
    napari: Annotated[bool, typer.Option("--napari", help="Use napari instead of the browser.")] = False,
) -> None:
    """Show a volume in the browser or in napari; with --instrument or --model, restore it too."""
    from emdiffuse import viewing

    if napari:
        if host != LOOPBACK:
            warn_no_effect(["host"], "napari needs no server")
        if port != 0:
            warn_no_effect(["port"], "napari needs no server")
        viewing.view_in_napari(path, settings)
    else:
        viewing.view(path, host, port, settings)


@app.command(rich_help_panel=TOOLS_PANEL)
@with_options(settings=adaptation_options)
def adapt(
    *,
    volume: Annotated[
        str,
        source_argument("DATA", "Folders of pairs, repeated scans or frames; or clean images; or volumes."),
    ],
    more: Annotated[list[str] | None, source_argument("DATA", hidden=True)] = None,
    out: Annotated[Path, typer.Option(metavar="MODEL", help="Folder for the adapted model.")],
    settings: Enhancement,
    minutes: Annotated[
        float, typer.Option(min=0.01, help="Total training time; change it to continue or to end a training.")
    ] = 10,
    seed: Annotated[int, typer.Option(min=0, help="Random seed of the training.")] = 0,
    roles: RolesOption = None,
    overwrite: OverwriteOption = False,
) -> None:
    """Fine-tune a model on your own pairs, repeated scans or clean images, or on a volume with gaps.

    The starting model is kept unless the new one is clearly better on a held-out part of the data.
    """
    from emdiffuse.project.creation.adaptation import adapt as run

    require_outputs(out)
    run([volume, *(more or [])], out, settings, minutes, seed, parse_roles(roles))
