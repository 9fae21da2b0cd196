"""Recognise a dataset that is a single 2D image, although the configuration lacks ``images: true``.

Only the header of its file is read.
"""

import json
from contextlib import suppress
from pathlib import Path

from emdiffuse.config import Dataset, layout
from emdiffuse.config.extensions import COMPRESSION_EXTENSIONS
from emdiffuse.config.reading import ALL_CHANNELS
from emdiffuse.config.settings import parse
from emdiffuse.config.sources import parse_source
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.progress import silence_logging

MAX_COMPRESSED_BYTES = 2**26
"""A larger compressed file is assumed to be a volume, since reading its header would mean unpacking it."""
INSTRUMENT_KEYS = {"instrument", "slice_thickness", "alignment"}
"""Keys that a sample sheet may set for all its datasets, and that mean nothing for a single image."""


def is_single_image(name: str, dataset: Dataset, folder: Path) -> bool:
    """Return whether the source of a dataset is one image.

    A raw file may have been archived or cut short since the run in `folder` converted it. So the number of
    slices of that conversion decides if it is above 1, or if the source cannot be read. A folder or a pattern
    is never one image, as it may hold the first slice of an acquisition.
    """
    source = parse_source(dataset.source or "")
    path = Path(source.path)
    earlier_depth = _earlier_depth(name, folder / layout.RESULTS)
    may_be_series = source.kind == "image" and not path.is_file()
    if earlier_depth > 1 or source.remote or may_be_series:
        return earlier_depth == 1 and not source.exists
    with suppress(EmdiffuseError, OSError), silence_logging():  # its job reports what is wrong with a file
        if path.suffix.lower() in COMPRESSION_EXTENSIONS and path.stat().st_size > MAX_COMPRESSED_BYTES:
            return False
        channel = 0 if dataset.channel == ALL_CHANNELS else dataset.channel
        reading = dataset.reading.but(channel=channel, damage_mask=None, missing_chunks="fill")
        return open_source(str(dataset.source), reading=reading).shape[0] == 1
    return earlier_depth == 1


def as_image(dataset: Dataset) -> Dataset:
    """Return a dataset as if its entry said that it is an image."""
    keys = {key: getattr(dataset, key) for key in dataset.model_fields_set - INSTRUMENT_KEYS}
    return parse(Dataset, keys | {"images": True})


def _earlier_depth(name: str, results: Path) -> int:
    """Return the slices of the converted dataset, or else of one of its results; 0 if there is neither."""
    plans = results.glob(layout.plan(Path(), name, "*").as_posix())
    for file in (layout.acquired_store(results, name) / "0" / "zarr.json", *plans):
        with suppress(OSError, ValueError, KeyError, TypeError):
            return int(json.loads(file.read_bytes())["shape"][0])
    return 0
