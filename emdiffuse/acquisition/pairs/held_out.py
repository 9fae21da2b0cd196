"""Refuse, before any training, to evaluate a model on image pairs that it is trained on.

`config.references` compares the entries of a configuration; here their files are compared, by content.
"""

from __future__ import annotations

import filecmp
from collections import defaultdict
from collections.abc import Iterable
from functools import cache
from pathlib import Path

from emdiffuse.acquisition.pairs.layouts import pairs_of
from emdiffuse.config import Config, Dataset
from emdiffuse.config.sources import source_files
from emdiffuse.runtime.errors import ConfigError, DataError

SAMPLE_BYTES = 256


def require_held_out(config: Config) -> None:
    """Raise `ConfigError` if a restoration is scored on a file from the training pairs of its model."""
    files_of = cache(lambda name: _by_fingerprint(_files(config.datasets[config.origin(name)])))
    for index, item in enumerate(config.restorations):
        truth = config.truth(item)
        if truth is None:
            continue
        for trained in _training_pairs(config, item.model):
            for scored in (item.dataset, truth):
                if file := _first_common(files_of(scored), files_of(trained)):
                    raise ConfigError(
                        f"restorations.{index}: model '{item.model}' is trained on {file} of '{scored}' and "
                        f"cannot be evaluated on it; leave it out of '{trained}' with `pairs.without`"
                    )


def _training_pairs(config: Config, model: str) -> list[str]:
    """Return the datasets of pairs whose clean images a model, or one that it starts from, learns from."""
    models = [config.models[name] for name in config.lineage(model) if not config.learns_from_noisy(name)]
    return [name for model in models for name in model.datasets if config.datasets[name].pairs]


def _files(dataset: Dataset) -> list[Path]:
    """Return the raw files of a dataset; none if they are archived or unusable, which its stage reports."""
    try:
        if dataset.pairs is None:
            return source_files(dataset.source or "")
        # the pages of stacks are told apart by the evaluation
        pairs = [pair for pair in pairs_of(dataset).pairs if pair.page is None]
        return sorted({path for pair in pairs for path in (pair.moving, pair.fixed)})
    except DataError:
        return []


Groups = dict[tuple[int, bytes], list[Path]]


def _by_fingerprint(files: Iterable[Path]) -> Groups:
    """Group files by their size and a few bytes from their middle."""
    groups: Groups = defaultdict(list)
    for path in files:
        size = path.stat().st_size
        with path.open("rb") as file:
            file.seek(size // 2)
            groups[size, file.read(SAMPLE_BYTES)].append(path)
    return groups


def _first_common(first: Groups, second: Groups) -> Path | None:
    """Return a file of the first groups whose content is also in the second."""
    for fingerprint, files in first.items():
        for file in files:
            if any(filecmp.cmp(file, other, shallow=False) for other in second.get(fingerprint, ())):
                return file
    return None
