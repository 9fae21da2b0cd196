"""Recognise the retired versions of the shipped models in what they have made.

A version belongs to a finished result or to a begun training, and to nothing else. These record the model as
a *link* of their provenance. That link stands in for the model when their hash is compared, so that they are
not made again although the model's name now means a later version.
"""

from collections.abc import Iterable
from pathlib import Path

from emdiffuse.config.shipped import (
    SHIPPED_TASKS,
    ModelRef,
    RetiredModel,
    model_folder,
    model_ref,
    retired_models,
    shipped_name,
)
from emdiffuse.models.description import (
    UNHASHED_KEYS,
    DefaultSampler,
    ModelDescription,
    model_provenance,
    network_provenance,
    read_description,
)
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import Provenance, digest, metadata_file, read_raw_metadata

LAST_STANDALONE_VERSIONS = {"emdiffuse-n": 6, "emdiffuse-r": 3, "vemdiffuse": 4}
"""Up to these versions, an instrument added no steps around a model that was named by its number."""
FLOW_SAMPLER = DefaultSampler(name="unipc", steps=8)
"""The default sampler of all retired versions without a reverse process."""


def model_identity(link: Provenance) -> str:
    """Return the hash of a model without its weights, which a project's copy has in another precision."""
    settings = {key: value for key, value in link.settings.items() if key != "weights"}
    return digest(settings, [source.hash for source in link.inputs])


def retired_model_of(link: Provenance) -> RetiredModel | None:
    """Return the retired version that a link describes, if any."""
    identity = model_identity(link)
    return next((model for model in retired_models().values() if model.identity == identity), None)


def retired_model_in(folder: Path) -> RetiredModel | None:
    """Return the retired version of which a folder holds a copy, even one that has lost its weights."""
    return retired_model_of(network_provenance(read_description(folder)))


def require_not_retired(folder: Path) -> None:
    """Refuse a copy of a retired version."""
    if retired := retired_model_in(folder):
        raise retired.refusal(folder)


def restoration_link(result: Provenance) -> Provenance:
    """Return the link of a result whose inputs are the volume, the model, and any mask and denoiser."""
    return result.inputs[0] if result.stage == "intervals" else result


def retired_models_behind(store: Path) -> list[RetiredModel]:
    """Return the retired versions that have restored a store; none if it is unfinished."""
    try:
        metadata = read_raw_metadata(metadata_file(store))
        made = Provenance.model_validate(metadata["made"])
    except StoreError, KeyError, ValueError:
        return []
    own_denoiser = (metadata.get("denoising") or {}).get("model")  # which is no link of the provenance
    models = [*map(retired_model_of, restoration_link(made).inputs), retired_models().get(own_denoiser or "")]
    return list(dict.fromkeys(filter(None, models)))


def starting_version(training: Provenance) -> str | None:
    """Return the current or retired version of a shipped model from which a training began, if any."""
    current = (model_ref(name) for name in SHIPPED_TASKS)
    versions = {model_identity(model_provenance(model)): f"{model.name}@{model.version}" for model in current}
    versions |= {retired.identity: retired.name for retired in retired_models().values()}
    return next(filter(None, (versions.get(model_identity(link)) for link in training.inputs)), None)


def stands_for(retired: RetiredModel | None, name: str | None) -> bool:
    """Return whether a retired version is what a name once meant, with or without its number."""
    return retired is not None and shipped_name(name or "") in (retired.name, retired.model)


def recorded_link(name: str | None, links: Iterable[Provenance]) -> Provenance | None:
    """Return the link of a retired version for which a model's name stood, if there is one."""
    return next((link for link in links if stands_for(retired_model_of(link), name)), None)


def retired_versions_of(model: ModelRef) -> list[RetiredModel]:
    """Return the retired versions of a model; only a shipped one has any."""
    return [
        retired for retired in retired_models().values() if model.is_shipped and retired.model == model.name
    ]


def recorded_description(link: Provenance) -> ModelDescription:
    """Return the description of a retired version; what its link lacks is that of the current one."""
    retired = retired_model_of(link)
    assert retired is not None
    current = read_description(model_folder(retired.model))
    recorded = {key: value for key, value in link.settings.items() if key != "weights"}
    description = ModelDescription(**current.model_dump(include=UNHASHED_KEYS - {"made"}), **recorded)
    return description if description.has_reverse_process else description.but(sampler=FLOW_SAMPLER)


def ran_alone(retired: RetiredModel) -> bool:
    """Return whether a version that was named by its number ran without the steps of an instrument."""
    return int(retired.name.partition("@")[2]) <= LAST_STANDALONE_VERSIONS[retired.model]
