"""Name the target that makes a result whose own path was given to Snakemake.

Stores, models and exported files are no outputs of rules, because Snakemake would copy or delete them.
The rule `result` declares a file that is written last instead.
"""

import shlex
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.project.running.configuration import exit_with_error
from emdiffuse.project.running.run import WorkflowRun

DECLARED_FILES = ("zarr.json", "restored.ome.zarr/zarr.json", "model.json", "best/model.json")
"""The files that stand for a store or a model, as seen from its folder or from the one that holds it."""


def check_targets(run: WorkflowRun) -> None:
    """Exit at a target that is a result but no output, for which Snakemake would only say "No rule"."""
    for target in run.invocation.targets:
        path = Path(target)
        if not run.invocation.has_rule_for(path) and (declared := _declared_file(run, _relative(path))):
            exit_with_error(
                f"{target} is not the output of a rule; to make it, ask for {shlex.quote(declared)}"
            )


def _relative(path: Path) -> Path:
    """Return a path as rules spell it, also if it reaches the working directory through a link."""
    return next((path.relative_to(top) for top in path.parents if top.resolve() == Path.cwd()), path)


def _declared_file(run: WorkflowRun, path: Path) -> str | None:
    """Return the output of a rule that stands for a path, if there is one."""
    files = [path, *(path / name for name in DECLARED_FILES)]
    for item in run.config.exported_restorations:
        folder = layout.delivery_folder(run.results, run.config.datasets[item.dataset].group)
        name = path.name.removesuffix(
            layout.EXPORT_EXTENSIONS[run.config.export_format(item.dataset) or "tiff"]
        )
        if path.parent == folder and name in (item.file_name, layout.measured_name(item.dataset)):
            files.append(layout.export_marker(run.results, item.dataset, item.label))
    if path.is_relative_to(layout.delivery_folder(run.results)) and path.suffix in ("", ".html", ".csv"):
        files.append(layout.report(run.results))
    return next((str(file) for file in files if run.invocation.has_rule_for(file)), None)
