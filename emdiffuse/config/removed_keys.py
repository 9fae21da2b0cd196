"""The keys that have been removed, and what happens instead.

Stored configurations and results contain them, and stored hashes cover them. So their sections still read
them, as fields that the schema leaves out, and work that was finished with them stays as it is.
"""

import logging
from collections.abc import Iterator
from typing import Any

from emdiffuse.config.settings import Section
from emdiffuse.runtime.errors import ConfigError

IGNORED_KEYS = {
    "decide": "every specimen is restored, with the steps that its data need",
    "only_if_better": "a trained model is used only where it beats the pretrained one, unless its result is "
    "scored or calibrated",
    "training.feed": "patches are always read as they are needed",
    "patches.restorer": "the planes are always restored by the pretrained vemdiffuse",
}
"""The keys without which the same work is done, each with what happens."""

REFUSED_KEYS = {
    "sampler.ensemble": "remove it, as the flips and rotations gained almost nothing",
    "real_slices": "name that model as the `denoiser`, with `sampler: {denoise_first: true}`",
}
"""The keys that asked for something that can no longer be computed, each with its remedy."""

logger = logging.getLogger(__name__)


def warn_of_removed_keys(values: dict[str, Any], where: str) -> None:
    """Name each removed key of a valid configuration once, however many of its entries have it."""
    entries = [values, *values.get("models", {}).values(), *values.get("restorations", ())]
    written = {key for entry in entries for key in _dotted_keys(entry)}
    for key, effect in IGNORED_KEYS.items():
        if key in written:
            logger.warning("%s: `%s` no longer has an effect: %s", where, key, effect)
    for key, remedy in REFUSED_KEYS.items():
        if key in written:
            logger.warning("%s: `%s` now only keeps finished work; for new work, %s", where, key, remedy)


def refuse_removed_keys(entry: Section, name: str) -> None:
    """Refuse to compute anything for a model or a restoration that needs a removed key."""
    for key in _dotted_keys(entry.model_dump(exclude_defaults=True)):
        if key in REFUSED_KEYS:
            raise ConfigError(f"{name}: `{key}` was removed after emdiffuse 0.8.0; {REFUSED_KEYS[key]}")


def _dotted_keys(values: Any) -> Iterator[str]:
    """Yield all keys of nested mappings, such as ``sampler`` and ``sampler.steps``."""
    if isinstance(values, dict):
        for key, value in values.items():
            yield key
            yield from (f"{key}.{inner}" for inner in _dotted_keys(value))
