"""Captions of the report: the names of models, which data are simulated, and caveats."""

from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

from emdiffuse.config import Config, Model, Restoration
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.config.shipped import SHIPPED_TASKS, retired_models
from emdiffuse.readers.simulation import DEGRADATION, SPECIMEN, shows_islet, simulated_parts
from emdiffuse.runtime.wording import abbreviated_list

SIMULATION_CAVEAT = "Gains on the simulated specimen can be several times those on real tissue."
ISLET_CAVEAT = (
    "The pretrained models were trained on parts of the islet image, although not on its fields for testing "
    "and calibration, so they may do less well on your images."
)


def model_name(config: Config, key: str) -> str:
    """Return the name of the weights that a model uses, with its key if other models use them too."""
    name = _weights_name(config.models[key])
    if name is None:
        return f"{key} (trained here)"
    is_ambiguous = sum(_weights_name(model) == name for model in config.models.values()) > 1
    return f"{name} ({key})" if is_ambiguous and key not in (name, DEFAULT_LABEL) else name


def restoration_name(config: Config, restoration: Restoration) -> str:
    """Return the name of a restoration's model, with the label that distinguishes it within its dataset."""
    model = model_name(config, restoration.model)
    is_named = restoration.label not in (DEFAULT_LABEL, restoration.model)
    return f"{model}: {restoration.label}" if is_named else model


def _weights_name(model: Model) -> str | None:
    """Return the name of a model's given weights, or None if the project trains the model itself.

    Weights in a folder ``best`` take the name of the training run that holds it.
    """
    if model.weights is None:
        return None
    path = Path(model.weights)
    return (path.parent if path.name == "best" else path).name


def strip_version(weights: object) -> str:
    """Return the name of some weights without a version such as ``@2``."""
    return str(weights).partition("@")[0]


def describe_data_kind(config: Config, datasets: Iterable[str], degraded: bool = False) -> str:
    """Say whether the specimen and the degradation of some datasets are real or simulated.

    `degraded` means that a simulated degradation is applied to them later.
    """
    # For each dataset, the set of its simulated parts: the specimen, the degradation, both or neither.
    parts = [
        _simulated_parts_of_dataset(config, name) | ({DEGRADATION} if degraded else set())
        for name in datasets
    ]

    def kind(part: str) -> str:
        """Return "real", "simulated", or "real and simulated" if the datasets differ in this part."""
        return " and ".join(sorted({"simulated" if part in simulated else "real" for simulated in parts}))

    acquisition = "as acquired" if kind(DEGRADATION) == "real" else f"{kind(DEGRADATION)} degradation"
    return f"{kind(SPECIMEN).capitalize()} specimen, {acquisition}"


def _simulated_parts_of_dataset(config: Config, name: str) -> set[str]:
    derived = {DEGRADATION} if config.datasets[name].derived else set()
    return simulated_parts(raw_source(config, name)) | derived


def raw_source(config: Config, name: str) -> str:
    """Return the file, folder, pattern or address that a dataset comes from."""
    raw = config.datasets[config.origin(name)]
    return str(raw.pairs.folder if raw.pairs else raw.source)


def faulty_version_warnings(restorations: Iterable[tuple[str, str]]) -> list[str]:
    """Return advice on repeating results that a retired model made, given (dataset, model version) pairs."""
    datasets = defaultdict(list)
    for dataset, version in restorations:
        if retired := retired_models().get(version):
            datasets[retired].append(dataset)
    return [
        f"{retired.name}, which restored {abbreviated_list(names)}, was retired, as it {retired.fault}. Each "
        f"run of the project ends with the command that repeats the restoration with {retired.successor}."
        for retired, names in datasets.items()
    ]


def sample_data_caveats(config: Config) -> list[str]:
    """Return sentences on why results on the sample files may be better than those on a user's data."""
    sources = {raw_source(config, restoration.dataset) for restoration in config.restorations}
    starting_weights = (model.weights or model.training.init_from for model in config.models.values())
    uses_shipped = any(strip_version(name) in SHIPPED_TASKS for name in starting_weights)
    sentences = [SIMULATION_CAVEAT] if any(SPECIMEN in simulated_parts(source) for source in sources) else []
    if uses_shipped and any(shows_islet(source) for source in sources):
        sentences.append(ISLET_CAVEAT)
    return sentences
