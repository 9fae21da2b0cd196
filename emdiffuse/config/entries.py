"""The entries of a configuration, and their relations: ground truth, lineage, voxel size.

* An *entry* is a dataset, a model, or a *restoration*: one dataset restored by one model. Parameters named
  `item` are restorations.
* The steps of a restoration (such as denoising and filling gaps) are *decided* from its raw data. Derived
  data and pairs serve to score a model, so they get that model alone.
* A *derived* dataset is simulated from a raw one, its *origin*, by `keep_every` or `degrade`.
* *Baselines* are the scores of classical methods, with which a restoration is compared.
* A *registered store* is the OME-Zarr copy of a dataset after alignment.

`emdiffuse.config.references` checks that the entries are consistent.
"""

from pathlib import Path
from typing import Any, Literal

from pydantic import Field, model_validator

from emdiffuse.config import layout
from emdiffuse.config.datasets import Alignment, Dataset
from emdiffuse.config.models import Model
from emdiffuse.config.names import Name
from emdiffuse.config.restorations import Restoration
from emdiffuse.config.settings import PathText, Section, added_field, optional_keys_config
from emdiffuse.config.shipped import SHIPPED_TASKS
from emdiffuse.config.tasks import TASKS, Task


class Entries(Section):
    """All sections of a configuration, and queries that span several of them."""

    model_config = optional_keys_config("models")

    datasets: dict[Name, Dataset] = Field(
        default_factory=dict,
        description="The data, by name. Names become file names: letters of any script, digits, spaces and "
        "`- _ . + # ( )`.",
    )
    sheet: PathText | None = Field(
        None,
        description="A TSV or CSV table of more datasets: name, source and other keys of a dataset. A "
        'restoration with the dataset "*" stands for one per row.',
    )
    models: dict[Name, Model] = Field(
        description="The models, by name; each is trained or imported. Pretrained ones need not be listed; "
        "the `weights` of an entry named `vemdiffuse` or `emdiffuse-n` are used wherever the workflow "
        "chooses that model.",
    )
    restorations: tuple[Restoration, ...] = Field(
        (),
        description="Which model restores which dataset, and with which settings. A `source` that is not "
        "listed here is restored by the pretrained models, unless it only serves to train or score one.",
    )
    lpips: PathText | None = Field(
        None,
        description="Measure LPIPS too (extra `lpips`): `torchvision` fetches the weights (244 MB), and the "
        "report says if that fails. Without internet, give the path of `alexnet-owt-7be5be79.pth` from "
        "download.pytorch.org/models.",
    )
    check: bool | None = added_field(
        None,
        description="Run `check` for each restoration that has no ground truth, and report its verdict. By "
        "default, only stacks with gaps or with an `instrument` are checked.",
    )
    export: layout.ExportFormat | None = added_field(
        None,
        description="Also write each result in this format to `results/exported`, named after its dataset.",
    )
    title: str | None = Field(
        None,
        max_length=200,
        pattern=r"^[^\x00-\x1f\x7f]*$",
        description="Title of the report, one line; by default the name of the project's folder.",
    )

    @model_validator(mode="before")
    @classmethod
    def _default_to_no_models(cls, values: Any) -> Any:
        return {"models": {}, **values} if isinstance(values, dict) else values

    @property
    def lists_all_models(self) -> bool:
        """Whether `models` is not empty, and contains every model that a restoration names."""
        model_names = (
            name for restoration in self.restorations for name in (restoration.model, *restoration.models)
        )
        return bool(self.models) and all(name in self.models for name in model_names)

    def export_format(self, dataset: str) -> layout.ExportFormat | None:
        """Return the format in which the results of a dataset are handed over, if they are."""
        return self.datasets[dataset].export or self.export

    @property
    def exported_restorations(self) -> list[Restoration]:
        """The restorations whose results are handed over."""
        known = (item for item in self.restorations if item.dataset in self.datasets)
        return [item for item in known if self.export_format(item.dataset)]

    @property
    def published_notes(self) -> list[str]:
        """The headings of the notes that the pages show."""
        notes = (self.datasets[item.dataset].notes for item in self.exported_restorations)
        return sorted({heading for texts in notes for heading in texts})

    @property
    def export_formats(self) -> set[layout.ExportFormat]:
        """The formats in which any results are handed over."""
        return set(filter(None, map(self.export_format, self.datasets)))

    def is_decided(self, item: Restoration) -> bool:
        """Return whether the steps of a restoration are decided from its data, which needs a raw input."""
        return self.datasets[item.dataset].source is not None and item.real_slices is None

    def supporting_datasets(self) -> set[str]:
        """Return the datasets that serve as training data, as a reference, or as the origin of another."""
        names = {name for model in self.models.values() for name in model.datasets}
        names |= {name for model in self.models.values() for name in model.patches.sections or ()}
        return names | self.reference_datasets()

    def reference_datasets(self) -> set[str]:
        """Return the datasets that results are compared with, or that are the origin of another."""
        names = {dataset.derived.dataset for dataset in self.datasets.values() if dataset.derived}
        names |= {
            name
            for restoration in self.restorations
            for name in (restoration.truth, restoration.second_scan)
            if name
        }
        return names

    def learns_from_noisy(self, model: str) -> bool:
        """Return whether a denoiser is trained on noisy images alone, as it is on repeated scans.

        Any of its datasets that do have ground truth are then used only to evaluate it.
        """
        settings = self.models[model]
        has_clean_images = (self.datasets[name].holds_clean_images for name in settings.datasets)
        return settings.task == "emdiffuse-n" and not all(has_clean_images)

    def learns_from_single_scans(self, model: str) -> bool:
        """Return whether a model of images has training data without partners; see `removed_keys`."""
        settings = self.models[model]
        return not (settings.volumetric or all(self.datasets[name].holds_pairs for name in settings.datasets))

    def sections_to_learn(self, model: str) -> list[str]:
        """Return the datasets whose thick slices a fine-tuned model must return; see `training.sections`.

        By default, these are the raw datasets that it restores, unless they take part in any evaluation.
        """
        settings = self.models[model]
        if settings.patches.sections is not None:
            return list(settings.patches.sections)
        is_native = settings.network.architecture == "native"
        if not (settings.task == "vemdiffuse-i" and is_native and settings.training.init_from):
            return []
        evaluated = {item.dataset for item in self.restorations if item.truth or item.second_scan}
        excluded = evaluated | self.supporting_datasets()
        restored = dict.fromkeys(item.dataset for item in self.restorations if item.model == model)
        return [name for name in restored if self.datasets[name].source and name not in excluded]

    def task_of(self, item: Restoration) -> Task:
        """Return the task of the model of a restoration."""
        return TASKS[self.models[item.model].task]

    def restorations_of(self, dataset: str) -> list[Restoration]:
        """Return the restorations of a dataset."""
        return [restoration for restoration in self.restorations if restoration.dataset == dataset]

    def calibrated_on(self, item: Restoration) -> Restoration | None:
        """Return the restoration that provides the calibration of this one, if any."""
        if item.calibration is None:
            return None
        others = self.restorations_of(item.calibration.dataset)
        by_same_model = [other for other in others if other.model == item.model]
        for other in by_same_model:
            # The samplers must be equal, apart from their seeds.
            if other.sampler.but(seed=item.sampler.seed) == item.sampler:
                return other
        # This one has a different sampler, which `config.references` reports as an error.
        return next(iter(by_same_model), None)

    def beside(self, item: Restoration) -> list[Restoration]:
        """Return the other restorations of the same dataset that have the same task and ground truth."""
        others = [other for other in self.restorations_of(item.dataset) if other.label != item.label]
        same_task = [other for other in others if self.baselines_task(other) == self.baselines_task(item)]
        return [other for other in same_task if self.truth(other) == self.truth(item)]

    def baselines_task(self, item: Restoration) -> str:
        """Return the task whose baselines a restoration uses; all gap-filling tasks use the same ones."""
        task = self.models[item.model].task
        return "vemdiffuse-i" if TASKS[task].volumetric else task

    def baselines(self, item: Restoration) -> str:
        """Return the name of a restoration's baselines, unique within its dataset."""
        kind = "gaps" if self.task_of(item).volumetric else self.baselines_task(item)
        between = f"-between-{item.real_slices}" if item.real_slices else ""
        return f"{kind}-of-{self.truth(item)}{between}"

    def alignment(self, dataset: str) -> Alignment:
        """Return the alignment of a dataset; degraded data are aligned by construction, and only checked."""
        settings = self.datasets[dataset]
        if settings.degrade:
            return settings.alignment.but(method="check")
        return settings.alignment

    def model_to_train(self, name: str, run: Path) -> Model:
        """Return a model's settings, with the folder of its starting model if that is made in this run."""
        model = self.models[name]
        starting_model = model.training.init_from
        if starting_model is None or starting_model not in self.models:
            return model
        if starting_model in SHIPPED_TASKS and self.models[starting_model].weights == starting_model:
            return model  # it must not matter whether some restoration adds a copy of the pretrained model
        training = model.training.but(init_from=layout.model(run, starting_model).as_posix())
        return model.but(training=training)

    def lineage(self, model: str) -> list[str]:
        """Return the name of a model, followed by the entries that it is fine-tuned from, nearest first."""
        starting_model = self.models[model].training.init_from or ""
        return [model, *self.lineage(starting_model)] if starting_model in self.models else [model]

    def origin(self, dataset: str) -> str:
        """Return the raw dataset that a dataset derives from (itself if it is raw)."""
        derived = self.datasets[dataset].derived
        return derived.dataset if derived else dataset

    def tissue_mask(self, dataset: str) -> str | None:
        """Return the tissue mask of a dataset, or of the one that it derives from."""
        settings = self.datasets[dataset]
        origin = self.datasets[self.origin(dataset)]
        return None if settings.holds_pairs else settings.tissue_mask or origin.tissue_mask

    def restoration_mask(self, item: Restoration) -> str | None:
        """Return the tissue mask of a restoration.

        It has none if another restoration reads its result, or is calibrated on it.
        """
        is_used_by_another = any(
            (other.dataset, other.real_slices) == (item.dataset, item.label)
            or self.calibrated_on(other) == item
            for other in self.restorations
        )
        return None if is_used_by_another else self.tissue_mask(item.dataset)

    def holds_images(self, dataset: str) -> bool:
        """Return whether a dataset contains separate images, rather than the slices of a volume."""
        settings = self.datasets[dataset]
        thinned = self.datasets[settings.keep_every.dataset] if settings.keep_every else settings
        return bool(settings.images or thinned.images)

    def truth(self, item: Restoration) -> str | None:
        """Return the dataset that is the ground truth of a restoration, if any."""
        dataset = self.datasets[item.dataset]
        if item.truth or dataset.pairs:
            return item.truth or item.dataset
        # The origin of a derived dataset is its ground truth, if the task undoes the derivation.
        if self.task_of(item).volumetric:
            return dataset.keep_every.dataset if dataset.keep_every else None
        return dataset.degrade.dataset if dataset.degrade and dataset.degrade.every == 1 else None

    def input_store(self, item: Restoration) -> str:
        """Return the name of the registered store that is restored; for pairs, the one with the inputs."""
        return f"{item.dataset}/input" if self.datasets[item.dataset].pairs else item.dataset

    def truth_store(self, item: Restoration) -> str:
        """Return the name of the registered store that a restoration is compared with, which must exist."""
        name = item.second_scan or self.truth(item)
        assert name is not None
        return f"{name}/truth" if self.datasets[name].pairs else name

    def shown_stores(self, item: Restoration) -> list[str]:
        """Return the names of the registered stores that the report shows beside a restoration."""
        names = [] if item.real_slices else [self.input_store(item)]
        if self.truth(item):
            names.append(self.truth_store(item))
        return names

    def zoom(self, model: Model) -> Literal[3, 4] | None:
        """Return the magnification that a model is trained for, if its datasets state one above 2."""
        if model.task != "emdiffuse-r":
            return None
        datasets = [self.datasets[name] for name in model.datasets]
        scales: set[int | None] = {dataset.degrade.bin for dataset in datasets if dataset.degrade}
        scales |= {dataset.pairs.scale for dataset in datasets if dataset.pairs}
        if 4 in scales:
            return 4
        return 3 if 3 in scales else None

    def is_checked(self, item: Restoration) -> bool:
        """Return whether a restoration is checked on its own data, for lack of ground truth."""
        if self.check is False or self.truth(item):
            return False
        dataset = self.datasets[item.dataset]
        is_volume = self.task_of(item).volumetric or bool(dataset.instrument and not dataset.images)
        return self.check or (is_volume and self.models[item.model].weights != "linear")

    def voxel_size(self, dataset: str) -> tuple[float, float, float] | None:
        """Return the voxel size (z, y, x) of a dataset in nanometers, or None if it depends on its source.

        For pairs it is that of the clean images.
        """
        settings = self.datasets[dataset]
        origin = self.datasets[self.origin(dataset)]
        size = origin.whole_voxel_size
        if size is None:
            return None
        z, y, x = size
        if origin.square_pixels:
            y = x = min(y, x)
        axial_factor = settings.keep_every.factor if settings.keep_every else 1
        lateral_factor = settings.degrade.bin if settings.degrade and settings.images else 1
        return (z * axial_factor, y * lateral_factor, x * lateral_factor)
