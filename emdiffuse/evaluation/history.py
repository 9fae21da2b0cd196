"""How a result says where it comes from: in a description, a methods paragraph and a chain of provenance."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from emdiffuse.evaluation.procedure import (
    CitedModel,
    cite,
    decided_instrument,
    methods_paragraph,
    model_of,
    procedure_of,
)
from emdiffuse.restoration.output.stitch import describe_origin
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.facts import RestoredFacts
from emdiffuse.stores.provenance import Link, metadata_file, read_link
from emdiffuse.stores.volume import open_volume
from emdiffuse.version import __version__
from emdiffuse.writers.stamps import methods_entry, split_methods

SHORT = 40
"""A chain of up to so many links is printed whole."""


def cited_origin(plan: Plan) -> str:
    """Return `describe_origin` with the checksum that the methods paragraph cites."""
    model = cite(plan.model, str(plan.facts.model), plan.facts.weights)
    return describe_origin(plan.facts.but(weights=model.weights))


def description_of(plan: Plan) -> str:
    """Return the description of a project's result, which goes wherever it is copied or exported."""
    paragraph = _earlier_paragraph(plan)  # a repeated job leaves a stored result as it was
    if paragraph == "":
        return describe_origin(plan.facts)
    paragraph = paragraph or methods_paragraph(plan, decided_instrument(plan.restored))
    return cited_origin(plan) + methods_entry(paragraph)


def _earlier_paragraph(plan: Plan) -> str | None:
    """Return the paragraph, perhaps empty, with which an earlier version finished this very result."""
    metadata = metadata_file(plan.restored)
    with suppress(EmdiffuseError, OSError, ValueError):
        is_same = plan.facts.made is not None and read_link(metadata).hash == plan.facts.made.hash
        _, paragraph = split_methods(metadata.read_text(encoding="utf-8"))
        if is_same and f"emdiffuse {__version__}," not in paragraph:
            return str(json.loads(f'"{paragraph}"'))  # it was cut from the text of a JSON file
    return None


def completed_description(store: Path) -> str:
    """Return that description for a result of an earlier version, which lacks it; nothing for other paths."""
    with suppress(EmdiffuseError):
        if store.name == "restored.ome.zarr" and not Manifest(store).methods:
            procedure = procedure_of(store.resolve())
            origin = describe_origin(procedure.facts.but(weights=procedure.model.weights))
            return origin + methods_entry(procedure.paragraph())
    return ""


def paragraph_of(path: Path) -> str:
    """Return the methods paragraph that an output carries, or else that of a project's restored store."""
    if path.name == "zarr.json":
        path = path.parent
    if carried := Manifest(path).methods:
        return carried
    with suppress(EmdiffuseError):
        if open_volume(path).restoration.made:
            return procedure_of(path.resolve()).paragraph()
    return ""


def chain_of(path: Path, everything: bool = False) -> str:
    """Return the provenance of a store, model or result; a long one without the history of its models."""
    link = read_link(path)
    if everything or len(list(link.chain())) <= SHORT:
        return link.describe()
    weights = {}
    with suppress(EmdiffuseError):  # it is not a volume
        facts = open_volume(path).restoration
        weights = cited_weights(facts, model_of(path.resolve(), facts))
    return f"{shortened(link, weights).describe()}\n\nTo see how the models were trained, add --all."


def cited_weights(facts: RestoredFacts, model: CitedModel) -> dict[str, str]:
    """Return the checksums that the methods paragraph cites, by the hash of their model's link."""
    chain = [link for _, link in facts.made.chain()] if facts.made else []
    restoration = next((link for link in chain if link.stage == "restore"), None)
    links = [link for link in restoration.inputs if link.stage == "model"] if restoration else []
    cited = (model.weights, facts.denoising.weights if facts.denoising else None)
    return {link.hash: weights for link, weights in zip(links, cited, strict=False) if weights}


def shortened(link: Link, weights: Mapping[str, str]) -> Link:
    """Return a provenance without unused settings and the history of models; see `cited_weights`."""
    if link.stage == "model":
        checksum = {"weights": weights[link.hash]} if link.hash in weights else {}
        return link.but(settings=checksum, inputs=())
    settings = {key: value for key, value in link.settings.items() if value not in (None, "", [], {})}
    name = link.name.rpartition(" by ")[0] if link.stage in ("restore", "intervals") else link.name
    inputs = tuple(shortened(earlier, weights) for earlier in link.inputs)
    return link.but(name=name, settings=settings, inputs=inputs)
