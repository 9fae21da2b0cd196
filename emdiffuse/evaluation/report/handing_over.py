"""Assemble the pages and the index of a folder that is handed over, from the *cards* of its results.

The report draws the card of each result; see `pages`. It holds all that needs pixels, but nothing of the
sheet. So notes, groups and missing specimens reach the pages without any picture being drawn again.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.evaluation.report.rendering import render
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.writers.export_record import PAGE_MARK, Export
from emdiffuse.writers.sent_folders import Contents


class Delivery(NamedTuple):
    """What a folder has of a restoration. An `export` is outdated if a later change is unfinished."""

    item: Restoration
    export: Export | None
    is_outdated: bool = False

    @property
    def is_missing(self) -> bool:
        """Whether the folder lacks the result that was ordered."""
        return self.is_outdated or not self.export


def export_key(export: Export) -> list[str]:
    """Return what ties a card to the export that it describes."""
    return [export.result_hash, *(export.name_of(file).as_posix() for file in export.files)]


def folder_contents(config: Config, results: Path, group: str, deliveries: Sequence[Delivery]) -> Contents:
    """Return all that belongs in the folder of a group, which is "" for the results that have none."""
    exports = filter(None, (delivery.export for delivery in deliveries))
    files: Contents = {export.name_of(file): file for export in exports for file in export.files}
    files.update(pages_of_folder(config, results, group, deliveries))
    return files


def pages_of_folder(
    config: Config, results: Path, group: str, deliveries: Sequence[Delivery]
) -> Iterator[tuple[Path, str]]:
    """Yield the name and the text of each page and table of a folder, and of a `group`'s index."""
    order = {name: position for position, name in enumerate(config.datasets)}
    # A folder of unlike images has a restoration for each, which share a page.
    specimens: dict[str, dict[str, list[dict[str, Any]]]] = defaultdict(lambda: defaultdict(list))
    notes = {}
    missing = []
    for delivery in sorted(deliveries, key=lambda delivery: order[delivery.item.dataset]):
        item = delivery.item
        dataset = config.datasets[item.dataset]
        name = dataset.part_of or item.dataset
        notes[name] = dataset.notes
        title = item.but(dataset=name).file_name
        image = Path(dataset.source or "").name if dataset.part_of else ""
        specimens[name][title].append(
            {**delivery._asdict(), "card": _card(results, delivery), "image": image}
        )
        if delivery.is_missing:
            missing.append(f"{title}/{image}" if image else title)

    for name, variants in specimens.items():
        for parts in variants.values():
            if drawn := [part for part in parts if part["card"]]:
                values = {"title": name, "group": group, "notes": notes[name], "parts": parts}
                yield (
                    Path(drawn[0]["export"].page_name),
                    _page("specimen", export=drawn[0]["export"], **values),
                )
        cards = [part["card"] for parts in variants.values() for part in parts if part["card"]]
        if table := next((card["table"] for card in cards if card["table"]), None):
            yield Path(f"{layout.measured_name(name)}.csv"), table
    if group:
        index = _page("index", title=group, specimens=specimens, notes=notes, missing=missing)
        yield Path(f"{layout.INDEX_NAME}.html"), index


def _card(results: Path, delivery: Delivery) -> dict[str, Any] | None:
    card = json_or_empty(layout.page_card(results, delivery.item.dataset, delivery.item.label))
    return card if delivery.export and card.get("export") == export_key(delivery.export) else None


def _page(template: str, **values: object) -> str:
    return render(template, history=f"{CHECKSUM_PLACEHOLDER}{PAGE_MARK}{template}", **values)
