"""Refuse, before any training, to evaluate a model on image pairs that it is trained on.

`config.references` compares the entries of a configuration; here their files are compared, by content.
"""

import filecmp
from collections import defaultdict
from collections.abc import Iterable
from functools import cache
from pathlib import Path

from emdiffuse.acquisition.pairs.layouts import dataset_pairs
from emdiffuse.config import Config, Dataset
from emdiffuse.readers.listing import source_files
from emdiffuse.runtime.errors import ConfigError, DataError

FINGERPRINT_BYTES = 256
"""Number of bytes from the middle of a file that serve as its fingerprint."""


def require_held_out(config: Config) -> None:
    """Raise `ConfigError` if a restoration is scored on a file from the training pairs of its model."""
    files_of = cache(lambda name: _group_by_fingerprint(_raw_files(config.datasets[config.origin(name)])))
    for index, restoration in enumerate(config.restorations):
        truth = config.truth(restoration)
        if truth is None:
            continue
        for trained in _training_pairs(config, restoration.model):
            for scored in (restoration.dataset, truth):
                if file := _first_common_file(files_of(scored), files_of(trained)):
                    raise ConfigError(
                        f"restorations.{index}: model '{restoration.model}' is trained on {file} of "
                        f"'{scored}' and cannot be evaluated on it; leave it out of '{trained}' with "
                        "`pairs.without`"
                    )


def _training_pairs(config: Config, model: str) -> list[str]:
    """Return the datasets of pairs whose clean images a model, or one that it starts from, is trained on."""
    models = [config.models[name] for name in config.lineage(model) if not config.learns_from_noisy(name)]
    return [name for model in models for name in model.datasets if config.datasets[name].pairs]


def _raw_files(dataset: Dataset) -> list[Path]:
    """Return the raw files of a dataset; none if they are archived or unusable, which its stage reports."""
    try:
        if dataset.pairs is None:
            return source_files(dataset.source or "")
        # One stack may hold pages both for training and for testing; the evaluation checks those itself.
        pairs = [pair for pair in dataset_pairs(dataset).pairs if pair.page is None]
        return sorted({path for pair in pairs for path in pair.paths if path.is_file()})
    except DataError:
        return []


FilesByFingerprint = dict[tuple[int, bytes], list[Path]]


def _group_by_fingerprint(files: Iterable[Path]) -> FilesByFingerprint:
    """Group files by their size and a few bytes from their middle."""
    groups: FilesByFingerprint = defaultdict(list)
    for path in files:
        size = path.stat().st_size
        with path.open("rb") as file:
            file.seek(size // 2)
            groups[size, file.read(FINGERPRINT_BYTES)].append(path)
    return groups


def _first_common_file(first: FilesByFingerprint, second: FilesByFingerprint) -> Path | None:
    """Return a file of the first groups whose content is also in the second."""
    for fingerprint, files in first.items():
        for file in files:
            if any(filecmp.cmp(file, other, shallow=False) for other in second.get(fingerprint, ())):
                return file
    return None
