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
from emdiffuse.readers.measured import measured
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.writers.stamps import stamp

_FIRST_SOURCE = re.compile(r"; sources: (.+?) SHA-256 ")


def registered_input(result: Path) -> Volume | None:
    """Return the store of a project from which a result was made, unless its slices were corrected."""
    with suppress(EmdiffuseError, IndexError):
        restored = open_volume(result)
        store = open_volume(layout.registered(result.resolve().parents[3], str(restored.facts.dataset)))
        is_corrected = store.facts.corrected or store.facts.destriped or store.facts.evened
        if store.made.hash in {link.hash for _, link in restored.made.chain()} and not is_corrected:
            return store
    return None


def raw_in_store(store: Volume) -> Source:
    """Return the slices of a store, without those that it has filled in."""
    source = open_stack(store.path, Reading())
    source.missing = store.facts.missing
    return measured(source)


def raw_on_grid(result: Path) -> Source | None:
    """Return the raw files of a result on its grid: cropped, aligned and repeated along z."""
    for path in (*_recorded_sources(result), *_stamped_sources(result)):
        with suppress(EmdiffuseError, OSError):
            placement = open_stack(result, Reading()).placement.of_copy()
            raw = open_stack(path, _recorded_reading(result), repair=True, canvas=True)
            if raw.shape == placement.raw.shape:
                return measured(raw, placement.steps)
    return None


def _recorded_reading(store: Path) -> Reading:
    """Return the keys that chose the series or the channel of a result, if it records them."""
    with suppress(EmdiffuseError):
        for _, link in open_volume(store).made.chain():
            if link.stage == "acquire":
                return Reading.model_validate(link.settings.get("reading", {}))
    return Reading()


def _recorded_sources(store: Path) -> Iterator[Path]:
    """Yield the file or the folder that a store names, as seen from any folder around it."""
    with suppress(EmdiffuseError, OSError, IndexError):
        sources = open_volume(store).facts.sources
        for folder in store.resolve().parents:
            first = folder / sources[0].path
            if first.is_dir() or (first.is_file() and first.stat().st_size == sources[0].bytes):
                yield first  # the other sources may be its mask
                yield first.parent


def _stamped_sources(result: Path) -> Iterator[Path]:
    """Yield the input of a file, which records no path, if it lies beside it or in the working directory."""
    history = Manifest(result).history
    for name in _FIRST_SOURCE.findall(history):
        for folder in (result.parent, Path()):
            holders = [path.parent for path in folder.glob(f"*/{glob.escape(Path(name).name)}")]
            for path in (folder / name, *holders, *(holder / name for holder in holders)):
                if path.exists() and stamp(path, result).place in history:
                    yield path
