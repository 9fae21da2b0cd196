"""Make noisy, blurred or coarse images from the slices of a clean volume, for training or testing.

* The order is that of a microscope: blur, then binning (the mean of `bin` x `bin` pixels), then noise.
* Intensities are scaled so that the slice's range is 0 to 1. The Poisson noise corresponds to no electrons at
  0, and to `electrons` at 1. Gaussian noise is added in the same units.
* The noise is white, or correlated along x by a first-order autoregressive process, like that of a detector
  that lags behind the scan. Each scan line may also get a random offset.
* A setting that is given as an interval is drawn anew for each slice. All random numbers depend only on the
  seed and the slice number.
* In a pair, the degraded image is called "moving" and the clean one "fixed", as in registration.
* Values are rounded and clipped to the type of the volume; a slice is cropped to a multiple of `bin`.
"""

from collections.abc import Iterator
from dataclasses import astuple
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.conversion.provenance import degradation_provenance
from emdiffuse.acquisition.conversion.streaming import (
    copy_into_array,
    default_thread_count,
    open_shared_array,
)
from emdiffuse.acquisition.image_pairs import write_fields
from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.acquisition.intensities.statistics import StackStatistics, finite_extremes, measure_image
from emdiffuse.config import Degrade
from emdiffuse.config.datasets import Noise, NumberOrRange, range_bounds
from emdiffuse.imaging.resampling import block_means
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.outputs import require_replaceable_folder
from emdiffuse.runtime.journal import PartialStore, WorkerSlot, partial_store
from emdiffuse.runtime.memory import current_build_digest
from emdiffuse.stores.array import Box, write_plane
from emdiffuse.stores.facts import PairField, PairsMetadata, VolumeMetadata
from emdiffuse.stores.intensity import IntensityScaling, cast_to
from emdiffuse.stores.pairs import finish_pairs
from emdiffuse.stores.placement import GridStep
from emdiffuse.stores.provenance import SourceFile, digest, reuse_if_current, sources_as_json
from emdiffuse.stores.volume import Volume, open_volume, write_image_metadata

CommonMetadata = dict[str, Any]
"""The metadata that degraded images and pairs have in common."""


def degrade(
    volume: Path, settings: Degrade, out: Path, name: str, images: bool, worker_slot: WorkerSlot | None = None
) -> None:
    """Make pairs (degraded, clean) from a volume's slices, or only the degraded slices if `images` is set.

    `worker_slot` is the number of this worker and the number of workers, if several share the work. A call
    without it finishes the store.
    """
    original = open_volume(volume)
    if min(original.array.shape[1:]) < settings.bin:
        raise DataError(f"{volume}: the slices are too small to be binned; choose a smaller `bin`")
    provenance = degradation_provenance(name, settings, images, original.made)
    parent = original.facts.dataset or original.path.name
    labels = {"dataset": name, "derived_from": parent, "degraded": settings.model_dump(mode="json")}
    sources = _degraded_sources(original) if images else original.facts.sources
    if reuse_if_current(out, lambda: provenance, lambda: {**labels, "sources": sources_as_json(sources)}):
        return
    missing = original.facts.missing
    slices = [z for z in range(0, original.array.shape[0], settings.every) if images or z not in missing]
    require_replaceable_folder(out, [volume])
    with partial_store(
        out, "acquiring", digest(current_build_digest(), provenance.hash), worker_slot
    ) as store:
        write = _write_images if images else _write_pairs
        write(original, slices, settings, store, name, {**labels, "stage": "acquire", "made": provenance})
        if worker_slot is None:
            store.finish()


def _degraded_sources(original: Volume) -> tuple[SourceFile, ...]:
    return tuple(file.but(seen_as="degraded") for file in original.facts.sources)


def degrade_slice(
    image: NDArray[Any], settings: Degrade, scaling: IntensityScaling, number: int
) -> NDArray[Any]:
    """Degrade a slice (y, x), keeping its type; the slice `number` seeds the noise."""
    low = float(scaling.low)
    span = float(scaling.high - scaling.low)
    values = image.astype(np.float64)
    rng = np.random.default_rng([settings.seed, number])
    if blur := _draw_from_range(settings.blur, rng):
        values = gaussian_filter(values, blur)
    signal = (block_means(values, settings.bin) - low) / span
    return cast_to((signal + _draw_noise(signal, settings.noise, rng)) * span + low, image.dtype)


def _draw_noise(
    signal: NDArray[np.float64], settings: Noise, rng: np.random.Generator
) -> NDArray[np.float64]:
    """Draw the noise of an image (y, x), whose range is 0 to 1."""
    noise = np.zeros_like(signal)

    # Poisson noise, with a dose that is drawn on a logarithmic scale, and then Gaussian noise
    if settings.electrons is not None:
        low, high = np.log(range_bounds(settings.electrons))
        electrons = float(np.exp(_draw_from_range((low, high), rng)))
        expected = np.maximum(signal, 0)
        noise = rng.poisson(expected * electrons) / electrons - expected
    noise += _draw_from_range(settings.gaussian, rng) * rng.standard_normal(signal.shape)

    # Correlate the noise along x.
    if rho := _draw_from_range(settings.correlation, rng):
        # the first column keeps unit variance, so that the process is stationary from the start
        noise[:, 1:] *= np.sqrt(1 - rho**2)
        for previous, column in pairwise(noise.T):
            column += rho * previous

    # Add a random offset to each scan line.
    return noise + _draw_from_range(settings.lines, rng) * rng.standard_normal((len(signal), 1))


def _draw_from_range(value: NumberOrRange, rng: np.random.Generator) -> float:
    """Draw a number from a range; return a single number without drawing."""
    low, high = range_bounds(value)
    return low if low == high else float(rng.uniform(low, high))


def _write_images(
    original: Volume,
    slices: list[int],
    settings: Degrade,
    store: PartialStore,
    name: str,
    common: CommonMetadata,
) -> None:
    """Write the degraded slices as separate images, in one stack."""
    depth = len(slices)
    height, width = (side // settings.bin for side in original.array.shape[1:])
    array = open_shared_array(store.path / "0", (depth, height, width), original.array.dtype, store.journal)

    def read(box: Box) -> NDArray[Any]:
        images = []
        for z in slices[box[0]]:  # whole slices, because noise is drawn per slice
            clean = _read_cropped_slice(original, z, settings.bin)
            images.append(degrade_slice(clean, settings, original.intensity.at(z), z)[box[1:]])
        return np.stack(images)

    rows, columns = (slice(0, side.stop // settings.bin) for side in original.valid)
    label = f"degrade {name}"
    block = (1, height, width)
    statistics = copy_into_array(
        array, read, (rows, columns), label, store.journal, default_thread_count(), block
    )
    if store.journal.share:  # one of several workers, which leaves the metadata to the finishing process
        return

    # Each binned pixel lies at the centre of the pixels that it averages.
    centre = (settings.bin - 1) / 2
    step = GridStep(
        shape=array.shape, start=(0, centre, centre), scale=(settings.every, settings.bin, settings.bin)
    )
    metadata = VolumeMetadata(
        **common,
        kind="images",
        sources=_degraded_sources(original),
        intensity=statistics.intensity(name, images=True, invert=original.intensity.invert),
        valid=None if original.facts.valid is None else (0, rows.stop, 0, columns.stop),
        placement=original.facts.placement_after(step),
    )
    z, y, x = original.voxel_size
    size = (z, y * settings.bin, x * settings.bin)
    front, top, left = original.translation
    write_image_metadata(store.path, name, size, metadata, (front, top + y * centre, left + x * centre))


def _write_pairs(
    original: Volume,
    slices: list[int],
    settings: Degrade,
    store: PartialStore,
    name: str,
    common: CommonMetadata,
) -> None:
    """Write each slice as one pair of a degraded and a clean image; see `emdiffuse.stores.pairs`."""
    binning = settings.bin
    z_size, y, x = original.voxel_size
    sizes = {"moving": (z_size, y * binning, x * binning), "fixed": (z_size, y, x)}
    fields = [PairField(group=f"{number:04d}", name=f"slice {z}") for number, z in enumerate(slices)]

    def write_and_measure(numbers: range) -> Iterator[dict[str, Any]]:
        for number in numbers:
            z = slices[number]
            clean = _read_cropped_slice(original, z, binning)[original.valid]
            clean = clean[: len(clean) // binning * binning]
            pair = {"moving": degrade_slice(clean, settings, original.intensity.at(z), z), "fixed": clean}
            for role, image in pair.items():
                write_plane(
                    store.path / fields[number].group / role / "0", image, store.journal.require_current
                )
            yield {
                role: (astuple(measure_image(image)), *finite_extremes(image)) for role, image in pair.items()
            }

    measurements = store.journal.map("pairs", write_and_measure, len(slices), f"degrade {name}", "slice")
    if store.journal.share:
        return
    statistics = {}
    for role in sizes:
        rows, lowest, highest = zip(*(pair[role] for pair in measurements), strict=True)
        images = [SliceStatistics(*row) for row in rows]
        statistics[role] = StackStatistics(original.array.dtype, images, (min(lowest), max(highest)))
    write_fields(store.path, fields, sizes, name, statistics, original.intensity.invert)
    metadata = PairsMetadata(**common, scale=binning, sources=original.facts.sources, fields=tuple(fields))
    finish_pairs(store.path, metadata)


def _read_cropped_slice(volume: Volume, z: int, multiple: int) -> NDArray[Any]:
    """Read a slice, cropped so that its height and width are multiples of `multiple`."""
    height, width = (side // multiple * multiple for side in volume.array.shape[1:])
    return volume.array[z : z + 1, 0:height, 0:width][0]
