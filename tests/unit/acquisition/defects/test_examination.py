"""The findings about a converted stack are completed, pictured and logged."""

import numpy as np
import pytest
from helpers import raw_file, write_volume
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.defects import evidence, findings
from emdiffuse.acquisition.defects.examination import findings_with_changes
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import open_array
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.volume import open_volume


def finding(kind, first, last=None, **fields):
    return Finding(kind=kind, first=first, last=last or first, **fields)


def stack(count=12):
    """Return slices whose brightness is ten times their number."""
    return ArraySource(np.float32(10 * np.indices((count, 6, 8))[0]), "a.tif")


@pytest.mark.parametrize(
    ("first", "last", "count", "rest"),
    [(2, 5, 6, (0, 2)), (1, 5, 6, None), (2, 5, 9, (6, 9)), (2, 4, 9, None)],
)
def test_crop_is_suggested_for_a_lasting_finding_if_two_slices_remain(first, last, count, rest):
    suggested = findings.with_suggested_crop(finding("blurred", first, last), count, None).rest
    assert suggested == (rest and Crop(z=rest))


def test_only_slices_that_are_absent_have_no_file():
    source = stack(5)
    source.file_of = "{}.tif".format
    source.missing, source.findings = (1, 3), (finding("excluded", 3),)
    assert findings.slice_files(source) == ("0.tif", "", "2.tif", "3.tif", "4.tif")


def test_blurred_and_blank_slices_are_found_pictured_and_logged(specimen, tmp_path, caplog):
    values = specimen[:20:2, :96, :96].copy()
    values[3] = 0
    values[7] = gaussian_filter(values[7], 3)
    reading = Reading(odd_slices="keep", without=[1])
    acquire(open_array(values, reading), (20, 10, 10), tmp_path / "a.zarr", "a", reading=reading)
    found = open_volume(tmp_path / "a.zarr").facts.findings
    assert [(each.kind, each.first) for each in found] == [("excluded", 1), ("blank", 3), ("blurred", 7)]
    pictures = evidence.load_arrays(tmp_path / "a.zarr" / evidence.PICTURES_FILE)
    assert list(pictures) == [evidence.picture_key(each) for each in found[1:]]
    assert "slice 3" in caplog.text and "slice 7" in caplog.text


def test_harmless_findings_are_no_warnings_and_a_long_list_is_summarised(caplog):
    findings.warn_of_findings(stack(), [finding("noisy", 1)])
    assert not caplog.messages
    findings.warn_of_findings(stack(200), [finding("blank", z) for z in range(2, 200, 2)])
    assert "slice 2 is blank" in caplog.messages[0] and "more findings" in caplog.messages[-1]
    assert len(caplog.messages) < 30


def examined(folder, values, **facts):
    """Return the findings about a stack that was converted with some facts."""
    facts = {"sources": [raw_file("a")]} | facts
    volume = open_volume(write_volume(folder / "a.zarr", values, (20, 10, 10), **facts))
    return findings_with_changes(volume, ArraySource(values))


def test_blur_explains_an_unmatched_slice_and_damage_explains_blur(specimen, tmp_path):
    values = specimen[:24:2, :64, :80].copy()
    values[[2, 6]] = gaussian_filter(values[[2, 6]], (0, 4, 4))
    known = (finding("unmatched", 2), finding("damaged", 6), finding("unmatched", 9))
    assert examined(tmp_path, values, findings=known) == (*known[1:], finding("blurred", 2))


@pytest.mark.parametrize("is_darker", [False, True])
def test_field_that_has_moved_to_other_tissue_is_not_called_darker(specimen, tmp_path, is_darker):
    values = np.float32(specimen[:8, :80, :80]) + 200
    values[4:] = np.float32(specimen[4:8, :80, :80] if is_darker else specimen[4:8, -80:, -80:]) + 50
    assert ("darker" in [each.kind for each in examined(tmp_path, values)]) == is_darker


@pytest.mark.parametrize("has_moved", [True, False])
def test_field_that_moves_off_a_bright_cap_is_not_darker(specimen, tmp_path, has_moved):
    block = np.float32(specimen[:8, :, :128])
    block[:, :20] += 3000
    values = block[:, :128].copy()
    values[4:] = block[4:, 20:148] if has_moved else values[4:] - 3000
    found = examined(tmp_path, values, sources=[raw_file("a") | {"crop": {"z": (10, 18)}}])
    darker = [each for each in found if each.kind == "darker"]
    assert darker == ([] if has_moved else [finding("darker", 4, 7, rest=Crop(z=(10, 14)))])
