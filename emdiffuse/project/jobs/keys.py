"""Which keys of the configuration decide the result of each job, and which of them the user has written.

The path of a file is no such key: `Job.files` has its checksum, so that it may move.
"""

from collections.abc import Collection
from typing import TypedDict

from emdiffuse.acquisition.conversion.provenance import selection_in_file
from emdiffuse.config import Model, Restoration
from emdiffuse.config.datasets import DELIVERY_KEYS
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.published import PUBLISHED_DEFAULTS
from emdiffuse.config.settings import Section
from emdiffuse.config.shipped import is_shipped_name, shipped_name
from emdiffuse.config.sources import parse_source
from emdiffuse.decision.in_project import UNHASHED_FIELDS
from emdiffuse.project.completion import Project, all_restorations
from emdiffuse.project.jobs.job import Settings, flatten
from emdiffuse.stores.provenance import digest

TRAINING_LIMITS = ("training.steps", "training.minutes", "training.patience", "training.extra_steps")

PATH_KEYS = ("source", "pairs.folder", "tissue_mask", "alignment.weights", "alignment.transforms", "plugins")

KEYS_WITHOUT_EFFECT = (
    *("training.accumulate", "training.feed", "training.precision", "training.checkpoint_minutes"),
    *("network.checkpointing", "labels"),
)
"""Keys that only admit data, or change only the rounding, the memory or the speed of a training."""


class JobKeys(TypedDict):
    """The fields of a `Job` that hold keys."""

    settings: Settings
    asked: Settings


def patch_keys(model: Model) -> set[str]:
    """Return the sections of a model on which its patches depend."""
    sections = {"task", "datasets", "factor", "thickness", "patches", "examples"}
    return sections | {"network"} if model.network.architecture == "unet" else sections


def _flat(section: Section | None, only: Collection[str] | None = None, written: bool = False) -> Settings:
    """Return the keys of a section, or `only` those below some names, or only those that were `written`."""
    if section is None:
        return {}
    included = None if only is None else set(only)
    values = flatten(section.model_dump(mode="json", include=included, exclude_unset=written))
    return {key: value for key, value in values.items() if key not in (*PATH_KEYS, *KEYS_WITHOUT_EFFECT)}


def _without(values: Settings, preset: Settings) -> Settings:
    """Return written keys without those that a preset has filled in, which a release may change."""
    return {key: value for key, value in values.items() if key not in preset or preset[key] != value}


class Keys:
    """The keys of the jobs of a project."""

    def __init__(self, project: Project) -> None:
        self.project = project
        self.written = project.written or project
        self._items = {item.key: item for item in all_restorations(self.written)}

    def of_conversion(self, name: str) -> JobKeys:
        """Return the keys that convert or derive a dataset."""
        dataset = self.project.datasets[name]
        sections = type(dataset).model_fields.keys() - {"alignment", *DELIVERY_KEYS}
        settings = _flat(dataset, sections)
        if not dataset.aligned_by:  # otherwise, only its presets matter
            settings.pop("instrument", None)
        source = dataset.source or ""
        # These two decide what is converted. `images` may also follow from the restorations.
        selection = source if source and parse_source(source).remote else selection_in_file(source)
        common = {"source": selection, "images": bool(dataset.images)}
        return {"settings": settings | common, "asked": self._asked_of_dataset(name, sections) | common}

    def of_alignment(self, name: str) -> JobKeys:
        """Return the keys that align a dataset."""
        aligned = self.project.datasets[name].but(alignment=self.project.alignment(name))
        asked = self._asked_of_dataset(name, ("alignment", "instrument"))
        return {"settings": _flat(aligned, ["alignment"]), "asked": asked}

    def _asked_of_dataset(self, name: str, sections: Collection[str]) -> Settings:
        dataset = self.written.datasets[name]
        asked = _without(_flat(dataset, sections, written=True), {"alignment.method": "auto"})
        if dataset.instrument is None:
            return asked
        instrument = Instrument(dataset.instrument)
        return _without(
            asked, {"slice_thickness": instrument.thickness, "alignment.method": instrument.alignment}
        )

    def of_import(self, name: str) -> JobKeys:
        """Return the keys of a model that is not trained here."""
        model = self.project.models[name]
        settings = {"task": model.task, "weights": shipped_name(model.weights or "")}
        return {"settings": settings, "asked": settings}

    def of_patches(self, name: str, model: Model) -> JobKeys:
        """Return the keys that cut the patches of a model, given its resolved settings."""
        sections = patch_keys(model) - {"network"}  # it has only resolved some keys of `patches`
        return {"settings": _flat(model, sections), "asked": self._asked_of_model(name, sections)}

    def of_training(self, name: str) -> JobKeys:
        """Return the keys that train a model."""
        model = self.project.models[name]
        sections = {"task", "datasets", "factor", "examples", "augmentation", "network", "training"}
        keys = JobKeys(settings=_flat(model, sections), asked=self._asked_of_model(name, sections))
        start = model.training.init_from
        is_path = start and not (start in self.project.models or is_shipped_name(start))
        keys["settings"]["training.extra_steps"] = sum(model.training.rounds[1:])
        for values in (keys["settings"], keys["asked"]) if is_path else ():
            values["training.init_from"] = "a folder"
        return keys

    def _asked_of_model(self, name: str, sections: Collection[str]) -> Settings:
        model = self.written.models[name]
        asked = _flat(model, [*sections, "recipe"], written=True)
        return _without(asked, flatten(PUBLISHED_DEFAULTS)) if model.recipe else asked

    def of_decision(self, item: Restoration) -> JobKeys:
        """Return the keys that choose the steps of a restoration."""
        request = self.project.request_of(item)
        settings = _flat(request, type(request).model_fields.keys() - UNHASHED_FIELDS)
        settings |= {"instrument": request.dataset.instrument, "images": bool(request.dataset.images)}
        asked = self._asked_of_item(item, "model", "denoiser", "sampler")
        asked |= self._asked_of_dataset(item.dataset, ["instrument"])
        return {"settings": settings, "asked": asked}

    def of_plan(self, item: Restoration) -> JobKeys:
        """Return the keys that plan a restoration."""
        sections = ("model", "denoiser", "real_slices", "sampler", "tiling", "reliable")
        common = {"calibration": item.calibration is not None}
        return {
            "settings": _flat(item, sections) | common,
            "asked": self._asked_of_item(item, *sections) | common,
        }

    def of_check(self, item: Restoration) -> JobKeys:
        """Return the keys that check a restoration."""
        sections = ("model", "denoiser", "real_slices", "sampler")
        return {"settings": _flat(item, sections), "asked": self._asked_of_item(item, *sections)}

    def of_calibration(self, item: Restoration, other: Restoration) -> JobKeys:
        """Return the keys that calibrate a restoration on an `other` one."""
        common = {
            "calibration.restoration": other.label,
            "calibration.truth": self.project.truth_store(other),
        }
        asked = self._asked_of_item(item, "calibration")
        return {"settings": _flat(item, ["calibration"]) | common, "asked": asked | common}

    def _asked_of_item(self, item: Restoration, *sections: str) -> Settings:
        asked = _flat(self._items.get(item.key), sections, written=True)
        return _without(asked, {"model": ""})

    def of_report(self) -> JobKeys:
        """Return the whole configuration in short, except for the notes, which no job needs."""
        notes = {"datasets": {"__all__": {"notes"}}}
        settings = self.project.model_dump(mode="json", exclude=notes)
        asked = self.written.model_dump(mode="json", exclude=notes, exclude_unset=True)
        key = "the configuration"
        return {"settings": {key: digest(settings)}, "asked": {key: digest(asked)}}
