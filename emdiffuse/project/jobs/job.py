"""What is known about a job before it runs."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from emdiffuse.project.rules import REPEATABLE_RULES

Settings = dict[str, Any]
"""JSON values under dotted keys, such as ``sampler.strength``."""

Command = list[str]
"""The words that follow ``emdiffuse``."""


@dataclass(frozen=True, eq=False)
class Job:
    """The work of one rule on one dataset, model or restoration.

    Its result:

    * record: the file that identifies the result.
    * outputs: the files that exist once it is done.
    * stores: further ones, which stand for what may be deleted until later work needs it.
    * side_files: returns the files and folders that may belong to it too, such as figures.

    What decides the result:

    * settings: the keys that it depends on, with today's defaults.
    * asked: those of them that the user has written.
    * limits: the settings that matter only if they are raised; None is no limit.
    * files: returns the checksums of other files that it reads, such as masks; None for an archived one.

    The IDs of other jobs:

    * needs: it reads their results, and runs again when these change.
    * reads: it reads their results, but ignores a change.
    * follows: it runs again when they change, but does without their `stores`.
    * renews: if they are outdated, they run again whenever this job does.

    What only the files can tell:

    * change: returns what else has changed since its result was made, such as its raw data.
    * has_data_of: whether its raw data are those of a result, given where the files of that are kept.
    * damage: returns what its result has lost.
    * is_outdated: whether new work must not rest on its result, as on a retired model.
    * is_final: whether its result must stay, because its raw data are lost.

    How it runs:

    * parts: for the rules whose workers do a part of the work first, the command of a share such as "1-of-4".
    * has_share: whether the worker of a rule has finished a share in an earlier run.
    * optional_after: a job that makes this one unnecessary, as long as another release has done it.
    """

    rule: str
    wildcards: Mapping[str, str]
    command: Command
    record: Path
    outputs: Sequence[Path] = ()
    stores: Sequence[Path] = ()
    side_files: Callable[[], Iterable[Path]] = tuple
    settings: Settings = field(default_factory=dict)
    asked: Settings = field(default_factory=dict)
    limits: Sequence[str] = ()
    files: Callable[[], Mapping[str, str | None]] = dict
    needs: Sequence[str] = ()
    reads: Sequence[str] = ()
    follows: Sequence[str] = ()
    renews: Sequence[str] = ()
    change: Callable[[], str | None] = lambda: None
    has_data_of: Callable[[Callable[[Path], Path]], bool] = lambda copy_of: True
    damage: Callable[[], str | None] = lambda: None
    is_outdated: Callable[[], bool] = lambda: False
    is_final: Callable[[], bool] = lambda: False
    parts: Mapping[str, Callable[[str], Command]] = field(default_factory=dict)
    has_share: Callable[[str, str], bool] = lambda rule, share: False
    optional_after: str = ""

    @property
    def id(self) -> str:
        """The rule and the wildcards, such as ``plan/liver/restorer``."""
        return "/".join((self.rule, *self.wildcards.values()))

    @property
    def is_repeatable(self) -> bool:
        """Whether a lost result is made again only for later work, and without changing earlier work."""
        return self.rule in REPEATABLE_RULES

    @property
    def results(self) -> list[Path]:
        """All files that it leaves."""
        return [*self.stores, *self.outputs]


def flatten(values: Mapping[str, Any], prefix: str = "") -> Settings:
    """Return nested values under dotted keys."""
    flat: Settings = {}
    for key, value in values.items():
        flat |= flatten(value, f"{prefix}{key}.") if isinstance(value, dict) else {f"{prefix}{key}": value}
    return flat


def different_keys(first: Settings, second: Settings) -> list[str]:
    """Return the keys whose values differ; one that is absent counts as None."""
    return [key for key in first | second if first.get(key) != second.get(key)]
