"""Recognise a dataset that is converted to images, although the configuration lacks ``images: true``.

That is a single image, or a stack that has no gaps to fill. Only the header of its file is read.
"""

import json
from contextlib import suppress
from pathlib import Path

from emdiffuse.acquisition.conversion.surveying import inspect_dataset
from emdiffuse.config import Dataset, layout
from emdiffuse.config.extensions import COMPRESSION_EXTENSIONS
from emdiffuse.config.reading import ALL_CHANNELS
from emdiffuse.config.settings import parse
from emdiffuse.config.sources import parse_source
from emdiffuse.decision.decision import needs_filling
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.stores.volume import store_kind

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
        if _is_slow_to_open(path):
            return False
        channel = 0 if dataset.channel == ALL_CHANNELS else dataset.channel
        reading = dataset.reading.but(channel=channel, damage_mask=None, missing_chunks="fill")
        return open_source(str(dataset.source), reading=reading).shape[0] == 1
    return earlier_depth == 1


def is_stack_without_gaps(name: str, dataset: Dataset, folder: Path) -> bool:
    """Return whether the files of a stack state cubic voxels, so that it is only denoised.

    What the run in `folder` has converted to a volume stays one, and archived files are judged by their
    conversion.
    """
    results = folder / layout.RESULTS
    earlier_kind = _earlier_kind(name, results)
    source = parse_source(dataset.source or "")
    if earlier_kind == "volume" or source.remote:
        return False
    with suppress(EmdiffuseError, OSError):  # its job reports what is wrong with a file
        if _is_slow_to_open(Path(source.path)):
            return False
        survey = inspect_dataset(dataset.but(float32=False), with_survey=True).survey
        return survey is not None and survey.stack and not needs_filling(survey)
    return earlier_kind == "images" and _earlier_depth(name, results) > 1


def _is_slow_to_open(path: Path) -> bool:
    return path.suffix.lower() in COMPRESSION_EXTENSIONS and path.stat().st_size > MAX_COMPRESSED_BYTES


def as_image(dataset: Dataset) -> Dataset:
    """Return a dataset as if its entry said that it is an image."""
    keys = {key: getattr(dataset, key) for key in dataset.model_fields_set - INSTRUMENT_KEYS}
    return parse(Dataset, keys | {"images": True})


def _earlier_kind(name: str, results: Path) -> str | None:
    """Return whether a dataset was converted to a "volume" or to "images", as its store or a plan says."""
    with suppress(EmdiffuseError):
        return store_kind(layout.acquired_store(results, name))
    plans = map(json_or_empty, results.glob(layout.plan(Path(), name, "*").as_posix()))
    return next((plan["facts"].get("kind", "volume") for plan in plans if "facts" in plan), None)


def _earlier_depth(name: str, results: Path) -> int:
    """Return the slices of the converted dataset, or else of one of its results; 0 if there is neither."""
    plans = results.glob(layout.plan(Path(), name, "*").as_posix())
    for file in (layout.acquired_store(results, name) / "0" / "zarr.json", *plans):
        with suppress(OSError, ValueError, KeyError, TypeError):
            return int(json.loads(file.read_bytes())["shape"][0])
    return 0
