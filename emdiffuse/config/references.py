"""Check that the entries of a configuration are consistent: names, held-out data, matching networks.

Every function raises ValueError with one sentence that begins with the key.
"""

from __future__ import annotations

import os
from collections import Counter
from typing import Any

from emdiffuse.config.datasets import anisotropy_factor
from emdiffuse.config.entries import Entries
from emdiffuse.config.models import Model
from emdiffuse.config.reading import are_apart
from emdiffuse.config.registry import PLUGIN
from emdiffuse.config.restorations import Restoration
from emdiffuse.config.shipped import SHIPPED, is_shipped_name
from emdiffuse.config.sources import source_text
from emdiffuse.config.tasks import TASKS


def require_names_differ(config: Entries) -> None:
    """Refuse names that would share a file: on a disk that ignores case, or as logs of restorations."""
    for key, names in (("datasets", config.datasets), ("models", config.models)):
        by_lowercase: dict[str, str] = {}
        for name in names:
            other = by_lowercase.setdefault(name.casefold(), name)
            if other != name:
                raise ValueError(
                    f"{key}: '{other}' and '{name}' differ only in case, which some disks ignore; rename one"
                )
    by_log_name: dict[str, Restoration] = {}
    for index, item in enumerate(config.restorations):
        first = by_log_name.setdefault(f"{item.dataset}-{item.label}".casefold(), item)
        if first is item:
            continue
        if first.dataset == item.dataset:
            raise ValueError(
                f"restorations.{index}: '{item.dataset}' with '{item.label}' is listed twice; to keep both "
                "results, give this one a `name` of its own"
            )
        raise ValueError(
            f"restorations: '{first.dataset}' by '{first.label}' and '{item.dataset}' by '{item.label}' "
            "would share their log files; rename one of them"
        )
    files = Counter(item.file_name.casefold() for item in config.restorations)
    for name, count in files.items():
        if config.export and count > 1:
            raise ValueError(f"export: two results would be called '{name}'; rename the dataset of that name")


def require_model_fits(config: Entries, name: str) -> None:
    """Refuse a model that cannot learn from its datasets, or cannot start from its starting model."""
    model = config.models[name]
    for dataset in model.datasets:
        _require_known(f"models.{name}.datasets", dataset, config.datasets)
        needs_pairs = not model.volumetric
        if needs_pairs != config.datasets[dataset].holds_pairs and model.task != "emdiffuse-n":
            kind = "image pairs" if needs_pairs else "volumes"
            raise ValueError(f"models.{name}.datasets: {model.task} learns from {kind}, not '{dataset}'")
    _check_noisy_training(config, name)
    _check_init_from(config, name)


def require_request_fits(config: Entries, index: int) -> None:
    """Refuse what can be seen in a restoration before its models are filled in."""
    item = config.restorations[index]
    key = f"restorations.{index}"
    _require_known(f"{key}.dataset", item.dataset, config.datasets)
    for role in ("model", "denoiser", "real_slices"):
        name = getattr(item, role)
        if name and not is_shipped_name(name):
            _require_known(f"{key}.{role}", name, {**config.models, **SHIPPED})
    if config.can_be_decided(item):
        return
    what = "has `real_slices`" if item.real_slices else "is not a `source`"
    if not item.model:
        raise ValueError(f"{key}.model: this key is needed, as '{item.dataset}' {what}; name a model")
    if item.decide:
        raise ValueError(f"{key}.decide: the steps cannot be decided, as '{item.dataset}' {what}; remove it")


def require_restoration_fits(config: Entries, index: int) -> None:
    """Refuse a restoration that its model cannot perform, or that could not be evaluated fairly."""
    item = config.restorations[index]
    key = f"restorations.{index}"
    _require_known(f"{key}.dataset", item.dataset, config.datasets)
    _require_known(f"{key}.model", item.model, config.models)
    _check_restorable(config, key, item)
    if item.real_slices is not None:
        _check_real_slices(config, f"{key}.real_slices", item, item.real_slices)
    if item.denoiser is not None:
        _check_denoiser(config, f"{key}.denoiser", item, item.denoiser)
    truth = config.truth(item)
    if truth is not None:
        _require_known(f"{key}.truth", truth, config.datasets)
        _check_held_out(config, key, item, truth)
    if item.second_scan is not None:
        _require_known(f"{key}.second_scan", item.second_scan, config.datasets)
        task = config.models[item.model].task
        if task != "emdiffuse-n":
            raise ValueError(f"{key}.second_scan: this key is for emdiffuse-n, not {task}; remove it")
        _check_held_out(config, key, item, item.second_scan)
    if item.calibration is not None:
        _check_calibration(config, f"{key}.calibration.dataset", item)


def _check_sampler(config: Entries, key: str, item: Restoration) -> None:
    """Refuse samples or an uncertainty that the models, as they are to be trained, cannot give."""
    plugin = config.models[item.model].network.kind is PLUGIN
    gives_only_mean = plugin or config.learns_from_noisy(item.model)
    if gives_only_mean and item.sampler.draws:
        reason = "has a plug-in network" if plugin else "learns from noisy images alone"
        raise ValueError(
            f"{key}.sampler: '{item.model}' {reason}, so it gives the mean and "
            "draws no samples; remove `samples`, `steps`, `texture` and `sharpen`"
        )
    needs_variance_head = item.sampler.uncertainty and item.sampler.samples == 1
    if not needs_variance_head:
        return
    for name in filter(None, (item.model, item.denoiser)):
        model = config.models[name]
        may_have_one = model.weights or model.training.uncertainty_share or model.training.init_from
        if not may_have_one:
            raise ValueError(f"{key}.sampler.uncertainty: '{name}' needs `training.uncertainty_share` for it")


def _check_restorable(config: Entries, key: str, item: Restoration) -> None:
    """Refuse a dataset of the wrong kind, and samples of a model that draws none."""
    dataset = config.datasets[item.dataset]
    task = config.models[item.model].task
    if dataset.holds_pairs and dataset.degrade:
        raise ValueError(
            f"{key}.dataset: '{item.dataset}' contains image pairs; set `images: true` beside `degrade`"
        )
    has_other_reference = item.truth or item.second_scan
    if dataset.pairs and (dataset.pairs.scans or has_other_reference):
        raise ValueError(
            f"{key}.dataset: pairs are scored against their own clean images, so they can have neither "
            f"`scans`, nor a `truth` or `second_scan`; give the images of '{item.dataset}' as `source`"
        )
    _check_sampler(config, key, item)
    if not TASKS[task].volumetric:
        return
    if dataset.pairs or config.holds_images(item.dataset):
        raise ValueError(f"{key}.dataset: {task} restores a volume, not the images of '{item.dataset}'")
    size = config.voxel_size(item.dataset)
    origin = config.datasets[config.origin(item.dataset)]
    if size is not None and not origin.positions:
        anisotropy_factor(size, f"{key}.dataset", isotropic=origin.repairs_slices or bool(origin.without))


def _check_noisy_training(config: Entries, name: str) -> None:
    """Refuse mixed ways of learning from noise, and `context` for images without neighbouring slices."""
    model = config.models[name]
    datasets = [config.datasets[dataset] for dataset in model.datasets]
    scans = [dataset.pairs is not None and bool(dataset.pairs.scans) for dataset in datasets]
    if any(scans) and not all(dataset.holds_pairs for dataset in datasets):
        raise ValueError(
            f"models.{name}.datasets: a model cannot learn from both repeated scans (`pairs.scans`) and "
            "single images; train one model for each"
        )
    for dataset, key in zip(datasets, model.datasets, strict=True):
        separate = dataset.pairs is not None or (dataset.images and not dataset.degrade)
        skips_slices = dataset.degrade is not None and dataset.degrade.every > 1
        if model.patches.context and (separate or skips_slices):
            raise ValueError(
                f"models.{name}.patches.context: '{key}' contains separate images, which have no "
                "neighbouring slices; remove this key"
            )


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
        if _structure(config.models[name]) != _structure(config.models[ancestor]):
            raise ValueError(
                f"models.{name}.training.init_from: '{ancestor}' has a different network; make both the same"
            )


def _structure(model: Model) -> tuple[object, ...]:
    """Return what must match for weights to fit; a native network may differ in its blocks."""
    network = model.network
    blocks = None if network.architecture == "native" else network.blocks
    sizes = (network.channels, network.multipliers, blocks, network.options)
    return (model.volumetric, model.patches.context, network.architecture, *sizes)


def _require_known(key: str, name: str, names: dict[str, Any]) -> None:
    if name not in names:
        raise ValueError(f"{key}: there is no '{name}'; known: {', '.join(names)}")


def _check_held_out(config: Entries, key: str, item: Restoration, truth: str) -> None:
    """Refuse to evaluate a model on a volume that it, or a model it starts from, was trained on.

    Two exceptions: vemdiffuse-a may learn from the kept slices of a volume and be evaluated on those left
    out; a model may learn from noisy images if it never saw the clean ones.
    """
    keep = config.datasets[item.dataset].keep_every
    allowed = item.dataset if keep and keep.dataset == truth else None
    models = [model for used in item.models for model in config.lineage(used)]
    seen: set[str] = set()
    trained: set[str] = set()  # the origins of what was seen, but for the two exceptions
    for used in models:
        exception = item.dataset if config.learns_from_noisy(used) else allowed
        datasets = config.models[used].datasets
        seen.update(datasets)
        trained.update(config.origin(name) for name in datasets if name != exception)
    pairs = config.datasets[item.dataset].pairs
    if pairs is not None and any(config.datasets[name].pairs == pairs for name in trained):
        raise ValueError(
            f"{key}: model '{item.model}' was trained on the pairs of '{item.dataset}' and cannot be "
            "evaluated on them; hold some out with `pairs.without`, and name them in `pairs.only` of a "
            "second dataset"
        )
    for name in (item.dataset, truth):
        origin = config.origin(name)
        # noisy images that were learned from cannot serve as ground truth
        forbidden = seen | trained if name == truth else trained
        if origin in trained or any(_overlap(config, origin, other) for other in forbidden):
            model = " or ".join(f"'{used}'" for used in item.models)
            raise ValueError(f"{key}: model {model} was trained on '{origin}' and cannot be evaluated on it")


def _overlap(config: Entries, first: str, second: str) -> bool:
    """Return whether two datasets read the same part of a source."""
    location = _location(config, first)
    is_same = location is not None and location == _location(config, second)
    return is_same and not are_apart(config.datasets[first].crop, config.datasets[second].crop)


def _location(config: Entries, dataset: str) -> str | None:
    """Return the source of a dataset in a form that does not depend on how it is spelled."""
    source = config.datasets[dataset].source
    if source is None:
        return None
    return os.path.realpath(os.path.expandvars(source_text(source)))


def _check_denoiser(config: Entries, key: str, item: Restoration, model: str) -> None:
    """Refuse a model that cannot denoise the slices before their gaps are filled."""
    _require_known(key, model, config.models)
    task = config.models[item.model].task
    if not TASKS[task].volumetric:
        raise ValueError(f"{key}: {task} already restores every slice; remove this key")
    if config.models[model].task != "emdiffuse-n":
        raise ValueError(f"{key}: '{model}' is not an emdiffuse-n model; name a denoiser")


def _check_real_slices(config: Entries, key: str, item: Restoration, model: str) -> None:
    _check_denoiser(config, key, item, model)
    denoised = [other for other in config.restorations_of(item.dataset) if other.model == model]
    if not denoised:
        raise ValueError(f"{key}: '{item.dataset}' is not restored by '{model}'; add that to `restorations`")
    if all(other.label != model for other in denoised):
        raise ValueError(f"{key}: remove the `name` from the restoration by '{model}' whose slices are meant")


def _check_calibration(config: Entries, key: str, item: Restoration) -> None:
    """Refuse to calibrate on the same dataset, on one without truth, or on one restored differently."""
    assert item.calibration is not None
    other = config.calibrated_on(item)
    if other is None or (other.second_scan or config.truth(other)) is None:
        raise ValueError(
            f"{key}: '{item.calibration.dataset}' must be restored by '{item.model}' too, and have a "
            "`truth` or a `second_scan`"
        )
    if config.origin(other.dataset) == config.origin(item.dataset):
        raise ValueError(f"{key}: '{other.dataset}' is the dataset being restored; calibrate on other data")
    if other.sampler.but(seed=item.sampler.seed) != item.sampler:
        raise ValueError(f"{key}: '{other.dataset}' is restored with a different `sampler`; use the same")
    if len(other.models) > 1:
        raise ValueError(f"{key}: '{other.dataset}' has `real_slices` or a `denoiser`; remove it there")
