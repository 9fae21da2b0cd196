"""Carry out the orders that a run leaves for its jobs, and write their receipts.

A job is named by its *marker*, a file in a folder that belongs to one run. Its order lies beside that file.
When the job has ended, the marker holds its token, or else `FAILED` or `BLOCKED`.

A *batch* is a list of short jobs that share one process, and so its imports. It succeeds even if some of them
fail. The jobs that depend on these do nothing, and the rule `finish` fails in the end.
"""

import json
import shlex
import time
import traceback
import uuid
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.config import layout
from emdiffuse.project.jobs.receipts import Receipt, fingerprint
from emdiffuse.project.rules import HASHED_RULES
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.replacing import keep_if_foreign
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.status import require_latest_run

FAILED = "failed"

BLOCKED = "blocked"
"""The outcome of a job that needs the result of a failed one."""

MARKED_SUFFIXES = (".html", ".csv", ".png", ".json", ".safetensors")

UNMARKED_OUTPUTS = ("zarr.json", "metrics.json")
"""The parts of stores and models that do not say who wrote them."""


class Order(NamedTuple):
    """All that a job needs to know of its run.

    * after: the markers of the jobs that it waits for.
    * record, results: those of its `Job`, which are also those of a worker that does a part of it.
    * purpose: that of its `Cause`.
    * tokens: the token of each job before it that does not run.
    * markers: the marker of each that does.
    * unchanged: the tokens that those had when its present result was made.
    * earlier: the release, the fingerprint and the token of that result.
    * receipt, draft: where to leave which receipt; a worker leaves none.
    """

    rule: str
    wildcards: dict[str, str]
    command: list[str]
    log: str
    benchmark: str
    after: list[str]
    record: str
    results: list[str]
    purpose: str
    tokens: dict[str, str]
    markers: dict[str, str]
    unchanged: dict[str, str | None]
    earlier: dict[str, str]
    receipt: str
    draft: dict[str, Any]

    def input_tokens(self) -> dict[str, str]:
        """Return the tokens that the jobs before it have now."""
        return self.tokens | {name: outcome(marker) or "" for name, marker in self.markers.items()}

    def has_same_inputs(self) -> bool:
        """Return whether its inputs are still those of its present result."""
        tokens = self.input_tokens()
        return all(tokens.get(name) == token for name, token in self.unchanged.items())


class Batch(NamedTuple):
    """The order of a batch: the markers of its `members`, in the order in which they run."""

    members: list[str]
    threads: int
    retries: int = 0


def _order_file(marker: Path | str) -> Path:
    return Path(f"{str(marker).removesuffix('.done')}.order")


def write_order(marker: str, order: Order | Batch) -> None:
    """Leave an order. It need not survive a crash, as the next run writes its own."""
    _order_file(marker).parent.mkdir(parents=True, exist_ok=True)
    _order_file(marker).write_text(json.dumps(order._asdict()), encoding="utf-8")


def read_order(marker: Path | str) -> Order:
    """Return the order of a job."""
    return Order(**json.loads(_order_file(marker).read_bytes()))


def read_batch(marker: Path | str) -> Batch:
    """Return the order of a batch."""
    if not _order_file(marker).is_file():
        raise StoreError(f"{marker}: no run has ordered this batch; start Snakemake again")
    return Batch(**json.loads(_order_file(marker).read_bytes()))


def outcome(marker: Path | str) -> str | None:
    """Return what a marker holds; None if its job has not ended."""
    try:
        return Path(marker).read_text(encoding="utf-8")
    except OSError:
        return None


def has_succeeded(marker: Path | str) -> bool:
    """Return whether a job has done its work."""
    return outcome(marker) not in (None, FAILED, BLOCKED)


def begin_job(marker: Path) -> bool:
    """Return whether the command of a job must run; if not, end the job."""
    require_latest_run()
    if not _order_file(marker).exists():  # the command was copied from a dry run
        return True
    order = read_order(marker)
    if any(outcome(earlier) in (FAILED, BLOCKED) for earlier in order.after):
        logger.info("a job before this one has failed")
        write_atomically(marker, BLOCKED)
        return False
    results = [Path(name) for name in order.results]
    is_begun_anew = (
        order.record.endswith("zarr.json") and layout.successor(Path(order.record).parent).exists()
    )
    is_whole = all(map(Path.exists, results)) and not is_begun_anew
    if order.purpose == "follow" and order.has_same_inputs() and is_whole:
        logger.info("its inputs are as they were; nothing to do")
        write_atomically(marker, order.earlier["token"])
        return False
    keep_foreign_outputs(results)
    return True


def keep_foreign_outputs(files: list[Path]) -> None:
    """Give other names to users' files that have those of a job's results."""
    for file in files:
        if file.suffix in MARKED_SUFFIXES and file.name not in UNMARKED_OUTPUTS:
            keep_if_foreign(file)


def finish_job(marker: Path) -> None:
    """Write the receipt and the marker of a job whose command has succeeded."""
    require_latest_run()
    if not _order_file(marker).exists():
        return
    order = read_order(marker)
    token = ""
    if order.receipt:
        result = fingerprint(order.rule, Path(order.record))
        if result is None:
            raise StoreError(f"{order.record}: it is gone or damaged since it was written; start again")
        token = _token(order, result)
        receipt = Receipt(**order.draft, inputs=order.input_tokens(), result=result, token=token)
        receipt.write(Path(order.receipt))
    write_atomically(marker, token)


def _token(order: Order, result: str) -> str:
    """Return the token of a new result: the earlier one, if later results are to stay."""
    if order.rule not in HASHED_RULES:
        return uuid.uuid4().hex
    earlier = order.earlier
    if earlier.get("result") == result:
        return earlier["token"]
    # Another release replaces a deleted store with its own defaults, and a retired model by its successor.
    is_replacement = order.purpose == "replace" and order.has_same_inputs()
    return earlier["token"] if is_replacement and earlier["release"] != order.draft["release"] else result


def _stop_file(marker: Path | str) -> Path:
    return Path(marker).with_suffix(".stop")


def stop_batch(marker: str) -> None:
    """Ask a batch to end after its present job."""
    _stop_file(marker).touch()


def run_batch(marker: Path, run_command: Callable[[list[str]], None]) -> None:
    """Run the jobs of a batch, except those that it finished before it was requeued.

    Failed ones are retried after all others, which gives a passing fault some time to pass.
    """
    batch = read_batch(marker)
    for member in batch.members * (1 + batch.retries):
        if _stop_file(marker).exists():
            break
        if not has_succeeded(member):
            _run_member(member, run_command)
    write_atomically(marker, "")


def _run_member(marker: str, run_command: Callable[[list[str]], None]) -> None:
    order = read_order(marker)
    arguments = ["--log", order.log, "--job", marker, *order.command]
    logger.info("emdiffuse %s", shlex.join(arguments))
    Path(marker).unlink(missing_ok=True)
    start = time.monotonic()
    try:
        run_command(arguments)
    except SystemExit as request:
        if isinstance(request.code, int) and request.code > 128:  # a signal ends the whole batch
            raise
    except Exception:  # a defect may concern only this specimen, too
        traceback.print_exc()
        with Path(order.log).open("a", encoding="utf-8") as log:
            traceback.print_exc(file=log)
    if outcome(marker) is None:
        write_atomically(Path(marker), FAILED)
    elif has_succeeded(marker) and order.benchmark:
        _write_benchmark(Path(order.benchmark), time.monotonic() - start)


def _write_benchmark(file: Path, seconds: float) -> None:
    """Write the first columns of Snakemake's benchmark. The memory is that of the batch so far."""
    import psutil

    megabytes = psutil.Process().memory_info().rss / 2**20
    clock = timedelta(seconds=round(seconds))
    write_atomically(file, f"s\th:m:s\tmax_rss\n{seconds:.2f}\t{clock}\t{megabytes:.2f}\n")
