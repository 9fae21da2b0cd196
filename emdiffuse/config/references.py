"""Check that the entries of a configuration are consistent: names, held-out data, matching networks.

Every check raises ValueError with one sentence that begins with the key.

* A *restoration* is one dataset restored by one model. Its *truth* is the dataset that it is scored against.
* A dataset is raw, or derived from a raw one (its *origin*): `keep_every` keeps every n-th slice, and
  `degrade` adds blur and noise.
* The task emdiffuse-n is denoising. The *volumetric* tasks (vemdiffuse) fill the gaps between slices.
"""

import os
from collections import Counter
from typing import Any

from emdiffuse.config.datasets import anisotropy_factor
from emdiffuse.config.entries import Entries
from emdiffuse.config.models import Model
from emdiffuse.config.reading import crops_are_disjoint
from emdiffuse.config.registry import PLUGIN_ARCHITECTURE
from emdiffuse.config.removed_keys import REFUSED_KEYS
from emdiffuse.config.restorations import Restoration
from emdiffuse.config.shipped import SHIPPED_TASKS, is_shipped_name
from emdiffuse.config.sources import source_text
from emdiffuse.config.tasks import TASKS


def require_distinct_names(config: Entries) -> None:
    """Refuse names whose files would collide: on a disk that ignores case, in the logs, or when exported."""
    for key, names in (("datasets", config.datasets), ("models", config.models)):
        by_lowercase: dict[str, str] = {}
        for name in names:
            other = by_lowercase.setdefault(name.casefold(), name)
            if other != name:
                raise ValueError(
                    f"{key}.{name}: '{other}' and '{name}' differ only in case, which some disks ignore; "
                    "rename one"
                )
    by_log_name: dict[str, Restoration] = {}
    for index, restoration in enumerate(config.restorations):
        first = by_log_name.setdefault(f"{restoration.dataset}-{restoration.label}".casefold(), restoration)
        if first is restoration:
            continue
        if first.dataset == restoration.dataset:
            raise ValueError(
                f"restorations.{index}: '{restoration.title}' is listed twice; "
                "to keep both results, give this one a `name` of its own"
            )
        raise ValueError(
            f"restorations: '{first.title}' and '{restoration.title}' would share their log files; rename "
            "one of them"
        )
    export_name_counts = Counter(item.file_name.casefold() for item in config.exported_restorations)
    for name, count in export_name_counts.items():
        if count > 1:
            raise ValueError(f"export: two results would be called '{name}'; rename the dataset of that name")


def check_model(config: Entries, name: str) -> None:
    """Refuse a model that cannot be trained on its datasets, or cannot be fine-tuned from its `init_from`."""
    model = config.models[name]
    for dataset in model.datasets:
        _require_known(f"models.{name}.datasets", dataset, config.datasets)
        needs_pairs = not model.volumetric
        if needs_pairs != config.datasets[dataset].holds_pairs and model.task != "emdiffuse-n":
            kind = "image pairs" if needs_pairs else "volumes"
            raise ValueError(f"models.{name}.datasets: {model.task} learns from {kind}, not '{dataset}'")
    for dataset in model.patches.sections or ():
        _require_known(f"models.{name}.patches.sections", dataset, config.datasets)
        if config.datasets[dataset].holds_pairs or not model.is_fine_tuned:
            raise ValueError(
                f"models.{name}.patches.sections: it needs volumes, and `training.init_from`; "
                f"remove '{dataset}'"
            )
    _check_init_from(config, name)


def check_incomplete_restoration(config: Entries, index: int) -> None:
    """Check a restoration as far as possible before the workflow has filled in its models."""
    restoration = config.restorations[index]
    key = f"restorations.{index}"
    _require_known(f"{key}.dataset", restoration.dataset, config.datasets)
    for role in ("model", "denoiser"):
        name = getattr(restoration, role)
        if name and not is_shipped_name(name):
            _require_known(f"{key}.{role}", name, {**config.models, **SHIPPED_TASKS})
    _require_earlier_result(config, key, restoration)
    if not (restoration.model or config.is_decided(restoration)):
        raise ValueError(
            f"{key}.model: this key is needed, as '{restoration.dataset}' is not a `source`; name a model"
        )


def _require_earlier_result(config: Entries, key: str, restoration: Restoration) -> None:
    """Refuse `real_slices` where it cannot describe a finished result, which needs its input and a model."""
    others = [other for other in config.restorations_of(restoration.dataset) if not other.real_slices]
    has_input = any(other.label == restoration.real_slices for other in others)
    if restoration.real_slices and not (has_input and restoration.model):
        raise ValueError(f"{key}.real_slices: this key was removed; {REFUSED_KEYS['real_slices']}")


def check_restoration(config: Entries, index: int) -> None:
    """Refuse a restoration that its model cannot perform, or that could not be evaluated fairly."""
    restoration = config.restorations[index]
    key = f"restorations.{index}"
    _require_known(f"{key}.dataset", restoration.dataset, config.datasets)
    _require_known(f"{key}.model", restoration.model, config.models)
    _require_earlier_result(config, key, restoration)
    _check_restorable(config, key, restoration)
    if restoration.denoiser is not None:
        _check_denoiser(config, f"{key}.denoiser", restoration, restoration.denoiser)
    truth = config.truth(restoration)
    if truth is not None:
        _require_known(f"{key}.truth", truth, config.datasets)
        _check_held_out(config, key, restoration, truth)
    if restoration.second_scan is not None:
        _require_known(f"{key}.second_scan", restoration.second_scan, config.datasets)
        task = config.models[restoration.model].task
        if task != "emdiffuse-n":
            raise ValueError(f"{key}.second_scan: this key is for emdiffuse-n, not {task}; remove it")
        _check_held_out(config, key, restoration, restoration.second_scan)
    if restoration.calibration is not None:
        _check_calibration(config, f"{key}.calibration.dataset", restoration)


def _check_sampler(config: Entries, key: str, restoration: Restoration) -> None:
    """Refuse samples or an uncertainty that the models cannot give with their training settings."""
    is_plugin = config.models[restoration.model].network.kind is PLUGIN_ARCHITECTURE
    gives_only_mean = is_plugin or config.learns_from_noisy(restoration.model)
    if gives_only_mean and restoration.sampler.draws:
        reason = "has a plug-in network" if is_plugin else "learns from noisy images alone"
        raise ValueError(
            f"{key}.sampler: '{restoration.model}' {reason}, so it gives the mean and "
            "draws no samples; remove `samples`, `steps`, `texture` and `sharpen`"
        )
    # Without several samples, the uncertainty must come from a network head that predicts the variance.
    needs_variance_head = restoration.sampler.uncertainty and restoration.sampler.samples == 1
    if not needs_variance_head:
        return
    model_names = [name for name in (restoration.model, restoration.denoiser) if name]
    for name in model_names:
        model = config.models[name]
        may_have_variance_head = model.weights or model.training.uncertainty_share or model.is_fine_tuned
        if not may_have_variance_head:
            raise ValueError(f"{key}.sampler.uncertainty: '{name}' needs `training.uncertainty_share` for it")


def _check_restorable(config: Entries, key: str, restoration: Restoration) -> None:
    """Refuse a dataset of the wrong kind, and samples of a model that draws none."""
    dataset = config.datasets[restoration.dataset]
    task = config.models[restoration.model].task
    if dataset.holds_pairs and dataset.degrade:
        raise ValueError(
            f"{key}.dataset: '{restoration.dataset}' contains image pairs; "
            "set `images: true` beside `degrade`"
        )
    has_other_reference = restoration.truth or restoration.second_scan
    if dataset.pairs and (dataset.pairs.scans or has_other_reference):
        raise ValueError(
            f"{key}.dataset: pairs are scored against their own clean images, so they can have neither "
            f"`scans`, nor a `truth` or `second_scan`; give the images of '{restoration.dataset}' as `source`"
        )
    _check_sampler(config, key, restoration)
    if not TASKS[task].volumetric:
        return
    if dataset.pairs or config.holds_images(restoration.dataset):
        raise ValueError(
            f"{key}.dataset: {task} restores a volume, not the images of '{restoration.dataset}'"
        )
    size = config.voxel_size(restoration.dataset)
    origin = config.datasets[config.origin(restoration.dataset)]
    if size is not None and not origin.positions:
        # This call raises if the factor is out of range. An isotropic volume has gaps too if slices are
        # repaired or left out.
        anisotropy_factor(size, f"{key}.dataset", isotropic=origin.repairs_slices or bool(origin.without))


def _check_init_from(config: Entries, name: str) -> None:
    """Refuse a model that starts from itself, directly or indirectly, or from a different network."""
    ancestor = name
    chain = [name]
    while (ancestor := config.models[ancestor].training.init_from or "") in config.models:
        if ancestor in chain:
            raise ValueError(f"models.{name}.training.init_from: '{ancestor}' would start from itself")
        chain.append(ancestor)
        if config.models[ancestor].weights is not None:
            return  # training checks that network when it reads the folder
        if _network_structure(config.models[name]) != _network_structure(config.models[ancestor]):
            raise ValueError(
                f"models.{name}.training.init_from: '{ancestor}' has a different network; make both the same"
            )


def _network_structure(model: Model) -> tuple[object, ...]:
    """Return the settings that must match for fine-tuning; a native network may differ in its blocks."""
    network = model.network
    blocks = None if network.architecture == "native" else network.blocks
    sizes = (network.channels, network.multipliers, network.detail_channels, blocks, network.options)
    return (model.volumetric, network.architecture, *sizes)


def _require_known(key: str, name: str, names: dict[str, Any]) -> None:
    if name not in names:
        raise ValueError(f"{key}: there is no '{name}'; known: {', '.join(names)}")


def _check_held_out(config: Entries, key: str, restoration: Restoration, truth: str) -> None:
    """Refuse to evaluate a model on a volume that it, or a model it starts from, was trained on.

    There are two exceptions. vemdiffuse-a may be trained on the kept slices of a volume and evaluated on
    those left out. A model may be trained on noisy images if it never saw the clean ones.
    """
    keep_every = config.datasets[restoration.dataset].keep_every
    kept_slices = restoration.dataset if keep_every and keep_every.dataset == truth else None
    models = [model for model_name in restoration.models for model in config.lineage(model_name)]

    # Collect the training data of all models involved.
    training_datasets: set[str] = set()
    training_origins: set[str] = set()  # the raw datasets behind them, apart from the two exceptions
    for model_name in models:
        exempt_dataset = restoration.dataset if config.learns_from_noisy(model_name) else kept_slices
        datasets = (*config.models[model_name].datasets, *config.sections_to_learn(model_name))
        training_datasets.update(datasets)
        training_origins.update(config.origin(name) for name in datasets if name != exempt_dataset)

    # Another dataset may name the same pairs.
    pairs = config.datasets[restoration.dataset].pairs
    if pairs is not None and any(config.datasets[name].pairs == pairs for name in training_origins):
        raise ValueError(
            f"{key}: model '{restoration.model}' was trained on the pairs of '{restoration.dataset}' and "
            "cannot be evaluated on them; hold some out with `pairs.without`, and name them in `pairs.only` "
            "of a second dataset"
        )

    # Neither the input nor the truth may overlap the training data.
    for name in (restoration.dataset, truth):
        origin = config.origin(name)
        # noisy images that were trained on cannot serve as ground truth
        forbidden = training_datasets | training_origins if name == truth else training_origins
        if origin in training_origins or any(_sources_overlap(config, origin, other) for other in forbidden):
            model = " or ".join(f"'{model_name}'" for model_name in restoration.models)
            raise ValueError(f"{key}: model {model} was trained on '{origin}' and cannot be evaluated on it")


def _sources_overlap(config: Entries, first: str, second: str) -> bool:
    """Return whether two datasets read the same part of a source."""
    location = _canonical_source(config, first)
    is_same = location is not None and location == _canonical_source(config, second)
    return is_same and not crops_are_disjoint(config.datasets[first].crop, config.datasets[second].crop)


def _canonical_source(config: Entries, dataset: str) -> str | None:
    """Return the source of a dataset in a form that does not depend on how it is spelled."""
    source = config.datasets[dataset].source
    if source is None:
        return None
    return os.path.realpath(os.path.expandvars(source_text(source)))


def _check_denoiser(config: Entries, key: str, restoration: Restoration, model: str) -> None:
    """Refuse a model that cannot denoise the slices before their gaps are filled."""
    _require_known(key, model, config.models)
    task = config.models[restoration.model].task
    if not TASKS[task].volumetric:
        raise ValueError(f"{key}: {task} already restores every slice; remove this key")
    if config.models[model].task != "emdiffuse-n":
        raise ValueError(f"{key}: '{model}' is not an emdiffuse-n model; name a denoiser")


def _check_calibration(config: Entries, key: str, restoration: Restoration) -> None:
    """Refuse to calibrate on the same dataset, on one without truth, or on one restored differently."""
    assert restoration.calibration is not None
    reference = config.calibrated_on(restoration)
    if reference is None or (reference.second_scan or config.truth(reference)) is None:
        raise ValueError(
            f"{key}: '{restoration.calibration.dataset}' must be restored by '{restoration.model}' too, "
            "and have a `truth` or a `second_scan`"
        )
    if config.origin(reference.dataset) == config.origin(restoration.dataset):
        raise ValueError(
            f"{key}: '{reference.dataset}' is the dataset being restored; calibrate on other data"
        )
    if reference.sampler.but(seed=restoration.sampler.seed) != restoration.sampler:
        raise ValueError(f"{key}: '{reference.dataset}' is restored with a different `sampler`; use the same")
    if len(reference.models) > 1:
        raise ValueError(f"{key}: '{reference.dataset}' has a `denoiser`; remove it there")
