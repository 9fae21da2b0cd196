"""Commands that align slices and images."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from emdiffuse.cli.app import (
    TOOLS_PANEL,
    OverwriteOption,
    app,
    require_outputs,
    source_argument,
    source_option,
)
from emdiffuse.cli.groups import warn_if_given, with_options
from emdiffuse.cli.options import READING_KEYS, VoxelSizeOption, reading_options
from emdiffuse.config.reading import Reading
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.runtime.errors import ConfigError


@app.command(rich_help_panel=TOOLS_PANEL)
@with_options(reading=reading_options)
def align(
    context: typer.Context,
    moving: Annotated[
        str, source_argument("STACK", "The stack to align, or the image to warp onto another.")
    ],
    fixed: Annotated[
        Path,
        typer.Argument(
            metavar="OUT|FIXED",
            help="For a stack, the output: a volume, or a .json file for the transforms only. For an image, "
            "the image to align it to.",
        ),
    ],
    out: Annotated[Path | None, typer.Argument(metavar="OUT", help="For an image, the output.")] = None,
    *,
    reading: Reading,
    method: Annotated[
        Literal["shift", "rigid", "affine", "elastic"],
        typer.Option(help="For a stack: the most flexible transform that a slice may get."),
    ] = "elastic",
    drift: Annotated[
        Literal["keep", "remove"],
        typer.Option(help="For a stack: what to do with a steady drift, which looks like oblique tissue."),
    ] = "keep",
    voxel_size: VoxelSizeOption = None,
    transforms: Annotated[
        Path | None,
        typer.Option(
            help="For a stack: apply a file from emdiffuse (.json), IMOD (.xf, .xg), TrakEM2 (.xml) or "
            "SOFIMA (.npy), or the folder of XML files from Fiji's Register Virtual Stack Slices."
        ),
    ] = None,
    scale: Annotated[
        int, typer.Option(min=1, max=2, help="For an image: its pixel size in pixels of FIXED.")
    ] = 1,
    weights: Annotated[
        str,
        source_option(
            "NAME|FILE", "For an image: weights of the flow (RAFT): shipped, torchvision, or a path."
        ),
    ] = "shipped",
    overwrite: OverwriteOption = False,
) -> None:
    """Align the slices of a stack (align STACK OUT), or one image to another (align IMAGE FIXED OUT)."""
    if reading.frames:
        raise ConfigError(f"{moving}: frames cannot be averaged while aligning; omit `--frames`")

    size = None if voxel_size is None else parse_voxel_size(voxel_size, "--voxel-size")
    # With three paths, one image is aligned to another. With two, `fixed` is the output for a stack.
    if out is not None:
        if reading.without:
            raise ConfigError("--without names slices of a stack, but these are two images; remove it")
        from emdiffuse.registration.pairs.align_pair import align as run

        stack_options = ["method", "drift", "transforms", *(key.name for key in READING_KEYS)]
        warn_if_given(context, stack_options, "two images are aligned, not a stack")
        require_outputs(out)
        run(Path(moving), fixed, out, scale, weights, size)
        return
    from emdiffuse.registration.align_stack import StackOptions, align_stack

    if fixed.suffix.lower() == ".json":  # the writers check the path of a volume
        require_outputs(fixed)
    warn_if_given(context, ["scale", "weights"], "a stack is aligned, not two images")
    if transforms:
        warn_if_given(context, ["method", "drift"], "the transforms are given")
    options = StackOptions(method, transforms=transforms, reading=reading, voxel_size=size, drift=drift)
    align_stack(moving, fixed, options)
