"""Give each image of a folder a dataset of its own if the images do not fit into one store.

That is so if they differ in size, type or magnification. Such a dataset is called ``FOLDER#IMAGE``, and its
key `part_of` names the entry of the folder. Only the headers of the files are read.
"""

import os
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from glob import escape
from pathlib import Path

from emdiffuse.config import Config, Dataset, layout
from emdiffuse.config.extensions import extension_of, stem_of
from emdiffuse.config.names import sanitise_name
from emdiffuse.config.paths import Folders, names_file
from emdiffuse.config.settings import has_surrogates
from emdiffuse.config.sources import matching_files, parse_source
from emdiffuse.readers import open_source
from emdiffuse.readers.companions import without_companions
from emdiffuse.readers.listing import is_slice_file
from emdiffuse.readers.separate_images import are_separate_images
from emdiffuse.readers.series import require_same_format
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.files.records import is_damaged, json_or_empty
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.stores.provenance import SourceFile, digest, file_sha256, recorded_sources

SEPARATOR = "#"


def split_unlike_images(config: Config, results: Path, searched: Folders = ()) -> Config:
    """Return a configuration in which each folder of unlike images is replaced by its images."""
    compared = config.supporting_datasets()
    compared |= {item.dataset for item in config.restorations if item.truth or item.second_scan}
    parts = {
        name: _parts(name, dataset, results, searched)
        for name, dataset in config.datasets.items()
        if name not in compared and _may_be_split(dataset)
    }
    if not any(parts.values()):
        return config
    if taken := config.datasets.keys() & {name for images in parts.values() for name in images}:
        raise ConfigError(f"datasets.{min(taken)}: an image of another dataset gets this name; rename it")
    datasets: dict[str, Dataset] = {}
    for name, dataset in config.datasets.items():
        datasets |= parts.get(name) or {name: dataset}
    restorations = [
        item.but(dataset=name)
        for item in config.restorations
        for name in parts.get(item.dataset) or [item.dataset]
    ]
    return config.but(datasets=datasets, restorations=tuple(restorations))


def record_images(config: Config, results: Path) -> None:
    """Record which images each folder has, and for which group, since their files may later be archived."""
    folders = defaultdict(list)
    for name, dataset in config.datasets.items():
        if dataset.part_of:
            folders[dataset.part_of].append(name)
    for folder, names in folders.items():
        listing = {"group": config.datasets[names[0]].group, "images": names}
        if json_or_empty(layout.listed_images(results, folder)) != listing:
            write_json(layout.listed_images(results, folder), listing)


def _may_be_split(dataset: Dataset) -> bool:
    if not dataset.source or dataset.combines or dataset.tissue_mask:
        return False
    if dataset.images is False or dataset.instrument or dataset.slice_thickness:  # it may be a stack
        return False
    source = parse_source(dataset.source)
    return source.kind == "image" and not source.remote and not Path(source.path).is_file()


def _parts(name: str, dataset: Dataset, results: Path, searched: Folders) -> dict[str, Dataset]:
    """Return a dataset for each image of a folder; none if it stays one dataset."""
    files = _files_of(str(dataset.source))
    if any(has_surrogates(str(file)) for file in files):  # its job asks for another name
        return {}
    earlier = {
        source.path: source
        for source in _earlier_images(name, dataset, results, is_empty=not files)
        if names_file(str(dataset.source), Path(source.path), searched)
    }
    converted = {source.path: source.bytes for source in _recorded(results, escape(name))}
    is_converted = all(converted.get(str(file)) == file.stat().st_size for file in files)
    if not earlier and (is_converted or not _are_unlike(files, dataset)):
        return {}

    # An image keeps its result if its file was archived, but not if that was only renamed.
    new = [file for file in files if str(file) not in earlier]
    gone = [source for source in earlier.values() if not Path(source.path).exists()]
    renamed = set(map(file_sha256, new)) if gone else set()
    files = sorted({*files, *(Path(source.path) for source in gone if source.sha256 not in renamed)})
    if not files:
        return {}
    entries = (dataset.but(source=str(file), images=True, part_of=name) for file in files)
    return dict(zip(_part_names(name, files), entries, strict=True))


def _earlier_images(name: str, dataset: Dataset, results: Path, is_empty: bool) -> list[SourceFile]:
    """Return the raw files of the results that a folder had in the last run.

    But a folder that has files for another group holds a new order, which inherits nothing.
    """
    listing = layout.listed_images(results, name)
    if is_damaged(listing):
        raise ConfigError(f"datasets.{name}: {listing} is damaged; delete it to keep all earlier images")
    last = json_or_empty(listing)
    if last and last.get("group") != dataset.group and not is_empty:
        return []
    patterns = map(escape, last.get("images", ())) if last else [escape(name) + SEPARATOR + "*"]
    return [source for pattern in patterns for source in _recorded(results, pattern)]


def _files_of(source: str) -> list[Path]:
    """Return the images of a folder or a pattern, in any formats."""
    with suppress(OSError):  # its job reports what is wrong
        files = Path(source).iterdir() if Path(source).is_dir() else matching_files(source)
        images = sorted(
            file for file in files if file.is_file() and is_slice_file(file) and file.name[0] != "."
        )
        return without_companions(without_own_files(images))
    return []


def _recorded(results: Path, pattern: str) -> list[SourceFile]:
    """Return the raw files of the results of the datasets whose names match a pattern."""
    sources = []
    for store in results.glob(layout.restored_store(Path(), pattern, "*").as_posix()):
        with suppress(EmdiffuseError):
            sources += recorded_sources(store)
    return sources


def _are_unlike(files: Sequence[Path], dataset: Dataset) -> bool:
    """Return whether files hold separate images that could not be stacked."""
    if len(files) < 2 or (dataset.images is None and not _seem_separate(files)):
        return False
    if len({extension_of(file.name) for file in files}) > 1:
        return True
    with (
        suppress(EmdiffuseError, OSError),
        silence_logging(),
        closing(open_source(files[0], reading=dataset.reading)) as first,
    ):
        for file in files[1:]:
            with closing(open_source(file, reading=dataset.reading)) as other:
                try:
                    require_same_format(other, first, canvas=False)
                except DataError:
                    return True
    return False


def _seem_separate(files: Sequence[Path]) -> bool:
    """Return whether files cannot be the slices of a stack: some have no number, and they are unrelated."""
    is_numbered = all(any(map(str.isdecimal, file.stem)) for file in files)
    with silence_logging():
        return not is_numbered and are_separate_images(files)


def _part_names(name: str, files: Sequence[Path]) -> Iterator[str]:
    """Yield the name of each image's dataset. A digest keeps it apart if it had to be changed."""
    folder = os.path.commonpath([file.parent for file in files])
    paths = ["_".join(file.relative_to(folder).parts) for file in files]
    counts = Counter(stem_of(path).casefold() for path in paths)
    for path in paths:
        plain = f"{name}{SEPARATOR}{stem_of(path)}"
        is_usable = counts[stem_of(path).casefold()] == 1 and plain == sanitise_name(plain)
        yield plain if is_usable else f"{sanitise_name(plain)}-{digest(os.fsencode(path).hex())[:6]}"
