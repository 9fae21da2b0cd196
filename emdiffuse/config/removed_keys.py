"""The keys that have been removed, and what happens instead.

Stored configurations and results contain them, and stored hashes cover them. So their sections still read
them, as fields that the schema leaves out, and work that was finished with them stays as it is.
"""

import logging
from collections.abc import Iterator
from typing import Any

from emdiffuse.config.entries import Entries
from emdiffuse.config.models import Model
from emdiffuse.config.registry import PRETRAINING, import_plugins, plugin_files
from emdiffuse.config.restorations import Restoration
from emdiffuse.runtime.errors import ConfigError

SCAN_AGAIN = "scan some fields twice, or also slowly, and give `emdiffuse init` these pairs beside your data"
SINGLE_SCANS = f"a denoiser cannot learn from single noisy scans; {SCAN_AGAIN}"
STOPPED_TRAINING = " (emdiffuse 0.8.0 can finish a stopped training of this kind)"

IGNORED_KEYS = {
    "decide": "every specimen is restored, with the steps that its data need",
    "only_if_better": "a trained model is used only where it beats the pretrained one, unless its result is "
    "scored or calibrated",
    "training.feed": "patches are always read as they are needed",
    "patches.restorer": "the planes are always restored by the pretrained vemdiffuse; keep the key for a "
    "finished model, which would otherwise be trained again",
}
"""The keys without which the same work is done, each with what happens."""

REFUSED_KEYS = {
    "sampler.ensemble": "remove it, as the flips and rotations gained almost nothing",
    "real_slices": "name that model as the `denoiser`, with `sampler: {denoise_first: true}`",
    "channel: all": "choose one channel, as detectors are no longer combined",
    "training.blind_spot": SCAN_AGAIN,
    "patches.context": "remove it, as every denoiser can use the neighbouring slices when it restores",
    "patches.left_out_slices": "remove it, so that the model learns from the lateral planes alone",
}
"""The keys that asked for something that can no longer be computed, each with its remedy."""

logger = logging.getLogger(__name__)


def warn_of_removed_keys(values: dict[str, Any], config: Entries, where: str) -> None:
    """Name each removed key among the `values` of a configuration once, however many entries have it."""
    entries = [values, *values.get("models", {}).values(), *values.get("restorations", ())]
    written = {key for entry in entries for key in _dotted_keys(entry)}
    written |= {f"channel: {dataset.channel}" for dataset in config.datasets.values()}
    for key, effect in IGNORED_KEYS.items():
        if key in written:
            logger.warning("%s: `%s` no longer has an effect: %s", where, key, effect)
    for key, remedy in REFUSED_KEYS.items():
        if key in written:
            logger.warning("%s: `%s` now only keeps finished work; for new work, %s", where, key, remedy)
    for name in filter(config.learns_from_single_scans, config.models):
        message = "%s: '%s' now only keeps finished work, as %s, or name the pretrained model instead"
        logger.warning(message, where, name, SINGLE_SCANS)


def refuse_removed_keys(entry: Model | Restoration, name: str) -> None:
    """Refuse to compute anything for a model or a restoration that needs a removed key."""
    note = STOPPED_TRAINING if isinstance(entry, Model) else ""
    for key in _dotted_keys(entry.model_dump(exclude_defaults=True)):
        if key in REFUSED_KEYS:
            raise removed_key_error(key, name, note)


def require_pretraining(model: Model, name: str) -> None:
    """Refuse the keys of our own pretraining, unless its plug-in is there."""
    import_plugins([*model.plugins, *plugin_files()])
    for key, value in (("examples", model.examples), ("augmentation.denoiser", model.augmentation.denoiser)):
        if value and not PRETRAINING.is_available(key):
            raise ConfigError(
                f"{name}: `{key}` needs a plug-in; add the file pretraining/plugin.py of emdiffuse's "
                f"repository to the model's `plugins`{STOPPED_TRAINING}"
            )


def removed_key_error(key: str, subject: object, note: str = "") -> ConfigError:
    """Return the error for new work that needs one of the `REFUSED_KEYS`."""
    return ConfigError(f"{subject}: `{key}` was removed; {REFUSED_KEYS[key]}{note}")


def _dotted_keys(values: Any) -> Iterator[str]:
    """Yield all keys of nested mappings, such as ``sampler`` and ``sampler.steps``."""
    if isinstance(values, dict):
        for key, value in values.items():
            yield key
            yield from (f"{key}.{inner}" for inner in _dotted_keys(value))
