"""Check that the folder of each group can be handed over: no two files collide, and none names another group.

Every check raises ValueError with one sentence that begins with the key.
"""

import re

from emdiffuse.config import layout
from emdiffuse.config.entries import Entries
from emdiffuse.config.restorations import DEFAULT_LABEL, Restoration
from emdiffuse.config.shipped import is_shipped_name

MIN_TELLING_LENGTH = 3
"""Fewest characters of a name that tells whose it is, unlike "a" or "12"."""


def check_groups(config: Entries) -> None:
    """Refuse the names that would spoil the exports."""
    if not config.export:
        return
    groups: dict[str, str] = {}
    for name, dataset in config.datasets.items():
        if (
            dataset.group
            and (other := groups.setdefault(dataset.group.casefold(), dataset.group)) != dataset.group
        ):
            raise ValueError(
                f"datasets.{name}.group: '{other}' and '{dataset.group}' differ only in case, which some "
                "disks ignore; spell them alike, or rename one"
            )
    measured = {layout.measured_name(name).casefold() for name in config.datasets}
    for item in config.restorations:
        if item.dataset not in config.datasets:  # another check reports this
            continue
        group = config.datasets[item.dataset].group
        taken = {layout.INDEX_NAME} if group else groups.keys()
        if item.file_name.casefold() in {*taken, *measured}:
            raise ValueError(
                f"datasets.{item.dataset}: its export '{item.file_name}' would have the name of a group, an "
                "index or measured slices; rename the dataset"
            )
        if group:
            _require_neutral_names(config, item, group)


def _require_neutral_names(config: Entries, item: Restoration, group: str) -> None:
    """Refuse a model or a variant that is named after another group or its specimen: exports cite both."""
    cited = [
        name for name in (*item.models, item.label) if name != DEFAULT_LABEL and not is_shipped_name(name)
    ]
    for specimen, dataset in config.datasets.items() if cited else ():
        if dataset.group in (None, group):
            continue
        for foreign in (specimen, str(dataset.group)):
            is_telling = len(foreign) >= MIN_TELLING_LENGTH and not _contains(
                f"{group} {item.dataset}", foreign
            )
            if is_telling and (name := next((name for name in cited if _contains(name, foreign)), None)):
                raise ValueError(
                    f"restorations: the files for the group '{group}' would cite '{name}', and so name "
                    f"'{foreign}' of another group; give it a neutral name"
                )


def _contains(text: str, name: str) -> bool:
    """Return whether a name occurs in a text, and not just within a longer word or number."""
    return bool(re.search(rf"(?<![^\W_]){re.escape(name.casefold())}(?![^\W_])", text.casefold()))
