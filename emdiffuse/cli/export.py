"""Commands that exchange models and volumes with other programs."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from emdiffuse.cli.app import TOOLS_PANEL, OverwriteOption, app, folder, require_outputs, source_option
from emdiffuse.cli.groups import warn_if_given, with_options
from emdiffuse.cli.options import selection_options
from emdiffuse.cli.values import parse_range, restored_store_in
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import ModelRef, model_folder, model_ref
from emdiffuse.config.sources import source_text
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.writers import VolumeFormat

Format = Literal[
    "bioimageio", "torch", "precomputed", "ome-zarr", "ome-zarr-0.4", "tiff", "tiff-slices", "mrc", "hdf5"
]
MODEL_FORMATS: dict[str, Format] = {".zip": "bioimageio", ".pt2": "torch"}
"""Formats of models by extension."""


@app.command(rich_help_panel=TOOLS_PANEL)
def import_weights(
    source: Annotated[
        ModelRef,
        typer.Argument(
            metavar="SOURCE",
            parser=model_ref,
            help="A published checkpoint (.pth), a pretrained model, or a model's folder.",
        ),
    ],
    task: Annotated[str, typer.Option(help="emdiffuse-n, emdiffuse-r, vemdiffuse-i or vemdiffuse-a.")],
    out: Annotated[Path, typer.Option(help="Folder to write, such as experiments/published/best.")],
    overwrite: OverwriteOption = False,
) -> None:
    """Read a published EMDiffuse checkpoint, or a model trained elsewhere, into a model folder."""
    from emdiffuse.models.importing import import_model

    require_outputs(out)
    import_model(source, task, out)


def _parse_export_source(text: str) -> Path | str:
    """Parse the source of an export: a model becomes its folder, and a URL stays text."""
    if "://" in text:
        return source_text(text)
    return folder(text) if text.endswith("zarr.json") else model_folder(text)


@app.command(rich_help_panel=TOOLS_PANEL)
@with_options(reading=selection_options)
def export(
    context: typer.Context,
    source: Annotated[
        Path,
        typer.Argument(
            metavar="SOURCE",
            parser=_parse_export_source,
            help="A pretrained model, a model folder, or any file, folder or URL that `enhance` reads.",
        ),
    ],
    out: Annotated[
        Path,
        typer.Argument(
            help="For a model .zip (bioimageio) or .pt2 (torch); for a volume .tif, .mrc, .h5, .ome.zarr or "
            ".precomputed, or no extension for a folder of TIFF slices."
        ),
    ],
    reading: Reading,
    format: Annotated[
        Format | None,
        typer.Option(
            help="Taken from the extension by default. ome-zarr-0.4 is for programs that read Zarr 2."
        ),
    ] = None,
    bits: Annotated[
        int | None, typer.Option(min=8, max=16, help="For a volume: 8 or 16 bits per voxel.")
    ] = None,
    span: Annotated[
        str | None,
        typer.Option(
            "--range",
            metavar="BLACK,WHITE",
            help="With --bits: intensities that become black and white; by default the display range. "
            "If the first is larger, the contrast is inverted.",
        ),
    ] = None,
    voxel_size: Annotated[
        str | None,
        typer.Option(
            metavar="NM",
            help="For a volume: resample to this voxel size, such as 16, 30,8,8 or 1,2,2px. With --like: the "
            "voxel size of the measured slices, if no file states it.",
        ),
    ] = None,
    labels: Annotated[
        bool | None,
        typer.Option(
            help="Whether the volume holds labels, which are never interpolated; detected by default."
        ),
    ] = None,
    like: Annotated[
        str | None,
        source_option(
            "VOLUME", "For labels: resample them onto the grid of this volume, by nearest neighbour."
        ),
    ] = None,
    drawn_on: Annotated[
        str | None,
        source_option(
            "VOLUME", "With --like: the volume that was segmented, such as a result whose labels go back."
        ),
    ] = None,
    factor: Annotated[int | None, typer.Option(help="Anisotropy factor, if the model has several.")] = None,
    license: Annotated[str, typer.Option(help="SPDX identifier of the licence.")] = "MIT",
    side: Annotated[int, typer.Option(help="For a .pt2 model: the image size in pixels.")] = 256,
    overwrite: OverwriteOption = False,
) -> None:
    """Convert a volume or a model for use in other programs."""
    format = format or MODEL_FORMATS.get(out.suffix.lower())
    if format in MODEL_FORMATS.values():
        if reading != Reading() or labels is not None or like or drawn_on:
            raise ConfigError(f"{out}: options for reading a volume do not apply to a model; omit them")
        require_outputs(out)
        from emdiffuse.models import sharing

        other_format_option = "side" if format == "bioimageio" else "license"
        unused_options = ["bits", "span", "voxel_size", other_format_option]
        warn_if_given(context, unused_options, f"a model is exported in the format {format}")
        if format == "bioimageio":
            sharing.export_bioimageio(Path(source), out, factor, license)
        else:
            sharing.export_torch(Path(source), out, factor, side)
        return

    from emdiffuse.writers.export import export_volume

    warn_if_given(context, ["factor", "license", "side"], "a volume is exported, not a model")
    if bits not in (None, 8, 16):
        raise ConfigError(f"--bits: {bits} is neither 8 nor 16")
    if span is not None and bits is None:
        raise ConfigError("--range: this sets the limits for `--bits`; add `--bits 8` or `--bits 16`")
    volume_format = None if format is None else VolumeFormat(format)
    limits = None if span is None else parse_range(span)
    in_pixels = bool(voxel_size and voxel_size.endswith("px") and not like)
    if voxel_size and in_pixels:  # parsed like lengths
        voxel_size = f"{voxel_size.removesuffix('px')}nm"
    size = None if voxel_size is None else parse_voxel_size(voxel_size, "--voxel-size")
    source = restored_store_in(source) or source
    export_volume(
        source,
        out,
        volume_format,
        bits,
        limits,
        size,
        reading,
        labels,
        like,
        drawn_on,
        in_pixels=in_pixels,
    )
