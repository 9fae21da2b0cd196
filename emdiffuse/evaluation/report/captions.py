"""How the report names a model, and says what is real in a picture."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

from emdiffuse.compat.model_versions import FAULTS
from emdiffuse.config import Config, Model, Restoration
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.config.shipped import SHIPPED, versions
from emdiffuse.readers.simulation import DEGRADATION, SPECIMEN, shows_islet, simulated_parts
from emdiffuse.runtime.wording import first_few

SIMULATED = "Gains on the simulated specimen can be several times those on real tissue."
ISLET = (
    "The shipped models were trained on parts of the islet image, although not on its fields for testing and "
    "calibration, so they may do less well on your images."
)


def model_name(config: Config, key: str) -> str:
    """Return the name of the weights that a model uses, with its key if that is needed to tell it apart."""
    name = _weights_name(config.models[key])
    if name is None:
        return f"{key} (trained here)"
    shared = sum(_weights_name(model) == name for model in config.models.values()) > 1
    return f"{name} ({key})" if shared and name != key else name


def restoration_name(config: Config, item: Restoration) -> str:
    """Return the model of a restoration, with the name that tells it from others of the same dataset."""
    model = model_name(config, item.model)
    is_alone = item.label == DEFAULT_LABEL and len(config.restorations_of(item.dataset)) == 1
    return model if is_alone or item.label == item.model else f"{model}: {item.label}"


def _weights_name(model: Model) -> str | None:
    """Return the name of a shipped model, a file of weights or their experiment; None if it is trained."""
    if model.weights is None:
        return None
    path = Path(model.weights)
    return (path.parent if path.name == "best" else path).name


def unversioned(weights: object) -> str:
    """Return the name of some weights without a version such as ``@2``."""
    return str(weights).partition("@")[0]


def data_kind(config: Config, datasets: Iterable[str], degraded: bool = False) -> str:
    """Say whether the specimen and the degradation of datasets are real; they may be `degraded` later."""
    parts = [_simulated(config, name) | ({DEGRADATION} if degraded else set()) for name in datasets]

    def kind(part: str) -> str:
        return " and ".join(sorted({"simulated" if part in simulated else "real" for simulated in parts}))

    acquisition = "as acquired" if kind(DEGRADATION) == "real" else f"{kind(DEGRADATION)} degradation"
    return f"{kind(SPECIMEN).capitalize()} specimen, {acquisition}"


def _simulated(config: Config, name: str) -> set[str]:
    derived = {DEGRADATION} if config.datasets[name].derived else set()
    return simulated_parts(raw_source(config, name)) | derived


def raw_source(config: Config, name: str) -> str:
    """Return the file, folder, pattern or address that a dataset comes from."""
    raw = config.datasets[config.origin(name)]
    return str(raw.pairs.folder if raw.pairs else raw.source)


def faulty_versions(restorations: Iterable[tuple[str, str]]) -> list[str]:
    """Return which results to make again, and how, given the dataset and the model's version of each."""
    datasets = defaultdict(list)
    for dataset, version in restorations:
        if version in FAULTS:
            datasets[version].append(dataset)
    sentences = []
    for version, names in datasets.items():
        latest = versions(unversioned(version))[0]
        sentences.append(
            f"{version}, which restored {first_few(names)}, {FAULTS[version]}. To correct that, name "
            f"{latest} as the model of the restoration, and run the project again."
        )
    return sentences


def caveats(config: Config) -> list[str]:
    """Return why results on the sample files are better than those on a user's data may be."""
    sources = {raw_source(config, item.dataset) for item in config.restorations}
    starts = (model.weights or model.training.init_from for model in config.models.values())
    uses_shipped = any(unversioned(name) in SHIPPED for name in starts)
    sentences = [SIMULATED] if any(SPECIMEN in simulated_parts(source) for source in sources) else []
    return [*sentences, ISLET] if uses_shipped and any(map(shows_islet, sources)) else sentences
