"""The findings of a conversion and an alignment are merged, counted and listed."""

import json

import numpy as np
import pytest
from helpers import raw_file

from emdiffuse.config import layout
from emdiffuse.evaluation import findings
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.provenance import stage_provenance

CONVERTED = stage_provenance("acquire", "a", {"corrections": {"inverted": [2], "repaired": [6, 7]}})


def finding(kind, first, last=None, action="kept"):
    return Finding(kind=kind, first=first, last=first if last is None else last, action=action)


def write_json(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content))


def write_metadata(store, made=CONVERTED, **facts):
    write_json(store / "zarr.json", VolumeMetadata(made=made, **facts).as_json())


def test_store_without_findings_gets_those_of_its_corrections_and_missing_slices(tmp_path):
    assert findings.dataset_findings(tmp_path, "a") == []
    write_metadata(layout.metadata_copy(tmp_path, layout.acquired_store(tmp_path, "a")), missing=(0, 4))
    further = [finding("blank", 4, action="left out"), finding("blurred", 0)]
    write_json(layout.alignment_quality(tmp_path, "a"), {"mirrored": [9]})
    assert findings.dataset_findings(tmp_path, "a", further) == [
        finding("blurred", 0),
        finding("missing", 0, action="left out"),
        finding("inverted", 2, action="inverted back"),
        finding("blank", 4, action="left out"),
        finding("damaged", 6, 7, "filled in"),
        finding("mirrored", 9, action="turned back"),
    ]


@pytest.mark.parametrize(("inputs", "kind"), [((CONVERTED,), "noisy"), ((), "blurred")])
def test_findings_of_the_aligned_slices_count_if_they_come_from_this_conversion(tmp_path, inputs, kind):
    made = stage_provenance("register", "a", {}, *inputs)
    write_metadata(layout.acquired_store(tmp_path, "a"), findings=(finding("blurred", 1),))
    write_metadata(layout.registered_store(tmp_path, "a"), made, findings=(finding("noisy", 1),))
    assert findings.findings_by_dataset(tmp_path, ["b", "a"]) == {"a": [finding(kind, 1)]}


@pytest.mark.parametrize("conclusive", [True, False])
def test_alignment_settles_findings_and_adds_those_that_no_short_defect_explains(tmp_path, conclusive):
    kept = [
        finding("unmatched", 3, 4),
        finding("blurred", 10),
        finding("noisy", 20),
        finding("blurred", 30, 33),
        finding("damaged", 40),
    ]
    write_metadata(layout.acquired_store(tmp_path, "a"), findings=(finding("unmatched", 1), *kept))
    quality = {
        "conclusive": conclusive,
        "pairs": [{"slice": z} for z in (1, 3, 4, 10)],
        "unrelated": [4, 9, 11, 20, 31],
        "exceeding": [9, 10, 21, 38, 39, 40, 41],
    }
    write_json(layout.alignment_quality(tmp_path, "a"), quality)
    added = [finding("unrelated", z) for z in (11, 20, 31)]
    added += [finding("displaced", 21), finding("displaced", 38, 41)] * conclusive
    assert findings.dataset_findings(tmp_path, "a") == sorted(kept + added, key=lambda item: item.first)


@pytest.mark.parametrize(
    ("slice_files", "sources", "name"),
    [(("0.png", "1.png"), 2, "1.png"), (("0.png",), 1, "a.tif"), ((), 2, "")],
)
def test_slice_is_named_by_its_file_or_by_the_only_source(slice_files, sources, name):
    metadata = VolumeMetadata(slice_files=slice_files, sources=[raw_file("raw/a")] * sources)
    assert findings.slice_file_name(metadata, 1) == name


@pytest.mark.parametrize(
    ("kinds", "summary"),
    [
        ([], "No defects found"),
        (["noisy"], "1 defect, corrected or harmless"),
        (["blurred", "damaged"], "2 defects, not corrected"),
        (["blurred", "noisy"], "2 defects, 1 not corrected"),
    ],
)
def test_summary_counts_the_uncorrected_defects(kinds, summary):
    assert findings.summarise_findings([finding(kind, 1) for kind in kinds]) == summary


def test_findings_are_given_as_json_with_their_dataset():
    rows = findings.findings_as_json({"a": [finding("noisy", 1)], "b": [finding("blurred", 2, 3)]})
    assert [(row["dataset"], row["first"], row["open"]) for row in rows] == [("a", 1, False), ("b", 2, True)]


def test_long_list_of_findings_begins_with_the_open_ones_and_counts_the_rest():
    assert findings.finding_lines({}) == []
    harmless = {str(number): [finding("noisy", 1)] for number in range(100)}
    heading, *lines, rest = findings.finding_lines(harmless | {"b": [finding("blurred", 1)]})
    assert heading.startswith("101 defects, 1 not corrected") and lines[0].startswith("  b:")
    assert f"{101 - len(lines)} more" in rest


def test_only_displaced_region_of_a_wide_field_is_named(tmp_path):
    write_metadata(layout.acquired_store(tmp_path, "a"), stage_provenance("acquire", "a", {}))
    offsets = np.zeros((4, 2, 4))
    offsets[1, 1, 2] = 9
    offsets[[0, 2], 0, 0] = 20  # in other slices
    quality = {"conclusive": True, "pairs": [], "exceeding": [1], "limits": {"jitter": 1}}
    quality |= {"regions": {"offsets": offsets.tolist()}, "field": [[10, 110], [20, 180]]}
    write_json(layout.alignment_quality(tmp_path, "a"), quality)
    (displaced,) = findings.dataset_findings(tmp_path, "a")
    assert displaced.region == (60, 110, 100, 140)
