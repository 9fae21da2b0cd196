"""Shorten the chain of provenance for reading: most of it tells how the shipped models were trained."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from emdiffuse.evaluation.procedure import CitedModel, model_of, procedure_of
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.facts import RestoredFacts
from emdiffuse.stores.provenance import Link, read_link
from emdiffuse.stores.volume import open_volume

SHORT = 40
"""A chain of up to so many links is printed whole."""


def paragraph_of(path: Path) -> str:
    """Return the methods paragraph of a project's restored store, or nothing for any other path."""
    if path.name == "zarr.json":
        path = path.parent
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
