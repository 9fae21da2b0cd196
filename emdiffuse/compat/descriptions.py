"""Describe a result that was stored before results carried a methods paragraph."""

from contextlib import suppress
from pathlib import Path

from emdiffuse.evaluation.procedure import read_procedure
from emdiffuse.restoration.output.stitch import describe_origin
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.writers.stamps import methods_entry


def missing_description(store: Path) -> str:
    """Return the description that a project's result lacks, or "" for any other path."""
    with suppress(EmdiffuseError):
        if store.name == "restored.ome.zarr" and not Manifest(store).methods:
            procedure = read_procedure(store.resolve())
            origin = describe_origin(procedure.facts.but(weights=procedure.model.weights))
            return origin + methods_entry(procedure.paragraph())
    return ""
