"""The command `emdiffuse check`."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from emdiffuse.cli.app import STAGES, START, Device, ModelFolder, Overwrite, Settings, Store, app
from emdiffuse.cli.groups import with_options
from emdiffuse.cli.options import Denoiser, TissueMask, enhancement_options
from emdiffuse.cli.values import as_option
from emdiffuse.config import Restoration
from emdiffuse.config.settings import parse
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.mentions import respell

if TYPE_CHECKING:
    from emdiffuse.enhance.settings import Enhancement


@app.command(rich_help_panel=START)
@with_options(settings=enhancement_options)
def check(
    *,
    source: Annotated[
        str,
        typer.Argument(
            metavar="INPUT", parser=source_text, help="A file, a folder of numbered slices, or a store."
        ),
    ],
    more: Annotated[
        list[str] | None, typer.Argument(metavar="INPUT", parser=source_text, help="More files.")
    ] = None,
    settings: "Enhancement",
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="PNG|FOLDER", help="Where to write the picture; by default INPUT.check.png, beside it."
        ),
    ] = None,
    second_scan: Annotated[
        str | None,
        typer.Option(
            metavar="FILE",
            parser=source_text,
            help="A second scan of the same field, aligned to INPUT, for a more reliable answer.",
        ),
    ] = None,
    json: Annotated[
        Path | None, typer.Option(help="Also write the measurements to this file, or into this folder.")
    ] = None,
    overwrite: Overwrite = False,
) -> None:
    """Test whether a model helps on your data; needs no ground truth."""
    from emdiffuse.enhance.check_files import check_files

    def report(answer: str) -> None:
        print(respell(answer, lambda mention: as_option(mention, {"strength"})))

    keep_freed_memory()
    check_files([source, *(more or [])], settings, report, out, json, overwrite, second_scan)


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
