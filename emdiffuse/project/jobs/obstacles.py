"""Find out whether a store of a project could be made again from the files that exist now.

A store is a Zarr folder with converted, registered or restored data, or with training patches. Deleting one,
or marking it as unfinished, is safe only if a later run can recompute it. An *obstacle* is a reason why no
run could, such as lost raw files; it is a clause for a message.
"""

from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.config.sources import parse_source
from emdiffuse.project.jobs.job import Job
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.runtime.errors import EmdiffuseError, StoreError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.array import Array
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import file_or_backup, metadata_file, read_provenance, read_raw_metadata
from emdiffuse.stores.verification import find_lost_files

NO_TRANSFORMS_REASON = "the transforms of its alignment are not saved anywhere else"


class StoreDependencies:
    """The stores of a project, whose `jobs` say what each is made from.

    * must_be_identical: whether the stores must come out as they are. Otherwise changed raw files
      and a new alignment are acceptable.
    * decode: whether a store that is the last copy of its slices is read to the end to check it.
    """

    def __init__(self, jobs: JobList, must_be_identical: bool = True, decode: bool = True) -> None:
        self._must_be_identical = must_be_identical
        self._is_whole = cache(partial(_is_whole, decode=decode))
        self._raw = cache(lambda name: RawInput.of(jobs.project, jobs.results.parent, name))
        self._jobs = jobs
        self._makers = {file.parent: job for job in self._jobs.values() for file in _stores_of(job)}
        self._obstacles: dict[Path, str | None] = {}

    def obstacle(self, store: Path) -> str | None:
        """Return why a store could not be made again, or None if it could.

        All stores without an obstacle can be deleted together: each can be recomputed from the raw data, or
        from complete stores that have an obstacle and are therefore kept.
        """
        if store not in self._obstacles and (job := self._makers.get(store)):
            self._obstacles[store] = self._missing_input(job) or self._unsaved_alignment(store, job)
        return self._obstacles.get(store)

    def _missing_input(self, job: Job) -> str | None:
        """Return an obstacle if an input of a job is lost, and cannot itself be made again."""
        project = self._jobs.project
        files = []
        if job.rule == "acquire":
            raw = self._raw(job.wildcards["dataset"])
            return raw.loss or (raw.difference() if self._must_be_identical else None)
        if job.rule == "register":
            files = [project.alignment(job.wildcards["dataset"]).transforms]
        if job.rule == "patches":
            files = [project.tissue_mask(name) for name in project.models[job.wildcards["model"]].datasets]
        for file in files:
            if file and not parse_source(file).exists:
                return f"{file} is gone"
        # The inputs of a restoration are those that its plan has read. A model is never deleted.
        inputs = (self._jobs[name] for name in (job.reads if job.rule == "pyramid" else job.needs))
        for earlier in (
            file.parent for other in inputs if other.rule != "train" for file in _stores_of(other)
        ):
            if self.obstacle(earlier) and not self._is_whole(earlier):
                return self.obstacle(earlier)
        return None

    def _unsaved_alignment(self, store: Path, job: Job) -> str | None:
        """Return an obstacle if a store was aligned with transforms that are saved nowhere else."""
        try:
            metadata = read_raw_metadata(metadata_file(store)) if self._must_be_identical else {}
        except StoreError:
            return None
        if job.rule == "acquire":
            # `placement.steps` lists the operations that moved the voxels. The entry `alignment` of a step
            # holds its transforms, if the slices were aligned during the conversion.
            steps = (metadata.get("placement") or {}).get("steps", ())
            return NO_TRANSFORMS_REASON if any(step.get("alignment") for step in steps) else None
        if job.rule == "register" and metadata.get("slices_moved"):
            quality = layout.alignment_quality(self._jobs.results, job.wildcards["dataset"])
            return None if _has_transforms(store, quality) else NO_TRANSFORMS_REASON
        return None


def _stores_of(job: Job) -> Sequence[Path]:
    """Return a file in each store or trained model that a job makes."""
    if job.rule in ("pyramid", "train"):
        return [job.record]
    return () if job.rule == "import_weights" else job.stores


def irreplaceable_message(obstacle: str) -> str:
    """Return the end of a sentence on a store that has an obstacle."""
    return f"it cannot be made again, because {obstacle}; bring back these files, and start again"


def _has_transforms(store: Path, quality: Path) -> bool:
    from emdiffuse.registration.stacks.saved_transforms import SavedTransforms  # which loads OpenCV

    try:
        depth, height, width = Array(store / "0").shape
        alignment = read_provenance(file_or_backup(quality))
    except EmdiffuseError:
        return False
    return SavedTransforms(quality).read(alignment, (depth, height, width)) is not None


def _is_whole(store: Path, decode: bool) -> bool:
    """Return whether a store is finished and has all its shards; only `decode` finds a changed byte."""
    if not is_finished(store) or Manifest(store).missing():
        return False
    if not decode:
        return True
    lost, _ = find_lost_files(store)
    return not lost
