"""How the report names a model, and says what is real in a picture."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from emdiffuse.config import Config, Model
from emdiffuse.readers.simulation import DEGRADATION, SPECIMEN, simulated_parts


def model_name(config: Config, key: str) -> str:
    """Return the name of the weights that a model uses, with its key if that is needed to tell it apart."""
    name = _weights_name(config.models[key])
    if name is None:
        return f"{key} (trained here)"
    shared = sum(_weights_name(model) == name for model in config.models.values()) > 1
    return f"{name} ({key})" if shared and name != key else name


def _weights_name(model: Model) -> str | None:
    """Return the name of a shipped model, a file of weights or their experiment; None if it is trained."""
    if model.weights is None:
        return None
    path = Path(model.weights)
    return (path.parent if path.name == "best" else path).name


def nature(config: Config, datasets: Iterable[str], degraded: bool = False) -> str:
    """Say whether the specimen and the degradation of datasets are real; they may be `degraded` later."""
    parts = [_simulated(config, name) | ({DEGRADATION} if degraded else set()) for name in datasets]

    def kind(part: str) -> str:
        return " and ".join(sorted({"simulated" if part in simulated else "real" for simulated in parts}))

    acquisition = "as acquired" if kind(DEGRADATION) == "real" else f"{kind(DEGRADATION)} degradation"
    return f"{kind(SPECIMEN).capitalize()} specimen, {acquisition}"


def _simulated(config: Config, name: str) -> set[str]:
    dataset = config.datasets[name]
    if dataset.derived:
        return _simulated(config, dataset.derived.dataset) | {DEGRADATION}
    return simulated_parts(dataset.pairs.folder if dataset.pairs else str(dataset.source))
