"""Migrate files that predate format versions (commit d972d96), recognised by their keys, to version 1.

Version 1 content passes through unchanged. Anything that cannot be migrated is left for validation to reject.
Old stores have no *provenance*, the record (under the key `made`) of the stage and the settings that produced
them, so one is built from their sources and settings.
"""

import math
from collections.abc import Callable
from typing import Any

from emdiffuse.runtime.progress import logger

FileContent = dict[str, Any]

KEPT_INTENSITY_KEYS = {"minimum", "maximum", "low", "high", "invert"}
"""The intensity statistics of commit d972d96 that are still used."""


def volume(content: FileContent) -> FileContent:
    """Migrate the metadata of a volume or image."""
    intensity = content.get("intensity")
    if not isinstance(intensity, dict) or "mean" not in intensity:
        return content
    content = _with_provenance(content)
    content["intensity"] = {key: value for key, value in intensity.items() if key in KEPT_INTENSITY_KEYS}
    if "factor" in content:
        content["factor"] = str(content["factor"])
    if isinstance(content.get("sampler"), dict):
        sampler = dict(content["sampler"])
        estimate = sampler.pop("estimate", "mean")
        content["sampler"] = {**sampler, "texture": 0.0 if estimate == "mean" else 1.0}
    return content


def pairs(content: FileContent) -> FileContent:
    """Migrate the metadata of image pairs, whose intensity statistics are now stored with each image."""
    if "intensity" not in content:
        return content
    return {key: value for key, value in _with_provenance(content).items() if key != "intensity"}


def _with_provenance(content: FileContent) -> FileContent:
    """Replace the hash of the settings by a provenance record."""
    settings: FileContent = {key: content[key] for key in ("settings", "hash", "factor") if key in content}
    settings["sources"] = [file["sha256"] for file in content.get("sources", ())]
    provenance = {"stage": content.get("stage"), "name": content.get("dataset", ""), "settings": settings}
    return {
        **{key: value for key, value in content.items() if key not in ("settings", "hash")},
        "made": provenance,
    }


def model(content: FileContent) -> FileContent:
    """Migrate a model description; the old native network is now `models.networks.first_network`."""
    network = content.get("network")
    if (
        content.pop("version", 2) == 1
        and isinstance(network, dict)
        and network.get("architecture") == "native"
    ):
        content["network"] = {**network, "architecture": "native-0"}
    if content.get("noise") == {"correlation": 0.0}:
        del content["noise"]
    return content


def plan(content: FileContent) -> FileContent:
    """Remove the old version number."""
    return {key: value for key, value in content.items() if key != "version"}


def evaluation(content: FileContent) -> FileContent:
    """Add the best classical method, and the restoration's gain over it, which old files lack."""
    methods = content.get("methods")
    if "best" in content or not isinstance(methods, dict) or "restored" not in methods:
        return content
    best = {}
    for measure in ("psnr", "ssim"):
        means = {name: scores["xy"][measure]["mean"] for name, scores in methods.items()}
        restored = means.pop("restored")
        name = max(means, key=lambda method: -math.inf if means[method] is None else means[method])
        gain = None if restored is None or means[name] is None else restored - means[name]
        best[measure] = {"method": name, "mean": gain, "low": None, "high": None}
    return {**content, "best": best}


MOVED_KEYS = {("report", "title"): "title", ("evaluation", "lpips"): "lpips"}
"""The new top-level key for each former (section, key)."""
DROPPED_KEYS = (("report", "percentiles"), ("report", "width"))
"""Keys of sections that no longer exist; these changed only the look of the report."""


def configuration(content: FileContent) -> FileContent:
    """Move the keys of the former sections `report` and `evaluation`, with a warning."""
    content = dict(content)
    changes = []
    # A dropped key has None as its new key.
    for (section, key), new_key in {**MOVED_KEYS, **dict.fromkeys(DROPPED_KEYS)}.items():
        entries = content.get(section)
        if not isinstance(entries, dict) or key not in entries:
            continue
        value = entries[key]
        content[section] = {name: entry for name, entry in entries.items() if name != key}
        if new_key is not None and value is not None:
            content.setdefault(new_key, value)
        change = f"is now `{new_key}`" if new_key else "has no effect any more"
        changes.append(f"`{section}.{key}` {change}")
    for section in ("report", "evaluation"):
        if content.get(section) == {}:
            del content[section]
    if changes:
        logger.warning("the configuration is of an earlier version: %s", "; ".join(changes))
    return content


LEGACY_MIGRATIONS: dict[str, Callable[[FileContent], FileContent]] = {
    migration.__name__: migration for migration in (volume, pairs, model, plan, evaluation, configuration)
}
"""The migration for each format; each function is named after its format."""
