"""Find the measured slices that a result was restored from, as far as they still exist."""

from __future__ import annotations

import glob
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_stack
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import upright
from emdiffuse.readers.labels import placed
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.placement import Mapping
from emdiffuse.stores.volume import open_volume
from emdiffuse.writers.stamps import stamp

_FIRST_SOURCE = re.compile(r"; sources: (.+?) SHA-256 ")


def registered_input(result: Path) -> Path | None:
    """Return the store of a project from which a result was made."""
    with suppress(EmdiffuseError, IndexError):
        restored = open_volume(result)
        store = layout.registered(result.resolve().parents[3], str(restored.facts.dataset))
        if open_volume(store).made.hash in {link.hash for _, link in restored.made.chain()}:
            return store
    return None


def raw_on_grid(result: Path) -> Source | None:
    """Return the raw files of a result on its grid: cropped, aligned and repeated along z."""
    for path in (*_recorded_sources(result), *_stamped_sources(result)):
        with suppress(EmdiffuseError, OSError):
            placement = open_stack(result, Reading()).placement.of_copy()
            raw = open_stack(path, Reading(), repair=True)
            if raw.shape == placement.raw.shape:
                mapping = Mapping(tuple((step, True) for step in reversed(placement.steps)))
                return placed(upright(raw), mapping, placement.shape)
    return None


def _recorded_sources(store: Path) -> Iterator[Path]:
    """Yield the file or the folder that a store names, as seen from any folder around it."""
    with suppress(EmdiffuseError, OSError, IndexError):
        sources = open_volume(store).facts.sources
        for folder in store.resolve().parents:
            first = folder / sources[0].path
            if first.is_dir() or (first.is_file() and first.stat().st_size == sources[0].bytes):
                yield first if len(sources) == 1 else first.parent


def _stamped_sources(result: Path) -> Iterator[Path]:
    """Yield the input of a file, which records no path, if it lies beside it or in the working directory."""
    history = Manifest(result).history
    for name in _FIRST_SOURCE.findall(history):
        for folder in (result.parent, Path()):
            holders = [path.parent for path in folder.glob(f"*/{glob.escape(Path(name).name)}")]
            for path in (folder / name, *holders, *(holder / name for holder in holders)):
                if path.exists() and stamp(path, result).place in history:
                    yield path
