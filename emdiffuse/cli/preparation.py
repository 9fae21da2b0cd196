"""The commands of the stages that prepare a dataset: acquisition and registration."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Annotated

import typer

from emdiffuse.cli.app import STAGES, Done, Settings, Store, app
from emdiffuse.cli.values import parse_share, warn_obsolete
from emdiffuse.config import Alignment, Dataset, Degrade
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.settings import parse
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.work_folders import work_folder

Workers = Annotated[int | None, typer.Option(hidden=True)]
"""An option of earlier versions: the number of threads is now set by `--threads`."""
Worker = Annotated[
    str | None,
    typer.Option(
        metavar="I-of-N",
        help="Run as one of N workers that share a large dataset. The same command without this option then "
        "finishes it.",
    ),
]


@app.command(rich_help_panel=STAGES)
def acquire(
    name: str,
    out: Store,
    settings: Settings,
    worker: Worker = None,
    done: Done = None,
    workers: Workers = None,
) -> None:
    """Convert a raw volume of any supported format, or image pairs, to OME-Zarr."""
    warn_obsolete("--workers", workers)
    from emdiffuse.acquisition.acquire import acquire as acquire_volume
    from emdiffuse.acquisition.acquire import warn_of_lost_tilt_angles
    from emdiffuse.acquisition.frames.sources import open_combined
    from emdiffuse.acquisition.image_pairs import acquire_pairs
    from emdiffuse.readers.base import Source

    dataset = parse(Dataset, settings, f"datasets.{name}")
    if dataset.derived is not None:
        raise ConfigError(f"datasets.{name}: only raw data can be acquired; see `keep-every` and `degrade`")
    size = dataset.voxel_size.nanometers if dataset.voxel_size is not None else None
    override = dataset.voxel_size is not None and dataset.voxel_size.override
    pairs, share = dataset.pairs, _share(worker)
    if pairs is not None and share is not None:
        raise ConfigError(f"datasets.{name}: image pairs are converted by one job; remove `--worker`")
    if pairs is not None and size is not None:
        acquire_pairs(
            pairs.folder,
            size,
            out,
            name,
            pairs.pattern,
            pairs.keep_going,
            pairs.scale,
            dataset.invert,
            override,
            pairs.scans,
            pairs.selection,
            pairs.roles,
            dataset.reading,
        )
    elif dataset.source is not None:
        source: str | Source = dataset.source
        work = work_folder(out, "aligning")
        if dataset.aligned_by:
            from emdiffuse.enhance.inputs import aligned_images

            source = aligned_images(dataset, work, share)
        elif dataset.combines:
            source = open_combined(source, dataset.reading, dataset.repairs_slices, dataset.images)
        acquire_volume(
            source,
            size,
            out,
            name,
            dataset.images,
            repair=dataset.repairs_slices,
            stripes=dataset.repairs_stripes,
            brightness=dataset.repairs_brightness,
            invert=dataset.invert,
            float32=dataset.float32,
            reading=dataset.reading,
            override=override,
            thickness=dataset.slice_thickness,
            share=share,
            aligned_by=dataset.aligned_by,
        )
        if dataset.aligned_by and share is None:
            shutil.rmtree(work, ignore_errors=True)
        if share is None:
            warn_of_lost_tilt_angles(out)
    _mark_done(done)


@app.command(rich_help_panel=STAGES)
def keep_every(
    volume: Store,
    factor: int,
    name: str,
    out: Store,
    thickness: Annotated[
        float, typer.Option(min=0, max=1, help="Fraction of the slice spacing that each slice averages over.")
    ] = 0.0,
    disturbances: Annotated[
        str | None, typer.Option(help="The section `keep_every.disturbances`, as JSON or YAML.")
    ] = None,
    worker: Worker = None,
    done: Done = None,
    workers: Workers = None,
) -> None:
    """Make an anisotropic volume from an isotropic one by keeping every n-th slice."""
    warn_obsolete("--workers", workers)
    from emdiffuse.acquisition.acquire import keep_every as run

    added = parse(Disturbances, disturbances, "--disturbances") if disturbances else None
    run(volume, factor, out, name, thickness, share=_share(worker), disturbances=added)
    _mark_done(done)


@app.command(rich_help_panel=STAGES)
def degrade(
    volume: Store,
    name: str,
    out: Store,
    settings: Settings,
    images: Annotated[
        bool, typer.Option("--images", help="Write only the degraded images, not pairs.")
    ] = False,
    worker: Worker = None,
    done: Done = None,
) -> None:
    """Make image pairs, degraded and clean, from the slices of a clean volume."""
    from emdiffuse.acquisition.degradation import degrade as run

    run(volume, parse(Degrade, settings, f"datasets.{name}.degrade"), out, name, images, _share(worker))
    _mark_done(done)


@app.command(rich_help_panel=STAGES)
def register(volume: Store, out: Store, quality: Path, figure: Path, settings: Settings) -> None:
    """Register image pairs, or check that the slices of a volume are aligned."""
    from emdiffuse.acquisition.checksums import require_unchanged
    from emdiffuse.registration.register import register as run

    require_unchanged(volume)
    run(volume, parse(Alignment, settings, "alignment"), out, quality, figure)


@app.command(rich_help_panel=STAGES)
def split_pairs(pairs: Store, inputs: Store, truth: Store, settings: Settings) -> None:
    """Split held-out pairs into the images to restore and their registered ground truth."""
    from emdiffuse.acquisition.checksums import require_unchanged
    from emdiffuse.registration.pairs.split import split_pairs as run

    require_unchanged(pairs)
    run(pairs, parse(Alignment, settings, "alignment"), inputs, truth)


@app.command(rich_help_panel=STAGES)
def move_slices(
    volume: Store,
    out: Store,
    settings: Settings,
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
    done: Done = None,
) -> None:
    """Align a very large volume in several jobs, before `register` finishes it."""
    from emdiffuse.registration.register import move_slices as run

    run(volume, parse(Alignment, settings, "alignment"), out, _share(worker), measure)
    _mark_done(done)


def _share(worker: str | None) -> tuple[int, int] | None:
    return None if worker is None else parse_share(worker)


def _mark_done(flag: Path | None) -> None:
    if flag is not None:
        write_atomically(flag, "done\n")
