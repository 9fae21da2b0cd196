"""Check a model on the user's own data: choose the test and run it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from math import ceil, prod
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.config.instruments import has_gaps
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import ModelRef, model_ref, shipped_model_for
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.core.tiles import TILE_MULTIPLE
from emdiffuse.decision.decision import correction, decide, filling, stated_chain
from emdiffuse.decision.steps import Decision, Denoise, DenoiseForNetwork, Enlarge, Step
from emdiffuse.enhance.command import command_line
from emdiffuse.enhance.distillation import FEWEST_SLICES
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.checks.binned_copy import EnlargedRegion, measure_enlargement
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.dense_texture import LostTexture, TextureTest
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.evaluation.checks.left_out import compare_with_interpolation, side_view
from emdiffuse.evaluation.checks.removed import Removal, measure_removal
from emdiffuse.evaluation.checks.second_scan import Image, compare_scans, displacement
from emdiffuse.evaluation.checks.section import RestoredSection, restore_section
from emdiffuse.evaluation.checks.spectra import measure_invention, random_field
from emdiffuse.evaluation.checks.stack_denoising import compare_denoisers
from emdiffuse.models.description import read_description
from emdiffuse.models.importing import shipped_version
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.planning.probes import SMALLEST, Window, spread_windows
from emdiffuse.restoration.running.conditions import neighbourhood
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.mentions import filtered
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.threads import in_order, thread_count
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.survey import Survey
from emdiffuse.stores.volume import Volume

WINDOWS = 12
"""Number of regions in which a slice is left out."""
IMAGES = (2, 6)
"""Range of the number of denoised regions. As many again, the most densely textured, test texture loss."""
ENLARGED_WINDOWS = 8
"""Largest number of regions that are enlarged."""
TESTED_SHARE = 1 / 48
"""Fraction of the pixels in these regions. A tested pixel costs 20 restored ones, and 40 in a stack."""
ALIGNED = 0.75
"""Largest displacement of a second scan, in pixels."""
SIDE = 256
"""Height and width of a region, in pixels: one tile."""
REFERENCE = "emdiffuse-n@3"
"""The denoiser that separates noise from tissue in images; it is pinned, so that results stay comparable."""
SECTION_REFERENCE = "emdiffuse-n@9"
"""The same for the slices around gaps."""
MAX_MEASURED = 2**28
"""Number of voxels up to which all slices are examined before the test."""
Result = TypeVar("Result")
Decided = Decision[Enhancement]
AnyCheck = GapCheck | NoiseCheck | EnlargementCheck


def check(restored: Restored, second_scan: Any = None) -> AnyCheck:
    """Test a restoration on the data that it restores; see `check_volume`."""
    second = None if second_scan is None else Restored(second_scan, restored.settings, quiet=True)
    volume = volume_to_test(restored)
    restored.log_hint(partial(command_line, "check", [restored.given]))
    second_volume = None if second is None else _measured(second)
    result = check_volume(volume, restored.decision, Path(volume.path).name, second_volume)
    if isinstance(result, GapCheck):
        result = replace(result, displaced=restored.is_displaced)
    return result if restored.voxel_size else replace(result, pixel_size=None)


def volume_to_test(restored: Restored) -> Volume:
    """Return the input of a restoration with its tissue mask, without converting it."""
    return replace(_measured(restored), tissue_mask=restored.volume.tissue_mask)


def _measured(restored: Restored) -> Volume:
    """Return the input of a restoration with its missing slices; of a large one, only the stated ones."""
    source = restored.volume.source
    shape = source.header.array.shape
    if prod(shape) <= MAX_MEASURED:
        return source.measured_around(0, shape[0] - 1)
    volume = source.measured_around(0, 0)
    missing = tuple(sorted({*volume.facts.missing, *restored.scan.source.missing}))
    return replace(volume, facts=volume.facts.but(missing=missing))


def check_volume(volume: Volume, decision: Decided, name: str, second: Volume | None = None) -> AnyCheck:
    """Test a model on the data that it is to restore; a denoiser may be given a `second` scan of them."""
    enlarges = decision.step(Enlarge) is not None
    if (decision.fills_gaps or enlarges) and second is not None:
        raise ConfigError("--second-scan is for models that denoise images; omit it")
    if decision.narrow_gaps and not _asks_about_own_network(volume, decision):
        return check_interpolation(volume, decision, name)
    if decision.fills_gaps:
        return check_gaps(volume, decision, name)
    if enlarges:
        return check_enlargement(volume, decision, name)
    result = check_noise(volume, decision, name, second)
    gains = _gains(volume, decision, [removal.window for removal in result.removals])
    usable = volume.array.shape[0] - len(volume.facts.missing)
    return replace(result, gains=gains, adaptable=gains is not None and usable >= FEWEST_SLICES)


def _asks_about_own_network(volume: Volume, decision: Decided) -> bool:
    """Return whether a user's network contributes in narrow gaps, where otherwise only denoising matters."""
    is_own = shipped_version(decision.model.folder) is None
    factor = volume.voxel_size[0] / volume.voxel_size[2]
    return is_own and read_description(decision.model).helps_in_narrow_gaps and has_gaps(factor)


def _variant(decision: Decided, model: ModelRef, denoiser: ModelRef | None, sampler: Sampler) -> Decided:
    """Return other networks or settings to test on the same data."""
    return Decision(stated_chain(model, denoiser, sampler, Survey()).steps, decision.request, sampler)


def check_interpolation(volume: Volume, decision: Decided, name: str) -> NoiseCheck:
    """Test the denoiser of a model for slices that are so close that interpolation does most of the rest."""
    if decision.sampler.denoise_first is False:
        raise DataError(
            f"{name}: there is nothing to test, because for slices that are less than two pixels apart only "
            "the denoising can be tested; omit `denoise_first: false`"
        )
    denoiser = decision.denoiser or model_ref(read_description(decision.model).denoiser)
    sampler = Sampler(neighbours=bool(decision.sampler.neighbours), strength=decision.sampler.strength)
    result = check_noise(volume, _variant(decision, denoiser, None, sampler), name)
    return replace(result, interpolator=_name(decision))


def _windows(
    volume: Volume, usable: list[int], count: int, name: str, slices: str, side: int = SIDE
) -> list[Window]:
    """Return the regions to test, or say why there are none."""
    if windows := spread_windows(volume, usable, side, count):
        return windows
    if volume.tissue_link is None:
        raise DataError(f"{name}: there is nothing to test on: all {slices} are empty or damaged")
    raise DataError(
        f"{name}: the tissue mask {volume.tissue_link.name} leaves no square of {SMALLEST} pixels a side to "
        "test on; enlarge or omit it"
    )


def _name(decision: Decided) -> str:
    """Return the name of a model; a project's copy of a shipped one goes by the name of its original."""
    version = shipped_version(decision.model.folder)
    return model_ref(version).label if version else decision.model.label


def _with_shipped_model(decision: Decided, task: str, **switches: bool) -> Decided:
    """Return the steps with which the user would restore the same data without training."""
    kept = {"hide_annotations", "texture", "sharpen"}  # a sample always has a larger error than a mean
    if decision.denoiser:
        kept |= {"denoise_first", "neighbours", "strength"}
    sampler = Sampler.model_validate(decision.sampler.model_dump(include=kept) | switches)
    return _variant(decision, model_ref(shipped_model_for(task)), decision.denoiser, sampler)


def check_noise(volume: Volume, decision: Decided, name: str, second: Volume | None = None) -> NoiseCheck:
    """Run `measure_noise`; a model that the user trained is compared with the shipped one."""
    if second is not None and second.array.shape != volume.array.shape:
        sizes = (" x ".join(map(str, scan.array.shape)) for scan in (second, volume))
        raise DataError(f"{second.path}: a second scan of {' voxels does not match '.join(sizes)} voxels")
    result = measure_noise(volume, decision, name, second)
    if second is not None and (distance := displacement(result.second_scans)) > ALIGNED:
        raise DataError(
            f"{second.path}: this scan is displaced by {distance:.1f} pixels from the first; align it with "
            "`emdiffuse align SECOND FIRST ALIGNED`"
        )
    if shipped_version(decision.model.folder) is None:
        shipped = _with_shipped_model(decision, "emdiffuse-n", neighbours=len(_usable(volume)) > 1)
        result = replace(result, shipped=measure_noise(volume, shipped, name, second))
    return result


def measure_noise(volume: Volume, decision: Decided, name: str, second: Volume | None = None) -> NoiseCheck:
    """Denoise parts of images, and measure whether more than noise was removed."""
    count, side = _affordable_regions(prod(volume.array.shape))
    windows = _windows(volume, _usable(volume), count, name, "images", side)
    texture = TextureTest(volume)
    dense = texture.densest_windows(sorted({window.z for window in windows}), side, count)
    with _quiet():
        measured = on_all_cores(partial(_measure, texture, second, decision), windows)
        removals = _with_invention(
            list(progress(measured, len(windows), "check", "region")), decision, volume
        )
        lost = _lost_texture(texture, decision, removals, dense)
    neighbours = bool(decision.sampler.neighbours)
    strength = decision.sampler.strength
    pixel = volume.voxel_size[2]
    return NoiseCheck(name, _name(decision), removals, None, neighbours, strength, pixel, texture=lost)


def _usable(volume: Volume) -> list[int]:
    return [z for z in range(volume.array.shape[0]) if z not in volume.facts.missing]


def _affordable_regions(pixels: int) -> tuple[int, int]:
    """Return the number and side of regions whose test costs less than denoising all `pixels` of the data."""
    min_count, max_count = IMAGES
    if pixels <= SIDE**2:  # which are tested whole
        return min_count, SIDE
    tested = TESTED_SHARE * pixels
    side = SIDE if tested >= max_count * SIDE**2 else SIDE // 2
    return int(np.clip(round(tested / side**2), min_count, max_count)), side


def _with_invention(removals: list[Removal], decision: Decided, volume: Volume) -> tuple[Removal, ...]:
    """Add the test for invented detail to the plainest region, in which such detail would show most."""

    def denoise_alone(field: Image) -> Image:  # neighbours would lend it real structure
        if read_description(decision.model).context:
            return _restore([random_field(field, 1), field, random_field(field, 2)], 1, decision, volume)
        return _restore([field], 0, decision, volume)

    plainest = min(removals, key=lambda removal: float(removal.scan.std(where=removal.usable)))
    tissue = np.where(plainest.usable, plainest.scan, plainest.scan.mean(where=plainest.usable))
    tested = replace(plainest, invention=measure_invention(tissue, denoise_alone))
    return tuple(tested if removal is plainest else removal for removal in removals)


def _lost_texture(
    texture: TextureTest, decision: Decided, removals: Sequence[Removal], dense: list[Window]
) -> LostTexture | None:
    """Return the largest loss of dense texture, in the tested regions and in some `dense` ones."""

    def denoise(window: Window) -> tuple[Window, Image, Image]:
        image = _read(window, texture.volume)
        return window, image, _denoise(texture, decision, window, image)

    results = [(removal.window, removal.scan, removal.restored) for removal in removals]
    tested = [removal.window for removal in removals]
    others = [window for window in dense if window not in tested]
    if others:
        results += on_all_cores(denoise, others)
    return texture.worst_loss(results)


def _measure(texture: TextureTest, second: Volume | None, decision: Decided, window: Window) -> Removal:
    """Measure what is removed from a window of ``texture.volume``."""
    volume = texture.volume
    image = _read(window, volume)
    denoise = partial(_denoise, texture, decision, window)
    removal = measure_removal(window, image, denoise, partial(_denoise_by, REFERENCE, decision, volume))
    if second is None:
        return removal
    second_image = _read(window, second)
    restored = removal.restored, _denoise(texture, decision, window, second_image, second)
    return replace(removal, second=compare_scans(image, second_image, restored))


def _denoise_by(model: str, decision: Decided, volume: Volume, image: Image) -> Image:
    """Denoise an image of a volume by a shipped model, on the device of a decision."""
    reference = decide(Enhancement(model_ref(model), device=decision.request.device), Survey())
    return _restore([image], 0, reference, volume)


def _denoise(
    texture: TextureTest, decision: Decided, window: Window, image: Image, scan: Volume | None = None
) -> Image:
    """Denoise an image as if it were at a window's position, with the slices that its restoration uses.

    These come from ``texture.volume``, unless another `scan` of it is given.
    """
    volume = texture.volume
    description = read_description(decision.model)
    count = volume.array.shape[0]
    slices = [window.z]
    if decision.sampler.neighbours:
        slices = [z for z in neighbourhood(window.z, count) if z not in volume.facts.missing]
    elif description.context:
        slices = list(context_slices(window.z, count, volume.facts.missing))
    index = slices.index(window.z)
    stack = [_read(window._replace(z=z), scan or volume) for z in slices]
    stack[index] = image
    restored = _restore(stack, index, decision, volume)
    return texture.as_in_the_slice(window, image, restored) if description.keeps_texture else restored


def _restore(stack: list[Image], z: int, decision: Decided, volume: Volume) -> Image:
    """Return one restored slice of a stack that was cut from a volume."""
    decision = _for_region(decision, Reading(data_bar=0, odd_slices="keep"))
    images = np.array(stack, np.float32)
    return restored_slices(images, decision, slice(z, z + 1), volume.intensity.invert)[0].astype(float)


def _read(window: Window, volume: Volume) -> Image:
    """Return the pixels of a window, with the mean in place of NaN."""
    image = window.read(volume).astype(float)
    return np.nan_to_num(image, nan=float(np.nan_to_num(image).sum() / max(np.isfinite(image).sum(), 1)))


def _gains(volume: Volume, decision: Decided, windows: list[Window]) -> dict[str, float] | None:
    """Compare ways to denoise a stack, if its slices are close enough; see `compare_denoisers`."""
    count = volume.array.shape[0]
    if count < 3 or not read_description(decision.model).denoises_images:
        return None
    stacks = []
    for window in windows:
        slices = sorted(
            set(neighbourhood(window.z, count)) - set(volume.facts.missing), key=lambda z: abs(z - window.z)
        )
        stack = np.nan_to_num(np.stack([window._replace(z=z).read(volume) for z in slices]).astype(float))
        padding = [(0, 0), *((0, -side % TILE_MULTIPLE) for side in stack.shape[1:])]
        stacks.append(np.pad((stack - stack.mean()) / (3 * stack.std() or 1), padding, mode="symmetric"))
    return compare_denoisers(stacks, RestorationModel.load(decision.model.folder))


def check_enlargement(volume: Volume, decision: Decided, name: str) -> EnlargementCheck:
    """Run `measure_binned_copy`; a model that the user trained is compared with the shipped one."""
    result = measure_binned_copy(volume, decision, name)
    scale = read_description(decision.model).scale
    if shipped_version(decision.model.folder) is None and scale == TASKS["emdiffuse-r"].scale:
        shipped = _with_shipped_model(decision, "emdiffuse-r")
        result = replace(result, shipped=measure_binned_copy(volume, shipped, name))
    return result


def measure_binned_copy(volume: Volume, decision: Decided, name: str) -> EnlargementCheck:
    """Enlarge parts of images and binned copies of them, and compare the latter with interpolation."""
    count = min(ceil(prod(volume.array.shape) / SIDE**2), ENLARGED_WINDOWS)
    windows = _windows(volume, _usable(volume), count, name, "images")
    if min(volume.array.shape[1:]) < SMALLEST:
        raise DataError(
            f"{name}: the test needs images of at least {SMALLEST} pixels a side; give larger ones"
        )
    scale = read_description(decision.model).scale
    reference = partial(_denoise_by, REFERENCE, decision, volume)

    def enlarge(image: Image) -> Image:
        return _restore([image], 0, decision, volume)

    def measure(window: Window) -> EnlargedRegion:
        return measure_enlargement(window, _read(window, volume), enlarge, scale, reference)

    with _quiet():
        regions = tuple(progress(on_all_cores(measure, windows), len(windows), "check", "region"))
    return EnlargementCheck(name, _name(decision), regions, pixel_size=volume.voxel_size[2])


def check_gaps(volume: Volume, decision: Decided, name: str) -> GapCheck:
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
        side = side_view(volume, partial(_fill, volume, decision), typical, result.baseline)
    return replace(result, side=side, section=measure_section(volume, decision, typical.window))


def measure_gaps(volume: Volume, decision: Decided, name: str) -> GapCheck:
    """Leave out slices of a volume, and compare their restoration with interpolation."""
    count = volume.array.shape[0]
    missing = set(volume.facts.missing)
    if count < 3:
        raise DataError(
            f"{name}: the test leaves out slices and restores them from their neighbours, but there are only "
            f"{count}; give a volume with three or more"
        )
    usable = [z for z in range(1, count - 1) if not {z - 1, z, z + 1} & missing]
    windows = _windows(volume, usable, WINDOWS, name, "slices")
    factor = volume.voxel_size[0] / volume.voxel_size[2]
    compare = partial(compare_with_interpolation, volume, partial(_fill, volume, decision))
    with _quiet():
        compared = tuple(progress(on_all_cores(compare, windows), len(windows), "check", "region"))
    return GapCheck(name, _name(decision), factor, compared, pixel_size=volume.voxel_size[2])


def measure_section(volume: Volume, decision: Decided, window: Window) -> RestoredSection:
    """Return what becomes of a measured slice when the gaps around it are filled."""
    denoise = partial(_denoise_by, SECTION_REFERENCE, decision, volume)
    with _quiet():
        return restore_section(volume, partial(_fill, volume, decision), denoise, window)


def _fill(volume: Volume, decision: Decided, kept: NDArray[Any], grid: SliceGrid, zs: slice) -> NDArray[Any]:
    """Fill the gaps between some slices of a volume, and return a part of the result.

    * kept: (z, y, x), the slices that are not left out.
    * grid: their geometry.
    * zs: which slices of the result to return.
    """
    geometry = {"factor": grid.factor, "thickness": float(grid.thickness), "repair": True}
    decision = _for_region(decision, Reading(odd_slices="keep"), **geometry)
    return restored_slices(kept, decision, zs, volume.intensity.invert)


def _quiet() -> AbstractContextManager[None]:
    """Hide the messages of the small restorations, which repeat those of the whole.

    The progress remains, and so do warnings about the model, which only they load.
    """
    shown = {"share", "about_model"}
    return filtered(lambda record: record.levelno >= logging.ERROR or not shown.isdisjoint(vars(record)))


def _for_region(decision: Decided, reading: Reading, **geometry: Any) -> Decided:
    """Return the same networks for a bare array, which is aligned already and lies within the tissue mask."""
    original = decision.request
    request = Enhancement(decision.model, reading=reading, tiling=original.tiling, **geometry)
    request = replace(request, device=original.device, precision=original.precision, memory=original.memory)
    steps: list[Step] = [
        step for step in decision.steps if isinstance(step, Denoise | DenoiseForNetwork | Enlarge)
    ]
    if decision.fills_gaps:  # which are wider where slices are left out
        survey = Survey(True, float(geometry["factor"]))
        steps.append(filling(decision.model, decision.sampler, survey, bool(decision.denoiser)))
    if decision.fills_gaps or read_description(decision.model).context:
        steps.insert(0, correction(request))
    return Decision(tuple(steps), request, decision.sampler)


def restored_slices(images: NDArray[Any], decision: Decided, zs: slice, invert: bool) -> NDArray[Any]:
    """Return some slices of the restoration of an array (z, y, x), in its intensities.

    With `invert`, the network sees the contrast inverted.
    """
    network_input = negative(images) if invert else images
    restored = Restored(network_input, decision.request, quiet=True, decision=decision)[zs]
    return negative(restored) if invert else np.asarray(restored)


def negative(values: NDArray[Any]) -> NDArray[Any]:
    """Return an image with its contrast inverted, within the limits of its type."""
    return np.asarray(~values if values.dtype.kind in "iu" else -values)


def on_all_cores(test: Callable[[Window], Result], windows: list[Window]) -> Iterator[Result]:
    """Yield the results of a test in the order of the windows."""
    yield test(windows[0])  # alone, as it loads the model for all
    count = thread_count(8)
    with ThreadPoolExecutor(count) as pool:
        yield from in_order(pool, test, windows[1:], count)
