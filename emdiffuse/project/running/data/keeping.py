"""The raw data of all datasets of a project, and the conversions that must not run because these are lost.

What was made from lost data must not be replaced, but the other datasets of a run should continue. If the
converted store fits the configuration, it is *final*, and the run continues from it. Otherwise the conversion
fails with an error, and so no job that depends on it does anything.
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.config.sources import parse_source
from emdiffuse.project.completion import Project
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.stores.provenance import metadata_file
from emdiffuse.writers.export_stamps import is_export_of

CONVERSION_RULES = ("acquire", "convert")


class RawData:
    """The `RawInput` of each raw dataset, as it was when it was first asked for.

    `is_forced` says whether the user forces a file by its name, `has_rule` whether their own rule makes it.
    """

    def __init__(
        self,
        config: Project,
        results: Path,
        is_forced: Callable[[Path], bool] = lambda file: False,
        has_rule: Callable[[Path], bool] = lambda file: False,
    ) -> None:
        self.config = config
        self.results = results
        self.names = [name for name, dataset in config.datasets.items() if not dataset.derived]
        self._is_forced = is_forced
        self._has_rule = has_rule
        self._inputs: dict[str, RawInput] = {}

    def __getitem__(self, name: str) -> RawInput:
        if name not in self._inputs:
            self._inputs[name] = self.read(name)
        return self._inputs[name]

    def read(self, name: str) -> RawInput:
        """Return the raw data of a dataset as they are now."""
        store = layout.acquired_store(self.results, name)
        return RawInput(self.config.datasets[name], name, store, self.config.searched)

    def forget(self) -> None:
        """Look at the files again, as a user's rule may have made them."""
        self._inputs.clear()

    def confirms_loss(self, name: str) -> bool:
        """Return whether the user accepts the loss of a dataset's files, by forcing its store by name."""
        return not self[name].missing and self._is_forced(self[name].store / "zarr.json")

    def can_fetch(self, name: str) -> bool:
        """Return whether raw data are absent, and a user's rule makes them."""
        return not self[name].path.exists() and self._has_rule(self[name].path)

    def refusal(self, name: str) -> str | None:
        """Return why a dataset is not converted again."""
        return None if self.confirms_loss(name) else self[name].refusal

    def refusal_of_job(self, name: str, is_forced: bool) -> str | None:
        """Return the error with which the conversion of a dataset would end for lack of its data."""
        raw = self[name]
        if self.refusal(name) and not self.can_fetch(name):
            return self.refusal(name)
        if raw.is_remote and is_forced and not raw.seems_convertible():
            return f"datasets.{name}: '{raw.location}' cannot be read; check the address"
        return None

    def is_final(self, name: str) -> bool:
        """Return whether a converted store has to stand in for its raw data."""
        raw = self[name]
        return bool(self.refusal(name)) and not self.can_fetch(name) and raw.can_continue()

    def change(self, name: str) -> str | None:
        """Return how the raw files differ from those of the last conversion, if they may be converted."""
        raw = self[name]
        if raw.is_elsewhere:
            return "its source changed"
        return None if raw.refusal else raw.change()

    def is_source_of(self, name: str, export: Path) -> bool:
        """Return whether an export was made from the present raw data of a dataset, or from its lost ones."""
        record = self[name].record
        return record is not None and not self.change(name) and is_export_of(export, record)

    def is_as_converted(self, name: str, copy_of: Callable[[Path], Path]) -> bool:
        """Return whether the raw files are those of an earlier conversion, whose files are kept as copies."""
        raw = self[name]
        metadata_copy = layout.metadata_copy(self.results, raw.store)
        store = copy_of(raw.store if copy_of(raw.store).exists() else metadata_copy)
        return store.exists() and not (raw.loss or raw.change(metadata_file(store)))

    @cached_property
    def last_files(self) -> dict[str, str]:
        """The file with which each stack ended when the run began. Later files wait for the next run."""
        return {name: str(file) for name in self.names if (file := self[name].last_file)}

    @cached_property
    def left_out(self) -> dict[str, list[str]]:
        """The raw files of each dataset that were there when the run began, but that it does not take."""
        files = {name: self[name].left_out for name in self.names if not self.confirms_loss(name)}
        return {name: [str(path) for path in paths] for name, paths in files.items() if paths}

    def archived_inputs(self, name: str) -> Iterator[str]:
        """Yield the mask and the transforms of a dataset, if they are gone with its raw data."""
        for file in (self.config.tissue_mask(name), self.config.alignment(name).transforms):
            if file and not parse_source(file).exists and self[self.config.origin(name)].loss:
                yield file
