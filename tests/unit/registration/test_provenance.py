"""The provenance of a registration has the settings and the files that can change its result."""

import numpy as np
import pytest
from helpers import write_pairs, write_volume

from emdiffuse.config import Alignment
from emdiffuse.registration.provenance import (
    alignment_provenance,
    registration_provenance,
    split_provenance,
    transforms_provenance,
)
from emdiffuse.stores.provenance import read_provenance, stage_provenance

SOURCE = stage_provenance("raw", "source", {})
VALUES = np.ones((2, 5, 6), np.uint8)


@pytest.mark.parametrize(
    ("kind", "method", "files"),
    [
        ("pairs", "auto", ["w.pth"]),
        ("pairs", "check", []),
        ("volume", "rigid", ["t.xf"]),
        ("volume", "warp", ["w.pth", "t.xf"]),
    ],
)
def test_weights_and_transforms_count_by_their_content_where_they_are_used(tmp_path, kind, method, files):
    paths = {"weights": tmp_path / "w.pth", "transforms": tmp_path / "t.xf"}
    for path in paths.values():
        path.touch()
    alignment = Alignment(method=method).model_copy(update={key: str(path) for key, path in paths.items()})
    made = alignment_provenance(kind, "a", alignment, SOURCE, widely_spaced=False)
    assert [each.name for each in made.inputs] == ["source", *files]
    assert made.settings == {"method": method, "tolerance": 1, "least_correlation": 0.3}


@pytest.mark.parametrize(
    ("method", "spacing", "recorded"), [("warp", 8, "warp"), ("warp", 8.1, "elastic"), ("rigid", 9, "rigid")]
)
def test_warp_is_recorded_as_elastic_for_slices_more_than_two_pixels_apart(
    tmp_path, method, spacing, recorded
):
    store = write_volume(tmp_path / "a.ome.zarr", VALUES, (spacing, 5, 4))
    alignment = Alignment(method=method, weights="torchvision")
    made = registration_provenance("volume", store, alignment)
    assert (made.name, made.settings["method"], made.inputs[0]) == ("a", recorded, read_provenance(store))
    assert alignment_provenance("volume", "a", alignment, made.inputs[0], spacing > 8) == made


def test_inputs_and_truths_of_split_pairs_differ_only_in_their_role(tmp_path):
    store = write_pairs(tmp_path / "a.ome.zarr", [tuple(VALUES)])
    alignment = Alignment(method="warp", weights="torchvision")
    made = registration_provenance("pairs", store, alignment)
    assert made.settings["method"] == "warp"
    assert split_provenance("a", alignment, read_provenance(store)) == tuple(
        stage_provenance("split", "a", made.settings | {"role": role}, *made.inputs)
        for role in ("input", "truth")
    )


def test_folder_of_transforms_counts_only_by_its_xml_files(tmp_path):
    (tmp_path / "0.XML").write_text("first")
    before = transforms_provenance(tmp_path)
    (tmp_path / "notes.txt").touch()
    assert transforms_provenance(tmp_path) == before
    (tmp_path / "0.XML").write_text("second")
    assert transforms_provenance(tmp_path).hash != before.hash
