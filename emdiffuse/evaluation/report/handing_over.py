"""Assemble the pages and the index of a folder that is handed over, from the *cards* of its results.

The report draws the card of each result; see `pages`. It holds all that needs pixels, but nothing of the
sheet. So notes, groups and missing specimens reach the pages without any picture being drawn again.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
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


class _Part(NamedTuple):
    """A delivery with its card, and with the name of its `image` if it is one of a folder of unlike ones."""

    delivery: Delivery
    card: dict[str, Any] | None
    image: str


class _Specimen(NamedTuple):
    """A row of the sheet. Each of its `variants` has a title, and a page that its parts share."""

    name: str
    notes: Mapping[str, str]
    variants: dict[str, list[_Part]]

    def missing(self) -> Iterator[str]:
        """Yield the names of the results that the folder lacks."""
        for title, parts in self.variants.items():
            for part in parts:
                if part.delivery.is_missing:
                    yield f"{title}/{part.image}" if part.image else title


def export_key(export: Export) -> list[str]:
    """Return what ties a card to the export that it describes."""
    return [export.result_hash, *(export.name_of(file).as_posix() for file in export.files)]


def folder_contents(config: Config, results: Path, group: str, deliveries: Sequence[Delivery]) -> Contents:
    """Return all that belongs in the folder of a group, which is "" for the results that have none."""
    exports = filter(None, (delivery.export for delivery in deliveries))
    files: Contents = {export.name_of(file): file for export in exports for file in export.files}
    specimens = _specimens(config, results, deliveries)
    for specimen in specimens:
        files.update(_pages_of(specimen, group))
    if group:
        missing = [name for specimen in specimens for name in specimen.missing()]
        index = _page("index", title=group, specimens=specimens, missing=missing)
        files[Path(f"{layout.INDEX_NAME}.html")] = index
    return files


def _specimens(config: Config, results: Path, deliveries: Sequence[Delivery]) -> list[_Specimen]:
    """Return the specimens of some deliveries, in the order of the configuration."""
    order = {name: position for position, name in enumerate(config.datasets)}
    specimens: dict[str, _Specimen] = {}
    for delivery in sorted(deliveries, key=lambda delivery: order[delivery.item.dataset]):
        dataset = config.datasets[delivery.item.dataset]
        name = dataset.part_of or delivery.item.dataset
        specimen = specimens.setdefault(name, _Specimen(name, dataset.notes, defaultdict(list)))
        image = Path(dataset.source or "").name if dataset.part_of else ""
        title = delivery.item.but(dataset=name).file_name
        specimen.variants[title].append(_Part(delivery, _card(results, delivery), image))
    return list(specimens.values())


def _pages_of(specimen: _Specimen, group: str) -> Iterator[tuple[Path, str]]:
    """Yield the name and the text of the page of each variant, and of the table of the slices."""
    for parts in specimen.variants.values():
        if export := next((part.delivery.export for part in parts if part.card), None):
            values = {"title": specimen.name, "group": group, "notes": specimen.notes}
            yield Path(export.page_name), _page("specimen", export=export, parts=parts, **values)
    cards = (part.card for parts in specimen.variants.values() for part in parts if part.card)
    if table := next((card["table"] for card in cards if card["table"]), None):
        yield Path(f"{layout.measured_name(specimen.name)}.csv"), table


def _card(results: Path, delivery: Delivery) -> dict[str, Any] | None:
    card = json_or_empty(layout.page_card(results, delivery.item.dataset, delivery.item.label))
    return card if delivery.export and card.get("export") == export_key(delivery.export) else None


def _page(template: str, **values: object) -> str:
    return render(template, history=f"{CHECKSUM_PLACEHOLDER}{PAGE_MARK}{template}", **values)
