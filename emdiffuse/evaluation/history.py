"""Describe how a result was made, in three forms.

* The *methods paragraph* is a text for the methods section of a paper; see `procedure`.
* The *description* is a short statement of the origin, followed by that paragraph. Outputs carry it in their
  metadata.
* The *provenance* (``made`` in the metadata) is the tree of all steps from the raw files to the result. Each
  step has a stage, settings, a hash, and the steps that made its inputs.

A `Plan` specifies one restoration, and its `facts` are the metadata of the result.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from emdiffuse.evaluation.procedure import (
    CitedModel,
    cite_model,
    cite_model_of_store,
    decided_instrument,
    methods_paragraph,
    read_procedure,
)
from emdiffuse.restoration.output.stitch import describe_origin
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.facts import RestoredMetadata
from emdiffuse.stores.provenance import Provenance, metadata_file, read_provenance
from emdiffuse.stores.volume import open_volume
from emdiffuse.version import __version__
from emdiffuse.writers.stamps import methods_entry, split_methods

MAX_FULL_CHAIN_LENGTH = 40
"""A chain of provenance with at most this number of steps is printed in full."""


def cited_origin(plan: Plan) -> str:
    """Return `describe_origin` with the checksum that the methods paragraph cites."""
    model = cite_model(plan.model, str(plan.facts.model), plan.facts.weights)
    return describe_origin(plan.facts.but(weights=model.weights))


def result_description(plan: Plan) -> str:
    """Return the description of a project's result, which is stored with every copy and export of it."""
    # A repeated job must not change the description of a stored result.
    paragraph = _stored_paragraph(plan)
    if paragraph == "":  # the result was stored without a paragraph
        return describe_origin(plan.facts)
    paragraph = paragraph or methods_paragraph(plan, decided_instrument(plan.restored))
    return cited_origin(plan) + methods_entry(paragraph)


def _stored_paragraph(plan: Plan) -> str | None:
    """Return the methods paragraph that another version stored with this same result.

    Returns "" if the result was stored without one, and None if a new paragraph is to be written.
    """
    metadata = metadata_file(plan.restored)
    with suppress(EmdiffuseError, OSError, ValueError):
        is_same = plan.facts.made is not None and read_provenance(metadata).hash == plan.facts.made.hash
        _, paragraph = split_methods(metadata.read_text(encoding="utf-8"))
        if is_same and f"emdiffuse {__version__}," not in paragraph:
            return str(json.loads(f'"{paragraph}"'))  # undo the escapes of the JSON file
    return None


def read_methods_paragraph(path: Path) -> str:
    """Return the methods paragraph that an output carries, or else that of a project's restored store."""
    if path.name == "zarr.json":
        path = path.parent
    if stored_paragraph := Manifest(path).methods:
        return stored_paragraph
    with suppress(EmdiffuseError):
        if open_volume(path).restoration.made:
            return read_procedure(path.resolve()).paragraph()
    return ""


def describe_provenance(path: Path, everything: bool = False) -> str:
    """Describe the provenance of a store, model or result.

    A long chain leaves out how its models were trained, unless `everything` is set.
    """
    provenance = read_provenance(path)
    if everything or len(list(provenance.chain())) <= MAX_FULL_CHAIN_LENGTH:
        return provenance.describe()
    weights = {}
    with suppress(EmdiffuseError):  # the path may not be a volume
        metadata = open_volume(path).restoration
        weights = cited_weights(metadata, cite_model_of_store(path.resolve(), metadata))
    description = shorten_provenance(provenance, weights).describe()
    return f"{description}\n\nTo see how the models were trained, add --all."


def cited_weights(metadata: RestoredMetadata, model: CitedModel) -> dict[str, str]:
    """Return the checksums that the methods paragraph cites, by the hash of their model's provenance."""
    chain = [step for _, step in metadata.made.chain()] if metadata.made else []
    restoration = next((step for step in chain if step.stage == "restore"), None)
    model_steps = [step for step in restoration.inputs if step.stage == "model"] if restoration else []
    # The restoration lists its main model first, and then the denoiser if it used one.
    cited = (model.weights, metadata.denoising.weights if metadata.denoising else None)
    return {step.hash: weights for step, weights in zip(model_steps, cited, strict=False) if weights}


def shorten_provenance(provenance: Provenance, weights: Mapping[str, str]) -> Provenance:
    """Return a provenance without unused settings and the history of models; see `cited_weights`."""
    if provenance.stage == "model":
        checksum = {"weights": weights[provenance.hash]} if provenance.hash in weights else {}
        return provenance.but(settings=checksum, inputs=())
    settings = {key: value for key, value in provenance.settings.items() if value not in (None, "", [], {})}
    # These stages are named "DATASET by MODEL", of which only the dataset is kept.
    name = (
        provenance.name.rpartition(" by ")[0]
        if provenance.stage in ("restore", "intervals")
        else provenance.name
    )
    inputs = tuple(shorten_provenance(earlier, weights) for earlier in provenance.inputs)
    return provenance.but(name=name, settings=settings, inputs=inputs)
