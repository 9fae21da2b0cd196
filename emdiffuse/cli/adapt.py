"""The command `emdiffuse adapt`."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from emdiffuse.cli.app import TOOLS, Overwrite, app
from emdiffuse.cli.groups import with_options
from emdiffuse.cli.options import PairRoles, volume_options
from emdiffuse.cli.values import parse_roles
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.allocator import keep_freed_memory

if TYPE_CHECKING:
    from emdiffuse.enhance.one_file import Enhancement


@app.command(rich_help_panel=TOOLS)
@with_options(settings=volume_options)
def adapt(
    *,
    volume: Annotated[
        str,
        typer.Argument(
            metavar="DATA",
            parser=source_text,
            help="A folder of noisy (or coarse) and clean images, or a volume.",
        ),
    ],
    out: Annotated[Path, typer.Option(metavar="MODEL", help="Folder for the adapted model.")],
    settings: "Enhancement",
    minutes: Annotated[
        float, typer.Option(min=0.01, help="Training time; a restart resumes with the remaining time.")
    ] = 10,
    seed: Annotated[int, typer.Option(min=0, help="Random seed of the training.")] = 0,
    roles: PairRoles = None,
    overwrite: Overwrite = False,
) -> None:
    """Fine-tune a model on your own image pairs, or on a volume without ground truth.

    The starting model is kept unless the new one is clearly better on a held-out part of the data.
    """
    from emdiffuse.enhance.adapt import adapt as run

    keep_freed_memory()
    run(volume, out, settings, minutes, seed, overwrite, parse_roles(roles))
