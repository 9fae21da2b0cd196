"""Derive the receipts of work that has none, from the provenance in its results.

That is the work of 0.8.0 and earlier, and work whose receipts a scratch file system has purged. A provenance
does not say which values were defaults. So a setting that differs from today's counts as an edit if the user
has written its key, or if no release had the recorded value as its default.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from emdiffuse.acquisition.conversion.provenance import conversion_provenance
from emdiffuse.config import Restoration, layout
from emdiffuse.config.former_defaults import was_never_default
from emdiffuse.config.shipped import model_folder, shipped_name
from emdiffuse.decision.record import SavedDecision, with_decisions
from emdiffuse.evaluation.provenance import report_hash
from emdiffuse.models.description import ModelDescription, model_provenance, read_description
from emdiffuse.models.importing import is_copy
from emdiffuse.models.retired import (
    model_identity,
    recorded_description,
    recorded_link,
    retired_model_in,
    stands_for,
)
from emdiffuse.patches.provenance import patches_provenance
from emdiffuse.project.jobs.job import Job, Settings, different_keys, flatten
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.jobs.receipts import Receipt, fingerprint
from emdiffuse.project.patch_settings import model_with_patch_settings
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.stores.provenance import Provenance, file_or_backup, read_provenance, read_raw_metadata
from emdiffuse.version import __version__

EARLIER_RELEASE = "0.8.0 or earlier"

REPAIRS = ("repair", "stripes", "brightness")

CONFIG_KEYS = {
    "kind": "images",
    "thickness": "slice_thickness",
    "within": "source",
    **dict.fromkeys(REPAIRS, "repair"),
    **{
        key: f"pairs.{key}" for key in ("pattern", "scale", "keep_going", "scans", "roles", "only", "without")
    },
}
"""The keys of the configuration that a conversion records under other names."""

PATCH_KEYS = {"task": "task", "factors": "factor", "thicknesses": "thickness", "validated": "datasets"}
"""The same for patches, whose other settings belong to the section `patches`."""

PRESET_KEYS = ("slice_thickness", "alignment.method")
"""The keys that an `instrument` writes."""

OTHER = "other"
"""Stands for a token or a checksum that is known to have changed."""

UNREADABLE_ERRORS = (EmdiffuseError, OSError, ValueError, KeyError, TypeError, IndexError)


class Adoption:
    """Reads the results of some `jobs`. `receipt_of` returns the receipt of a job, stored or derived."""

    def __init__(self, jobs: JobList, receipt_of: Callable[[str], Receipt | None]) -> None:
        self.jobs = jobs
        self.project = jobs.project
        self.results = jobs.results
        self._receipt_of = cache(receipt_of)
        self.receipt = cache(self._receipt)

    def _receipt(self, name: str) -> Receipt | None:
        """Return the receipt that a job would have left, if its work is finished."""
        job = self.jobs[name]
        with suppress(*UNREADABLE_ERRORS):
            if self.results.exists() or job.record.exists():
                return self._derive(job)
        return None

    def _derive(self, job: Job) -> Receipt | None:
        result = fingerprint(job.rule, job.record)
        link = self._provenance(job) if result or job.is_repeatable else None
        if link is None:
            return None
        if job.rule == "register":
            result = read_raw_metadata(file_or_backup(job.outputs[0]))["registered"]
        result = result or link.hash

        recorded, expected = self._settings(job, link)
        differing = different_keys(recorded, expected)
        edited = [
            key
            for key in differing
            if _is_written(key, job.asked) or was_never_default(key, recorded.get(key))
        ]
        # Where nothing is recorded under a key, any other value than today's will do.
        settings = job.settings | {key: recorded.get(key, OTHER) for key in differing}
        settings |= {key: OTHER for key in differing if settings[key] == job.settings.get(key)}
        asked = job.asked | dict.fromkeys(edited, OTHER)

        links = [earlier for _, earlier in link.chain()]
        hashes = {earlier.hash for earlier in links}
        files = {key: self._checksum(job, key, value, hashes) for key, value in job.files().items()}
        release = self._release(job)
        inputs = {}
        for name in (*job.needs, *job.follows):
            earlier = self.jobs[name]
            receipt = self._receipt_of(name)
            if receipt and self._has_used(job, earlier):
                inputs[name] = receipt.token if self._was_made_from(job, earlier, receipt, links) else OTHER
            elif receipt and release == __version__:
                inputs[name] = receipt.token
        return Receipt(release, settings, asked, files, inputs, result, token=result)

    def _provenance(self, job: Job) -> Provenance | None:
        """Return how the result of a job was made; later results still record that of a deleted store."""
        for read in self._sources_of_provenance(job):
            with suppress(*UNREADABLE_ERRORS):
                return read()
        return None

    def _sources_of_provenance(self, job: Job) -> Iterator[Callable[[], Provenance]]:
        dataset = job.wildcards.get("dataset", "")
        match job.rule:
            case "register":
                yield lambda: read_provenance(file_or_backup(job.outputs[0]))
                return
            case "import_weights":
                yield lambda: read_description(job.record.parent).made or Provenance(stage="import")
            case "plan":
                yield lambda: _read_plan(job.record).made
            case "export_result" | "report":
                yield lambda: Provenance(stage=job.rule)
        yield lambda: read_provenance(file_or_backup(job.record))
        if job.rule in ("acquire", "keep_every", "degrade"):
            yield lambda: read_provenance(layout.alignment_quality(self.results, dataset)).inputs[0]
        if job.rule == "patches":
            yield lambda: read_provenance(layout.model(self.jobs.run, job.wildcards["model"])).inputs[0]
        elif job.is_repeatable:
            yield lambda: read_provenance(layout.metadata_copy(self.results, job.record.parent))

    def _release(self, job: Job) -> str:
        """Return the release that did a job. Only restorations record it, so the others share theirs."""
        if "model" in job.wildcards and "dataset" in job.wildcards:
            return self._versions.get("/".join(job.wildcards.values())) or EARLIER_RELEASE
        return __version__ if set(self._versions.values()) == {__version__} else EARLIER_RELEASE

    @cached_property
    def _versions(self) -> dict[str, str | None]:
        """The release that has planned each restoration."""
        files = {key: layout.plan(self.results, *key.split("/")) for key in self._items}
        plans = ((key, json_or_empty(file_or_backup(file))) for key, file in files.items())
        return {key: plan.get("facts", {}).get("version") for key, plan in plans if plan}

    @cached_property
    def _items(self) -> dict[str, Restoration]:
        """The restorations with the steps that were decided for them."""
        return {item.key: item for item in with_decisions(self.project, self.results).restorations}

    def _item(self, job: Job) -> Restoration:
        """Return the restoration of a job. Up to 0.7.0, one with a model could run as it was written."""
        key = "/".join(job.wildcards.values())
        if layout.decision(self.results, *job.wildcards.values()).exists():
            return self._items[key]
        written = (self.project.written or self.project).restorations
        as_written = next((item for item in written if item.key == key and item.model), None)
        return as_written if as_written and self._release(job) != __version__ else self._items[key]

    def _settings(self, job: Job, link: Provenance) -> tuple[Settings, Settings]:
        """Return the recorded settings of a job and today's, in the same form and under the user's keys."""
        recorded: dict[str, Any] = link.settings
        name = next(iter(job.wildcards.values()), "")
        match job.rule:
            case "acquire":
                expected = conversion_provenance(self.project.datasets[name], link).settings
                if self._is_before_0_8 and recorded.get("kind") == "images":  # it overrode `images: false`
                    expected = expected | {"kind": "images"}
                return _as_conversion(recorded), _as_conversion(expected)
            case "keep_every" | "degrade":
                values = flatten({job.rule: recorded})
                kind = values.pop("degrade.kind", None)
                values |= {"images": kind == "images"} if kind else {}
                sections = (job.rule, "images") if kind else (job.rule,)
                return values, _below(job.settings, *sections)
            case "register" | "split_pairs":
                values = flatten({"alignment": {key: recorded[key] for key in recorded.keys() - {"role"}}})
                if (values["alignment.method"], job.settings["alignment.method"]) == ("elastic", "warp"):
                    values["alignment.method"] = "warp"  # as it is recorded for distant slices
                return values, job.settings
            case "patches":
                model = model_with_patch_settings(self.project, name, self.jobs.run)
                return _as_patches(recorded), _as_patches(patches_provenance(model, link.inputs).settings)
            case "train":
                return self._training_settings(name, link)
            case "import_weights":
                return self._imported_settings(job), job.settings
            case "decide":
                return flatten(recorded), job.settings
            case "plan":
                return self._planned_settings(job)
            case "check":
                sampler = self._item(job).sampler.model_dump(mode="json")
                return flatten(recorded), flatten({"sampler": sampler})
            case "calibrate":
                values = flatten({"calibration": recorded})
                return values, {key: job.settings.get(key, value) for key, value in values.items()}
            case "export_result":
                return {"export": job.record.read_text(encoding="utf-8").splitlines()[1]}, job.settings
            case "report":
                decided = with_decisions(self.project, self.results)
                is_same = fingerprint("report", job.record) == report_hash(decided, self.results)
                return job.settings if is_same else {}, job.settings
        return {}, {}

    @cached_property
    def _is_before_0_8(self) -> bool:
        versions = self._versions.values()
        return any(
            not version or version.startswith(tuple(f"0.{n}." for n in range(8))) for version in versions
        )

    def _training_settings(self, name: str, link: Provenance) -> tuple[Settings, Settings]:
        from emdiffuse.training.provenance import expected_provenance

        model = self.project.model_to_train(name, self.jobs.run)
        expected = expected_provenance(model, name, link.inputs[0], layout.model(self.jobs.run, name).parent)

        def as_keys(training: Provenance) -> Settings:
            values = flatten(training.settings)
            starts = [model_identity(start) for start in training.inputs if start.stage == "model"]
            values["training.extra_steps"] = sum(values.pop("extra_steps", ()))
            values["factor"] = values.pop("factors", None)
            return values | {"training.init_from": starts}

        recorded, current = as_keys(link), as_keys(expected)
        start = self.project.models[name].training.init_from or ""
        weights = self.project.models[start].weights if start in self.project.models else start
        if recorded_link(weights, link.inputs):  # a retired version had that name
            current["training.init_from"] = recorded["training.init_from"]
        return recorded, current

    def _imported_settings(self, job: Job) -> Settings:
        folder = job.record.parent
        weights = str(self.project.models[job.wildcards["model"]].weights)
        is_same = not shipped_name(weights) or self._is_import_of(folder, weights)
        return {
            "task": read_description(folder).task,
            "weights": job.settings["weights"] if is_same else OTHER,
        }

    def _is_import_of(self, folder: Path, weights: str) -> bool:
        return stands_for(retired_model_in(folder), weights) or is_copy(folder, model_folder(weights))

    def _planned_settings(self, job: Job) -> tuple[Settings, Settings]:
        from emdiffuse.restoration.planning.begun import with_stored_defaults

        plan = _read_plan(job.record)
        item = self._item(job)

        def description(entry: str) -> ModelDescription:
            retired = recorded_link(self.project.models[entry].weights, plan.restored_by.inputs)
            return (
                recorded_description(retired)
                if retired
                else read_description(layout.model(self.jobs.run, entry))
            )

        recorded = {"model": plan.facts.model, "reliable": plan.reliable, "dataset": plan.facts.dataset}
        recorded |= {"calibration": plan.made.stage == "intervals"}
        expected = {"model": item.model, "reliable": item.reliable, "dataset": item.dataset}
        expected |= {"calibration": item.calibration is not None}
        if recorded["model"] == expected["model"]:
            denoiser = description(item.denoiser) if item.denoiser else None
            resolved = with_stored_defaults(plan, item, description(item.model), denoiser)
            recorded |= {key: plan.restored_by.settings[key] for key in ("sampler", "tiling")}
            expected |= resolved.model_dump(mode="json", include={"sampler", "tiling"})
        return flatten(recorded), flatten(expected)

    def _checksum(self, job: Job, key: str, checksum: str | None, hashes: set[str]) -> str | None:
        """Return the present checksum of a job's file, if its result records that file."""
        if not checksum or key == "init_from" or not hashes.isdisjoint(checksum.split()):
            return checksum
        if key == "weights":
            weights = str(self.project.models[job.wildcards["model"]].weights)
            if model_folder(weights).is_dir() and self._is_import_of(job.record.parent, weights):
                return checksum
        return OTHER

    def _has_used(self, job: Job, earlier: Job) -> bool:
        """Return whether an earlier job has contributed to a result, which may have had fewer models."""
        if earlier.rule not in ("train", "import_weights") or job.rule not in ("decide", "plan", "check"):
            return True
        entry = earlier.wildcards["model"]
        item = self._item(job)
        is_tested = job.rule == "decide" and earlier.rule == "train"
        return is_tested or entry in (item.model, item.denoiser)

    def _was_made_from(self, job: Job, earlier: Job, receipt: Receipt, links: list[Provenance]) -> bool:
        """Return whether a result rests on the present one of an earlier job, and not on its predecessor."""
        if job.rule == "report" or earlier.rule == "decide":  # their settings tell
            return True
        if earlier.rule in ("train", "import_weights"):
            return job.rule == "train" or self._has_model(earlier, links)
        if job.rule == "export_result":
            return job.record.read_text(encoding="utf-8").splitlines()[0] == receipt.result
        if job.rule == "pyramid":
            plan = _read_plan(earlier.record)
            metadata = read_raw_metadata(job.record)
            threshold = (metadata.get("reliability") or {}).get("threshold", plan.reliable)
            return (links[0].hash, metadata["model"], threshold) == (
                plan.hash,
                plan.facts.model,
                plan.reliable,
            )
        if earlier.rule == "split_pairs":
            # Its receipt names the truth, and the other half has the same inputs.
            links = [link.but(hash="", settings=link.settings | {"role": "truth"}) for link in links]
            links = [Provenance.model_validate(dict(link)) for link in links if link.stage == "split"]
        return any(link.hash in (receipt.result, receipt.token) for link in links)

    def _has_model(self, job: Job, links: list[Provenance]) -> bool:
        name = job.wildcards["model"]
        if shipped_name(self.project.models[name].weights or ""):  # whatever its version was
            return True
        with suppress(EmdiffuseError):
            model = model_provenance(layout.model(self.jobs.run, name))
            return any(link.settings == model.settings for link in links)
        return True

    def complete(self, job: Job, receipt: Receipt) -> None:
        """Record the steps of a result that was planned without a decision, so that reports are true."""
        if job.rule != "plan" or receipt.is_of_this_release:
            return
        item = self._item(job)
        if not self.project.is_decided(item):
            return
        from emdiffuse.decision.in_project import decision_provenance

        file = layout.decision(self.results, item.dataset, item.label)
        if not file.exists():
            plan = _read_plan(job.record)
            source = plan.restored_by.inputs[0]
            decision = SavedDecision(
                steps=(),
                model=item.model,
                denoiser=item.denoiser,
                chain=plan.steps,
                sampler=item.sampler,
                made=decision_provenance(item.dataset, self.project.request_of(item), source, []),
                version=plan.facts.version,
            )
            write_json(file, decision.as_json())


def _read_plan(file: Path) -> Any:
    from emdiffuse.restoration.plans.plan import read_plan  # slow to import

    return read_plan(file)


def _is_written(key: str, asked: Settings) -> bool:
    """Return whether the user has written a key, one of its parts, or an instrument that presets it."""
    is_preset = key in PRESET_KEYS and "instrument" in asked
    return is_preset or any(f"{written}.".startswith(f"{key}.") for written in asked)


def _below(settings: Settings, *sections: str) -> Settings:
    """Return the settings in some sections, without the name of the dataset that they apply to."""
    chosen = (key for key in settings if key.partition(".")[0] in sections and not key.endswith(".dataset"))
    return {key: settings[key] for key in chosen}


def _as_conversion(settings: dict[str, Any]) -> Settings:
    values = {CONFIG_KEYS.get(key, key): value for key, value in settings.items() if key != "reading"}
    values["repair"] = [settings.get(key) for key in REPAIRS]
    return flatten(settings.get("reading") or {}) | values


def _as_patches(settings: dict[str, Any]) -> Settings:
    return {PATCH_KEYS.get(key, f"patches.{key}"): value for key, value in settings.items()}
