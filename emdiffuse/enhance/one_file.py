"""Restore one file or array without a workflow, by running the stages of the pipeline in a hidden folder.

Conventions
-----------
* The voxels are those of the workflow with the same model, sampler and tiling, because the code is the same;
  only the alignment check is skipped.
* The stages work in a folder beside the output (`runtime.files.work_folders`), from which the same call
  resumes after an interruption. The output appears complete, or not at all.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from emdiffuse.config.sources import source_text
from emdiffuse.enhance.command import command_line
from emdiffuse.enhance.hints import log_hint, shortcomings
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.methods import methods_paragraph
from emdiffuse.enhance.results import stamp_store
from emdiffuse.enhance.resuming import resumed_restoration
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.restoration.corrections.empty import has_empty_regions
from emdiffuse.restoration.output.stitch import describe_origin, pyramid, stitch
from emdiffuse.restoration.planning.plan import (
    WORK_PREFIX,
    Plan,
    open_input,
    restored_origin,
    restored_voxel_size,
)
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.shards import Shards
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.atomic import swap_in, write_json
from emdiffuse.runtime.files.work_folders import resumed
from emdiffuse.runtime.mentions import with_user_paths
from emdiffuse.runtime.paths import local_path
from emdiffuse.runtime.progress import duration, logger
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import ORIGIN, open_volume
from emdiffuse.writers import (
    VolumeFormat,
    format_of,
    outcome,
    require_fitting,
    require_library,
    require_writable,
    warn_of_lost_metadata,
    write,
)
from emdiffuse.writers.mrc_metadata import mrc_metadata_of
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import Stamp, methods_entry
from emdiffuse.writers.tiff import without_calibration
from emdiffuse.writers.tiff_facts import facts_of, first_slice, labels_of, spread

if TYPE_CHECKING:
    from emdiffuse.models.inference import RestorationModel
    from emdiffuse.restoration.running.on_demand import RestoredVolume

Outputs = dict[str, tuple[Path, VolumeFormat]]


def enhance(
    source: Any,
    output: Path,
    how: Enhancement,
    uncertainty: Path | None = None,
    model: RestorationModel | None = None,
    overwrite: bool = False,
    computed: RestoredVolume | None = None,
    format: VolumeFormat | None = None,
    named: bool = True,
) -> None:
    """Restore a file, a folder of slices or an array, and write the result.

    An interrupted call resumes. The `format` is by default that of the extension; with several samples, their
    standard deviation goes to `uncertainty`, by default beside the output. `model` saves loading it again,
    and `computed` is the same restoration on demand, whose tiles are reused. An existing file is replaced
    only with `overwrite`, unless it is an earlier result of the same input and task. `named` is accepted
    for earlier programs, and has no effect.
    """
    start = time.monotonic()
    source = source_text(source) if isinstance(source, str | Path) else source
    output = local_path(output)
    outputs = _outputs(output, format, uncertainty and local_path(uncertainty), how)
    for path, kind in outputs.values():  # opening the input may already align it
        require_library(path, kind)
    data = OpenedInput(source, how, integers=outputs["restored"][1] is VolumeFormat.png)
    for path, kind in outputs.values():  # fail before the computation
        require_writable(path, data.inputs, overwrite, kind)
        if not overwrite:
            data.require_earlier_result(path)
    outcomes = {name: f"{path}: {outcome(path)}" for name, (path, _) in outputs.items()}
    paths, more = [source, _beside_isotropic(output)], ("--format", format) if format else ()
    if (displaced := data.is_displaced()) or computed is None:  # `restore` has given the other hints
        log_hint(data, lambda settings: command_line("enhance", paths, settings, *more), displaced)
    requested = data.settings.model
    with resumed(output, "restoring", _has_results) as work:
        names: dict[Path, Path | str] = {work / "input.ome.zarr": data.source.name, work: output}
        with with_user_paths(names, quiet=True):
            plan = _plan(data, work, outputs, overwrite)
            if plan.model != requested:
                model = computed = None
            model = model or (computed.model if computed else data.settings.load_model())
        for sentence in explain(plan, data, model):
            logger.info("%s: %s", data.source.name, sentence)
        with with_user_paths(names, quiet=True):
            _compute(plan, model, computed)
            methods = methods_paragraph(plan, data.settings)
            _write(plan, data, outputs, methods_entry(methods), overwrite)
    if outputs["restored"][1] is VolumeFormat.mrc:  # whose header is too small for it
        logger.info("for a methods section: %s", methods)
    slices, height, width = plan.shape
    size = f"{height} x {width} pixels" if slices == 1 else f"{slices} x {height} x {width} voxels"
    elapsed = duration(time.monotonic() - start)
    done = f"{'aligned and ' if data.was_aligned else ''}restored by {data.settings.model_name}"
    logger.info("%s, %s, %s in %s", outcomes["restored"], size, done, elapsed)
    if "uncertainty" in outcomes:
        logger.info("%s, the uncertainty", outcomes["uncertainty"])


def _beside_isotropic(output: Path) -> Path:
    """Return the output of the command in a hint, which must not replace this one."""
    suffix = ".ome.zarr" if output.name.endswith(".ome.zarr") else output.suffix
    stem = output.name.removesuffix(suffix).removesuffix("_restored")
    return output.with_name(f"{stem}_isotropic{suffix}")


def _outputs(
    output: Path, format: VolumeFormat | None, uncertainty: Path | None, settings: Enhancement
) -> Outputs:
    """Return path and format of the files to write, by quantity."""
    format = format or format_of(output)
    outputs = {"restored": (output, format)}
    if uncertainty is None and settings.sampler.samples > 1 and format is not VolumeFormat.ome_zarr:
        name = f"{output.stem}.uncertainty{output.suffix}"
        if format is VolumeFormat.png:  # which cannot hold floats
            name = f"{output.name}.uncertainty.tif"
        uncertainty = output.with_name(name)
    if uncertainty is not None:
        if settings.sampler.samples < 2:
            raise ConfigError("--uncertainty is the spread of samples; set `--samples` to 2 or more")
        if uncertainty.resolve() == output.resolve():
            raise ConfigError(f"{output}: this is also the file of the uncertainty; choose another one")
        same_format = uncertainty.suffix == output.suffix and format is not VolumeFormat.png
        outputs["uncertainty"] = (uncertainty, format if same_format else format_of(uncertainty))
    return outputs


def _plan(data: OpenedInput, work: Path, outputs: Outputs, overwrite: bool) -> Plan:
    """Convert the data into the work folder, and plan their restoration, or the rest of it."""
    volume, path = work / "input.ome.zarr", work / "plan.json"
    data.acquire(volume)
    output, format = outputs["restored"]
    data.settings = resumed_restoration(data.settings, work, output, data.name, data.is_stack)
    temporary = format is not VolumeFormat.ome_zarr
    model, mask = data.settings.model, data.settings.tissue_mask
    plan = make_plan(volume, model, data.restoration, path, temporary=temporary, tissue_mask=mask)
    if "uncertainty" in outputs and "uncertainty" not in plan.quantities:
        raise ConfigError(
            "--steps: samples of a single evaluation do not differ; omit it, or set it to 2 or more with "
            "`--samples`"
        )
    for output, kind in outputs.values():
        require_fitting(output, plan.shape, overwrite, kind)
    return plan


def _compute(plan: Plan, model: RestorationModel, computed: RestoredVolume | None) -> None:
    """Write what is missing of level 0 of a plan."""
    from emdiffuse.restoration.running.worker import restore

    reuse = None
    if computed is not None and (computed.plan.tiling, computed.plan.sampler) == (plan.tiling, plan.sampler):
        reuse = computed.computed_tiles(plan)
    Shards(plan).remove_damaged()  # of an interrupted call; `verify` does not see the work folder
    restore(plan, 1, 1, model=model, reuse=reuse)


def _write(plan: Plan, data: OpenedInput, outputs: Outputs, methods: str, overwrite: bool) -> None:
    """Write the stitched volume in the formats of the outputs; `methods` ends its history."""
    input_stamp = data.stamp_for(outputs["restored"][0])
    picture = _picture(plan, data, input_stamp)
    if "uncertainty" in outputs:
        path, kind = outputs["uncertainty"]
        write(path, _uncertainty(plan, picture, data.stamp_for(path)), kind, overwrite)
    path, kind = outputs["restored"]
    if kind is not VolumeFormat.ome_zarr:
        write(path, replace(picture, history=picture.history + methods), kind, overwrite)
        return
    stitch(plan, 1, 1)
    pyramid(plan)
    if not data.known[1]:
        _forget_unit(plan.restored)
    stamp_store(plan.restored, input_stamp, methods)
    warn_of_lost_metadata(path, picture, kind)
    swap_in(plan.restored, path, overwrite)


def _has_results(work: Path) -> bool:
    """Return whether an interrupted restoration has shards, strips or blocks to resume from."""
    patterns = ("restored.ome.zarr/*/0/c/*/*/*", f"{WORK_PREFIX}*/strips/*/*", "tiles.zarr/c/*/*/*/*")
    return any(any(work.glob(pattern)) for pattern in patterns)


def _forget_unit(image: Path) -> None:
    """Remove the unit of length from OME-Zarr images of unknown voxel size, and from images below."""
    for path in sorted(image.rglob("zarr.json")):
        metadata = json.loads(path.read_text(encoding="utf-8"))
        multiscales = metadata.get("attributes", {}).get("ome", {}).get("multiscales", [])
        for axis in (axis for multiscale in multiscales for axis in multiscale["axes"]):
            if axis["type"] == "space":
                axis.pop("unit", None)
        if multiscales:
            write_json(path, metadata)


def _picture(plan: Plan, data: OpenedInput, input_stamp: Stamp) -> OutputImage:
    """Return the restored volume with all that its source states; unknown sizes are omitted."""
    source, reading, (spacing_known, pixel_known) = data.source, data.settings.reading, data.known
    z, y, x = restored_voxel_size(plan)
    facts, crop = facts_of(source, reading), reading.crop
    numbers = [z if plan.images else plan.grid.z.real(z) for z in range(plan.shape[0])]  # in the source
    cropped = crop is not None and (crop.y is not None or crop.x is not None)
    same_pixels = plan.images and plan.scale == 1 and not (cropped or reading.square_pixels)
    _, height, _ = open_volume(plan.input).voxel_size
    return OutputImage(
        Array(plan.restored / "restored" / "0"),
        (z if spacing_known else None, y, x) if pixel_known else (None, None, None),
        restored_origin(plan) if pixel_known else ORIGIN,
        volume=plan.facts.kind == "volume" or (spacing_known and plan.shape[0] > 1),
        display=plan.facts.display,
        name=plan.facts.dataset or "restored",
        history=history_of_result(plan, "restored", input_stamp),
        labels=spread(labels_of(facts, source.shape[0], reading), numbers),
        mrc_metadata=mrc_metadata_of(source, first_slice(reading)),
        tiff_metadata=facts if same_pixels else facts.on_new_pixels(),
        bottom=None if source.upright else source.translation_at((z, height, height))[1] - (height - y) / 2,
        placement=plan.facts.placement,
    )


def _uncertainty(plan: Plan, picture: OutputImage, input_stamp: Stamp) -> OutputImage:
    """Return the uncertainty of a restored picture, which has its pixels, but other intensities."""
    return replace(
        picture,
        voxels=Array(plan.restored / "uncertainty" / "0"),
        history=history_of_result(plan, "uncertainty", input_stamp),
        display=picture.display.model_copy(update={"window": None}),
        tiff_metadata=picture.tiff_metadata and without_calibration(picture.tiff_metadata),
    )


def history_of_result(plan: Plan, quantity: str, input_stamp: Stamp) -> str:
    """Return the provenance of a quantity: files, model, settings."""
    sources = ", ".join(f"{Path(source.path).name} SHA-256 {source.sha256}" for source in plan.facts.sources)
    prefix = "" if quantity == "restored" else f"{quantity} of data "
    sampler = plan.sampler.model_dump_json(exclude_none=True)
    parts = (
        str(input_stamp),  # first, because the header of an MRC file may not hold the rest
        f"{prefix}{describe_origin(plan)}",
        f"sources: {sources}",
        f"sampler: {sampler}",
        f"settings: {plan.hash}",
    )
    return "; ".join(parts)


PROBES = 3
"""Number of windows in which the slices of a stack are compared."""


def explain(plan: Plan, data: OpenedInput, model: RestorationModel) -> Iterator[str]:
    """Yield a sentence for each choice that changes the result."""
    if plan.sampler.neighbours and _neighbours_agree(plan, model):
        yield (
            "neighbouring slices show the same tissue, so it is denoised as a volume; `--no-neighbours` "
            "denoises each slice alone"
        )
    elif plan.sampler.neighbours:
        yield (
            "neighbouring slices differ by much more than their noise, so each is denoised alone, except "
            "where they agree; `--no-neighbours` never combines them"
        )
    if not plan.images and plan.sampler.empty == "plain" and has_empty_regions(plan, open_input(plan)):
        yield "empty regions, such as resin, are only interpolated; `--empty restore` switches this off"
    if plan.corrects_slices and plan.sampler.consistent is None:
        yield "the noise, flicker and small warps of its slices are removed; `--consistent` keeps them"
    if plan.cubic:
        yield "its slices are less than two pixels apart, so cubic interpolation replaces the network"
    if plan.skipped:
        where = "lie outside the tissue mask or are blank" if plan.tissue else "are blank"
        yield f"about {100 * plan.skipped:.3g} % of its tiles {where}, and are skipped"
    if plan.denoiser:
        yield "its slices are noisy, so gaps are filled from denoised ones; `--no-denoise-first` skips this"
    keeps_noise = not plan.grid.z.thick or (plan.denoiser and plan.sampler.consistent)
    if not plan.images and not plan.sampler.even and keeps_noise and not shortcomings(data):
        yield "the measured slices keep their noise, which shows as rows of dots along z; `--even` removes it"


def _neighbours_agree(plan: Plan, model: RestorationModel) -> bool:
    """Return whether neighbouring slices contribute to most of a few windows."""
    from emdiffuse.restoration.corrections.denoising import fuse  # loads PyTorch
    from emdiffuse.restoration.planning.probes import probe_stacks

    stacks = probe_stacks(open_input(plan), PROBES)
    shares = [fuse(model, stack).share for stack in stacks]
    return 2 * sum(map(bool, shares)) > len(stacks)
