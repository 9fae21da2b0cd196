"""Ask whether a store of a project could be made again, given only its path."""

from contextlib import suppress
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.project.jobs.listing import list_jobs
from emdiffuse.project.jobs.obstacles import StoreDependencies, irreplaceable_message
from emdiffuse.project.running.folder import enter_run_folder
from emdiffuse.runtime.errors import ConfigError, LostPartsError, StoreError
from emdiffuse.runtime.paths import make_absolute


def obstacle_to_repair(store: Path) -> str | None:
    """Return why no run could finish a store of a project again, once it is marked as unfinished."""
    path = make_absolute(store)
    folder = next((parent for parent in path.parents if layout.job_record(parent).exists()), None)
    if folder is None:
        return None
    with suppress(ConfigError), enter_run_folder(folder) as (config, run):
        path = run / path.relative_to(folder)
        converted = path.parents[1] / "acquired" / path.name
        if _shares_shards(path, converted):  # then the converted store has the same damage
            path = converted
        return StoreDependencies(list_jobs(config, run), must_be_identical=False).obstacle(path)
    return None


def with_possible_remedy(error: LostPartsError) -> StoreError:
    """Return the error for lost parts of a store, with other advice if no run could recompute them."""
    obstacle = obstacle_to_repair(error.store)
    if not obstacle:
        return error
    return StoreError(f"{error.finding}, and {irreplaceable_message(obstacle)}", error.path)


def _shares_shards(store: Path, other: Path) -> bool:
    """Return whether two stores are hard links to the same files, judging by the first shard."""
    for shard in store.glob("0/c/*/*/*"):
        with suppress(OSError):
            return shard.samefile(other / shard.relative_to(store))
    return False
