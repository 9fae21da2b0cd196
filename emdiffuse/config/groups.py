"""Check that the folder of each group can be handed over: no two files collide, and none names another group.

Every check raises ValueError with one sentence that begins with the key.
"""

import re
from collections import defaultdict
from itertools import filterfalse

from emdiffuse.config import layout
from emdiffuse.config.entries import Entries
from emdiffuse.config.restorations import DEFAULT_LABEL
from emdiffuse.config.shipped import is_shipped_name

MIN_TELLING_LENGTH = 3
"""Fewest characters of a name that tells whose it is, unlike "a" or "12"."""


def check_groups(config: Entries) -> None:
    """Refuse the names that would spoil the exports."""
    if not config.export_formats:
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
    prefixed = {layout.measured_name(name).casefold() for name in config.datasets}
    prefixed |= {(layout.UNCERTAINTY_PREFIX + item.file_name).casefold() for item in config.restorations}
    images = (item for item in config.exported_restorations if config.datasets[item.dataset].images)
    prefixed |= {(layout.RESTORED_PREFIX + item.file_name).casefold() for item in images}
    for item in config.exported_restorations:
        group = config.datasets[item.dataset].group
        taken = {layout.INDEX_NAME} if group else groups.keys()
        if item.file_name.casefold() in {*taken, *prefixed}:
            raise ValueError(
                f"datasets.{item.dataset}: its export '{item.file_name}' would have the name of a group, an "
                "index, or a file of another dataset; rename the dataset"
            )
    _require_neutral_names(config)


def _require_neutral_names(config: Entries) -> None:
    """Refuse a model or a variant that is named after another group or its specimen: exports cite both."""
    citing = defaultdict(list)
    for item in config.restorations:
        if item.dataset in config.datasets and (group := config.datasets[item.dataset].group):
            for name in {*item.models, item.label} - {DEFAULT_LABEL}:
                citing[name].append((group, item.dataset))
    owners = [
        (word, dataset.group)
        for name, dataset in config.datasets.items()
        if dataset.group
        for word in (name, dataset.group)
    ]
    for name in filterfalse(is_shipped_name, citing):
        for word, owner in owners:
            if len(word) < MIN_TELLING_LENGTH or not _contains(name, word):
                continue
            for group, specimen in citing[name]:
                if group != owner and not _contains(f"{group} {specimen}", word):
                    raise ValueError(
                        f"restorations: the files for the group '{group}' would cite '{name}', and so name "
                        f"'{word}' of another group; give it a neutral name"
                    )


def _contains(text: str, name: str) -> bool:
    """Return whether a name occurs in a text, and not just within a longer word or number."""
    text, name = text.casefold(), name.casefold()
    return name in text and bool(re.search(rf"(?<![^\W_]){re.escape(name)}(?![^\W_])", text))
