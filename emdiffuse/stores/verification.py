"""Find lost parts of a store: chunks and metadata that are missing or damaged.

* The parts of a store are those named in its metadata (levels of an image, fields of pairs, arrays of
  patches) and those in its folder, so that neither a deleted level nor a deleted ``zarr.json`` is overlooked.
* A *node* is a Zarr group or array.
* Chunks are read completely. A machine failure (`AccessError`) ends the check, since it proves nothing about
  the data.
* A store is repaired by the stage that made it. Only its ``zarr.json`` is removed, which marks it as
  unfinished; the stage replaces the rest.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.runtime.errors import DamagedChunkError, LostPartsError, StoreError
from emdiffuse.runtime.files.shards import ZARR_METADATA, member_paths
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.threads import map_in_threads
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.array import Array
from emdiffuse.stores.damage import MISSING
from emdiffuse.stores.provenance import discard_provenance

Index = tuple[int, ...]


@dataclass(frozen=True)
class LostFile:
    """A missing or damaged file of a store.

    * node: the Zarr array or group that the file belongs to.
    * index: the grid position of the chunk; None if the file holds metadata.
    * problem: what is wrong, in words.
    """

    node: Path
    index: Index | None
    file: Path
    problem: str

    def __str__(self) -> str:
        return f"{self.file}: {self.problem}"


def verify_store(store: Path, repair: bool = False, share: tuple[int, int] = (1, 1)) -> None:
    """Check an acquired, registered or patch store.

    Losses raise `StoreError`. With `repair`, the store and those hard-linked to it are instead marked as
    unfinished, so that the next run recomputes them. For `share` see `find_lost_files`.
    """
    lost, total = find_lost_files(store, share=share)
    has_lost_root_metadata = any(loss.file.parent == store and loss.index is None for loss in lost)
    if not has_lost_root_metadata:
        metadata = _read_node_metadata(store).get("attributes", {}).get("emdiffuse", {})
        if metadata.get("stage") not in ("acquire", "register", "patches"):
            raise StoreError(
                f"{store}: not a store of the workflow, so chunks may be missing on purpose; give a store in "
                "results/, or the plan.json of a restoration"
            )
    elif not list(store.glob("**/zarr.json")):
        raise StoreError(f"{store}: there is no store")
    report_lost_files(store, lost, total, repair)
    if repair and lost:
        for damaged in (store, *_linked_stores(store, lost)):
            discard_provenance(damaged / ZARR_METADATA)
            logger.info("%s: marked as unfinished: the next run of the workflow recomputes it", damaged)


def report_lost_files(store: Path, lost: list[LostFile], total: int, repair: bool) -> None:
    """Report what is lost, and refuse the store unless it is repaired."""
    for loss in lost:
        logger.warning("%s", loss)
    if not lost:
        logger.info("%s: all %d chunks and metadata files are intact", store, total)
    elif not repair:
        first, *others = lost
        suffix = f", and {plural(len(others), 'other')}" if others else ""
        raise LostPartsError(f"{first}{suffix} of the {total} chunks and metadata files of {store}", store)


def _linked_stores(store: Path, lost: Sequence[LostFile]) -> list[Path]:
    """Return the stores of other stages that share a lost chunk with a store, by hard links."""

    def has_same_loss(other: Path, loss: LostFile) -> bool:
        node = other / loss.node.relative_to(store)
        return bool(
            loss.index is not None and (node / ZARR_METADATA).exists() and Array(node).loss(loss.index)
        )

    # Stores lie at STAGE/NAME, so look for the same name in the folders of all stages.
    stores = sorted(store.absolute().parent.parent.glob(f"*/{store.name}"))
    others = [other for other in stores if other != store.absolute() and (other / ZARR_METADATA).exists()]
    return [other for other in others if any(has_same_loss(other, loss) for loss in lost)]


def find_lost_files(
    store: Path,
    expected: Iterable[str] = (),
    share: tuple[int, int] = (1, 1),
) -> tuple[list[LostFile], int]:
    """Return the lost files of a store, and the number of files checked.

    * expected: nodes that must exist besides those in the metadata.
    * share: the worker slot (i, n); only the i-th of every n chunks is read.
    """
    lost: list[LostFile] = []
    chunks: list[tuple[Array, Index]] = []
    # Check the metadata of all nodes, and list the chunks of the arrays.
    nodes = list(_walk_nodes(store, set(expected)))
    for node, problem in nodes:
        if problem is None and _read_node_metadata(node)["node_type"] == "array":
            try:
                array = Array(node)
            except StoreError as error:
                problem = f"damaged ({error})"
            else:
                chunks += [(array, index) for index in np.ndindex(*array.grid)]
        if problem is not None:
            lost.append(LostFile(node, None, node / ZARR_METADATA, problem))

    # Read this worker's chunks.
    worker, workers = share
    chunks = chunks[worker - 1 :: workers]
    checked = map_in_threads(lambda chunk: _check_chunk(*chunk), chunks)
    results = progress(checked, len(chunks), f"verifying {store}", "chunk")
    lost += [loss for loss in results if loss]
    return lost, len(nodes) + len(chunks)


def first_damaged_shard(array: Array, decode: bool) -> DamagedChunkError | None:
    """Return the error for the first missing or truncated shard; with `decode`, also for a corrupt one."""
    try:
        array.require_whole()
        boxes = list(array.boxes()) if decode else []
        for box in progress(boxes, len(boxes), f"verifying {array.path.parent}", "chunk") if boxes else ():
            array[box]  # reading raises the error
    except DamagedChunkError as error:
        return error
    return None


def _check_chunk(array: Array, index: Index) -> LostFile | None:
    try:
        array[array.box(index)]
    except DamagedChunkError as error:
        return LostFile(array.path, index, error.chunk, error.damage)
    return None


def _walk_nodes(path: Path, expected: set[str]) -> Iterator[tuple[Path, str | None]]:
    """Yield a node and the groups and arrays below it, with what is wrong with their metadata."""
    members = set(expected)
    problem = None
    try:
        metadata = _read_node_metadata(path)
    except FileNotFoundError:
        problem = MISSING
    except ValueError, KeyError, TypeError:
        problem = "damaged (not the metadata of a Zarr 3 group or array)"
    else:
        if metadata["node_type"] == "array":
            yield path, None
            return
        members |= member_paths(metadata)
    yield path, problem
    if path.is_dir():
        members |= {child.name for child in path.iterdir() if child.is_dir() and child.name[0] != "."}
    # Members are relative paths. Descend into their first components, except "c", the folder of the chunks.
    for name in sorted({member.split("/")[0] for member in members} - {"c"}):
        below = {member.partition("/")[2] for member in members if member.startswith(f"{name}/")}
        yield from _walk_nodes(path / name, below)


def _read_node_metadata(path: Path) -> dict[str, Any]:
    metadata: dict[str, Any] = json.loads((path / ZARR_METADATA).read_text(encoding="utf-8"))
    if metadata["node_type"] not in ("array", "group"):
        raise ValueError(metadata["node_type"])
    return metadata
