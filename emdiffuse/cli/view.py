"""The command `emdiffuse view`."""

from typing import TYPE_CHECKING, Annotated

import typer

from emdiffuse.cli.app import START, app
from emdiffuse.cli.groups import with_options
from emdiffuse.cli.options import viewing_options
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.mentions import warn_no_effect

if TYPE_CHECKING:
    from emdiffuse.enhance.one_file import Enhancement

LOOPBACK = "127.0.0.1"


@app.command(rich_help_panel=START)
@with_options(settings=viewing_options)
def view(
    path: Annotated[
        str,
        typer.Argument(
            metavar="PATH", parser=source_text, help="An OME-Zarr volume, or any file that `enhance` takes."
        ),
    ],
    settings: "Enhancement",
    host: Annotated[str, typer.Option(help="Address to listen on; by default only this machine.")] = LOOPBACK,
    port: Annotated[int, typer.Option(help="Port; 0 for a free one.")] = 0,
    napari: Annotated[bool, typer.Option("--napari", help="Use napari instead of the browser.")] = False,
) -> None:
    """Show a volume in the browser or in napari; with --instrument or --model, restore it too."""
    from emdiffuse import viewing

    keep_freed_memory()
    if napari:
        chosen = {"host": host != LOOPBACK, "port": port != 0}
        warn_no_effect(filter(chosen.get, chosen), "napari needs no server")
        viewing.view_in_napari(path, settings)
    else:
        viewing.view(path, host, port, settings)
