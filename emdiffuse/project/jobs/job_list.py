"""The container of a project's jobs, which `listing` fills."""

from pathlib import Path

from emdiffuse.project.completion import Project
from emdiffuse.project.jobs.job import Job
from emdiffuse.project.running.data.keeping import RawData


class JobList(dict[str, Job]):
    """The jobs of a project by their IDs, and what they were listed from."""

    def __init__(self, project: Project, run: Path, raw: RawData) -> None:
        self.project = project
        self.run = run
        self.raw = raw
        self.results = raw.results
