"""Restore one file or array without a workflow, by running the stages of the pipeline in a hidden folder.

Conventions
-----------
* The *decision* lists the steps that restore the input, and the *plan* says in detail how they are computed.
  With the same decision, a project gives the same voxels, because its workflow runs the same stages.
* There are up to two outputs, one for each *quantity*: "restored" and "uncertainty". Each carries a *stamp*
  that identifies its input. `plan.facts` is the metadata of the result.
* The stages work in a folder beside the output (`runtime.files.work_folders`), from which the same call
  resumes after an interruption. The output appears complete, or not at all.
* One small image stays in memory instead, because its stores would take longer than the network.
"""

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from math import prod
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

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
from emdiffuse.evaluation.own_result import compare_result, compare_voxels
from emdiffuse.evaluation.procedure import methods_paragraph
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.models.description import descriptions_read_once, read_description
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.planner import (
    announce_inversion,
    draft_plan,
    plan_chain,
    require_restorable,
    restored_shape,
    with_noise_verdicts,
)
from emdiffuse.restoration.planning.unfamiliar_noise import warn_if_noisy
from emdiffuse.restoration.plans.plan import WORK_PREFIX, Plan, restored_origin, restored_voxel_size
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.runtime.computing_pool import computing_pool
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.atomic import swap_in, write_json
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.runtime.files.work_folders import resumable_work_folder, work_folder
from emdiffuse.runtime.mentions import with_user_paths
from emdiffuse.runtime.paths import local_path, without_folders
from emdiffuse.runtime.progress import Progress, format_duration, logger
from emdiffuse.stores.array import Array
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.stores.volume import DEFAULT_ORIGIN, Volume, open_volume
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
INPUT_STORE = "input.ome.zarr"
MAX_PIXELS_IN_MEMORY = 2**20
"""Pixels of a result, times the evaluations of the network, that take too few seconds to need resuming."""


class Result(NamedTuple):
    """A computed restoration: its plan, its converted input, and the voxels of each quantity."""

    plan: Plan
    input: Volume
    voxels: Mapping[str, Voxels]


def enhance(
    source: Any,
    output: Path,
    how: Enhancement,
    uncertainty: Path | None = None,
    model: "RestorationModel | None" = None,
    overwrite: bool = False,
    computed: "RestoredVolume | None" = None,
    format: VolumeFormat | None = None,
    dry_run: bool = False,
) -> Forecast | None:
    """Restore a file, a folder of slices or an array, and write the result. An interrupted call resumes.

    * how: the settings.
    * uncertainty: where any uncertainty map is written; by default next to the output.
    * model: the model if it is already loaded, which saves loading it again.
    * overwrite: whether to replace an existing file that is not an earlier result of the same input and task.
    * computed: the same restoration on demand, whose alignment and tiles are reused.
    * format: by default that of the extension.
    * dry_run: write nothing, but list the steps, refuse what the run would refuse, describe the result, and
      return its forecast.
    """
    start = time.monotonic()
    source = source_text(source) if isinstance(source, str | Path) else source
    output = local_path(output)
    settings = with_settings(how, {"uncertainty": True}) if uncertainty and how.sampler.samples == 1 else how
    outputs = outputs_for(output, format, local_path(uncertainty) if uncertainty else None, settings)
    _, restored_format = outputs["restored"]

    with overwrite_option(overwrite), descriptions_read_once():
        # Open the input, and check the outputs.
        data = OpenedInput(source, settings, integers=restored_format is VolumeFormat.png)
        data.bottom_up = restored_format is VolumeFormat.mrc
        for path, output_format in outputs.values():  # fail before the computation
            data.require_output(path, output_format)
        outcomes = {name: f"{path}: {write_status(path)}" for name, (path, _) in outputs.items()}

        # Log the steps, and any hint at a better command.
        if computed is None:
            log_steps(data, _isotropic_output_path(output))
        if data.is_displaced or computed is None:  # `emdiffuse.restore` has already logged any other hint
            log_hint(data, _isotropic_output_path(output), data.is_displaced)
        _require_feasible(data, outputs)
        if dry_run:
            return _dry_run(data, outputs)

        # Restore the input and write the outputs.
        has_tiles = computed and computed.cache.snapshot()
        if not has_tiles and _stays_in_memory(data, outputs):
            restoration = _result_in_memory(data, model)
        else:
            reusable = None if is_screened_in_parts(data.raw) else computed
            if reusable and not data.bottom_up:  # its alignment has stated a crop for upright rows
                data.take_alignment_of(reusable.source)
            restoration = stored_result(data, outputs, model, reusable)
        with restoration as result:
            plan = result.plan
            methods = methods_paragraph(plan, data.settings.instrument, result.input)
            _write_outputs(result, data, outputs, methods_entry(methods))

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


def _stays_in_memory(data: OpenedInput, outputs: OutputFiles) -> bool:
    """Return whether an input is one small image, whose restoration needs no stores and has not begun."""
    output, output_format = outputs["restored"]
    description = read_description(data.decision.model)
    pixels = prod(data.raw.shape) * description.scale**2 * description.calls(data.decision.sampler)
    is_small = data.raw.shape[0] == 1 and pixels <= MAX_PIXELS_IN_MEMORY
    needs_stores = output_format is VolumeFormat.ome_zarr or data.settings.instrument
    return is_small and not needs_stores and not work_folder(output, "restoring").exists()


@contextmanager
def _result_in_memory(data: OpenedInput, model: RestorationModel | None) -> Iterator[Result]:
    """Convert, plan and restore a small image, and yield the result while routine messages are hidden."""
    from emdiffuse.restoration.running.in_memory import restore_box  # loads PyTorch

    with with_user_paths({}, quiet=True):
        volume = with_tissue_mask(data.in_memory(), data.settings.tissue_mask)
        draft = draft_plan(volume, data.decision, data.decision.restoration(data.name))
        plan = with_noise_verdicts(draft, volume)
        announce_inversion(plan)
        if plan.sampler.hide_annotations:
            volume = replace(volume, annotations=plan.annotations(volume.array, volume.valid, volume.path))
        model = _model_of(plan, data.settings, model)
        warn_if_noisy(volume, model.description, range(plan.slices))
        tracker = Progress(1, "restoring", "image")
        with tracker.bar:
            voxels = restore_box(plan, volume, model, whole_box(plan.shape), tracker.advance)
        if comparison := compare_voxels(plan, volume, voxels[0]):
            comparison.log(data.source.name, is_stack=False)
        yield Result(plan, volume, dict(zip(plan.quantities, voxels, strict=True)))


@contextmanager
def stored_result(
    data: OpenedInput,
    outputs: OutputFiles,
    model: RestorationModel | None = None,
    computed: RestoredVolume | None = None,
) -> Iterator[Result]:
    """Restore an input in the work folder of its output, and yield the result while that folder exists."""
    output, _ = outputs["restored"]
    with resumable_work_folder(output, "restoring", _has_results) as work:
        data.work = work
        source = data.source  # any alignment runs here, where its progress is shown
        with with_user_paths({work / INPUT_STORE: source.name, work: output}, quiet=True):
            with computing_pool(data.raw.shape):  # so that all measurements share one
                plan = _convert_and_plan(data, work, outputs)
            _compute(plan, data.settings, model, computed)
            if comparison := compare_result(plan):
                comparison.log(data.source.name, data.survey.stack)
            voxels = {quantity: Array(plan.restored / quantity / "0") for quantity in plan.quantities}
            yield Result(plan, open_volume(plan.input), voxels)


def _dry_run(data: OpenedInput, outputs: OutputFiles) -> Forecast:
    """Refuse what the run would refuse, and say what it would write."""
    for path, _ in outputs.values():
        require_creatable(path)
    with with_user_paths({}, quiet=True):
        forecast = Forecast(data)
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
    data.acquire(work / INPUT_STORE)
    volume = with_tissue_mask(open_volume(work / INPUT_STORE), data.settings.tissue_mask)
    temporary = outputs["restored"][1] is not VolumeFormat.ome_zarr
    settings = data.decision.restoration(data.name)
    return plan_chain(volume, data.decision, settings, work / "plan.json", temporary=temporary)


def _require_feasible(data: OpenedInput, outputs: OutputFiles) -> None:
    """Refuse, before any work, steps that do not fit the input, and outputs that they cannot fill."""
    decision = data.decision
    geometry = data.geometry
    require_restorable(geometry, decision, decision.restoration(data.name))
    sampler = read_description(decision.model).resolve(decision.sampler)
    if "uncertainty" in outputs and not sampler.has_map:
        raise ConfigError(
            "--steps: samples of a single evaluation do not differ; omit it, or set it to 2 or more with "
            "`--samples`"
        )
    for output, kind in outputs.values():
        require_supported_shape(output, restored_shape(geometry, decision), kind)


def _model_of(plan: Plan, request: Enhancement, loaded: RestorationModel | None) -> RestorationModel:
    """Return the model of a plan, which may be the one that is already `loaded` for the request."""
    from emdiffuse.models.devices import resolve_device
    from emdiffuse.models.inference import load_cached_model

    if loaded and request.model and plan.model == request.given_model.folder:
        return loaded
    device = resolve_device(request.device)
    return load_cached_model(plan.model, device, request.precision, plan.model_link.hash)


def _compute(
    plan: Plan, request: Enhancement, model: RestorationModel | None, computed: RestoredVolume | None
) -> None:
    """Compute and write the missing parts of the result, at full resolution."""
    from emdiffuse.restoration.running.worker import restore

    model = _model_of(plan, request, model)
    reuse = None
    if computed is not None and (computed.plan.tiling, computed.plan.sampler) == (plan.tiling, plan.sampler):
        reuse = computed.computed_tiles(plan)
    # An interrupted call may have left damaged files, and `emdiffuse verify` does not see the work folder.
    OutputShards(plan).remove_damaged()
    restore(plan, 1, 1, model=model, reuse=reuse)  # as worker 1 of 1


def _write_outputs(result: Result, data: OpenedInput, outputs: OutputFiles, methods: str) -> None:
    """Write the stitched volume in the formats of the outputs; `methods` ends its history."""
    plan = result.plan
    input_stamp = data.stamp_for(outputs["restored"][0])
    image = restored_image(result, data, input_stamp)
    if "uncertainty" in outputs:
        path, output_format = outputs["uncertainty"]
        write(path, uncertainty_image(result, image, data.stamp_for(path)), output_format, identity=plan.hash)
    path, output_format = outputs["restored"]
    if output_format is not VolumeFormat.ome_zarr:
        write(path, replace(image, history=image.history + methods), output_format, identity=plan.hash)
        return

    # The result in the work folder is already an OME-Zarr. Complete it without the folders of its
    # sources, as it may be handed over, and move it into place.
    sources = tuple(file.but(path=without_folders(file.path)) for file in plan.facts.sources)
    plan = plan.but(facts=plan.facts.but(sources=sources))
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


def restored_image(result: Result, data: OpenedInput, input_stamp: Stamp) -> OutputImage:
    """Return the restored volume with all the metadata of its source; unknown sizes are omitted."""
    plan = result.plan
    source = data.raw
    reading = data.settings.reading
    spacing_known, pixel_known = data.known
    z, y, x = restored_voxel_size(plan, result.input)
    tiff_metadata = facts_of(source, reading)
    # For each output slice, the index of the same slice in the source; None if it is newly generated.
    source_slices = [index if plan.images else plan.grid.z.real(index) for index in range(plan.shape[0])]
    spacing = z if spacing_known else None
    _, input_y, _ = result.input.voxel_size

    # Find the y position of the lowest row, if the source stores that row first. Positions refer to pixel
    # centres, so they shift by half the difference between the input's and the output's pixel size.
    bottom = None
    if not source.upright:
        _, input_bottom, _ = source.translation_at((z, input_y, input_y))
        bottom = input_bottom - (input_y - y) / 2
    return OutputImage(
        result.voxels["restored"],
        (spacing, y, x) if pixel_known else UNKNOWN_SIZE,
        restored_origin(plan, result.input) if pixel_known else DEFAULT_ORIGIN,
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


def uncertainty_image(result: Result, picture: OutputImage, input_stamp: Stamp) -> OutputImage:
    """Return the uncertainty map of a restored picture, with its geometry but not its intensity scale."""
    return replace(
        picture,
        voxels=result.voxels["uncertainty"],
        history=history_of_result(result.plan, "uncertainty", input_stamp),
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
