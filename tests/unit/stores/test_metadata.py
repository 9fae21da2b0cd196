"""Metadata that are not those of the expected node give an error that a user can act on."""

import json

import pytest

from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.metadata import read_attributes


@pytest.mark.parametrize(
    "metadata",
    [
        [],
        {"node_type": "array"},
        {"node_type": "group", "attributes": []},
        {"node_type": "group", "attributes": {"ome": {}, "emdiffuse": 3}},
        {"node_type": "group", "attributes": {"ome": "0.5"}},
    ],
)
def test_metadata_of_another_form_are_refused(tmp_path, metadata):
    (tmp_path / "zarr.json").write_text(json.dumps(metadata))
    with pytest.raises(StoreError):
        read_attributes(tmp_path, "group")
