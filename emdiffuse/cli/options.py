"""The options that several commands share, and the settings that are built from them.

Each ``..._options`` function is a group of options; see `groups.with_options`. It builds one object from the
values of its options. Most build a *request*: an `Enhancement`, which says how the input is to be restored.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any

import typer

from emdiffuse.cli.app import DEVICE_HELP, source_option
from emdiffuse.cli.groups import (
    KeyOption,
    parse_options,
    section_options,
    warn_if_given,
    was_given,
    with_options,
)
from emdiffuse.cli.values import parse_factor
from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.instruments import Drift, Instrument
from emdiffuse.config.notation import parse_crop, parse_raw
from emdiffuse.config.reading import Reading
from emdiffuse.config.restorations import Precision
from emdiffuse.config.shipped import ModelRef, model_ref
from emdiffuse.config.voxel_sizes import parse_voxel_size

if TYPE_CHECKING:
    from emdiffuse.enhance.settings import Enhancement

# Headings in the help of a command.
ADVANCED_PANEL = "Advanced options"
READING_PANEL = "Advanced options for reading the input"

SAMPLER_KEYS = (
    KeyOption("strength", "0..1", "How strongly images or slices are denoised; 0 leaves them unchanged."),
    KeyOption(
        "neighbours", help="Denoise each slice together with its neighbours. By default, if they are close."
    ),
    KeyOption(
        "consistent", help="Make the result average to thick slices. By default only if they are clean."
    ),
    KeyOption(
        "denoise_first",
        help="Before gaps are filled, denoise all slices, or none. By default their noise decides.",
    ),
    KeyOption("hide_annotations", help="Leave text, scale bars and padding as they are. On by default."),
    KeyOption("empty", "plain|mark|restore", "`restore` treats empty regions, such as resin, like tissue."),
    KeyOption(
        "samples", "N", "Number of diffusion samples. With 2 or more, their spread is the uncertainty."
    ),
    KeyOption("smooth_uncertainty", help="Smooth the spread of the samples. On by default."),
    KeyOption("steps", "N", "Network evaluations per sample; by default the model's own number."),
    KeyOption(
        "texture", "0..1", "How much generated texture to keep: 0 gives the mean, 1 a diffusion sample."
    ),
    KeyOption(
        "sharpen",
        "0..1",
        "For looking: try 0.3. It sharpens images by diffusion; between slices, it only adds grain.",
    ),
    KeyOption("seed", "N"),
)
SELECTION_KEYS = (
    KeyOption("series", "N|NAME"),
    KeyOption("timepoint", "N"),
    KeyOption("level", "N"),
    KeyOption("axes", "AXES"),
    KeyOption("crop", "BOX", "Part to read, in voxels, such as z=10:50,y=0:884 (ends excluded).", parse_crop),
    KeyOption(
        "raw",
        "Z,Y,X,TYPE",
        "Layout of a headerless file, such as 100,768,1024,uint16. Append ,big for big-endian data, and "
        ",512 to skip 512 bytes.",
        parse_raw,
    ),
    KeyOption("step", "N"),
    KeyOption("missing_chunks"),
    KeyOption("nan"),
)
READING_KEYS = (
    KeyOption("channel", "N|NAME"),
    *SELECTION_KEYS,
    KeyOption("without", "SLICES"),
    KeyOption("auto_correct"),
    KeyOption("odd_slices"),
    KeyOption("damage_mask", "FILE"),
    KeyOption("particles"),
    KeyOption("labels"),
    KeyOption("positions", "LIST|FILE"),
    KeyOption("data_bar", "ROWS|auto"),
    KeyOption("square_pixels"),
)
sampler_options = section_options(Sampler, SAMPLER_KEYS, ADVANCED_PANEL)
reading_options = section_options(Reading, READING_KEYS, READING_PANEL)
selection_options = section_options(
    Reading,
    (KeyOption("channel", "N|NAME", "Which channel: its number (from 0) or its name."), *SELECTION_KEYS),
    READING_PANEL,
)


# Typer passes this default to the parser, like the names that users type.
DEFAULT_GAP_FILLER: Any = "vemdiffuse"


def _model_option(name: str, help: str) -> Any:
    return typer.Option(name, parser=model_ref, metavar="MODEL", help=help, show_default=False)


ModelOption = Annotated[
    ModelRef | None,
    _model_option(
        "--model",
        "A pretrained model (see `emdiffuse models`), or the folder of a trained one. Without it or "
        "--instrument, images and stacks are denoised by emdiffuse-n.",
    ),
]
DenoiserOption = Annotated[
    ModelRef | None, _model_option("--denoiser", "The model of the denoising step; the other steps stay.")
]
StartingModelOption = Annotated[
    ModelRef,
    _model_option(
        "--model",
        "The model to start from. Without it, this is vemdiffuse if the volume has gaps to fill, and "
        "emdiffuse-n otherwise.",
    ),
]
ViewedModelOption = Annotated[
    ModelRef | None,
    _model_option(
        "--model", "Also restore what is on screen, with a pretrained model or the folder of a trained one."
    ),
]
FactorOption = Annotated[
    str | None, typer.Option(help="Slice spacing divided by pixel size, such as 6 or 45/8.", metavar="F")
]
VoxelSizeOption = Annotated[
    str | None,
    typer.Option(
        help="Voxel size if the file lacks it, in nanometres unless a unit follows: 60,10,10 or "
        "0.06,0.01,0.01um. With z=60, the pixel size is that of the file.",
        metavar="Z,Y,X",
    ),
]
RolesOption = Annotated[
    str | None,
    typer.Option(
        metavar="INPUT,TARGET",
        help="The folders or words that mark the two sides of pairs, such as fast,slow. By default, the "
        "noisier or coarser images are the inputs.",
    ),
]
InstrumentOption = Annotated[
    Instrument | None,
    typer.Option(
        metavar="NAME",
        case_sensitive=False,
        help=f"How a volume was acquired: {', '.join(Instrument)}. It is then corrected, aligned, denoised "
        "and made isotropic, as far as it needs.",
    ),
]
ThicknessOption = Annotated[
    float | None,
    typer.Option(
        min=0,
        max=1,
        metavar="T",
        help="Slice thickness as a fraction of the spacing; by default 0, or that of --instrument.",
        rich_help_panel=ADVANCED_PANEL,
        show_default=False,
    ),
]
AlignOption = Annotated[
    bool | None,
    typer.Option(
        "--align/--no-align",
        help="First align the slices of a volume; by default if they need it.",
        show_default=False,
    ),
]
DriftOption = Annotated[
    Drift, typer.Option(help="What to do with a steady drift of the slices, which looks like oblique tissue.")
]
FramesOption = Annotated[bool, typer.Option("--frames", help=Reading.model_fields["frames"].description)]
OverrideOption = Annotated[
    bool,
    typer.Option(
        "--override",
        help="Use --voxel-size or --factor even if the file disagrees.",
        rich_help_panel=READING_PANEL,
    ),
]
RepairOption = Annotated[
    bool,
    typer.Option(
        "--repair",
        help="Fill in folds, debris, and slices that are missing from a numbered series. A list may follow, "
        "as for the key: slices,stripes,brightness.",
        rich_help_panel=READING_PANEL,
    ),
]
TissueMaskOption = Annotated[
    str | None,
    source_option(
        "FILE",
        "A mask in any resolution that covers the input and is not 0 in the tissue. Only the tissue is "
        "restored, trained on or checked.",
        rich_help_panel=ADVANCED_PANEL,
    ),
]
TileOption = Annotated[
    int | None,
    typer.Option(
        help="Tile size in pixels; by default the fastest that needs at most 0.8 GB.",
        metavar="PIXELS",
        show_default=False,
        rich_help_panel=ADVANCED_PANEL,
    ),
]
AdvancedDeviceOption = Annotated[str, typer.Option(help=DEVICE_HELP, rich_help_panel=ADVANCED_PANEL)]
PrecisionOption = Annotated[
    Precision,
    typer.Option(
        help="Numerical precision of the network. auto: half precision on a GPU, float32 on a CPU. "
        "`emdiffuse doctor` recommends bfloat16 on processors where it is faster.",
        rich_help_panel=ADVANCED_PANEL,
    ),
]


@with_options(reading=reading_options)
def input_options(
    *,
    instrument: InstrumentOption = None,
    factor: FactorOption = None,
    voxel_size: VoxelSizeOption = None,
    thickness: ThicknessOption = None,
    reading: Reading,
    repair: RepairOption = False,
    override: OverrideOption = False,
    tissue_mask: TissueMaskOption = None,
    device: AdvancedDeviceOption = "auto",
) -> Enhancement:
    """Return a request without a model, with what the options say about the input."""
    from emdiffuse.enhance.settings import Enhancement, repair_fields

    return Enhancement(
        None,
        factor=None if factor is None else parse_factor(factor),
        voxel_size=None if voxel_size is None else parse_voxel_size(voxel_size, "--voxel-size"),
        instrument=instrument,
        thickness=thickness or 0.0,
        reading=reading,
        override=override,
        tissue_mask=tissue_mask,
        device=device,
        **repair_fields(repair),
    )


@with_options(sampler=sampler_options, request=input_options)
def enhancement_options(
    context: typer.Context,
    *,
    model: ModelOption = None,
    denoiser: DenoiserOption = None,
    sampler: Sampler,
    request: Enhancement,
    align: AlignOption = None,
    drift: DriftOption = Drift.keep,
    frames: FramesOption = False,
    tile: TileOption = None,
    precision: PrecisionOption = Precision.auto,
) -> Enhancement:
    """Return the settings of `enhance`, `watch` and `check`."""
    from emdiffuse.enhance.settings import with_model

    tiling = parse_options(Tiling, {"fit": True} if tile is None else {"tile": tile})
    request = replace(
        with_model(request, model),
        sampler=sampler,
        align=align,
        drift=str(drift),
        denoiser=denoiser,
        tiling=tiling,
        precision=str(precision),
    )
    return _apply_typed_options(context, request, frames=frames)


@with_options(sampler=sampler_options, request=input_options)
def viewing_options(
    context: typer.Context,
    *,
    model: ViewedModelOption = None,
    denoiser: DenoiserOption = None,
    sampler: Sampler,
    request: Enhancement,
    uncertainty: Annotated[
        bool, typer.Option("--uncertainty", help="Also show the uncertainty.", rich_help_panel=ADVANCED_PANEL)
    ] = False,
    align: AlignOption = None,
    drift: DriftOption = Drift.keep,
    frames: FramesOption = False,
) -> Enhancement:
    """Return the settings of `view`, for which the model is optional."""
    if not (model or denoiser or request.instrument):
        restoration_options = [key.name for key in SAMPLER_KEYS]
        restoration_options += [
            "uncertainty",
            "thickness",
            "repair",
            "tissue_mask",
            "device",
            "align",
            "drift",
        ]
        warn_if_given(context, restoration_options, "nothing is restored without `--instrument` or `--model`")
    if uncertainty and sampler.samples == 1:
        sampler = sampler.but(uncertainty=True)
    request = replace(
        request,
        model=model or denoiser,
        sampler=sampler,
        align=align,
        drift=str(drift),
        denoiser=denoiser,
    )
    return _apply_typed_options(context, request, frames=frames)


@with_options(request=input_options)
def adaptation_options(
    context: typer.Context,
    *,
    model: StartingModelOption = DEFAULT_GAP_FILLER,
    request: Enhancement,
    frames: FramesOption = False,
) -> Enhancement:
    """Return the settings of `adapt`, which does not sample."""
    return _apply_typed_options(context, replace(request, model=model), frames=frames)


def _apply_typed_options(context: typer.Context, request: Enhancement, frames: bool) -> Enhancement:
    """Apply the defaults of the request's instrument, except where the user typed an option."""
    from emdiffuse.enhance.settings import with_settings

    keys = ("instrument", "thickness", "align", "drift")
    typed_options = {key: getattr(request, key) for key in keys if was_given(context, key)}
    request = replace(request, model_named=was_given(context, "model"))
    return with_settings(request, typed_options | {"frames": frames})
