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
from emdiffuse.evaluation.report.write import write_report
from emdiffuse.project.completion import complete_config
from emdiffuse.project.delivery import hand_over
from emdiffuse.project.exports import export_result
from emdiffuse.project.jobs.judging import Judge
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.jobs.obstacles import StoreDependencies
from emdiffuse.project.running.data.cleaning import StoreCleaner
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.writers.export_record import Export, export_of, planned_path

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


def store_dependencies(config: Config, **options) -> StoreDependencies:
    return StoreDependencies(list_jobs(complete_config(config), Path()), **options)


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


def run_exports(config: Config, with_report: bool = False) -> None:
    """Run the job that exports the result if it is due, and perhaps the report."""
    jobs = list_jobs(config, Path())
    job = jobs.get("export_result/a/m")
    export = export_of(config, RESULTS, config.restorations[0]) if job else None
    if job and not (export and export.result_hash == read_provenance(RESTORED).hash and not job.damage()):
        out = planned_path(config, RESULTS, config.restorations[0])
        dataset = config.datasets["a"]
        export_result(RESTORED, out, config.export_format("a"), job.record, dataset, dataset.images)
    if job and with_report:
        write_report(config, RESULTS, Path("experiments"), layout.report(RESULTS))


def build_folders(config: Config) -> list[str]:
    """Hand over as a run does, and return the errors. The export counts as current if the result is."""
    judge = Judge(list_jobs(config, Path()))
    is_current = "pyramid/a/m" in judge.jobs and not judge.change("pyramid/a/m")
    return hand_over(judge, done=["a/m"] * is_current)[1]


def deliver(config: Config) -> Export:
    """Export the result and hand it over; return its files in the folder of its group."""
    run_exports(config)
    build_folders(config)
    export = export_of(config, RESULTS, config.restorations[0])
    folder = layout.delivery_folder(RESULTS, config.datasets["a"].group)
    parts = tuple(folder / export.name_of(part) for part in export.parts)
    return export._replace(path=folder / export.path.name, parts=parts)
