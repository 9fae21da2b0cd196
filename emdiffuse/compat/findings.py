"""Recover the findings of a store that was converted before they were recorded."""

from typing import Any

from emdiffuse.stores.findings import Finding, findings_for_slices
from emdiffuse.stores.provenance import Provenance


def recorded_corrections(made: Provenance | None) -> list[Finding]:
    """Return the corrections that the provenance of a conversion lists, as findings."""
    corrections: Any = made.settings.get("corrections", {}) if made else {}
    inverted = findings_for_slices("inverted", corrections.get("inverted", ()), "inverted back")
    return inverted + findings_for_slices("damaged", corrections.get("repaired", ()), "filled in")
