"""Compare the noise of an input with that of a model's training data.

A model's description uses other noise estimators than a store's statistics, so a few windows are read here.
"""

from collections.abc import Sequence
from statistics import median

from emdiffuse.imaging.noise import directional_noise_ratios, median_haar_noise_ratio
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.models.description import ModelDescription
from emdiffuse.restoration.planning.probes import spread_windows
from emdiffuse.runtime.result_warnings import warn_of_result
from emdiffuse.stores.volume import Volume


def warn_if_noisy(volume: Volume, description: ModelDescription, slices: Sequence[int]) -> None:
    """Warn if the noise of these slices differs greatly from that of a model's training data."""
    if description.noise is None and description.input_noise is None:
        return
    if warning := unfamiliar_noise(volume, description, slices):
        warn_of_result(volume.path, warning)


def unfamiliar_noise(volume: Volume, description: ModelDescription, slices: Sequence[int]) -> str | None:
    """Describe how the noise of these slices differs from that of a model's training data, if it does."""
    images = [window.read(volume) for window in spread_windows(volume, slices, side=256, count=3)]
    ratios = directional_noise_ratios(enlarge(image, description.scale) for image in images)
    median_ratios = (median(values) for values in zip(*ratios, strict=True))
    warning = description.input_noise_warning(median_ratios)
    return warning or description.noise_warning(median_haar_noise_ratio(images))
