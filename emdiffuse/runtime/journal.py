"""Distribute long loops over several processes, and resume them after an interruption.

* All processes run the same program. Each of its long loops is a *step*, which `Journal.map` splits into
  *tasks*: ranges of slices, shards or files. The split does not depend on the number of processes.
* The results of a task are written to its *record*, atomically. The process that holds the task's lock
  computes it. A lock ends with its process, so the others take over the task of a killed one.
* Where locks do not work across nodes, several processes may compute a task, and the first record is used. A
  task must therefore write the same files whenever it runs, and must remove none.
* A step returns all results to every process, and so waits only for tasks that are running. Processes may
  start at any time, and a single process can do all the work.
* A *worker* is a process that only contributes results. The *finishing process* also moves the finished
  *store*, a folder of Zarr arrays, to its final path; see `partial_store`.
* Records are valid for one run. Results that should outlive a change of the input are cached with
  `Journal.cached_result`; see the module `memory`.
* A later version may resume the run, so a step needs a new name when the form of its results changes.
"""

import json
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from emdiffuse.runtime.errors import EmdiffuseError, ReplacedError
from emdiffuse.runtime.files.atomic import GRACE_SECONDS, atomic_file, safe_name, swap_in
from emdiffuse.runtime.files.disks import full_disk_error
from emdiffuse.runtime.files.leftovers import TEMPORARY_PATTERN
from emdiffuse.runtime.files.locks import lock
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.runtime.files.moving import discard, move
from emdiffuse.runtime.files.work_folders import join_work_folder, resumable_work_folder, work_folder
from emdiffuse.runtime.memory import ResultCache, decode_result, encode_result
from emdiffuse.runtime.progress import Progress, WorkCancelled
from emdiffuse.runtime.threads import SHARING_THREAD

MAX_TASKS = 1024
"""Number of tasks into which a step is cut by default."""
TASK_VOXELS = 2**32
"""Target number of voxels in a task that works on whole slices."""
MIN_TASK_SLICES = 64
"""Fewest slices in such a task. The number is always a multiple of this, so that tasks cover whole shards
(the files of a Zarr array)."""
MAX_TASK_SLICES = 512
"""Most slices in such a task."""
WorkerSlot = tuple[int, int]
"""The number of a worker, counted from 1, and the number of workers."""


def slices_per_task(shape: tuple[int, ...]) -> int:
    """Return the number of slices in each task for a stack of this shape (z, y, x)."""
    depth = TASK_VOXELS // (shape[1] * shape[2]) // MIN_TASK_SLICES * MIN_TASK_SLICES
    return min(max(depth, MIN_TASK_SLICES), MAX_TASK_SLICES)


@dataclass(frozen=True)
class Journal:
    """Records the finished tasks of a job, so that several processes can divide and resume the work.

    * folder: an existing folder for the records. If None, nothing is recorded, and this process works alone.
    * share: the slot of this worker, which decides at which task it begins; None in the process that
      finishes the work.
    * memory: the cache of results that outlive the run, if any.
    """

    folder: Path | None = None
    share: WorkerSlot | None = None
    memory: ResultCache | None = field(default=None, repr=False)

    def map[Result](
        self,
        step: str,
        compute: Callable[[range], Iterable[Result]],
        count: int,
        label: str,
        unit: str,
        *,
        size: int | None = None,
        threads: int = 1,
        is_intact: Callable[[int, Result], bool] | None = None,
    ) -> list[Result]:
        """Return the results of `count` items, computing those that are not recorded.

        * step: the name under which the records are stored.
        * compute: yields one result for each index in a range. Results consist of numbers, text and arrays,
          in tuples and dictionaries.
        * label, unit: the name of the work and of one item, for the progress display.
        * size: the maximum number of items in a task.
        * threads: the number of tasks that this process runs at once.
        * is_intact: if `compute` also writes files, checks that those of an item still exist, given its index
          and result. Only the finishing process calls it.
        """
        size = size or max(-(-count // MAX_TASKS), 1)  # rounded up
        tasks = [range(start, min(start + size, count)) for start in range(0, count, size)]
        records = _StepRecords(self, step, None if self.share else is_intact)
        results = {task: records.read(task) for task in tasks}
        worker, workers = self.share or (1, 1)
        # Each worker begins at its own part of the tasks, and then helps with what the others have left.
        first = len(tasks) * (worker - 1) // workers
        pending = [task for task in tasks[first:] + tasks[:first] if results[task] is None]
        tracker = Progress(count, label, unit, done=count - sum(len(task) for task in pending))
        cancelled = threading.Event()

        def run_task(task: range, wait: bool = False) -> list[Result] | None:
            """Return the results of a task; without `wait`, None if another process is computing them."""
            computed: list[Result] = []

            def compute_here() -> list[Result]:
                for result in compute(task):
                    if cancelled.is_set():
                        raise WorkCancelled
                    computed.append(result)
                    tracker.advance()
                return computed

            values = records.read_or_compute(task, compute_here, wait)
            if values is not None and not computed:  # another process has recorded them meanwhile
                tracker.advance(len(task))
            return values

        with tracker.bar:
            # First pass: run the pending tasks, but skip those that another process has locked.
            with ThreadPoolExecutor(threads, SHARING_THREAD) as pool:
                try:
                    if threads > 1 and len(pending) > 1:  # a single task may share its own loops
                        outcomes = pool.map(run_task, pending, buffersize=threads)
                    else:
                        outcomes = (run_task(task) for task in pending)
                    results.update(zip(pending, outcomes, strict=True))
                finally:
                    cancelled.set()  # after an error, this stops the other threads
            cancelled.clear()

            # Second pass: wait for the skipped tasks, and collect all results in order.
            ordered_results: list[Result] = []
            for task in tasks:
                ordered_results += results[task] or run_task(task, wait=True) or ()
            return ordered_results

    def compute_once[Result](self, step: str, compute: Callable[[], Result]) -> Result:
        """Return a result that is the same in all processes, and that usually only one of them computes."""
        records = _StepRecords(self, step)
        results: list[Result] = records.read_or_compute(range(1), lambda: [compute()], wait=True) or []
        return results[0]

    def cached_result[Result](self, inputs: object, compute: Callable[[], Result]) -> Result:
        """Return the cached result for the same inputs, or compute it; see `ResultCache`."""
        if self.memory is None:
            return compute()
        return self.memory.cached_result(inputs, compute, self.require_current)

    def require_current(self) -> None:
        """Raise `ReplacedError` if another run has finished or discarded the work."""
        if self.folder is not None and not self.folder.exists():
            raise ReplacedError(self.folder.parent)


NO_JOURNAL = Journal()


@dataclass(frozen=True)
class _StepRecords:
    """The records of one step. A record that is not valid JSON counts as unfinished."""

    journal: Journal
    step: str
    is_intact: Callable[[int, Any], bool] | None = None

    @property
    def folder(self) -> Path | None:
        if self.journal.folder is None:
            return None
        return self.journal.folder / self.step

    def read(self, task: range) -> list[Any] | None:
        """Return the recorded results of a task, if any."""
        if self.folder is None:
            return None
        try:
            results = list(decode_result(json.loads((self.folder / f"{task.start}.json").read_bytes())))
        except OSError, ValueError, TypeError, KeyError:
            return None
        if len(results) != len(task):
            return None
        if self.is_intact and not all(self.is_intact(*item) for item in zip(task, results, strict=True)):
            return None
        return results

    def read_or_compute(self, task: range, compute: Callable[[], list[Any]], wait: bool) -> list[Any] | None:
        """Return the recorded or computed results of a task; None if another process is computing them."""
        if self.folder is None:
            return compute()
        try:
            self.folder.mkdir(exist_ok=True)
            with (self.folder / f"{task.start}.lock").open("ab") as file:
                try:
                    lock(file, "sharing work among jobs", wait)
                except BlockingIOError:
                    return None
                return self.read(task) or self._write(task, compute(), self.folder / f"{task.start}.json")
        except FileNotFoundError:
            self.journal.require_current()
            raise

    def _write(self, task: range, results: list[Any], path: Path) -> list[Any]:
        """Record the results of a task and return them, or those of a process that was faster."""
        # The first record wins: later steps may since have changed the files that this slower process read.
        if recorded := self.read(task):
            return recorded
        with atomic_file(path, self.journal.require_current) as temporary:
            temporary.write_bytes(json.dumps(encode_result(results)).encode())
        return results


@dataclass(frozen=True)
class PartialStore:
    """A store that is being built at `path`, and will replace `out`."""

    path: Path
    out: Path
    journal: Journal

    def finish(self) -> None:
        """Move the store to its final path."""
        # Rename the folder with the store and its records first. Otherwise the swap would leave the old store
        # at `self.path`, where another process could mistake it for the one that the records describe.
        folder = self.path.parent
        finished = folder.with_name("finished")
        move(folder, finished, self.out)
        store = finished / self.path.name
        for leftover in list(store.rglob(TEMPORARY_PATTERN)):  # of killed workers
            leftover.unlink(missing_ok=True)
        try:
            swap_in(store, self.out)
        except EmdiffuseError:
            move(finished, folder, self.out)
            raise


def record_folders(out: Path, activity: str) -> list[Path]:
    """Return the folders with the records of the `partial_store` that will replace `out`."""
    return list(work_folder(_with_short_name(out.resolve()), activity).glob("*/steps"))


def _with_short_name(out: Path) -> Path:
    return out.with_name(safe_name(out.name)) if out.name else out


@contextmanager
def partial_store(
    out: Path,
    activity: str,
    key: str,
    worker_slot: WorkerSlot | None = None,
    earlier_store: Path | None = None,
    keep_after_error: Callable[[Exception], bool] = lambda error: False,
) -> Iterator[PartialStore]:
    """Yield the store that will replace `out`, which is either new or partly built by other processes.

    The store lies in a hidden work folder, which the finishing process removes. The folder is kept after an
    interruption, and after any error if workers have contributed to it. Workers leave the stores of other
    keys alone, since a worker may itself be a late job of an earlier run.

    * activity: a word that names the work folder, such as "acquiring".
    * key: a hash of the inputs and settings; processes with the same key build the same store.
    * worker_slot: the slot of this worker; None in the finishing process.
    * earlier_store: an earlier store whose cached results may be reused; see `ResultCache`.
    * keep_after_error: returns whether the partial store should also be kept after a given error.
    """
    out = out.resolve()
    key = key[:12]  # paths are short on Windows
    sibling = _with_short_name(out)

    def is_resumable(work: Path) -> bool:
        """Return whether to keep the work folder after the exception that is being handled."""
        error = sys.exception()
        # An interruption (Ctrl-C or SIGTERM) is not an `Exception`, so it does not count as a failure.
        failed = isinstance(error, Exception) and not keep_after_error(error)
        if not failed:
            time.sleep(GRACE_SECONDS)  # a library thread may still be writing a file
        progressed = any(work.glob(f"{key}/steps/*/*.json"))
        return (work / key / "shared").exists() or (progressed and not failed)

    # Only the finishing process locks the work folder; workers merely join it.
    joined = nullcontext(join_work_folder(work_folder(sibling, activity))) if worker_slot else None
    with joined or resumable_work_folder(sibling, activity, is_resumable) as work:
        for other in work.iterdir():
            if other.is_dir() and other.name != key and not worker_slot:
                discard(other)
        folder = work / key
        store = folder / "store"
        steps = folder / "steps"
        try:
            store.mkdir(parents=True, exist_ok=True)
            steps.mkdir(exist_ok=True)
            write_manifest(store)
            if worker_slot:
                (folder / "shared").touch()  # marks that workers have contributed
            yield PartialStore(store, out, Journal(steps, worker_slot, ResultCache(store, earlier_store)))
        except Exception as error:
            if disk_error := full_disk_error(out, error):
                raise disk_error from error
            raise
