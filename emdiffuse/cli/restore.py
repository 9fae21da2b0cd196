"""Commands that restore images: files, folders, or a folder that is being written to."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from emdiffuse.cli.app import START, TOOLS, Overwrite, app
from emdiffuse.cli.groups import with_options
from emdiffuse.cli.options import RESTORING, enhancement_options
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import shell_command
from emdiffuse.writers import VolumeFormat

if TYPE_CHECKING:
    from emdiffuse.enhance.one_file import Enhancement

EXAMPLES = """\b
emdiffuse enhance sbf.tif --instrument sbf-sem   makes the voxels cubic
emdiffuse enhance scan.png                       denoises, into scan_restored.png
emdiffuse enhance scan.tif --model emdiffuse-r   halves the pixel size
emdiffuse enhance *.tif --out cleaned            restores several files
emdiffuse enhance a.tif b.tif --frames           combines repeated scans
"""


@app.command(rich_help_panel=START, epilog=EXAMPLES)
@with_options(settings=enhancement_options)
def enhance(
    source: Annotated[
        str,
        typer.Argument(
            metavar="INPUT",
            parser=source_text,
            help="A file, a folder of numbered slices, or a store; several with --out or --frames.",
        ),
    ],
    output: Annotated[
        str | None,
        typer.Argument(
            metavar="OUTPUT",
            parser=source_text,
            help="A .tif, .png, .ome.zarr, .mrc, .h5 or .precomputed, or a folder for TIFF slices; "
            "INPUT_restored by default.",
            show_default=False,
        ),
    ] = None,
    more: Annotated[
        list[str] | None,
        typer.Argument(metavar="INPUT", parser=source_text, hidden=True),
    ] = None,
    *,
    settings: "Enhancement",
    out: Annotated[
        Path | None,
        typer.Option(metavar="FOLDER", help="Folder for the results. Every argument is then an input."),
    ] = None,
    uncertainty: Annotated[
        Path | None,
        typer.Option(
            help="Also write the uncertainty, into this file. With --samples, it is next to the output by "
            "default.",
            rich_help_panel=RESTORING,
        ),
    ] = None,
    format: Annotated[
        VolumeFormat | None,
        typer.Option(
            help=f"Output format, if not that of the extension: {', '.join(VolumeFormat)}.",
            metavar="NAME",
            rich_help_panel=RESTORING,
        ),
    ] = None,
    overwrite: Overwrite = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only list the steps and their reasons.")
    ] = False,
) -> None:
    """Denoise or enlarge images, or fill in the missing slices of a volume."""
    from emdiffuse.enhance.many_files import assign_paths, enhance_several
    from emdiffuse.enhance.one_file import enhance as run
    from emdiffuse.runtime.allocator import keep_freed_memory
    from emdiffuse.writers.stamps import history_in, split_methods

    keep_freed_memory()
    if format and not (output or out):
        raise ConfigError("--format: also name the output")
    paths = [source, *([output] if output else []), *(more or [])]
    if job := assign_paths(paths, out, settings.reading):
        run(
            job.source, job.output, settings, uncertainty, overwrite=overwrite, format=format, dry_run=dry_run
        )
        if not dry_run and split_methods(history_in(job.output))[1]:
            logger.info(
                "for a methods section, run: %s", shell_command(["emdiffuse", "provenance", str(job.output)])
            )
    elif uncertainty or format:
        raise ConfigError("--out: several files take neither --uncertainty nor --format; omit them")
    elif out:
        enhance_several(paths, out, settings, overwrite, dry_run)


@app.command(rich_help_panel=TOOLS)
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
    settings: "Enhancement",
) -> None:
    """Restore each image that arrives in a folder, until Ctrl-C."""
    from emdiffuse.enhance.watch import watch as run
    from emdiffuse.runtime.allocator import keep_freed_memory

    if not settings.model.name:
        raise ConfigError(
            "--instrument: a watch restores all files with one model; also name it with --model"
        )
    keep_freed_memory()
    run(folder, out, settings, once, settle, patience)
