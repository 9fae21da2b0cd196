"""The layout of a run's ``results`` folder, shared by the workflow rules and everything that reads results.

Names are inserted verbatim: pass ``"*"`` for a glob pattern.
In the paths of a restoration, `model` is its `Restoration.label`.
A *store* is a Zarr folder, and a *restoration* is one dataset restored by one model.
These paths are part of the public interface; see ``docs/reference/files.md``.
"""

from pathlib import Path
from typing import Literal

STATISTICS_FOLDER = ".record"
"""Name of the folder in an array that holds the statistics of its slices."""
RESULTS = Path("results")
"""The results folder, relative to the run's folder."""
ExportFormat = Literal["tiff", "tiff-slices", "mrc", "hdf5", "ome-zarr", "ome-zarr-0.4", "precomputed"]
EXPORT_EXTENSIONS: dict[ExportFormat, str] = {
    "tiff": ".tif",
    "tiff-slices": "",
    "mrc": ".mrc",
    "hdf5": ".h5",
    "ome-zarr": ".ome.zarr",
    "ome-zarr-0.4": ".zarr",
    "precomputed": ".precomputed",
}
"""The file extension of each export format."""
PRETRAINED_LABEL = "pretrained"
"""Stands in the name of an export for a trained model that has given way."""
RESTORED_PREFIX = "restored-"
"""How the name of an exported image begins if it could otherwise be that of its raw file."""
MEASURED_PREFIX = "measured-"
UNCERTAINTY_PREFIX = "uncertainty-"
INDEX_NAME = "index"
"""The name of the page that lists the results of a group, without its extension."""


def acquired_store(results: Path, dataset: str) -> Path:
    """Return the store that a dataset's raw files are converted to."""
    return results / "acquired" / f"{dataset}.ome.zarr"


def registered_store(results: Path, dataset: str) -> Path:
    """Return the store of a dataset after alignment."""
    return results / "registered" / f"{dataset}.ome.zarr"


def alignment_quality(results: Path, dataset: str) -> Path:
    """Return the alignment metrics of a dataset; the figure has the suffix ``.png``."""
    return results / "registered" / f"{dataset}.quality.json"


def patches(results: Path, model: str) -> Path:
    """Return the store of a model's training patches."""
    return results / "patches" / f"{model}.zarr"


def plan(results: Path, dataset: str, model: str) -> Path:
    """Return the plan of a restoration, whose workers write into the same folder."""
    return results / "restored" / dataset / model / "plan.json"


def decision(results: Path, dataset: str, model: str) -> Path:
    """Return the steps that were decided for a restoration."""
    return plan(results, dataset, model).with_name("steps.json")


def restored_store(results: Path, dataset: str, model: str) -> Path:
    """Return the store of a restored volume."""
    return plan(results, dataset, model).with_name("restored.ome.zarr")


def successor(restored: Path) -> Path:
    """Return the hidden store that is written beside a finished restored volume, in order to replace it."""
    store = restored.resolve() if restored.is_symlink() else restored
    return store.with_name(f".{store.name}.next")


def comparison(restored: Path) -> Path:
    """Return the file that records how much of the measured detail a restored store has kept."""
    return restored.with_name("kept_detail.npz")


def find_restored_stores(folder: Path) -> list[Path]:
    """Return the finished restored stores below the folder of a run, or of a part of its results."""
    *parent_names, store_name = restored_store(RESULTS, "*", "*").parts
    # The folder may be any ancestor of the stores, so try ever shorter tails of results/restored/*/*.
    for start in range(len(parent_names) + 1):
        stores = (
            path.parent
            for path in folder.glob(Path(*parent_names[start:], store_name, "zarr.json").as_posix())
        )
        if finished := sorted(path for path in stores if path.with_name("plan.json").is_file()):
            return finished
    return []


def delivery_folder(results: Path, group: str | None = None) -> Path:
    """Return the folder with the exports of a group, or with those that have none."""
    return results / "exported" / (group or "")


def withdrawn_folder(results: Path) -> Path:
    """Return the folder that keeps the exports that the configuration no longer lists."""
    return results / "withdrawn"


def exported_path(results: Path, name: str, format: ExportFormat, group: str | None = None) -> Path:
    """Return the file or folder to which a result is exported; `name` is its `Restoration.file_name`."""
    return delivery_folder(results, group) / f"{name}{EXPORT_EXTENSIONS[format]}"


def measured_name(dataset: str) -> str:
    """Return the name of the exported measured slices, which no pattern such as ``DATASET*`` matches."""
    return MEASURED_PREFIX + dataset


def export_marker(results: Path, dataset: str, model: str) -> Path:
    """Return the marker file that records which result of a restoration was exported."""
    return plan(results, dataset, model).with_name("exported.done")


def export_folder(results: Path, dataset: str, model: str) -> Path:
    """Return the folder in which the export of a restoration is finished, before it is handed over."""
    return export_marker(results, dataset, model).with_suffix("")


def page_card(results: Path, dataset: str, model: str) -> Path:
    """Return the file with the pictures and the words that the page of an exported result shows."""
    return plan(results, dataset, model).with_name("page.json")


def delivery_record(results: Path) -> Path:
    """Return the file that lists what was put into each folder that is handed over."""
    return results / ".delivered.json"


def calibration(results: Path, dataset: str, model: str) -> Path:
    """Return the calibration of a restoration's intervals."""
    return results / "calibration" / dataset / f"{model}.json"


def baselines(results: Path, dataset: str, name: str) -> Path:
    """Return the scores of the classical methods; `name` comes from `Config.baselines`."""
    return results / "evaluation" / dataset / "baselines" / f"{name}.json"


def evaluation(results: Path, dataset: str, model: str) -> Path:
    """Return the metrics of a restoration against ground truth; the table has the suffix ``.csv``."""
    return results / "evaluation" / dataset / f"{model}.json"


def check(results: Path, dataset: str, model: str) -> Path:
    """Return the result of a check without ground truth; the figure has the suffix ``.png``."""
    return results / "checks" / dataset / f"{model}.json"


def excerpt(results: Path, dataset: str, model: str) -> Path:
    """Return the file with the part of a restoration's input and ground truth that the report shows."""
    return results / "excerpts" / "restored" / dataset / f"{model}.npz"


def portrait(results: Path, dataset: str) -> Path:
    """Return the file with the side view, the curves and the pictures that the report shows of a stack."""
    return results / "excerpts" / "stacks" / f"{dataset}.npz"


def slice_table(results: Path, dataset: str) -> Path:
    """Return the table with a row for each slice of a stack."""
    return results / "slices" / f"{dataset}.csv"


def metadata_copy(results: Path, store: Path) -> Path:
    """Return the folder with a copy of an intermediate store's ``zarr.json``, which outlives the store."""
    return results / "excerpts" / store.relative_to(results).with_suffix("").with_suffix(".metadata")


def report(results: Path) -> Path:
    """Return the report; its numbers have the suffixes ``.json`` and ``.csv``."""
    return results / "report.html"


def benchmarks(results: Path) -> Path:
    """Return the folder with the time and memory of each job, in one subfolder per stage."""
    return results / "benchmarks"


def earlier_results(results: Path) -> Path:
    """Return the folder that keeps the results which an unfinished change replaces."""
    return results / ".earlier"


def listed_images(results: Path, dataset: str) -> Path:
    """Return the file with the group and the images that a folder of unlike images had in the last run."""
    return receipts(results) / "images" / f"{dataset}.json"


def recipient(results: Path, dataset: str) -> Path:
    """Return the file that names the group to which the results of a dataset were last handed over."""
    return receipts(results) / "groups" / f"{dataset}.txt"


def receipts(results: Path) -> Path:
    """Return the folder with the receipt of each finished job, in one subfolder per stage."""
    return results / "receipts"


def model(run: Path, name: str) -> Path:
    """Return the folder of a trained or imported model, given the run's folder."""
    return run / "experiments" / name / "best"


def training_run(run: Path, name: str) -> Path:
    """Return the folder with the saved state of a model's training run."""
    return model(run, name).with_name("run")


def raw_receipt(results: Path, dataset: str) -> Path:
    """Return the file with the sizes and times of a dataset's raw files at their last comparison."""
    return workflow_state(results.parent) / "raw" / f"{dataset}.json"


def job_record(run: Path) -> Path:
    """Return the file with the states of the latest run's jobs."""
    return run / "logs" / "jobs.jsonl"


def workflow_state(run: Path) -> Path:
    """Return the folder of the workflow's own files, which may be deleted between runs."""
    return run / ".snakemake" / "emdiffuse"
