"""Restore one file or array without a workflow, by running the stages of the pipeline in a hidden folder.

Conventions
-----------
* The *decision* lists the steps that restore the input, and the *plan* says in detail how they are computed.
  With the same decision, a project gives the same voxels, because its workflow runs the same stages.
* There are up to two outputs, one for each *quantity*: "restored" and "uncertainty". Each carries a *stamp*
  that identifies its input. `plan.facts` is the metadata of the result.
* The stages work in a folder beside the output (`runtime.files.work_folders`), from which the same call
  resumes after an interruption. The output appears complete, or not at all.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from emdiffuse.acquisition.defects.repair import is_screened_in_parts
from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import source_text
from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE
from emdiffuse.enhance.forecast import Forecast, describe_shape, require_creatable
from emdiffuse.enhance.hints import log_hint, log_steps
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.results import stamp_store
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.evaluation.history import cited_origin
from emdiffuse.evaluation.own_result import compare_result
from emdiffuse.evaluation.procedure import methods_paragraph
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.plan import WORK_PREFIX, Plan, restored_origin, restored_voxel_size
from emdiffuse.restoration.planning.planner import plan_chain
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.atomic import swap_in, write_json
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.runtime.files.work_folders import resumable_work_folder
from emdiffuse.runtime.mentions import filter_messages, with_user_paths
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import format_duration, logger
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.stores.volume import DEFAULT_ORIGIN, open_volume
from emdiffuse.writers import (
    VolumeFormat,
    format_of,
    require_supported_shape,
    warn_of_lost_metadata,
    write,
    write_status,
)
from emdiffuse.writers.mrc_metadata import mrc_metadata_of
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.same_input import replacement_by
from emdiffuse.writers.stamps import Stamp, methods_entry
from emdiffuse.writers.tiff import without_calibration
from emdiffuse.writers.tiff_facts import facts_of, labels_of_output_slices, slice_labels

if TYPE_CHECKING:
    from emdiffuse.models.inference import RestorationModel
    from emdiffuse.restoration.running.on_demand import RestoredVolume

OutputFiles = dict[str, tuple[Path, VolumeFormat]]
"""The path and the format of the output of each quantity."""


def enhance(
    source: Any,
    output: Path,
    how: Enhancement,
    uncertainty: Path | None = None,
    model: RestorationModel | None = None,
    overwrite: bool = False,
    computed: RestoredVolume | None = None,
    format: VolumeFormat | None = None,
    dry_run: bool = False,
) -> Forecast | None:
    """Restore a file, a folder of slices or an array, and write the result. An interrupted call resumes.

    * how: the settings.
    * uncertainty: where any uncertainty map is written; by default next to the output.
    * model: the model if it is already loaded, which saves loading it again.
    * overwrite: whether to replace an existing file that is not an earlier result of the same input and task.
    * computed: the same restoration on demand, whose tiles are reused.
    * format: by default that of the extension.
    * dry_run: write nothing, but list the steps, refuse what the run would refuse, describe the result, and
      return its forecast.
    """
    with overwrite_option(overwrite):
        return _enhance(source, output, how, uncertainty, model, computed, format, dry_run)


def _enhance(
    source: Any,
    output: Path,
    settings: Enhancement,
    uncertainty: Path | None,
    model: RestorationModel | None,
    computed: RestoredVolume | None,
    format: VolumeFormat | None,
    dry_run: bool,
) -> Forecast | None:
    start = time.monotonic()

    # Open the input, and check the outputs.
    source = source_text(source) if isinstance(source, str | Path) else source
    output = local_path(output)
    if uncertainty and settings.sampler.samples == 1:
        settings = with_settings(settings, {"uncertainty": True})
    outputs = outputs_for(output, format, local_path(uncertainty) if uncertainty else None, settings)
    _, restored_format = outputs["restored"]
    data = OpenedInput(source, settings, integers=restored_format is VolumeFormat.png)
    data.bottom_up = restored_format is VolumeFormat.mrc
    for path, output_format in outputs.values():  # fail before the computation
        data.require_output(path, output_format)
    outcomes = {name: f"{path}: {write_status(path)}" for name, (path, _) in outputs.items()}

    # Log the steps, and any hint at a better command.
    if computed is None:
        log_steps(data, _isotropic_output_path(output))
    is_displaced = data.is_displaced()
    if is_displaced or computed is None:  # `emdiffuse.restore` has already logged any other hint
        log_hint(data, _isotropic_output_path(output), is_displaced)
    if dry_run:
        return _dry_run(data, outputs)

    # Restore the input and write the outputs, unless a forecast shows that their formats do not suit.
    with filter_messages(lambda record: False):  # planning will give its warnings
        _require_outputs(Forecast(data).plan, outputs)
    reusable = None if is_screened_in_parts(data.raw) else computed
    with computed_plan(data, outputs, model, reusable) as plan:
        methods = methods_paragraph(plan, data.settings.instrument)
        _write_outputs(plan, data, outputs, methods_entry(methods))

    # Report the result.
    if restored_format is VolumeFormat.mrc:  # other programs show only the titles of such a file
        logger.info("for a methods section: %s", methods)
    elapsed = format_duration(time.monotonic() - start)
    logger.info("%s, %s, restored in %s", outcomes["restored"], describe_shape(plan), elapsed)
    if "uncertainty" in outcomes:
        logger.info("%s, with the map of the uncertainty", outcomes["uncertainty"])
    is_renumbered = restored_format is VolumeFormat.tiff_slices and data.raw.separate
    if is_renumbered and plan.shape[0] == data.raw.shape[0]:
        logger.info("to keep the names of the files instead, use `--out FOLDER --neighbours`")
    return None


@contextmanager
def computed_plan(
    data: OpenedInput,
    outputs: OutputFiles,
    model: RestorationModel | None,
    computed: RestoredVolume | None = None,
) -> Iterator[Plan]:
    """Restore an input in the work folder of its output, and yield the plan while that folder exists."""
    output, _ = outputs["restored"]
    with resumable_work_folder(output, "restoring", _has_results) as work:
        data.work = work
        with with_user_paths({work / "input.ome.zarr": data.source.name, work: output}, quiet=True):
            plan = _convert_and_plan(data, work, outputs)
            _compute(plan, data.settings, model, computed)
            if data.survey.stack and (comparison := compare_result(plan)):
                comparison.log(data.source.name)
            yield plan


def _dry_run(data: OpenedInput, outputs: OutputFiles) -> Forecast:
    """Refuse what the run would refuse, and say what it would write."""
    for path, _ in outputs.values():
        require_creatable(path)
    with with_user_paths({}, quiet=True):
        forecast = Forecast(data)
        _require_outputs(forecast.plan, outputs)
        forecast.check_voxels()
    for quantity, (path, _) in outputs.items():
        forecast.log_output(quantity, path)
    return forecast


def _isotropic_output_path(output: Path) -> Path:
    """Return the output for the command that a hint suggests; it must not replace the present output."""
    suffix = ".ome.zarr" if output.name.lower().endswith(".ome.zarr") else output.suffix
    stem = output.name.removesuffix(suffix).removesuffix("_restored")
    return output.with_name(f"{stem}_isotropic{suffix}")


def outputs_for(
    output: Path, format: VolumeFormat | None, uncertainty: Path | None, settings: Enhancement
) -> OutputFiles:
    """Return path and format of the files to write, by quantity."""
    format = format or format_of(output)
    outputs = {"restored": (output, format)}
    if uncertainty is None and settings.sampler.has_map and format is not VolumeFormat.ome_zarr:
        name = f"{output.stem}.uncertainty{output.suffix}"
        if format is VolumeFormat.png:  # PNG cannot hold floats
            name = f"{output.name}.uncertainty.tif"
        elif not output.suffix:
            name = f"{output.name}_uncertainty"
        uncertainty = output.with_name(name)
    if uncertainty is not None:
        if uncertainty.resolve() == output.resolve():
            raise ConfigError(f"{output}: this is also the file of the uncertainty; choose another one")
        same_format = uncertainty.suffix == output.suffix and format is not VolumeFormat.png
        outputs["uncertainty"] = (uncertainty, format if same_format else format_of(uncertainty))
    return outputs


def _convert_and_plan(data: OpenedInput, work: Path, outputs: OutputFiles) -> Plan:
    """Convert the data into the work folder, and plan their restoration, or the rest of it."""
    volume = work / "input.ome.zarr"
    path = work / "plan.json"
    data.acquire(volume)
    decision = data.decision
    temporary = outputs["restored"][1] is not VolumeFormat.ome_zarr
    settings = decision.restoration(data.name)
    converted = with_tissue_mask(open_volume(volume), data.settings.tissue_mask)
    plan = plan_chain(converted, decision, settings, path, temporary=temporary)
    _require_outputs(plan, outputs)
    return plan


def _require_outputs(plan: Plan, outputs: OutputFiles) -> None:
    """Refuse outputs that a plan does not make, or whose format cannot hold its result."""
    if "uncertainty" in outputs and "uncertainty" not in plan.quantities:
        raise ConfigError(
            "--steps: samples of a single evaluation do not differ; omit it, or set it to 2 or more with "
            "`--samples`"
        )
    for output, kind in outputs.values():
        require_supported_shape(output, plan.shape, kind)


def _compute(
    plan: Plan, request: Enhancement, model: RestorationModel | None, computed: RestoredVolume | None
) -> None:
    """Compute and write the missing parts of the result, at full resolution."""
    from emdiffuse.restoration.running.worker import restore

    if model is None or request.model is None or plan.model != request.given_model.folder:
        model = computed.model if computed else replace(request, model=plan.model).load_model()
    reuse = None
    if computed is not None and (computed.plan.tiling, computed.plan.sampler) == (plan.tiling, plan.sampler):
        reuse = computed.computed_tiles(plan)
    # An interrupted call may have left damaged files, and `emdiffuse verify` does not see the work folder.
    OutputShards(plan).remove_damaged()
    restore(plan, 1, 1, model=model, reuse=reuse)  # as worker 1 of 1


def _write_outputs(plan: Plan, data: OpenedInput, outputs: OutputFiles, methods: str) -> None:
    """Write the stitched volume in the formats of the outputs; `methods` ends its history."""
    input_stamp = data.stamp_for(outputs["restored"][0])
    image = restored_image(plan, data, input_stamp)
    if "uncertainty" in outputs:
        path, output_format = outputs["uncertainty"]
        write(path, uncertainty_image(plan, image, data.stamp_for(path)), output_format, identity=plan.hash)
    path, output_format = outputs["restored"]
    if output_format is not VolumeFormat.ome_zarr:
        write(path, replace(image, history=image.history + methods), output_format, identity=plan.hash)
        return

    # The result in the work folder is already an OME-Zarr. Complete it, and move it into place.
    stitch(plan, 1, 1)  # as worker 1 of 1
    pyramid(plan, cited_origin(plan))
    _, is_pixel_known = data.known
    if not is_pixel_known:
        _remove_length_unit(plan.restored)
    stamp_store(plan.restored, input_stamp, methods)
    warn_of_lost_metadata(path, image, output_format)
    swap_in(plan.restored, path, sealed=True, successor=replacement_by(plan.restored))


def _has_results(work: Path) -> bool:
    """Return whether the work folder holds computed voxels from which a restoration can resume."""
    patterns = ("restored.ome.zarr/*/0/c/*/*/*", f"{WORK_PREFIX}*/strips/*/*")
    return any(any(work.glob(pattern)) for pattern in patterns)


def _remove_length_unit(image: Path) -> None:
    """Remove the unit of length from OME-Zarr images of unknown voxel size, and from images below."""
    for path in sorted(image.rglob("zarr.json")):
        metadata = json.loads(path.read_text(encoding="utf-8"))
        multiscales = metadata.get("attributes", {}).get("ome", {}).get("multiscales", [])
        for axis in (axis for multiscale in multiscales for axis in multiscale["axes"]):
            if axis["type"] == "space":
                axis.pop("unit", None)
        if multiscales:
            write_json(path, metadata)


def restored_image(plan: Plan, data: OpenedInput, input_stamp: Stamp) -> OutputImage:
    """Return the restored volume with all the metadata of its source; unknown sizes are omitted."""
    source = data.raw
    reading = data.settings.reading
    spacing_known, pixel_known = data.known
    z, y, x = restored_voxel_size(plan)
    tiff_metadata = facts_of(source, reading)
    # For each output slice, the index of the same slice in the source; None if it is newly generated.
    source_slices = [index if plan.images else plan.grid.z.real(index) for index in range(plan.shape[0])]
    spacing = z if spacing_known else None
    _, input_y, _ = open_volume(plan.input).voxel_size

    # Find the y position of the lowest row, if the source stores that row first. Positions refer to pixel
    # centres, so they shift by half the difference between the input's and the output's pixel size.
    bottom = None
    if not source.upright:
        _, input_bottom, _ = source.translation_at((z, input_y, input_y))
        bottom = input_bottom - (input_y - y) / 2
    return OutputImage(
        Array(plan.restored / "restored" / "0"),
        (spacing, y, x) if pixel_known else UNKNOWN_SIZE,
        restored_origin(plan) if pixel_known else DEFAULT_ORIGIN,
        volume=plan.facts.kind == "volume" or (spacing_known and plan.shape[0] > 1),
        display=plan.facts.display,
        name=plan.facts.dataset or "restored",
        history=history_of_result(plan, "restored", input_stamp),
        labels=labels_of_output_slices(slice_labels(tiff_metadata, source.shape[0], reading), source_slices),
        mrc_metadata=mrc_metadata_of(source, reading.first_slice),
        tiff_metadata=tiff_metadata if keeps_pixels(plan, reading) else tiff_metadata.without_private_tags(),
        bottom=bottom,
        placement=plan.facts.placement,
        checksums=[file.sha256 for file in plan.facts.sources],
        parallel=True,
    )


def keeps_pixels(plan: Plan, reading: Reading) -> bool:
    """Return whether a result has the pixel grid of its source, so that the microscope's tags stay valid."""
    crop = reading.crop
    is_cropped = crop is not None and (crop.y is not None or crop.x is not None)
    return plan.images and plan.scale == 1 and not is_cropped and not reading.square_pixels


def uncertainty_image(plan: Plan, picture: OutputImage, input_stamp: Stamp) -> OutputImage:
    """Return the uncertainty map of a restored picture, with its geometry but not its intensity scale."""
    return replace(
        picture,
        voxels=Array(plan.restored / "uncertainty" / "0"),
        history=history_of_result(plan, "uncertainty", input_stamp),
        display=picture.display.but(window=None),
        tiff_metadata=without_calibration(picture.tiff_metadata) if picture.tiff_metadata else None,
    )


def history_of_result(plan: Plan, quantity: str, input_stamp: Stamp, files: Sequence[SourceFile] = ()) -> str:
    """Return the provenance of a quantity: the `files` of its input (by default all), model and settings."""
    files = files or plan.facts.sources
    sources = ", ".join(f"{Path(file.path).name} SHA-256 {file.sha256}" for file in files)
    input_stamp = input_stamp.with_content([file.sha256 for file in files])
    prefix = "" if quantity == "restored" else f"{quantity} of data "
    sampler = plan.sampler.model_dump_json(exclude_none=True)
    parts = (
        str(input_stamp),  # first, because the header of an MRC file may not hold the rest
        f"{prefix}{cited_origin(plan)}",
        f"sources: {sources}",
        f"sampler: {sampler}",
        f"settings: {plan.hash}",
    )
    return "; ".join(parts)
