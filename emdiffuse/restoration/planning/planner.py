"""Plan a restoration: check that input, model and settings match, and create the empty stores.

Planning has two phases:

* `draft_plan` makes all decisions that enter the hash of the result, and writes nothing. Every restoration
  begins with it, whether a workflow stores the voxels or they are computed when they are read (`on_demand`).
* The noise of the slices is measured afterwards, and gives the *verdicts*: how far each slice is denoised,
  trusted and inverted. A stored restoration gets all of them at once (`with_noise_verdicts`), and any other
  gets them when they are needed.

A *gap* is the space between two input slices, and a *thick* slice averages over several output slices. The
*facts* of a volume or plan are its metadata. ``x.but(...)`` returns a copy of x with some fields changed.
"""

from fractions import Fraction
from math import ceil, prod
from pathlib import Path
from typing import Any

from emdiffuse.config import MINIMUM_FACTOR, Restoration, Sampler, anisotropy_factor
from emdiffuse.config.removed_keys import refuse_removed_keys
from emdiffuse.config.shipped import (
    ModelRef,
    model_folder,
    model_in_folder,
    model_name_of,
    retired_model_named,
)
from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.decision.decision import SHIPPED_DENOISER, decide
from emdiffuse.decision.request import Request
from emdiffuse.decision.steps import StepChain, Steps
from emdiffuse.decision.unused import refuse_unused_keys
from emdiffuse.models.description import (
    WEIGHTS_FILE,
    ModelDescription,
    model_provenance,
    read_description,
    training_sources,
    weights_hash,
)
from emdiffuse.models.finite_weights import require_finite_weights
from emdiffuse.models.importing import shipped_version, shipped_weights_hash
from emdiffuse.models.retired import require_not_retired
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.restoration.corrections.flicker import result_intensity
from emdiffuse.restoration.corrections.trust import initial_trust, with_verdicts
from emdiffuse.restoration.output.intervals import read_calibration
from emdiffuse.restoration.planning.begun import (
    read_started_plan,
    with_stored_choices,
    with_stored_defaults,
)
from emdiffuse.restoration.planning.clean_models import is_too_noisy_for
from emdiffuse.restoration.planning.renewal import renew_store
from emdiffuse.restoration.planning.skipping import estimate_tiles, save_expected_tiles
from emdiffuse.restoration.planning.unfamiliar_noise import warn_if_noisy
from emdiffuse.restoration.planning.untrained_gaps import describe_untrained_gaps
from emdiffuse.restoration.plans.earlier_results import add_missing_manifest, remove_tile_store
from emdiffuse.restoration.plans.footprint import memory_mb
from emdiffuse.restoration.plans.grids import output_intensity, restoration_step, slice_grid
from emdiffuse.restoration.plans.plan import Plan, open_input, write_plan
from emdiffuse.restoration.plans.provenance import (
    complete_sampler,
    intervals_provenance,
    restoration_provenance,
)
from emdiffuse.restoration.plans.tile_size import fit_tiling
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.inputs import require_not_an_input
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.result_warnings import collected_warnings, warn_of_result
from emdiffuse.runtime.status import require_latest_run
from emdiffuse.stores.array import SHARD_SHAPE
from emdiffuse.stores.context import require_neighbours
from emdiffuse.stores.facts import DenoisingSummary, RestoredMetadata, require_provenance
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE, known_pixel_size
from emdiffuse.stores.provenance import Provenance, without_paths
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.version import __version__

CUBIC_ESTIMATOR = "cubic interpolation of the slices, which are denoised first if they are noisy"
"""The estimator of a volume whose voxels are nearly cubic."""
BLENDED_ESTIMATOR = "weighted mean of cubic interpolation and the posterior mean in one network evaluation"
"""The same for a model that `helps_in_narrow_gaps`."""


def make_plan(
    dataset: Path,
    model: Path,
    settings: Restoration,
    out: Path,
    calibration: Path | None = None,
    tissue_mask: Any = None,
    denoiser: Path | None = None,
    steps: Steps = (),
) -> Plan:
    """Plan a restoration that a configuration spells out, or whose `steps` a project has saved.

    * dataset: the store of the input volume.
    * model, denoiser: the folders of the models that the settings name.
    * tissue_mask: the part of the volume to restore; by default all of it.
    * out, calibration: see `plan_chain`.
    """
    require_replaceable_file(out, [path for path in (dataset, model, calibration, denoiser) if path])
    volume = with_tissue_mask(open_volume(dataset), tissue_mask)
    chain = chain_from_settings(volume, model, settings, denoiser, steps)
    return plan_chain(volume, chain, settings, out, calibration)


def chain_from_settings(
    volume: Volume,
    model: Path,
    settings: Restoration,
    denoiser: Path | None = None,
    steps: Steps = (),
) -> StepChain:
    """Return the saved `steps`, or else those of the named models alone; see `make_plan`."""
    if bool(settings.denoiser) != bool(denoiser):
        raise ConfigError("the key `denoiser` and the folder `--denoiser` belong together; give both")
    last_model = model_in_folder(model)
    denoiser_model = model_in_folder(denoiser) if denoiser else None
    if steps:
        return StepChain(steps, last_model, denoiser_model)
    survey = InputSurvey()
    if volume.array.shape[0] > 1 and read_description(model).fills_gaps:
        survey = InputSurvey(True, float(slice_grid(volume).factor), uneven=bool(volume.facts.positions))
    request = Request(
        last_model, settings.sampler, thickness=volume.facts.thickness, denoiser=denoiser_model, alone=True
    )
    refuse_unused_keys(request)
    return StepChain(decide(request, survey).network_steps, last_model, denoiser_model)


def plan_chain(
    volume: Volume,
    chain: StepChain,
    settings: Restoration,
    out: Path,
    calibration: Path | None = None,
    temporary: bool = False,
) -> Plan:
    """Plan the steps that restore a volume, and create the empty stores.

    * volume: a registered volume.
    * chain: the steps to apply.
    * out: the plan's file. The stores are created beside it, unless they exist with the same hash.
    * calibration: a calibration file, which adds the bounds of intervals to the outputs.
    * temporary: whether the stores are only temporary. Otherwise they list the models' training files, which
      may be thousands, so that evaluations can exclude them.
    """
    description = read_description(chain.model)
    if description.fills_gaps and not (volume.facts.missing or volume.facts.positions):
        anisotropy_factor(volume.voxel_size, str(volume.path))  # refuses a volume without gaps

    # Keep the choices of a started restoration; otherwise judge the noise of the slices.
    started = read_started_plan(out)
    plan = draft_plan(volume, chain, settings, calibration, started).but(folder=out.parent)
    if started and (started.restored_by.hash, started.shape) == (plan.restored_by.hash, plan.shape):
        plan = _with_verdict_metadata(with_stored_choices(started, plan), volume)
    else:
        plan = with_noise_verdicts(plan, volume)
    if not plan.facts.denoising:
        warn_if_noisy(volume, description, range(plan.slices))
    plan = plan.but(facts=plan.facts.but(warnings=collected_warnings(volume.facts.warnings)))

    # List the models' training files, each once, and create the stores.
    if not temporary:
        files = (*training_sources(chain.model), *volume.restoration.training_sources)
        if chain.denoiser and plan.facts.denoising:
            files += training_sources(chain.denoiser)
        plan = plan.but(facts=plan.facts.but(training_sources=without_paths(files)))
    _make_stores(plan, volume, continues=started is not None)
    plan = _with_skipped_tiles(plan, volume)

    # Report the plan, and write it.
    announce_inversion(plan)
    shards = prod(ceil(length / side) for length, side in zip(plan.shape, SHARD_SHAPE, strict=True))
    logger.info(
        "%s voxels; shards: %d; tiles of %d x %d pixels; network evaluations per tile: %d",
        " x ".join(map(str, plan.shape)), shards, plan.grid.y.tile, plan.grid.x.tile,
        description.calls(plan.sampler),
    )  # fmt: skip
    write_plan(plan, out)
    return plan


def announce_inversion(plan: Plan) -> None:
    """Say if the network sees any slices with their contrast inverted."""
    if plan.facts.shown_inverted:
        announce(
            "the membranes are bright in %d of %d slices, which the network therefore sees inverted; "
            "the result keeps their contrast",
            plan.facts.shown_inverted,
            plan.slices,
        )


def draft_plan(
    volume: Volume,
    chain: StepChain,
    settings: Restoration,
    calibration: Path | None = None,
    begun: Plan | None = None,
) -> Plan:
    """Return the plan of a restoration, without a folder; see `plan_chain`.

    `begun` is the plan of a started restoration. If it was made for the same request, the new one gets its
    defaults and its hash.
    """
    model = chain.model.folder
    description = read_description(model)
    require_restorable(volume, chain, settings)
    grid = _output_slice_grid(volume, chain)
    if isinstance(grid, SliceGrid):
        _warn_of_gaps(grid, volume, description, chain.filling.narrow_gaps)
    _warn_of_model(description, volume)
    shape = restored_shape(volume, chain)
    tiling = fit_tiling(settings.tiling, shape[1:], description.network)

    # Resolve the defaults of the settings, on which the hash depends.
    denoiser = _choose_denoiser(chain, volume)
    denoiser_description = read_description(chain.denoiser) if chain.denoiser else None
    only_for_network = bool(denoiser) and not chain.denoiser
    sampler = complete_sampler(settings, description, denoiser_description, only_for_network, grid.thick)
    inputs = (
        volume.made,
        model_provenance(model),
        volume.tissue_provenance,
        model_provenance(chain.denoiser) if chain.denoiser else None,
    )
    detail = chain.filling.returned_detail
    # Keep the sampler and tiling of a started restoration if its defaults reproduce its hash.
    if begun:
        earlier = with_stored_defaults(begun, settings, description, denoiser_description)
        if restoration_provenance(earlier, *inputs, detail=detail).hash == begun.restored_by.hash:
            sampler, tiling = earlier.sampler, earlier.tiling
    settings = settings.but(sampler=sampler, tiling=tiling)
    provenance = restoration_provenance(settings, *inputs, detail=detail)

    # If the model corrects thick slices, record how closely the result must match them until they are judged.
    trust = None
    if (
        grid.thick
        and not chain.filling.narrow_gaps
        and description.discounts_noisy_slices(bool(chain.denoiser))
    ):
        trust = initial_trust(sampler)
    plan = Plan(
        steps=chain.steps,
        input=volume.path,
        model=model,
        images=not chain.fills_gaps,
        scale=description.scale,
        context=description.context,
        slices=volume.array.shape[0],
        thickness=grid.thickness if isinstance(grid, SliceGrid) else Fraction(0),
        missing=volume.facts.missing,
        shape=shape,
        tiling=settings.tiling,
        reliable=settings.reliable,
        restored_by=provenance,
        facts=_restored_metadata(volume, chain, provenance, settings, grid, calibration),
        denoiser=denoiser,
        trust=trust,
        matched_ranges=True,
        published_range=description.needs_published_range,
        blended=chain.filling.narrow_gaps and description.helps_in_narrow_gaps,
        offsets=grid.offsets if isinstance(grid, SliceGrid) else (),
    )
    blocks = plan.grid
    estimates = {"blocks": len(blocks), "memory_mb": memory_mb(blocks, len(plan.quantities), description)}
    return with_measurements(plan.but(**estimates), volume)


def require_restorable(volume: Volume, chain: StepChain, settings: Restoration) -> None:
    """Refuse models and settings that do not fit a volume. Only its geometry is used, and no voxel."""
    grid = _output_slice_grid(volume, chain)
    for model in chain.models:
        require_not_retired(model.folder)
    _require_usable(chain.model, volume)
    refuse_removed_keys(settings, settings.title)
    _check_consistency(settings.sampler, volume, grid)
    sampler = read_description(chain.model).resolve(settings.sampler)
    if chain.denoiser:
        _require_denoiser(chain.denoiser, sampler)


def restored_shape(volume: Volume, chain: StepChain) -> tuple[int, int, int]:
    """Return the shape (z, y, x) of the result."""
    _, height, width = volume.array.shape
    scale = read_description(chain.model).scale
    return _output_slice_grid(volume, chain).length, height * scale, width * scale


def _output_slice_grid(volume: Volume, chain: StepChain) -> SliceGrid | ImageStack:
    """Return the slices of the result."""
    slices = volume.array.shape[0]
    if not chain.fills_gaps:
        return ImageStack(slices)
    if slices < 2:
        raise DataError(
            f"{volume.path}: a single slice has no gap to fill; at least two slices are needed", volume.path
        )
    return slice_grid(volume)


def _require_usable(model: ModelRef, volume: Volume) -> None:
    """Refuse a model that cannot restore a volume."""
    description = read_description(model)
    if description.context:
        require_neighbours(volume)
    if not model.is_shipped:  # shipped weights are verified by their checksum instead
        is_plugin = description.network.architecture == "plugin"
        require_finite_weights(model.folder / WEIGHTS_FILE, buffers=is_plugin)


def _require_denoiser(denoiser: ModelRef, sampler: Sampler) -> None:
    """Refuse a model that cannot denoise the slices before their gaps are filled."""
    description = read_description(denoiser)
    if not description.denoises_images:
        raise ConfigError(
            f"denoiser: {denoiser.label} does not denoise a slice in one pass, as emdiffuse-n does; "
            "name another, or restore the slices with it beforehand"
        )
    if sampler.uncertainty:
        description.require_variance()


def _warn_of_model(description: ModelDescription, volume: Volume) -> None:
    """Warn if a model may not suit a volume."""
    size = volume.voxel_size[2] / description.scale
    if volume.voxel_size[2] != UNKNOWN_PIXEL_SIZE and (warning := description.pixel_size_warning(size)):
        warn_of_result(volume.path, warning)
    if warning := description.underperformance_warning:
        warn_of_result(volume.path, warning)
    if description.network.architecture == "plugin":
        from emdiffuse.models.networks.plugin import warn_if_edited  # loads PyTorch

        warn_if_edited(description.network, description.made, description.name)


def _choose_denoiser(chain: StepChain, volume: Volume) -> str | None:
    """Return the `Plan.denoiser`, as far as it is known before single slices are judged."""
    if chain.denoiser:
        return str(chain.denoiser.folder)
    if (
        chain.fills_gaps
        and chain.denoising.slices != "none"
        and is_too_noisy_for(read_description(chain.model), volume)
    ):
        return SHIPPED_DENOISER.name
    return None


def with_noise_verdicts(plan: Plan, volume: Volume) -> Plan:
    """Judge the noise of all slices of a volume, and return a plan that records the verdicts."""
    return _with_verdict_metadata(with_verdicts(plan, volume, range(plan.slices)), volume)


def _with_verdict_metadata(plan: Plan, volume: Volume) -> Plan:
    """Return a plan with the metadata that follow from its verdicts on the slices."""
    plan = with_measurements(plan, volume)
    shown_inverted = sum(plan.inverts(z) for z in range(plan.slices))
    returned_detail = None if plan.trust == 1 else plan.returned_detail
    facts = plan.facts.but(
        denoising=denoising_summary(plan), shown_inverted=shown_inverted, returned_detail=returned_detail
    )
    return plan.but(facts=facts)


def denoising_summary(plan: Plan) -> DenoisingSummary | None:
    """Summarise what a plan denoises before it fills gaps; None if it denoises nothing."""
    trusted = set(range(plan.slices)) - set(plan.missing)
    denoised = [z for z in trusted if plan.denoised_weight(z)]
    if not denoised:
        return None
    replaced = [z for z in denoised if plan.replaces(z)]
    in_part = sum(plan.replaced_weight(z) < 1 for z in replaced)
    name, weights = _name_and_checksum(str(plan.denoiser))
    return DenoisingSummary(
        model=name, weights=weights, slices=len(denoised), replaced=len(replaced), in_part=in_part
    )


def _name_and_checksum(model: str) -> tuple[str, str]:
    """Return how a result cites a model: a shipped one by its version, even if that is retired."""
    if retired := retired_model_named(model):
        return retired.name, retired.weights
    folder = model_folder(model)
    if version := shipped_version(folder):
        return version, shipped_weights_hash(version)
    return model_name_of(folder), weights_hash(folder)


def with_measurements(plan: Plan, volume: Volume) -> Plan:
    """Return a plan with the missing slices and intensity ranges of a volume, or of its measured part."""
    plan = plan.but(missing=volume.facts.missing)
    intensity = output_intensity(result_intensity(plan, volume), plan.grid.z)
    return plan.but(facts=plan.facts.but(intensity=intensity))


def _restored_metadata(
    volume: Volume,
    chain: StepChain,
    tile_provenance: Provenance,
    settings: Restoration,
    grid: SliceGrid | ImageStack,
    calibration: Path | None,
) -> RestoredMetadata:
    """Return the metadata of the restored volume."""
    sampler = settings.sampler
    description = read_description(chain.model)
    weights = weights_hash(chain.model.folder)
    provenance = tile_provenance
    calibrated = None
    if calibration is not None:
        intervals = read_calibration(calibration, weights, sampler, volume.facts.sources)
        provenance = intervals_provenance(tile_provenance, require_provenance(intervals, calibration))
        calibrated = intervals.but(made=None)  # already part of `made`

    # Describe the method. No weights are recorded if cubic interpolation alone gives the result.
    step = restoration_step(grid, volume.array.shape[1:], description.scale)
    estimator = description.estimator(sampler)
    if chain.image_weight != 1:
        estimator += f", {chain.image_weight:g} of the way from the scan"
    if chain.denoising.neighbours and not chain.fills_gaps:
        estimator += ", with neighbouring slices where they agree"
    if chain.filling.narrow_gaps:
        estimator = BLENDED_ESTIMATOR if description.helps_in_narrow_gaps else CUBIC_ESTIMATOR
    needs_network = sampler.draws or sampler.uncertainty or has_wide_gaps(grid)
    only_cubic = estimator == CUBIC_ESTIMATOR and not needs_network
    return RestoredMetadata(
        dataset=settings.dataset,
        made=provenance,
        kind=volume.facts.kind,
        display=volume.facts.display,
        thickness=0.0 if description.fills_gaps else volume.facts.thickness,
        sources=volume.facts.sources,
        missing=() if description.fills_gaps else volume.facts.missing,
        positions=() if description.fills_gaps else volume.facts.positions,
        factor=grid.factor,
        placement=volume.facts.placement_after(step),
        survey=None if description.fills_gaps else volume.facts.survey,
        version=__version__,
        model=settings.model,
        task=description.task,
        zoom=description.zoom,
        estimator=estimator,
        sampler=sampler,
        weights=None if only_cubic else weights,
        calibration=calibrated,
    )


def _check_consistency(sampler: Sampler, volume: Volume, grid: SliceGrid | ImageStack) -> None:
    """Refuse to make a result average to slices that are not thick."""
    if sampler.consistent and not grid.thick:
        raise DataError(
            f"{volume.path}: `sampler.consistent` is for thick slices, but the slice thickness is unknown; "
            "set `slice_thickness`"
        )


def has_wide_gaps(grid: SliceGrid | ImageStack) -> bool:
    """Return whether any gap is too wide for cubic interpolation."""
    return any(grid.width(gap) >= MINIMUM_FACTOR for gap in range(grid.gaps))


def _warn_of_gaps(grid: SliceGrid, volume: Volume, description: ModelDescription, cubic: bool) -> None:
    """Warn about gaps that the model was not trained for, and missing slices that cannot be restored."""
    filled = [gap for gap in range(grid.gaps) if grid.generated(gap)]
    untrained = [gap for gap in filled if not description.is_trained_for(grid.width(gap))]
    if cubic or description.helps_in_narrow_gaps:
        untrained = [gap for gap in untrained if grid.width(gap) >= MINIMUM_FACTOR]
    if untrained:
        pixel_size = known_pixel_size(volume.voxel_size[2])
        message = describe_untrained_gaps(grid, untrained, description.factors, pixel_size)
        warn_of_result(volume.path, volume.facts.with_file_names(message))
    if end_slices := sorted(set(grid.missing) & set(grid.bounding_slices)):
        slices = volume.facts.with_file_names(describe_slices(end_slices))
        warn_of_result(
            volume.path,
            f"{slices} cannot be filled in at an end of the volume, so the nearest good slice is copied",
        )


def _with_skipped_tiles(plan: Plan, volume: Volume) -> Plan:
    """Store the tissue mask and the expected tiles for the workers, and return the updated plan."""
    if volume.tissue_mask:
        volume.tissue_mask.save(plan.tissue_file)
    else:
        plan.tissue_file.unlink(missing_ok=True)
    expected = estimate_tiles(plan, open_input(plan))
    if expected.all():
        return plan
    save_expected_tiles(plan, expected)
    announce("about %.3g %% of the tiles hold tissue; the others are skipped", 100 * expected.mean())
    return plan.but(skipped=float(1 - expected.mean()))


def _make_stores(plan: Plan, volume: Volume, continues: bool) -> None:
    """Create level 0 of the restored volume unless it belongs to this plan, and remove what does not."""
    require_latest_run()
    require_not_an_input(plan.restored, (plan.input, plan.model))
    add_missing_manifest(plan.restored)
    renew_store(plan, volume, continues)
    remove_tile_store(plan)
