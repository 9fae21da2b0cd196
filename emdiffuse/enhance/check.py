"""Test a model on the user's own data, for which there is no ground truth (`emdiffuse check`).

The test depends on the task. Each restores a few *windows*, or regions, which are small parts of slices.

* Filling the gaps between slices: leave out measured slices, and compare their restoration with
  interpolation.
* Denoising: examine the *removal*, the image minus its denoised version, which should contain only noise.
* Enlarging: enlarge a binned copy of the image, and compare the result with interpolation.

A *decision* holds the steps of a restoration, with their models and settings. A *shipped* model is one that
comes with the package. `volume.facts` is the metadata of a volume, and `name` is what messages call the data.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from itertools import chain
from math import ceil, prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.config.instruments import has_gaps
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.decision.decision import (
    SHIPPED_DENOISER,
    correction_for,
    decide,
    filling_steps,
    has_useful_neighbours,
    only_denoising,
)
from emdiffuse.decision.steps import Decision, Denoise, Enlarge, Step
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.checks.binned_copy import EnlargedRegion, measure_enlargement
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.dense_texture import LostTexture, TextureTest
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.evaluation.checks.left_out import (
    compare_with_interpolation,
    group_sections,
    restore_sections,
    side_view,
)
from emdiffuse.evaluation.checks.removed import RemovalMeasurement, measure_removal
from emdiffuse.evaluation.checks.second_scan import Image, compare_scans, median_displacement
from emdiffuse.evaluation.checks.section import RestoredSection, worst_section
from emdiffuse.evaluation.checks.spectra import measure_invention, random_field
from emdiffuse.evaluation.checks.stack_denoising import DenoisedStack, StackGain, gain_over_gaussians
from emdiffuse.evaluation.checks.weave import Weave, find_weave
from emdiffuse.imaging.fill import with_mean_for_nan
from emdiffuse.models.description import read_description
from emdiffuse.models.importing import shipped_version
from emdiffuse.restoration.inputs.conditions import denoising_slices, neighbourhood
from emdiffuse.restoration.planning.probes import MIN_WINDOW_SIDE, ProbeWindow, spread_windows
from emdiffuse.restoration.planning.stack_survey import compare_stored_slices
from emdiffuse.restoration.plans.grids import slice_grid
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.mentions import filter_messages
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.threads import map_in_threads
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import Volume

LEFT_OUT_WINDOW_COUNT = 12
"""Number of regions in which a slice is left out."""
SECTION_WINDOW_COUNT = 8
"""Number of regions in which a measured slice is compared with the result."""
DENOISED_WINDOW_RANGE = (2, 6)
"""Smallest and largest number of regions that are denoised. The same number of densely textured regions is
added to test for a loss of texture."""
MAX_ENLARGED_WINDOWS = 8
"""Largest number of regions that are enlarged."""
TESTED_FRACTION = 1 / 48
"""Fraction of all pixels that the denoised regions should cover. Testing a pixel takes as long as restoring
20, or 40 in a stack."""
MAX_SCAN_DISPLACEMENT = 0.75
"""Largest displacement of a second scan, in pixels."""
WINDOW_SIDE = 256
"""Height and width of a region, in pixels: one tile."""
MAX_SCREENED_VOXELS = 2**28
"""Number of voxels up to which all slices are examined before the test."""
EnhancementDecision = Decision[Enhancement]
AnyCheck = GapCheck | NoiseCheck | EnlargementCheck


def check(restored: Restored, second_scan: Any = None) -> AnyCheck:
    """Test a restoration on the data that it restores; see `check_volume`."""
    second = None if second_scan is None else Restored(second_scan, restored.settings, quiet=True)
    volume = volume_to_test(restored)
    restored.log_hint()
    second_volume = None if second is None else _measured_input(second)
    result = check_volume(volume, restored.decision, Path(volume.path).name, second_volume)
    if isinstance(result, GapCheck):
        result = replace(result, displaced=restored.is_displaced)
    return result if restored.voxel_size else replace(result, pixel_size=None)


def volume_to_test(restored: Restored) -> Volume:
    """Return the input of a restoration with its tissue mask, without converting it."""
    return replace(_measured_input(restored), tissue_mask=restored.volume.tissue_mask)


def _measured_input(restored: Restored) -> Volume:
    """Return the input of a restoration, with metadata that list its missing slices.

    Only a small input is searched for missing slices as a whole. For a large one, the list has those that its
    source declares, and any at its very beginning.
    """
    source = restored.volume.source
    shape = source.header.array.shape
    if prod(shape) <= MAX_SCREENED_VOXELS:
        return source.measured_around(0, shape[0] - 1)
    volume = source.measured_around(0, 0)
    missing = tuple(sorted({*volume.facts.missing, *restored.scan.source.missing}))
    return replace(volume, facts=volume.facts.but(missing=missing))


def check_volume(
    volume: Volume, decision: EnhancementDecision, name: str, second: Volume | None = None
) -> AnyCheck:
    """Test a model on the data that it is to restore; a denoiser may be given a `second` scan of them."""
    enlarges = decision.step(Enlarge) is not None
    if (decision.fills_gaps or enlarges) and second is not None:
        raise ConfigError("--second-scan is for models that denoise images; omit it")
    if decision.filling.narrow_gaps and not _uses_own_network_in_narrow_gaps(volume, decision):
        if decision.sampler.denoise_first is False:
            raise DataError(
                f"{name}: there is nothing to test, because for slices that are less than two pixels apart "
                "only the denoising can be tested; omit `denoise_first: false`"
            )
        result = check_noise(volume, only_denoising(decision), name)
        return replace(result, interpolator=_model_name(decision))
    if decision.fills_gaps:
        return check_gaps(volume, decision, name)
    if enlarges:
        return check_enlargement(volume, decision, name)
    result = check_noise(volume, decision, name, second)
    gain = _gain_in_stack(volume, decision, [removal.window for removal in result.removals])
    return replace(result, stack_gain=gain)


def _uses_own_network_in_narrow_gaps(volume: Volume, decision: EnhancementDecision) -> bool:
    """Return whether a network that the user trained helps to fill gaps of less than two pixels.

    Otherwise such gaps are mostly interpolated, so that only the denoising is worth testing.
    """
    is_own = shipped_version(decision.model.folder) is None
    factor = volume.voxel_size[0] / volume.voxel_size[2]
    return is_own and read_description(decision.model).helps_in_narrow_gaps and has_gaps(factor)


def _test_windows(
    volume: Volume, usable: list[int], count: int, name: str, slices: str, side: int = WINDOW_SIDE
) -> list[ProbeWindow]:
    """Return up to `count` regions in the `usable` slices, or raise a `DataError` if there are none.

    `slices` is the word for the slices in that error.
    """
    if windows := spread_windows(volume, usable, side, count):
        return windows
    if volume.tissue_provenance is None:
        raise DataError(f"{name}: there is nothing to test on: all {slices} are empty or damaged")
    raise DataError(
        f"{name}: the tissue mask {volume.tissue_provenance.name} leaves no square of {MIN_WINDOW_SIDE} "
        "pixels a side to test on; enlarge or omit it"
    )


def _model_name(decision: EnhancementDecision) -> str:
    """Return the name of a model; a project's copy of a shipped one goes by the name of its original."""
    version = shipped_version(decision.model.folder)
    return version.partition("@")[0] if version else decision.model.label


def _with_shipped_model(decision: EnhancementDecision, task: str) -> EnhancementDecision:
    """Return the steps with which the user would restore the same data without training."""
    model = model_ref(shipped_model_for(task))
    # Keep texture and sharpening for a fair comparison, because a sample has a larger error than a mean.
    kept = {"hide_annotations", "texture", "sharpen", "strength"}
    if decision.denoiser:
        kept |= {"denoise_first", "neighbours"}
    sampler = Sampler.model_validate(decision.sampler.model_dump(include=kept))
    if decision.denoiser or not decision.fills_gaps:
        return replace(decision, model=model, sampler=sampler)
    request = replace(decision.request, model=model, denoiser=None, sampler=sampler, alone=True)
    return replace(decide(request, InputSurvey()), survey=decision.survey)  # with the model's own denoising


def check_noise(
    volume: Volume, decision: EnhancementDecision, name: str, second: Volume | None = None
) -> NoiseCheck:
    """Run `measure_noise`; a model that the user trained is compared with the shipped one."""
    if second is not None and second.array.shape != volume.array.shape:
        sizes = (" x ".join(map(str, scan.array.shape)) for scan in (second, volume))
        raise DataError(f"{second.path}: a second scan of {' voxels does not match '.join(sizes)} voxels")
    result = measure_noise(volume, decision, name, second)
    if second is not None and (distance := median_displacement(result.second_scans)) > MAX_SCAN_DISPLACEMENT:
        raise DataError(
            f"{second.path}: this scan is displaced by {distance:.1f} pixels from the first; align it with "
            "`emdiffuse align SECOND FIRST ALIGNED`"
        )
    if shipped_version(decision.model.folder) is None:
        denoising = replace(decision.denoising, neighbours=_has_close_slices(volume, decision))
        shipped = replace(_with_shipped_model(decision, "emdiffuse-n"), steps=(denoising,))
        result = replace(result, shipped=measure_noise(volume, shipped, name, second))
    return result


def _has_close_slices(volume: Volume, decision: EnhancementDecision) -> bool:
    """Return whether neighbouring slices can help; the decision for a project's dataset has no survey."""
    if decision.survey:
        return has_useful_neighbours(decision.survey)
    is_stack = len(_usable_slices(volume)) > 1
    return is_stack and has_useful_neighbours(compare_stored_slices(InputSurvey(stack=True), volume))


def measure_noise(
    volume: Volume, decision: EnhancementDecision, name: str, second: Volume | None = None
) -> NoiseCheck:
    """Denoise parts of images, and measure whether more than noise was removed."""
    count, side = _affordable_regions(prod(volume.array.shape))
    windows = _test_windows(volume, _usable_slices(volume), count, name, "images", side)
    texture = _texture_test(volume, decision)
    dense = texture.densest_windows(sorted({window.z for window in windows}), side, count)
    with _quiet():
        measured = _test_each(partial(_measure, texture, second, decision), windows)
        removals = _with_invention_test(
            list(progress(measured, len(windows), "check", "region")), decision, volume
        )
        lost = _lost_texture(texture, decision, removals, dense)
        weave = _weave(volume, decision, windows)
    neighbours = decision.denoising.neighbours
    strength = decision.image_weight
    pixel = volume.voxel_size[2]
    model = _model_name(decision)
    return NoiseCheck(name, model, removals, None, neighbours, strength, pixel, texture=lost, weave=weave)


def _weave(volume: Volume, decision: EnhancementDecision, windows: list[ProbeWindow]) -> Weave | None:
    """Return what a model invents around the particles in the slices of some windows."""
    context = read_description(decision.model).context

    def restore_alone(image: Image) -> Image:
        return _restore([image] * (2 * context + 1), context, decision, volume)

    return find_weave(volume, sorted({window.z for window in windows}), restore_alone)


def _texture_test(volume: Volume, decision: EnhancementDecision) -> TextureTest:
    return TextureTest(volume, replace(decision.request, model=decision.model).load_model())


def _usable_slices(volume: Volume) -> list[int]:
    return [z for z in range(volume.array.shape[0]) if z not in volume.facts.missing]


def _affordable_regions(pixels: int) -> tuple[int, int]:
    """Return the number and the width of regions whose test costs less than denoising all `pixels`."""
    min_count, max_count = DENOISED_WINDOW_RANGE
    if pixels <= WINDOW_SIDE**2:  # such small data are tested whole
        return min_count, WINDOW_SIDE
    tested = TESTED_FRACTION * pixels
    side = WINDOW_SIDE if tested >= max_count * WINDOW_SIDE**2 else WINDOW_SIDE // 2
    return int(np.clip(round(tested / side**2), min_count, max_count)), side


def _with_invention_test(
    removals: list[RemovalMeasurement], decision: EnhancementDecision, volume: Volume
) -> tuple[RemovalMeasurement, ...]:
    """Add the test for invented detail to the plainest region, in which such detail would show most."""

    def denoise_alone(field: Image) -> Image:
        # Real neighbours would add real structure, so a model that needs neighbours gets random ones.
        if read_description(decision.model).context:
            return _restore([random_field(field, 1), field, random_field(field, 2)], 1, decision, volume)
        return _restore([field], 0, decision, volume)

    plainest = min(removals, key=lambda removal: float(removal.scan.std(where=removal.usable)))
    tissue = np.where(plainest.usable, plainest.scan, plainest.scan.mean(where=plainest.usable))
    tested = replace(plainest, invention=measure_invention(tissue, denoise_alone))
    return tuple(tested if removal is plainest else removal for removal in removals)


def _lost_texture(
    texture: TextureTest,
    decision: EnhancementDecision,
    removals: Sequence[RemovalMeasurement],
    dense: list[ProbeWindow],
) -> LostTexture | None:
    """Return the largest loss of dense texture, in the tested regions and in some `dense` ones."""

    def denoise(window: ProbeWindow) -> tuple[ProbeWindow, Image, Image]:
        image = _read(window, texture.volume)
        return window, image, _denoise(texture, decision, window, image)

    results = [(removal.window, removal.scan, removal.restored) for removal in removals]
    tested = [removal.window for removal in removals]
    if others := [window for window in dense if window not in tested]:
        results += _test_each(denoise, others)
    return texture.worst_loss(results)


def _measure(
    texture: TextureTest, second: Volume | None, decision: EnhancementDecision, window: ProbeWindow
) -> RemovalMeasurement:
    """Denoise a window of ``texture.volume`` and measure what is removed; compare with any `second` scan."""
    volume = texture.volume
    image = _read(window, volume)
    denoise = partial(_denoise, texture, decision, window)
    removal = measure_removal(window, image, denoise, partial(_denoise_with_reference, decision, volume))
    if second is None:
        return removal
    second_image = _read(window, second)
    restored = removal.restored, _denoise(texture, decision, window, second_image, second)
    return replace(removal, second=compare_scans(image, second_image, restored))


def _denoise_with_reference(decision: EnhancementDecision, volume: Volume, image: Image) -> Image:
    """Separate the noise of an image from its tissue by the shipped denoiser, on the device of a decision."""
    reference = decide(Enhancement(SHIPPED_DENOISER, device=decision.request.device), InputSurvey())
    return _restore([image], 0, reference, volume)


def _denoise(
    texture: TextureTest,
    decision: EnhancementDecision,
    window: ProbeWindow,
    image: Image,
    scan: Volume | None = None,
) -> Image:
    """Denoise an image in place of a window of ``texture.volume``, with the neighbours that the model uses.

    The neighbouring slices come from that volume, or from `scan` if this other scan of it is given.
    """
    volume = texture.volume
    description = read_description(decision.model)
    count = volume.array.shape[0]
    slices = [window.z]
    if decision.denoising.neighbours:
        slices = [z for z in neighbourhood(window.z, count) if z not in volume.facts.missing]
    elif description.context:
        slices = list(context_slices(window.z, count, volume.facts.missing))
    index = slices.index(window.z)
    stack = [_read(window._replace(z=z), scan or volume) for z in slices]
    stack[index] = image
    restored = _restore(stack, index, decision, volume)
    if not description.native:
        return restored
    seen = denoising_slices(volume, window.z) if decision.denoising.neighbours else slices
    return texture.with_tissue_from_context(window, seen, image, restored)


def _restore(stack: list[Image], z: int, decision: EnhancementDecision, volume: Volume) -> Image:
    """Return one restored slice of a stack that was cut from a volume."""
    reading = Reading(data_bar=0, odd_slices="keep", particles=decision.request.reading.particles)
    decision = _for_region(decision, reading)
    images = np.array(stack, np.float32)
    return restored_slices(images, decision, slice(z, z + 1), volume.intensity.invert)[0].astype(float)


def _read(window: ProbeWindow, volume: Volume) -> Image:
    """Return the pixels of a window, with the mean in place of NaN."""
    return with_mean_for_nan(window.read(volume).astype(float))


def _gain_in_stack(
    volume: Volume, decision: EnhancementDecision, windows: list[ProbeWindow]
) -> StackGain | None:
    """Estimate the gain of the restoration over Gaussian filters, if the slices are close enough."""
    if volume.array.shape[0] < 3 or not _has_close_slices(volume, decision):
        return None
    texture = _texture_test(volume, decision)

    def stack_at(window: ProbeWindow) -> DenoisedStack:
        slices = np.stack([_read(window._replace(z=z), volume) for z in denoising_slices(volume, window.z)])
        alone = _denoise_with_reference(decision, volume, slices[0])
        # The estimate adds noise only to the first slice, so the others can come from the volume.
        return DenoisedStack(slices, alone, lambda stack: _denoise(texture, decision, window, stack[0]))

    with _quiet():
        return gain_over_gaussians([stack_at(window) for window in windows])


def check_enlargement(volume: Volume, decision: EnhancementDecision, name: str) -> EnlargementCheck:
    """Run `measure_binned_copy`; a model that the user trained is compared with the shipped one."""
    result = measure_binned_copy(volume, decision, name)
    scale = read_description(decision.model).scale
    if shipped_version(decision.model.folder) is None and scale == TASKS["emdiffuse-r"].scale:
        shipped = _with_shipped_model(decision, "emdiffuse-r")
        result = replace(result, shipped=measure_binned_copy(volume, shipped, name))
    return result


def measure_binned_copy(volume: Volume, decision: EnhancementDecision, name: str) -> EnlargementCheck:
    """Enlarge parts of images and binned copies of them, and compare the latter with interpolation."""
    count = min(ceil(prod(volume.array.shape) / WINDOW_SIDE**2), MAX_ENLARGED_WINDOWS)
    windows = _test_windows(volume, _usable_slices(volume), count, name, "images")
    if min(volume.array.shape[1:]) < MIN_WINDOW_SIDE:
        raise DataError(
            f"{name}: the test needs images of at least {MIN_WINDOW_SIDE} pixels a side; give larger ones"
        )
    scale = read_description(decision.model).scale
    reference = partial(_denoise_with_reference, decision, volume)

    def enlarge(image: Image) -> Image:
        return _restore([image], 0, decision, volume)

    def measure(window: ProbeWindow) -> EnlargedRegion:
        return measure_enlargement(window, _read(window, volume), enlarge, scale, reference)

    with _quiet():
        regions = tuple(progress(_test_each(measure, windows), len(windows), "check", "region"))
        weave = _weave(volume, decision, windows)
    return EnlargementCheck(name, _model_name(decision), regions, volume.voxel_size[2], weave=weave)


def check_gaps(volume: Volume, decision: EnhancementDecision, name: str) -> GapCheck:
    """Run `measure_gaps`, and add a side view, a section and, for a trained model, the shipped one."""
    result = measure_gaps(volume, decision, name)
    if volume.facts.positions:
        logger.warning("%s: this test assumes evenly spaced slices, so its result is approximate", name)
    if shipped_version(decision.model.folder) is None:
        shipped = _with_shipped_model(decision, "vemdiffuse-i")
        result = replace(result, shipped=measure_gaps(volume, shipped, name))
    if not has_gaps(result.factor):
        return result
    typical = result.compared[result.typical]
    with _quiet():
        side = side_view(volume, partial(_fill_gaps, volume, decision), typical, result.baseline)
    sections = measure_sections(volume, decision, typical.window)
    worst = worst_section(sections)
    wiped = tuple(section.window.z for section in sections if section.is_smoothed)
    remedy = worst.remedy(decision.sampler, slice_grid(volume).thick)
    return replace(result, side=side, section=worst, wiped=wiped, remedy=remedy)


def measure_gaps(volume: Volume, decision: EnhancementDecision, name: str) -> GapCheck:
    """Leave out slices of a volume, and compare their restoration with interpolation."""
    count = volume.array.shape[0]
    missing = set(volume.facts.missing)
    if count < 3:
        raise DataError(
            f"{name}: the test leaves out slices and restores them from their neighbours, but there are only "
            f"{count}; give a volume with three or more"
        )
    usable = [z for z in range(1, count - 1) if not {z - 1, z, z + 1} & missing]
    windows = _test_windows(volume, usable, LEFT_OUT_WINDOW_COUNT, name, "slices")
    factor = volume.voxel_size[0] / volume.voxel_size[2]
    compare = partial(compare_with_interpolation, volume, partial(_fill_gaps, volume, decision))
    with _quiet():
        compared = tuple(progress(_test_each(compare, windows), len(windows), "check", "region"))
    return GapCheck(name, _model_name(decision), factor, compared, pixel_size=volume.voxel_size[2])


def measure_sections(
    volume: Volume, decision: EnhancementDecision, window: ProbeWindow
) -> tuple[RestoredSection, ...]:
    """Return what filling the gaps does to measured slices: in a window, and all over the volume."""
    windows = [window, *spread_windows(volume, _usable_slices(volume), WINDOW_SIDE, SECTION_WINDOW_COUNT)]
    restore = partial(restore_sections, volume, partial(_fill_gaps, volume, decision))
    sections = chain.from_iterable(_test_each(restore, group_sections(volume, windows)))
    with _quiet():
        return tuple(progress(sections, len(set(windows)), "check", "section"))


def _fill_gaps(
    volume: Volume, decision: EnhancementDecision, kept: NDArray[Any], grid: SliceGrid, zs: slice
) -> NDArray[Any]:
    """Fill the gaps between some slices of a volume, and return a part of the result.

    * kept: (z, y, x), the slices that are not left out.
    * grid: their geometry.
    * zs: which slices of the result to return.
    """
    geometry = {"factor": grid.factor, "thickness": float(grid.thickness), "repair": True}
    decision = _for_region(decision, Reading(odd_slices="keep"), **geometry)
    return restored_slices(kept, decision, zs, volume.intensity.invert)


def _quiet() -> AbstractContextManager[None]:
    """Hide the messages of the small test restorations, which repeat those about the whole input.

    Errors, progress and warnings about the model remain; only these restorations load the model.
    """
    shown = {"share", "about_model"}  # attributes that mark log records; "share" marks progress
    return filter_messages(
        lambda record: record.levelno >= logging.ERROR or not shown.isdisjoint(vars(record))
    )


def _for_region(decision: EnhancementDecision, reading: Reading, **geometry: Any) -> EnhancementDecision:
    """Return a decision with the same networks, for an array that was cut from the input.

    The array needs no alignment and no tissue mask. `geometry` has more settings, such as its `factor`.
    """
    original = decision.request
    request = Enhancement(decision.model, reading=reading, tiling=original.tiling, **geometry)
    request = replace(request, device=original.device, precision=original.precision, memory=original.memory)
    steps: list[Step] = list(decision.network_steps)
    if decision.fills_gaps:  # make these steps anew, because leaving out slices widens the gaps
        survey = InputSurvey(stack=True, factor=float(geometry["factor"]))
        detail = decision.filling.returned_detail or "evenly"
        wider = replace(request, sampler=decision.sampler)
        steps = filling_steps(wider, survey, decision.model, decision.step(Denoise), detail)
    if decision.fills_gaps or read_description(decision.model).context:
        steps.insert(0, correction_for(request))
    return Decision(tuple(steps), decision.model, decision.denoiser, request, decision.sampler)


def restored_slices(
    images: NDArray[Any], decision: EnhancementDecision, zs: slice, invert: bool
) -> NDArray[Any]:
    """Return some slices of the restoration of an array (z, y, x), in its intensities.

    With `invert`, the network sees the contrast inverted.
    """
    network_input = negative(images) if invert else images
    restored = Restored(network_input, decision.request, quiet=True, decision=decision)[zs]
    return negative(restored) if invert else np.asarray(restored)


def negative(values: NDArray[Any]) -> NDArray[Any]:
    """Return an image with its contrast inverted, within the limits of its type."""
    return np.asarray(~values if values.dtype.kind in "iu" else -values)


def _test_each[Place, Result](test: Callable[[Place], Result], windows: list[Place]) -> Iterator[Result]:
    """Yield the results of a test in the order of the windows."""
    yield test(windows[0])  # before the threads start, as the first test loads the model for all
    yield from map_in_threads(test, windows[1:])
