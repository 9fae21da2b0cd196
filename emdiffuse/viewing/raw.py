"""Find the measured slices that a result was restored from, as far as they still exist.

* A *store* is an OME-Zarr volume that emdiffuse wrote. Its metadata (`facts`) list its source files, and its
  provenance (`made`) lists the stages that led to it, each with a hash.
* A project keeps an aligned copy of each dataset, its *registered store*.
* A result in another format has only a line of text, its *history*. This holds the name of the input, and a
  *stamp* with a digest of the input's path.
"""

import glob
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.config.reading import Reading
from emdiffuse.readers.base import Source
from emdiffuse.readers.measured import measured_values
from emdiffuse.readers.stacks import open_stack
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.placement import GridStep
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.writers.stamps import make_stamp

_FIRST_SOURCE = re.compile(r"; sources: (.+?) SHA-256 ")


def registered_input(result: Path) -> Volume | None:
    """Return the project's store from which a result was restored, unless its slices were corrected."""
    with suppress(EmdiffuseError, IndexError):
        restored = open_volume(result)
        results_folder = result.resolve().parents[3]  # results/restored/DATASET/MODEL/restored.ome.zarr
        store = open_volume(layout.registered_store(results_folder, str(restored.facts.dataset)))
        is_corrected = store.facts.corrected or store.facts.destriped or store.facts.evened
        is_ancestor = store.made.hash in {provenance.hash for _, provenance in restored.made.chain()}
        if is_ancestor and not is_corrected:
            return store
    return None


def raw_in_store(store: Volume) -> Source:
    """Return the slices of a store, without those that it has filled in."""
    source = open_stack(store.path, Reading())
    source.missing = store.facts.missing
    return _as_shown(source)


def raw_on_grid(result: Path) -> Source | None:
    """Return the raw files of a result on its grid: cropped, aligned and repeated along z."""
    for path in (*_recorded_sources(result), *_stamped_sources(result)):
        with suppress(EmdiffuseError, OSError):
            # The placement holds the shape of the raw file, and the steps from its grid to the result's.
            placement = open_stack(result, Reading()).placement.for_copy()
            raw = open_stack(path, _recorded_reading(result), repair=True, canvas=True)
            if raw.shape == placement.raw.shape:
                return _as_shown(raw, placement.steps)
    return None


def _as_shown(raw: Source, steps: Sequence[GridStep] = ()) -> Source:
    """Return the `measured_values` of raw data, with any NaN, which their restoration must have masked."""
    raw.masked = True
    return measured_values(raw, steps)


def _recorded_reading(store: Path) -> Reading:
    """Return the keys that chose the series or the channel of a result, if it records them."""
    with suppress(EmdiffuseError):
        for _, provenance in open_volume(store).made.chain():
            if provenance.stage == "acquire":
                return Reading.model_validate(provenance.settings.get("reading", {})).but(damage_mask=None)
    return Reading()


def _recorded_sources(store: Path) -> Iterator[Path]:
    """Yield candidates for a store's raw data, by resolving its recorded path against each parent folder."""
    with suppress(EmdiffuseError, OSError, IndexError):
        sources = open_volume(store).facts.sources
        for folder in store.resolve().parents:
            first = folder / sources[0].path
            if first.is_dir() or (first.is_file() and first.stat().st_size == sources[0].bytes):
                yield first  # a single file or store, in which case any other source is its mask
                yield first.parent  # a folder of slices


def _stamped_sources(result: Path) -> Iterator[Path]:
    """Yield candidates for the input of a result of `enhance`, which records only its name and stamp.

    They are searched for beside the result, in the working directory, and in the subfolders of both.
    """
    history = Manifest(result).history
    names = _FIRST_SOURCE.findall(history)
    with suppress(EmdiffuseError, IndexError):  # a store lists its sources in its metadata
        names = names or [open_volume(result).facts.sources[0].path]
    for name in names:
        for folder in (result.parent, Path()):
            subfolders = [path.parent for path in folder.glob(f"*/{glob.escape(Path(name).name)}")]
            # The input may be the named file itself, or a folder of slices that contains it.
            for path in (folder / name, *subfolders, *(subfolder / name for subfolder in subfolders)):
                if path.exists() and make_stamp(path, result).path_digest in history:
                    yield path
