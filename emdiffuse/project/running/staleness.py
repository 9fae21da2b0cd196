"""Decide which results of a run are out of date, and say why.

Every result records its provenance (`stores.provenance.Provenance`), and every stage has a function that
returns the provenance that its result should have. A job and the workflow both compare these two, so
modification times and Snakemake's metadata play no part, and a project can be copied or moved.

A missing result is not out of date: Snakemake makes it if something needs it. An intermediate store that was
deleted is judged by the provenance that later results keep of it. A store that has lost some of its files is
made again, since other programs would read them as black. A result that a retired model has made is judged
with the link that it records of that model.

Terms:

* provenance: the stage, settings and inputs of a result, with a hash of all three. Each input is itself a
  provenance, so they form a chain back to the raw files; one element of this chain is a *link*. In JSON
  metadata, the provenance has the key "made".
* plan: the file that fixes the settings and tiles of a restoration before its workers start.
* marker: the small file that a worker leaves as its output when it has written its part of a store.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.conversion.provenance import (
    conversion_provenance,
    degradation_provenance,
    thinning_provenance,
)
from emdiffuse.compat.model_versions import recorded_description, recorded_link, retired_model_in, stands_for
from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.shipped import model_folder, shipped_name
from emdiffuse.config.sources import parse_source
from emdiffuse.decision.in_project import decision_provenance
from emdiffuse.decision.record import read_decision, with_decisions
from emdiffuse.evaluation.provenance import (
    baselines_provenance,
    calibration_provenance,
    check_provenance,
    evaluation_provenance,
    has_stores,
    lpips_provenance,
    missing_from_baselines,
    report_hash,
)
from emdiffuse.models.backups import has_complete_weights
from emdiffuse.models.description import WEIGHTS_FILE, ModelDescription, model_provenance, read_description
from emdiffuse.models.importing import import_provenance, is_copy
from emdiffuse.patches.provenance import patches_provenance
from emdiffuse.project.completion import complete_config
from emdiffuse.project.exports import reason_to_export
from emdiffuse.project.patch_settings import model_with_patch_settings
from emdiffuse.project.rules import PARENT_RULES, IncompleteStoreReason
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.project.running.data.remaking import StoreDependencies
from emdiffuse.readers.tissue import needs_placement, tissue_provenances
from emdiffuse.registration.provenance import alignment_provenance, is_widely_spaced, split_provenance
from emdiffuse.restoration.planning.begun import has_finished_result, is_of_this_release, with_stored_defaults
from emdiffuse.restoration.planning.plan import Plan, read_plan
from emdiffuse.restoration.planning.provenance import intervals_provenance, restoration_provenance
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.additions import json_or_empty
from emdiffuse.runtime.files.manifest import Manifest, describe_loss
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import Provenance, raw_file_provenance, read_provenance, read_raw_metadata
from emdiffuse.stores.tissue import masked_provenance
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.provenance import expected_provenance, has_unfinished_state
from emdiffuse.version import __version__

CONFIG_KEY_OF_SETTING = {"kind": "images", "thickness": "slice_thickness", "within": "source"}
"""Configuration keys of the conversion settings that are recorded under other names."""


def describe_difference(
    recorded: Provenance, expected: Provenance, key: Callable[[str], str] = str
) -> str | None:
    """Return what differs between two links, or None; `key` gives the configuration key of a setting."""
    if recorded.hash == expected.hash:
        return None
    if keys := [key(name) for name in _different_keys(recorded.settings, expected.settings)]:
        listed, unlisted = keys[:4], keys[4:]
        return f"{', '.join(listed)}{' and more' if unlisted else ''} changed"
    known = {link.hash for link in recorded.inputs}
    changed = next((link for link in expected.inputs if link.hash not in known), None)
    return f"its input {changed.name} changed" if changed else "its inputs changed"


def _different_keys(first: Mapping[str, Any], second: Mapping[str, Any]) -> Iterator[str]:
    for key in {**first, **second}:
        old = first.get(key)
        new = second.get(key)
        if isinstance(old, dict) and isinstance(new, dict):
            yield from (f"{key}.{inner}" for inner in _different_keys(old, new))
        elif old != new:
            yield key


class StalenessChecker:
    """Checks whether the results in a `folder` are out of date. `notify` shows a message to the user.

    `reason` calls the method that is named after a rule, with the wildcards of the job as its arguments. Each
    such method returns why the result is out of date, or None. For a restoration, the wildcard `model` is the
    label of the restoration.

    With `deploys_software`, jobs have an environment of their own, whose packages are unknown here.
    """

    def __init__(
        self, config: Config, folder: Path, notify: Callable[[str], None], deploys_software: bool = False
    ) -> None:
        self._deploys_software = deploys_software
        self.folder = folder
        self.results = folder / layout.RESULTS
        self.config = with_decisions(complete_config(config), self.results)
        self._notify = cache(notify)
        self._lost_file = cache(lambda store: Manifest(store).missing() if is_finished(store) else None)
        self._raw_file = cache(raw_file_provenance)
        self._tissue_links = cache(tissue_provenances)
        self._description = cache(lambda model: read_description(layout.model(folder, model)))
        self._model_link = cache(lambda model: model_provenance(layout.model(folder, model)))
        self._plan = cache(self._read_plan)
        self._result = cache(self._read_result)
        self._restorations = {(item.dataset, item.label): item for item in self.config.restorations}

    def reason(self, rule: str, wildcards: Mapping[str, str], outputs: Sequence[Path]) -> str | None:
        """Return why a job must run again, or None if its outputs are up to date or do not exist."""
        # The wildcard "scatteritem", such as "2-of-8", numbers the workers that share a stage.
        names = {key: value for key, value in wildcards.items() if key != "scatteritem"}
        exists = any(output.exists() for output in outputs)
        if not exists and (rule in PARENT_RULES or "scatteritem" in wildcards):
            return None
        try:
            if rule in ("restore", "stitch"):
                return self._check_worker_marker(outputs[0], **names)
            # The markers of other workers hold no hash, so the store that they contribute to is judged.
            stage = PARENT_RULES.get(rule, rule)
            judge: Callable[..., str | None] = getattr(self, stage)
            return (
                judge(**names)
                or self._check_lost_files(stage, names)
                or self._check_lost_weights(stage, names)
            )
        except EmdiffuseError, OSError, ValueError, KeyError, TypeError, IndexError:
            if not exists or self._has_lost_an_input(wildcards):
                return None
            return (
                "it is unfinished"
                if rule in PARENT_RULES
                else "an input is missing, or a record is unreadable"
            )

    def _check_lost_files(self, rule: str, names: Mapping[str, str]) -> IncompleteStoreReason | None:
        """Return which file the intermediate store of a job has lost, if that store can be made again."""
        stores = []
        if rule in ("acquire", "keep_every", "degrade"):
            stores = [layout.acquired_store(self.results, names["dataset"])]
        elif rule in ("register", "split_pairs"):
            parts = ("",) if rule == "register" else ("/input", "/truth")
            stores = [layout.registered_store(self.results, names["dataset"] + part) for part in parts]
        elif rule == "patches":
            stores = [layout.patches(self.results, names["model"])]
        for store in stores:
            if (lost := self._lost_file(store)) and not self._remaking.obstacle(store):
                return IncompleteStoreReason(describe_loss(lost))
        return None

    def _check_lost_weights(self, rule: str, names: Mapping[str, str]) -> str | None:
        if rule not in ("train", "import_weights"):
            return None
        model = layout.model(self.folder, names["model"])
        if has_complete_weights(model) or retired_model_in(model):
            return None
        return describe_loss(model / WEIGHTS_FILE)

    def _has_lost_an_input(self, wildcards: Mapping[str, str]) -> bool:
        """Return whether a mask or transforms are gone with the raw data, so that a job could only fail."""
        datasets: Sequence[str] = []
        if "dataset" in wildcards:
            datasets = [wildcards["dataset"]]
        elif "model" in wildcards:
            datasets = self.config.models[wildcards["model"]].datasets
        for name in datasets:
            for file in (self.config.tissue_mask(name), self.config.alignment(name).transforms):
                is_gone = file and not parse_source(file).exists
                if is_gone and RawInput.of(self.config, self.folder, self.config.origin(name)).loss:
                    self._notify(f"datasets.{name}: its results cannot change until '{file}' is back")
                    return True
        return False

    def acquire(self, dataset: str) -> str | None:
        """Judge a converted or derived dataset."""
        settings = self.config.datasets[dataset]
        recorded = self._acquired_provenance(dataset)
        if thinning := settings.keep_every:
            origin = self._acquired_provenance(thinning.dataset)
            expected = thinning_provenance(
                dataset, thinning.factor, thinning.thickness, origin, thinning.disturbances
            )
            return describe_difference(recorded, expected, "keep_every.{}".format)
        if degrade := settings.degrade:
            expected = degradation_provenance(
                dataset, degrade, settings.images, self._acquired_provenance(degrade.dataset)
            )
            return describe_difference(recorded, expected, "degrade.{}".format)
        raw = RawInput.of(self.config, self.folder, dataset)
        files = None if raw.refusal else raw.state()
        # If the raw files are missing or must not be converted again, only the settings can be compared.
        if files is None and raw.has_settings_of(recorded):
            return None
        expected = conversion_provenance(settings, recorded)
        reason = describe_difference(
            recorded, expected, lambda key: CONFIG_KEY_OF_SETTING.get(key, key.removeprefix("reading."))
        )
        if reason or files is None:
            return reason
        return files.change(raw.record.parent if raw.record else raw.store)

    keep_every = degrade = acquire

    def register(self, dataset: str) -> str | None:
        """Judge a registered dataset."""
        quality = layout.alignment_quality(self.results, dataset)
        store = layout.registered_store(self.results, dataset)
        recorded = read_provenance(quality)
        alignment = self.config.alignment(dataset)
        kind = "images" if self.config.holds_images(dataset) else "volume"
        kind = "pairs" if self.config.datasets[dataset].holds_pairs else kind
        # For widely spaced slices, the method "warp" is recorded as "elastic". If the converted store was
        # deleted, the spacing cannot be read, and the recorded method tells which case applied.
        widely_spaced = alignment.method == "warp" and kind == "volume"
        acquired = layout.acquired_store(self.results, dataset)
        if widely_spaced and is_finished(acquired):
            widely_spaced = is_widely_spaced(acquired)
        elif widely_spaced:
            widely_spaced = recorded.settings["method"] == "elastic"
        # The quality file holds the hash of the registered store that was written with it.
        if is_finished(store) and read_provenance(store).hash != read_raw_metadata(quality)["registered"]:
            return f"{store} was replaced"
        expected = alignment_provenance(
            kind, dataset, alignment, self._acquired_provenance(dataset), widely_spaced
        )
        return describe_difference(recorded, expected, "alignment.{}".format)

    def split_pairs(self, dataset: str) -> str | None:
        """Judge the inputs and the ground truths of held-out pairs."""
        recorded = read_provenance(layout.registered_store(self.results, f"{dataset}/truth"))
        _, expected = split_provenance(
            dataset, self.config.alignment(dataset), self._acquired_provenance(dataset)
        )
        return describe_difference(recorded, expected, "alignment.{}".format)

    def patches(self, model: str) -> str | None:
        """Judge the training patches of a model."""
        settings = model_with_patch_settings(self.config, model, self.folder)
        datasets = [
            self._masked_provenance(self._registered_provenance(name), name) for name in settings.datasets
        ]
        expected = patches_provenance(settings, datasets)
        return describe_difference(self._patches_provenance(model), expected, "patches.{}".format)

    def train(self, model: str) -> str | None:
        """Judge a trained model."""
        settings = self.config.model_to_train(model, self.folder)
        patches = self._patches_provenance(model)
        folder = layout.model(self.folder, model)
        recorded = read_provenance(folder)
        expected = expected_provenance(settings, model, patches, folder.parent)
        unfinished = "its training is unfinished" if has_unfinished_state(folder.parent, expected) else None
        return describe_difference(recorded, expected) or unfinished

    def import_weights(self, model: str) -> str | None:
        """Judge an imported model."""
        settings = self.config.models[model]
        folder = layout.model(self.folder, model)
        if self._description(model).task != settings.task:
            return "task changed"
        if stands_for(retired_model_in(folder), settings.weights):
            return None  # it is replaced once new work needs it; see `upgrades`
        source = model_folder(settings.weights or "")
        if source.is_dir():
            is_unchanged = is_copy(folder, source)
        else:
            is_unchanged = (
                read_provenance(folder).hash
                == import_provenance(model, settings.task, self._raw_file(source)).hash
            )
        return None if is_unchanged else "weights changed"

    def decide(self, dataset: str, model: str) -> str | None:
        """Judge the decision for a restoration."""
        item = self._restorations[dataset, model]
        request = self.config.request_of(item)
        decision = read_decision(layout.decision(self.results, dataset, model))
        # Whatever versions of the shipped models another release has decided with, its plan judges them.
        recorded = decision.made.inputs[1:] if decision.version != __version__ else ()
        shipped = {
            name: link for name, link in zip(request.models, recorded, strict=False) if self._is_shipped(name)
        }
        models = [shipped.get(name) or self._model_link(name) for name in request.models]
        expected = decision_provenance(dataset, request, self._input_provenance(item), models)
        return describe_difference(decision.made, expected)

    def plan(self, dataset: str, model: str) -> str | None:
        """Judge the plan of a restoration. Values that were measured in the input are not measured again."""
        item = self._restorations[dataset, model]
        plan = self._plan(dataset, model)
        if not (is_of_this_release(plan) or has_finished_result(plan)):
            return "it starts afresh, as another release began it"
        decision = layout.decision(self.results, dataset, model)
        if self.config.is_decided(item) and not decision.exists():
            return "its steps have yet to be decided"
        denoising = read_decision(decision).denoising if self.config.is_decided(item) else plan.denoising

        # Compare the provenance of the restored voxels.
        recorded = plan.restored_by
        description = self._description_in(recorded, item.model)
        denoiser = self._description_in(recorded, item.denoiser) if item.denoiser else None
        tissue = self._tissue_provenance(self.config.restoration_mask(item), dataset)
        expected = restoration_provenance(
            with_stored_defaults(plan, item, description, denoiser),
            self._input_provenance(item),
            self._link_in(recorded, item.model),
            tissue,
            self._link_in(recorded, item.denoiser) if item.denoiser else None,
            detail=denoising.returned_detail,
        )
        if reason := describe_difference(recorded, expected):
            return reason

        # Compare what does not change these voxels, and look for lost files.
        if item.calibration:
            expected = intervals_provenance(
                expected, read_provenance(layout.calibration(self.results, dataset, model))
            )
        lost = self._lost_file(plan.restored) if plan.restored.exists() else plan.restored
        if plan.hash != expected.hash:
            return "calibration changed"
        if plan.reliable != item.reliable:
            return "reliable changed"
        if (plan.facts.dataset, plan.facts.model) != (dataset, item.model):
            return "it was renamed"
        return describe_loss(lost) if lost else None

    def pyramid(self, dataset: str, model: str) -> str | None:
        """Judge a restored volume."""
        plan = self._plan(dataset, model)
        metadata = self._result(dataset, model)
        threshold = (metadata.get("reliability") or {}).get("threshold", plan.reliable)
        recorded = (metadata["made"]["hash"], metadata["dataset"], metadata["model"], threshold)
        expected = (plan.hash, dataset, self._restorations[dataset, model].model, plan.reliable)
        return None if recorded == expected else "its plan changed"

    def export_result(self, dataset: str, model: str) -> str | None:
        """Judge the export of a restored volume."""
        format = self.config.export
        if format is None:
            return None
        restored = layout.restored_store(self.results, dataset, model)
        out = layout.exported_path(self.results, self._restorations[dataset, model].file_name, format)
        return reason_to_export(restored, out, format, layout.export_marker(self.results, dataset, model))

    def calibrate(self, dataset: str, model: str) -> str | None:
        """Judge the calibration of a restoration."""
        item = self._restorations[dataset, model]
        recorded = layout.calibration(self.results, dataset, model)
        other = self.config.calibrated_on(item)
        assert other is not None and item.calibration is not None
        truth = self._registered_provenance(self.config.truth_store(other))
        volumes = (
            self._restored_provenance(other.dataset, other.label),
            self._input_provenance(other),
            truth,
        )
        expected = calibration_provenance(other.dataset, item.calibration, bool(other.second_scan), *volumes)
        return describe_difference(read_provenance(recorded), expected, "calibration.{}".format)

    def baselines(self, dataset: str, baselines: str) -> str | None:
        """Judge the scores of classical methods. New methods and metrics renew them if the stores exist."""
        recorded = read_provenance(layout.baselines(self.results, dataset, baselines))
        item = self.config.restoration_with(dataset, baselines)
        truth = self._registered_provenance(self.config.truth_store(item))
        lpips = lpips_provenance(self.config.lpips, self._raw_file)
        expected = baselines_provenance(
            dataset, recorded.settings, self._input_provenance(item), truth, lpips
        )
        missing = missing_from_baselines(recorded, self.config.baselines_task(item))
        additions = [name for name in missing if not (name == "bm3d" and self._deploys_software)]
        if additions and has_stores(self.config, item, self.results):
            return f"{', '.join(additions)} can now be measured"
        return describe_difference(recorded, expected)

    def evaluate(self, dataset: str, model: str) -> str | None:
        """Judge the evaluation of a restoration."""
        item = self._restorations[dataset, model]
        recorded = layout.evaluation(self.results, dataset, model)
        link = read_provenance(recorded)
        baselines = read_provenance(layout.baselines(self.results, dataset, self.config.baselines(item)))
        reliable = None if link.settings["reliable"] is None else item.reliable
        names = {**link.settings, "dataset": dataset, "model": item.model}
        return describe_difference(
            link, evaluation_provenance(names, reliable, self._restored_provenance(dataset, model), baselines)
        )

    def check(self, dataset: str, model: str) -> str | None:
        """Judge the check of a restoration without ground truth."""
        item = self._restorations[dataset, model]
        recorded = read_provenance(layout.check(self.results, dataset, model))
        source = self._masked_provenance(self._input_provenance(item), dataset)
        models = (self._link_in(recorded, name) for name in (item.model, item.denoiser) if name)
        return describe_difference(recorded, check_provenance(item, source, *models))

    def report(self) -> str | None:
        """Judge the report, and the pages that its job writes beside the exported results."""
        report_data = json.loads(layout.report(self.results).with_suffix(".json").read_bytes())
        exported = self.config.restorations if self.config.export else ()
        for page in (layout.specimen_page(self.results, item.file_name) for item in exported):
            if not page.exists():
                return f"{page} is missing"
        is_current = report_data.get("inputs") == report_hash(self.config, self.results)
        return None if is_current else "the configuration or the results changed"

    def _check_worker_marker(self, marker: Path, dataset: str, model: str) -> str | None:
        """Judge the marker of a restoration's worker. Once the result is finished, markers do not matter."""
        plan = self._plan(dataset, model)
        finished = is_finished(plan.restored) and self._restored_provenance(dataset, model).hash == plan.hash
        return None if finished or marker.read_bytes().strip() == plan.hash.encode() else "its plan changed"

    def _is_shipped(self, entry: str) -> bool:
        return shipped_name(self.config.models[entry].weights or "") is not None

    def _link_in(self, result: Provenance, entry: str) -> Provenance:
        """Return the link that a result should have for a model: a retired one, or else the project's."""
        return recorded_link(self.config.models[entry].weights, result.inputs) or self._model_link(entry)

    def _description_in(self, result: Provenance, entry: str) -> ModelDescription:
        """Return the description that belongs to `_link_in`."""
        link = recorded_link(self.config.models[entry].weights, result.inputs)
        return recorded_description(link) if link else self._description(entry)

    def _acquired_provenance(self, dataset: str) -> Provenance:
        """Return the provenance of a converted store, even if the store was deleted."""
        store = layout.acquired_store(self.results, dataset)
        if is_finished(store):
            return read_provenance(store)
        quality = layout.alignment_quality(self.results, dataset)
        if quality.exists():
            return read_provenance(quality).inputs[0]  # the first input of the alignment
        # A dataset that only served to derive others has no alignment, but its metadata were copied.
        return read_provenance(layout.metadata_copy(self.results, store))

    def _registered_provenance(self, dataset: str) -> Provenance:
        """Return the provenance of a registered store, even if the store was deleted.

        Held-out pairs have two stores, for which `dataset` is ``NAME/input`` or ``NAME/truth``.
        """
        store = layout.registered_store(self.results, dataset)
        if is_finished(store):
            return read_provenance(store)
        pairs, _, part = dataset.partition("/")
        if part:
            images, truth = split_provenance(
                pairs, self.config.alignment(pairs), self._acquired_provenance(pairs)
            )
            return images if part == "input" else truth
        quality = layout.alignment_quality(self.results, dataset)
        return self._provenance_by_hash[read_raw_metadata(quality)["registered"]]

    def _patches_provenance(self, model: str) -> Provenance:
        """Return the provenance of a model's patches, which the model also records as its first input."""
        store = layout.patches(self.results, model)
        return (
            read_provenance(store)
            if is_finished(store)
            else read_provenance(layout.model(self.folder, model)).inputs[0]
        )

    def _restored_provenance(self, dataset: str, model: str) -> Provenance:
        return Provenance.model_validate(self._result(dataset, model)["made"])

    def _read_plan(self, dataset: str, model: str) -> Plan:
        """Read a plan for the cache, without the model's training files, which take megabytes per row."""
        plan = read_plan(layout.plan(self.results, dataset, model))
        return plan.but(facts=plan.facts.but(training_sources=()))

    def _read_result(self, dataset: str, model: str) -> dict[str, Any]:
        return read_raw_metadata(layout.restored_store(self.results, dataset, model)) | {
            "training_sources": ()
        }

    def _masked_provenance(self, volume: Provenance, dataset: str) -> Provenance:
        return masked_provenance(volume, self._tissue_provenance(self.config.tissue_mask(dataset), dataset))

    def _tissue_provenance(self, mask: str | None, dataset: str) -> Provenance | None:
        """Return the provenance of a tissue mask, in the variant that applies to a dataset.

        It includes the position of the mask (`placed`), unless the mask has the same extent as the volume
        (`covering`). If the volume was deleted, the variant that later results have recorded is used.
        """
        if not mask:
            return None
        covering, placed = self._tissue_links(mask)
        store = layout.registered_store(self.results, dataset)
        if is_finished(store):
            return placed if needs_placement(mask, open_volume(store).placement) else covering
        return placed if placed.hash in self._provenance_by_hash else covering

    def _input_provenance(self, item: Restoration) -> Provenance:
        if item.real_slices:
            return self._restored_provenance(item.dataset, item.real_slices)
        return self._registered_provenance(self.config.input_store(item))

    @cached_property
    def _remaking(self) -> StoreDependencies:
        # Shards are not decoded, as this check is part of every run and no deletion depends on it.
        return StoreDependencies(self.config, self.folder, decode=False)

    @cached_property
    def _provenance_by_hash(self) -> dict[str, Provenance]:
        """The provenance of everything that plans, baselines, calibrations and models were made from."""
        of_restorations = (layout.plan, layout.baselines, layout.calibration)
        patterns = [path(layout.RESULTS, "*", "*") for path in of_restorations]
        patterns.append(layout.model(Path(), "*") / "model.json")
        files = (file for pattern in patterns for file in self.folder.glob(str(pattern)))
        records = (json_or_empty(file) for file in files)
        links = (record.get("restored_by") or record.get("made") for record in records)
        return {
            link.hash: link for made in links if made for _, link in Provenance.model_validate(made).chain()
        }
