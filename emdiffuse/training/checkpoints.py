"""Training checkpoints: written atomically, and used only with matching settings and data.

Conventions
-----------
* A checkpoint is a dictionary of tensors and plain values, read with ``weights_only=True``: nothing in it is
  executed.
* Its ``identity`` is the hash of its settings and data.
* It is flushed to disk before it is renamed, so that a kill or a power cut leaves the previous one.
* PyTorch is imported only when there is a file to read or write: every job of the workflow loads this module.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.locks import lock
from emdiffuse.runtime.progress import logger


def write(path: Path, content: dict[str, Any]) -> None:
    """Write a checkpoint atomically."""
    import torch

    with atomic_file(path) as temporary, temporary.open("wb") as file:
        torch.save(content, file)
        file.flush()
        os.fsync(file.fileno())


def read(path: Path, identity: str) -> dict[str, Any] | None:
    """Return a checkpoint, on the CPU, or None, with the reason in the log, if it cannot be used."""
    if not path.exists():
        return None
    import torch

    try:
        saved: dict[str, Any] = torch.load(path, map_location="cpu", weights_only=True)
        saved_identity = saved["identity"]
    except Exception as error:
        logger.warning("%s is damaged (%s) and will not be used", path, type(error).__name__)
        return None
    if saved_identity != identity:
        logger.warning("%s was made with other settings or data and will not be used", path)
        return None
    return saved


def peek(path: Path) -> dict[str, Any]:
    """Return a checkpoint without reading its tensors; it is empty if there is no readable one."""
    if not path.exists():
        return {}
    import torch

    try:
        return dict(torch.load(path, map_location="cpu", weights_only=True, mmap=True))
    except Exception:  # `read` reports the reason
        return {}


def saved_identity_in(folder: Path) -> str | None:
    """Return the identity of the state that is saved in a folder, if there is a readable one."""
    return peek(folder / "state.pt").get("identity")


@contextmanager
def training_lock(path: Path) -> Iterator[None]:
    """Hold a lock while training; a second process waits, and then finds the work done."""
    with path.open("w", encoding="utf-8") as file:
        try:
            lock(file, "training")
        except BlockingIOError:
            logger.warning("another process is training here (%s); waiting for it", path)
            lock(file, "training", wait=True)
        yield


def saved_steps(folder: Path) -> dict[Path, tuple[object, object]]:
    """Return the identity and the step of each readable saved state, to tell whether training advances."""
    states = {path: peek(path) for path in folder.rglob("state.pt")}
    return {path: (state.get("identity"), state.get("step")) for path, state in states.items() if state}
