"""Find lost parts of a finished restoration, so that only these are recomputed.

Damaged shards are removed, with the marker files of the workers that write them, and the lost metadata of
level 0 are rewritten from the plan. The next run recomputes what is missing, including the metadata of the
groups.
"""

from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.restoration.plans.plan import create_output, read_plan
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.provenance import mark_unfinished
from emdiffuse.stores.verification import find_lost_files, report_lost_files
from emdiffuse.stores.volume import open_volume

PLAN_FILE = "plan.json"


def find_plan_file(path: Path) -> Path | None:
    """Return the ``plan.json`` that a path names, contains or lies beside; None if there is none."""
    if path.name and layout.successor(path).exists():  # the plan is no longer that of this store
        return None
    for folder in (path, path.parent):
        if (folder / PLAN_FILE).is_file():
            return folder / PLAN_FILE
    return path if path.name == PLAN_FILE else None


def verify_restoration(path: Path, repair: bool = False, share: tuple[int, int] = (1, 1)) -> None:
    """Check all chunks and metadata of the restoration planned at `path`.

    Missing or damaged files raise `StoreError`. With `repair` they are cleared instead, so that the next run
    recomputes them.

    `share` (i, n) divides the check among n workers: only the i-th of every n chunks is read.
    """
    plan = read_plan(path)
    lost, total = find_lost_files(plan.restored, [f"{name}/0" for name in plan.outputs], share=share)
    report_lost_files(plan.restored, lost, total, repair)
    if not (repair and lost):
        return
    mark_unfinished(plan.restored)
    for loss in lost:
        # An array lies at <output name>/<pyramid level>.
        name = loss.node.parent.name
        level = loss.node.name
        if level.isdigit():
            plan.remove_markers("stitch")
            loss.file.unlink(missing_ok=True)
        if level == "0" and name in plan.outputs:
            plan.remove_markers("restore")
            if loss.index is None:  # the array's metadata, not one of its shards
                create_output(plan, name, open_volume(plan.input).array.dtype)
    logger.info("%s: the next run of the workflow recomputes only the lost parts", plan.restored)
