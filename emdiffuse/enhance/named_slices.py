"""Restore a series of slices as one stack, and write each slice under the name of its file.

A *series* is a stack that is stored with one file per slice. Each restored slice is a separate output, with
the format and the metadata of its input file, as if that file had been restored alone. The output folder may
therefore hold other files too.

A *quantity* is "restored" or "uncertainty". A *stamp* in each output identifies the input that it came from.
"""

import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.findings import slice_files
from emdiffuse.enhance.forecast import Forecast, describe_shape, require_creatable
from emdiffuse.enhance.hints import log_hint, log_steps
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.one_file import (
    OutputFiles,
    history_of_result,
    keeps_pixels,
    outputs_for,
    restored_image,
    stored_result,
    uncertainty_image,
)
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.procedure import methods_paragraph
from emdiffuse.models.description import read_description
from emdiffuse.readers.stacks import open_stack
from emdiffuse.restoration.planning.planner import require_restorable, restored_shape
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.runtime.mentions import with_user_paths
from emdiffuse.runtime.progress import format_duration, logger, progress
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.writers import require_writable, write
from emdiffuse.writers.bands import band_boxes, with_whole_slice_bands
from emdiffuse.writers.mrc_metadata import mrc_metadata_of
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import make_stamp, methods_entry, stamp_of_image
from emdiffuse.writers.tiff import without_calibration
from emdiffuse.writers.tiff_facts import facts_of


def open_series(source: str, paths: Mapping[str, Path], settings: Enhancement) -> OpenedInput:
    """Open a series; `paths` has the output for the name of each of its files."""
    return OpenedInput(
        source, settings, integers=any(path.suffix.lower() == ".png" for path in paths.values())
    )


def keeps_slices(data: OpenedInput) -> bool:
    """Return whether the result has one slice for each file that is read, and no others."""
    depth, _, _ = restored_shape(data.geometry, data.decision)
    file_names = set(slice_files(data.raw)) - {""}  # a slice without a file has an empty name
    return depth == len(file_names) == data.raw.shape[0]


def enhance_series(
    data: OpenedInput,
    paths: Mapping[str, Path],
    stack: Path,
    dry_run: bool,
) -> Forecast | None:
    """Restore a series for which `keeps_slices` holds; a dry run only returns its forecast.

    * paths: the output path for the name of each input file.
    * stack: the path that the result would have as one file. It is not written, but names the work folder.
    """
    start = time.monotonic()

    # Find the outputs of each slice, and check them before any work is done.
    files = {file.name: file for file in data.raw.files}
    slices = {
        files[name]: outputs_for(paths[name], None, None, data.settings) for name in slice_files(data.raw)
    }
    task = read_description(data.decision.model).task
    for file, outputs in slices.items():
        for path, format in outputs.values():
            require_writable(path, [file], format, stamp_of_image(file, path, data.settings.reading, task))
    restored_paths = [outputs["restored"][0] for outputs in slices.values()]
    output_names = abbreviated_list(restored_paths, most=1)
    log_steps(data)
    log_hint(data, displaced=data.is_displaced)
    require_restorable(data.geometry, data.decision, data.decision.restoration(data.name))
    if dry_run:
        require_creatable(restored_paths[0])
        with with_user_paths({}, quiet=True):
            forecast = Forecast(data)
            forecast.check_voxels()
        logger.info("%s: would be written, %s", output_names, describe_shape(forecast.plan))
        return forecast

    # Restore the whole stack in the work folder, and then write it slice by slice.
    with stored_result(data, outputs_for(stack, None, None, data.settings)) as result:
        plan = result.plan
        image = restored_image(result, data, data.stamp_for(stack))
        if data.settings.sampler.has_map:
            uncertainty = uncertainty_image(result, image, data.stamp_for(stack))
            _write_slices(plan, data, "uncertainty", uncertainty, slices)
        _write_slices(plan, data, "restored", image, slices)
    elapsed = format_duration(time.monotonic() - start)
    logger.info("%s: written, %s, restored in %s", output_names, describe_shape(plan), elapsed)
    return None


def _write_slices(
    plan: Plan, data: OpenedInput, quantity: str, image: OutputImage, slices: Mapping[Path, OutputFiles]
) -> None:
    """Write each slice of an image with the metadata of its own file, which is its key in `slices`."""
    reading = data.settings.reading
    file_reading = reading.but(step=None)
    sources = {Path(file.path).name: file for file in plan.facts.sources}
    methods = methods_entry(methods_paragraph(plan, data.settings.instrument))
    front, top, left = image.origin
    spacing = image.voxel_size[0] or 0
    planes = progress(_planes(image), len(slices), f"writing {data.name}", "slice")
    for z, ((file, outputs), plane) in enumerate(zip(slices.items(), planes, strict=True)):
        path, format = outputs[quantity]
        # Take the metadata of the input file. Its private tags are valid only for unchanged pixel geometry.
        with closing(open_stack(file, file_reading)) as original:
            tiff_metadata = replace(facts_of(original), stored=data.raw.stored)
        tiff_metadata = tiff_metadata if keeps_pixels(plan, reading) else tiff_metadata.without_private_tags()
        history = history_of_result(plan, quantity, make_stamp(file, path, reading), [sources[file.name]])
        slice_image = replace(
            image,
            voxels=plane[None],
            origin=(front + z * spacing, top, left),
            volume=False,
            history=history + methods,
            labels=(),
            tiff_metadata=tiff_metadata if quantity == "restored" else without_calibration(tiff_metadata),
            mrc_metadata=mrc_metadata_of(original),
            placement=image.placement and image.placement.for_averaged_frames(),
            checksums=[sources[file.name].sha256],
            parallel=False,
        )
        write(path, slice_image, format)


def _planes(image: OutputImage) -> Iterator[NDArray[Any]]:
    """Yield the slices of an image, reading as many at once as its chunks hold."""
    for band in band_boxes(with_whole_slice_bands(image)):
        yield from np.asarray(image.voxels[band])
