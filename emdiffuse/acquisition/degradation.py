"""Make noisy, blurred or coarse images from the slices of a clean volume, for training or testing.

* The order is that of a microscope: blur, then binning (the mean of `bin` x `bin` pixels), then noise.
* Noise is Poisson noise, with `electrons` at the high end of the slice's range and none at its low end, plus
  Gaussian noise, in units of that range; white, or correlated along x by a first-order autoregressive
  process, like that of a detector that lags behind the scan. The brightness of lines along x may vary.
* Ranges are drawn for every slice. All random numbers depend only on (seed, slice).
* Values are rounded and clipped to the type of the volume; a slice is cropped to a multiple of `bin`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import astuple
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.conversion.provenance import degradation_link
from emdiffuse.acquisition.conversion.streaming import default_workers, shared_array, stream
from emdiffuse.acquisition.image_pairs import write_fields
from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.acquisition.intensities.statistics import Statistics, extremes_of, measure_image
from emdiffuse.config import Degrade
from emdiffuse.config.datasets import Noise, Range, ends
from emdiffuse.imaging.resampling import block_means
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.outputs import require_own_folder
from emdiffuse.runtime.journal import PartialStore, Share, partial_store
from emdiffuse.runtime.memory import this_build
from emdiffuse.stores.array import Box, write_plane
from emdiffuse.stores.facts import PairField, PairsFacts, VolumeFacts
from emdiffuse.stores.intensity import Scaling, cast_to
from emdiffuse.stores.pairs import finish_pairs
from emdiffuse.stores.placement import Step
from emdiffuse.stores.provenance import digest, reuse, sources_as_json
from emdiffuse.stores.volume import Volume, open_volume, write_image

Facts = dict[str, Any]
"""The facts that degraded images and pairs have in common."""


def degrade(
    volume: Path, settings: Degrade, out: Path, name: str, images: bool, share: Share | None = None
) -> None:
    """Make pairs (degraded, clean) from a volume's slices, or only the degraded images.

    For `share` see `acquire`.
    """
    origin = open_volume(volume)
    provenance = degradation_link(name, settings, images, origin.made)
    parent = origin.facts.dataset or origin.path.name
    labels = {"dataset": name, "derived_from": parent, "degraded": settings.model_dump(mode="json")}
    if reuse(out, lambda: provenance, lambda: {**labels, "sources": sources_as_json(origin.facts.sources)}):
        return
    missing = origin.facts.missing
    slices = [z for z in range(0, origin.array.shape[0], settings.every) if images or z not in missing]
    require_own_folder(out, [volume])
    with partial_store(out, "acquiring", digest(this_build(), provenance.hash), share) as store:
        write = _write_images if images else _write_pairs
        write(origin, slices, settings, store, name, {**labels, "stage": "acquire", "made": provenance})
        if share is None:
            store.finish()


def degraded(image: NDArray[Any], settings: Degrade, scaling: Scaling, number: int) -> NDArray[Any]:
    """Degrade a slice (y, x), keeping its type; the slice `number` seeds the noise."""
    low = float(scaling.low)
    span = float(scaling.high - scaling.low)
    values = image.astype(np.float64)
    random = np.random.default_rng([settings.seed, number])
    if blur := _drawn(settings.blur, random):
        values = gaussian_filter(values, blur)
    signal = (block_means(values, settings.bin) - low) / span
    return cast_to((signal + _noise(signal, settings.noise, random)) * span + low, image.dtype)


def _noise(signal: NDArray[np.float64], settings: Noise, random: np.random.Generator) -> NDArray[np.float64]:
    """Draw the noise of an image (y, x), whose range is 0 to 1."""
    noise = np.zeros_like(signal)
    if settings.electrons is not None:
        low, high = np.log(ends(settings.electrons))
        electrons = float(np.exp(_drawn((low, high), random)))
        expected = np.maximum(signal, 0)
        noise = random.poisson(expected * electrons) / electrons - expected
    noise += _drawn(settings.gaussian, random) * random.standard_normal(signal.shape)
    if rho := _drawn(settings.correlation, random):
        # the first column keeps unit variance, so that the process is stationary from the start
        noise[:, 1:] *= np.sqrt(1 - rho**2)
        for previous, column in pairwise(noise.T):
            column += rho * previous
    return noise + _drawn(settings.lines, random) * random.standard_normal((len(signal), 1))


def _drawn(value: Range, random: np.random.Generator) -> float:
    """Draw a number from a range; return a single number without drawing."""
    low, high = ends(value)
    return low if low == high else float(random.uniform(low, high))


def _write_images(
    origin: Volume, slices: list[int], settings: Degrade, store: PartialStore, name: str, common: Facts
) -> None:
    """Write the degraded slices as separate images, in one stack."""
    depth = len(slices)
    height, width = (side // settings.bin for side in origin.array.shape[1:])
    array = shared_array(store.path / "0", (depth, height, width), origin.array.dtype, store.journal)

    def read(box: Box) -> NDArray[Any]:
        images = []
        for z in slices[box[0]]:  # whole slices, because noise is drawn per slice
            clean = _whole_slice(origin, z, settings.bin)
            images.append(degraded(clean, settings, origin.intensity.at(z), z)[box[1:]])
        return np.stack(images)

    rows, columns = (slice(0, side.stop // settings.bin) for side in origin.valid)
    label = f"degrade {name}"
    block = (1, height, width)
    statistics = stream(array, read, (rows, columns), label, store.journal, default_workers(), block)
    if store.journal.share:
        return
    centre = (settings.bin - 1) / 2
    step = Step(
        shape=array.shape, start=(0, centre, centre), scale=(settings.every, settings.bin, settings.bin)
    )
    facts = VolumeFacts(
        **common,
        kind="images",
        sources=tuple(file.but(seen_as="degraded") for file in origin.facts.sources),
        intensity=statistics.intensity(name, images=True, invert=origin.intensity.invert),
        valid=None if origin.facts.valid is None else (0, rows.stop, 0, columns.stop),
        placement=origin.facts.placement_after(step),
    )
    z, y, x = origin.voxel_size
    size = (z, y * settings.bin, x * settings.bin)
    front, top, left = origin.translation
    write_image(store.path, name, size, facts, (front, top + y * centre, left + x * centre))


def _write_pairs(
    origin: Volume, slices: list[int], settings: Degrade, store: PartialStore, name: str, common: Facts
) -> None:
    """Write each slice as a field of pairs: see `emdiffuse.stores.pairs`."""
    n = settings.bin
    z_size, y, x = origin.voxel_size
    sizes = {"moving": (z_size, y * n, x * n), "fixed": (z_size, y, x)}
    fields = [PairField(group=f"{number:04d}", name=f"slice {z}") for number, z in enumerate(slices)]

    def write(numbers: range) -> Iterator[dict[str, Any]]:
        for number in numbers:
            z = slices[number]
            clean = _whole_slice(origin, z, n)[origin.valid]
            clean = clean[: len(clean) // n * n]
            pair = {"moving": degraded(clean, settings, origin.intensity.at(z), z), "fixed": clean}
            for role, image in pair.items():
                write_plane(
                    store.path / fields[number].group / role / "0", image, store.journal.require_current
                )
            yield {role: (astuple(measure_image(image)), *extremes_of(image)) for role, image in pair.items()}

    measured = store.journal.map("pairs", write, len(slices), f"degrade {name}", "slice")
    if store.journal.share:
        return
    statistics = {}
    for role in sizes:
        rows, lowest, highest = zip(*(pair[role] for pair in measured), strict=True)
        images = [SliceStatistics(*row) for row in rows]
        statistics[role] = Statistics(origin.array.dtype, images, (min(lowest), max(highest)))
    write_fields(store.path, fields, sizes, name, statistics, origin.intensity.invert)
    facts = PairsFacts(**common, scale=n, sources=origin.facts.sources, fields=tuple(fields))
    finish_pairs(store.path, facts)


def _whole_slice(volume: Volume, z: int, multiple: int) -> NDArray[Any]:
    """Read a slice, cropped to a multiple of pixels a side."""
    height, width = (side // multiple * multiple for side in volume.array.shape[1:])
    if not height or not width:
        raise DataError(f"{volume.array.path}: the slices are too small to be binned")
    return volume.array[z : z + 1, 0:height, 0:width][0]
