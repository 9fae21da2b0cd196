"""The recipe of the paper (Lu et al. 2024, doi 10.1038/s41467-024-49125-z), for `recipe: published`.

The values are those of the authors' code, github.com/Luchixiang/EMDiffuse; their batch is 16 on each of four
GPUs. The module `patches.published` adds their intensity range and their way of cutting training planes from
an anisotropic volume. ``docs/explanation/coming-from-emdiffuse.md`` lists what still differs.
"""

from typing import Any

PUBLISHED_DEFAULTS: dict[str, dict[str, Any]] = {
    "patches": {"size": 256, "overlap": 0.125},
    "augmentation": {"blur": 0.5},
    "network": {"architecture": "unet", "dropout": 0.2},
    "training": {
        "steps": 1_000_000,
        "batch": 64,
        "learning_rate": 5e-5,
        "ema": 0.9999,
        "weight_decay": 0,
        "validate_every": 5000,
        "patience": None,
    },
}


def with_published_defaults(model: dict[str, Any]) -> dict[str, Any]:
    """Return the entry of a model with the paper's values for all keys that it does not set."""
    completed = dict(model)
    for section, defaults in PUBLISHED_DEFAULTS.items():
        given = model.get(section, {})
        if isinstance(given, dict):
            completed[section] = defaults | given
    return completed
