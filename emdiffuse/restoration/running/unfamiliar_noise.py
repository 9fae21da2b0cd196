"""Compare the noise of an input with that of a model's training data.

A model's description states its noise by other estimators than the record's, so this reads a few windows.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median

from emdiffuse.imaging.noise import directional_noise_ratios, median_haar_noise_ratio
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.models.description import Description
from emdiffuse.restoration.planning.probes import spread_windows
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.volume import Volume


def warn_if_noisy(volume: Volume, description: Description, slices: Sequence[int]) -> None:
    """Warn if the noise of slices is far from that which a model learned from."""
    if description.noise is None and description.input_noise is None:
        return
    if warning := unfamiliar_noise(volume, description, slices):
        logger.warning("%s: %s", volume.path, warning)


def unfamiliar_noise(volume: Volume, description: Description, slices: Sequence[int]) -> str | None:
    """Return how the noise of slices differs from that which a model learned from, if it does."""
    images = [each.read(volume) for each in spread_windows(volume, slices, side=256, count=3)]
    ratios = directional_noise_ratios(enlarge(image, description.scale) for image in images)
    unlike = description.input_noise_warning(map(median, zip(*ratios, strict=True)))
    return unlike or description.noise_warning(median_haar_noise_ratio(images))
