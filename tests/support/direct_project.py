"""A project in the working directory whose jobs are called directly, which takes a fraction of a second."""

import shutil
from pathlib import Path

import numpy as np
import simulated
import tifffile
import zarr

from emdiffuse.cli import stages
from emdiffuse.config import Config, layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.config.shipped import model_folder
from emdiffuse.project.completion import complete_config
from emdiffuse.project.delivery import arrange_exports
from emdiffuse.project.exports import export_result
from emdiffuse.project.running.data.cleaning import StoreCleaner
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.stores.array import Array
from emdiffuse.writers.export_record import Export, export_of, planned_export

ACQUIRED = layout.acquired_store(RESULTS, "a")
REGISTERED = layout.registered_store(RESULTS, "a")
QUALITY = layout.alignment_quality(RESULTS, "a")
RESTORED = layout.restored_store(RESULTS, "a", "m")
LABELS = RESTORED / "restored/labels/cells"
FACTOR = 2


def scan(z: int) -> np.ndarray:
    return simulated.tissue()[z, :32, :32]


def file_of(z: int) -> Path:
    return Path(f"stack/{z:02}.tif")


def save(*numbers: int) -> None:
    Path("stack").mkdir(exist_ok=True)
    for z in numbers:
        tifffile.imwrite(file_of(z), scan(z))


def settings(**keys) -> dict:
    """Return a configuration whose dataset `a` has some further keys."""
    dataset = {"source": "stack", "voxel_size": {"z": 10 * FACTOR, "y": 10, "x": 10}, "odd_slices": "keep"}
    dataset |= {"float32": False, "alignment": {"method": "check"}}
    return {
        "datasets": {"a": dataset | keys},
        "models": {"m": {"task": "vemdiffuse-i", "weights": "linear"}},
        "restorations": [{"dataset": "a", "model": "m"}],
    }


def configured(**keys) -> Config:
    return complete_config(Config.model_validate(settings(**keys)))


def raw(**keys) -> RawInput:
    return RawInput.of(configured(**keys), Path(), "a")


def convert(**keys) -> None:
    stages.acquire("a", ACQUIRED, configured(**keys).datasets["a"].for_conversion())


def run(**keys) -> None:
    config = configured(**keys)
    convert(**keys)
    stages.register(
        ACQUIRED, REGISTERED, QUALITY, QUALITY.with_suffix(".png"), config.alignment("a").canonical()
    )
    model = layout.model(Path(), "m")
    if not model.exists():
        shutil.copytree(model_folder("linear"), model)
    (item,) = config.restorations
    decision = layout.decision(RESULTS, "a", "m") if config.is_decided(item) else None
    if decision:
        stages.decide(REGISTERED, Path(), decision, config.request_of(item).canonical())
    stages.plan(REGISTERED, model, layout.plan(RESULTS, "a", "m"), item.canonical(), decision=decision)
    plan = read_plan(layout.plan(RESULTS, "a", "m"))
    restore(plan, 1, 1, "cpu")
    stitch(plan, 1, 1)
    pyramid(plan)


def clean(**keys) -> None:
    cleaning = StoreCleaner(configured(**keys), Path())
    cleaning.delete([store.path for store in cleaning.stores() if not store.kept])


def measured_slices() -> np.ndarray:
    """Return the slices of the result that were not generated."""
    return Array(RESTORED / "restored/0")[:, :, :][::FACTOR]


def add_labels() -> None:
    """Label each measured voxel with its value, so that the labels show which tissue they belong to."""
    zarr.create_array(LABELS, data=measured_slices(), overwrite=True)


def deliver(config: Config) -> Export:
    """Arrange the exports and run the job that exports the result, as a run with the key `export` does."""
    arrange_exports(config, RESULTS)
    export = planned_export(config, RESULTS, config.restorations[0])
    marker = layout.export_marker(RESULTS, "a", "m")
    dataset = config.datasets["a"]
    export_result(RESTORED, export.path, export.format, marker, dataset, dataset.images)
    return export_of(config, RESULTS, config.restorations[0])
