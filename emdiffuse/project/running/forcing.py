"""Discard what forced jobs would otherwise reuse (``--forcerun``, ``--force``, ``--forceall``).

A job that finds its work done does nothing, and later jobs do the same while the provenance of their inputs
is unchanged. Data at a URL and restored voxels can change without changing their provenance, so everything
that was made from them is discarded too. Labels and attributes that users added stay.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import Config, layout
from emdiffuse.config.sources import parse_source
from emdiffuse.models.backups import backup_folder, discard_training
from emdiffuse.models.description import WEIGHTS_FILE
from emdiffuse.project.rules import PARENT_RULES
from emdiffuse.project.running.data.remaking import StoreDependencies
from emdiffuse.project.running.status.jobs import Job, plan_path
from emdiffuse.restoration.output.written import discard_chunks
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.replacing import require_replaceable
from emdiffuse.stores.provenance import discard_provenance, file_or_backup, metadata_file, read_provenance

ALWAYS_RECOMPUTED = ("decide", "plan", "export_result", "report")
"""Rules that keep no work."""
STORE_OF_RULE = {
    "keep_every": layout.acquired_store,
    "degrade": layout.acquired_store,
    "register": layout.registered_store,
    "patches": layout.patches,
}
"""The stores that rules make from other stores."""
QUALITY_SUFFIX = ".quality.json"
RESTORATION_RECORDS = (layout.plan, layout.calibration, layout.baselines, layout.evaluation, layout.check)
RECORD_PATTERNS = (
    *(str(path(layout.RESULTS, "*")) for path in (layout.acquired_store, layout.patches)),
    *(f"{layout.RESULTS}/registered/{name}" for name in ("*.zarr", "*/*.zarr", "*.quality.json")),
    *(str(path(layout.RESULTS, "*", "*")) for path in RESTORATION_RECORDS),
    str(layout.model(Path(), "*") / "model.json"),
)
"""Glob patterns of the stores and files that record their provenance."""


def discard_forced(jobs: list[Job], config: Config, folder: Path) -> list[str]:
    """Discard the work of some jobs and of all that depends on their voxels; return any notices."""
    results = folder / layout.RESULTS
    hashes = set[str]()
    records: list[Path] = []
    for job in jobs:
        with suppress(EmdiffuseError):  # it has not been made yet
            hashes.update(_hashes_hiding_changes(job, config, results))
        if job.rule in ("restore", "stitch", "pyramid"):
            _discard_restoration(plan_path(job.name, results), job.rule)
        elif job.rule == "train":
            discard_training(layout.model(folder, job.name))
        elif job.rule == "import_weights":  # the rest of the copy tells the version of a shipped model
            (backup_folder(layout.model(folder, job.name)) / WEIGHTS_FILE).unlink(missing_ok=True)
        elif job.rule not in ALWAYS_RECOMPUTED:
            for work in job.work_folders(folder):
                shutil.rmtree(work, ignore_errors=True)
            records += _results_of(job, results)

    # Add everything that was made from results whose hash does not show the change.
    for record in list(_records_made_from(hashes, folder)):
        if record.name == "plan.json":
            _discard_restoration(record)
        elif record.parent.name == "best":
            discard_training(record.parent)
        else:
            records.append(record)

    # Discard the records, except for alignments on which labels depend.
    notices = []
    for record in dict.fromkeys(records):
        if not record.name.endswith(QUALITY_SUFFIX):
            discard_provenance(record)
        elif notice := _discard_alignment(record, config, results):
            notices.append(notice)
    return notices


def require_remakable(jobs: list[Job], config: Config, folder: Path) -> None:
    """Refuse to force jobs whose inputs are incomplete and cannot be made again."""
    results = folder / layout.RESULTS
    remaking = StoreDependencies(config, folder, must_be_identical=False)
    for job in jobs:
        stage = PARENT_RULES.get(job.rule, job.rule)
        if stage in ("restore", "stitch", "pyramid"):
            output = layout.restored_store(results, job.wildcards["dataset"], job.wildcards["model"])
        elif stage == "train":
            output = layout.model(folder, job.name)
        elif stage in STORE_OF_RULE:
            output = STORE_OF_RULE[stage](results, job.name)
        else:
            continue
        if remaking.obstacle(output):
            require_replaceable(output, remaking.future_replacement(output))


def _discard_alignment(quality: Path, config: Config, results: Path) -> str | None:
    """Have a dataset aligned anew; if labels lie on its alignment, only return a notice."""
    from emdiffuse.registration.stacks.saved_transforms import SavedTransforms  # which loads OpenCV

    dataset = quality.name.removesuffix(QUALITY_SUFFIX)
    transforms = SavedTransforms(quality)
    if transforms.path.exists() and (labels := _first_addition(dataset, config, results)):
        return f"{dataset}: its transforms are kept for {labels}; move that elsewhere to align it anew"
    transforms.discard()
    discard_provenance(quality)
    return None


def _first_addition(dataset: str, config: Config, results: Path) -> Path | None:
    """Return something that a user has added to the volumes that lie on the alignment of a dataset."""
    restored = [
        layout.restored_store(results, dataset, item.label) for item in config.restorations_of(dataset)
    ]
    stores = [layout.registered_store(results, dataset), *restored]
    return next((addition for store in stores for addition in Manifest(store).additions), None)


def _results_of(job: Job, results: Path) -> list[Path]:
    """Return the outputs of a job, or of the job that finishes the store of which it makes a part."""
    if job.rule == "convert":
        return [layout.acquired_store(results, job.name) / "zarr.json"]
    if job.rule in PARENT_RULES:
        return [
            layout.registered_store(results, job.name) / "zarr.json",
            layout.alignment_quality(results, job.name),
        ]
    return [Path(output) for output in job.outputs]


def _hashes_hiding_changes(job: Job, config: Config, results: Path) -> Iterator[str]:
    """Yield the hash of a job's result, if its voxels can change without it."""
    if job.rule == "restore":
        yield read_plan(plan_path(job.name, results)).hash
    elif job.rule in ("acquire", "convert") and parse_source(config.datasets[job.name].source or "").remote:
        file = metadata_file(layout.acquired_store(results, job.name))
        if file.exists():
            yield read_provenance(file).hash
        else:
            yield read_provenance(file_or_backup(layout.alignment_quality(results, job.name))).inputs[0].hash


def _records_made_from(hashes: set[str], folder: Path) -> Iterator[Path]:
    """Yield the records whose chain of provenance contains one of some hashes."""
    if not hashes:
        return
    for path in (path for pattern in RECORD_PATTERNS for path in folder.glob(pattern)):
        record = path / "zarr.json" if path.is_dir() else path
        with suppress(OSError):
            text = file_or_backup(record).read_text(encoding="utf-8")
            if any(known in text for known in hashes):
                yield record


def _discard_restoration(plan: Path, stage: str = "restore") -> None:
    with suppress(EmdiffuseError):  # there is no plan yet
        discard_chunks(read_plan(file_or_backup(plan)), stage)
