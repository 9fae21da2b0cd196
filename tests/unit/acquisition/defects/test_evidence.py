"""The picture of a finding shows an affected slice beside an intact one."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import evidence
from emdiffuse.stores.findings import Finding

TISSUE = np.s_[1000:3000, 4000:9000]


def finding(first, last, kind="blank", **fields):
    return Finding(kind=kind, first=first, last=last, **fields)


def test_longest_findings_of_each_kind_are_pictured_in_the_order_of_the_slices():
    findings = [finding(0, 0), finding(20, 22), finding(10, 11), finding(5, 5, "blurred")]
    assert evidence.main_findings(findings, 3) == [findings[3], findings[2], findings[1]]


@pytest.mark.parametrize(
    ("findings", "missing", "shown"),
    [
        ([finding(4, 6)], (), [5, 3]),
        ([finding(4, 7)], (3, 7), [5, 2]),
        ([finding(4, 5)], (4, 5), [4, 3]),
        ([finding(4, 4), finding(2, 3)], (), [4, 1]),
        ([finding(4, 4), finding(0, 3)], (), [4, 3]),
        ([finding(4, 4, "unrelated")], (), [4, 5]),
        ([finding(0, 9)], (), [5, 5]),
    ],
)
def test_middle_slice_is_shown_beside_the_nearest_one_without_a_brief_defect(findings, missing, shown):
    """A slice is uniform, so the grey scale spans its value +- 1."""
    voxels = np.arange(10)[:, None, None] + np.zeros((2, 3))
    read = []

    class Voxels:
        shape = voxels.shape

        def __getitem__(self, box):
            read.append(box[0].start)
            return voxels[box]

    pictures = evidence.take_pictures(Voxels(), findings, np.s_[0:2, 0:3], missing)
    position = 2 * list(pictures).index(evidence.picture_key(findings[0]))
    assert read[position : position + 2] == shown
    assert (pictures[evidence.picture_key(findings[0])][1] == 127).all()


def test_both_images_have_the_widened_grey_scale_of_the_intact_one():
    intact = np.tile([40.0, 80.0], (100, 3))
    affected = np.tile([0, 30, 45, 61, 90, 200], (100, 1))
    pictures = evidence.take_pictures(np.stack([intact, affected]), [finding(1, 1)], np.s_[0:100, 0:6])
    assert pictures["blank 1-1"][:, 0].tolist() == [[0, 0, 63, 131, 255, 255], [42, 212] * 3]


@pytest.mark.parametrize(
    ("kind", "region", "window"),
    [
        ("blank", None, np.s_[0:3500, 4452:8548]),
        ("blurred", None, np.s_[1872:2128, 6372:6628]),
        ("damaged", (1000, 1100, 500, 800), np.s_[750:1350, 350:950]),
        ("damaged", (10, 20, 9980, 9990), np.s_[0:256, 9744:10000]),
        ("damaged", (0, 100, 3000, 7000), np.s_[0:3500, 2952:7048]),
        ("noisy", (1000, 1100, 500, 800), np.s_[922:1178, 522:778]),
    ],
)
def test_window_is_centred_on_the_finding_and_lies_in_the_slice(kind, region, window):
    assert evidence._window(finding(0, 0, kind, region=region), (3500, 10_000), TISSUE) == window


@pytest.mark.parametrize(
    ("size", "shape"), [((6, 256), (6, 256)), ((6, 258), (3, 129)), ((2, 900), (1, 450))]
)
def test_window_is_binned_to_the_size_of_a_picture(size, shape):
    assert evidence._binned_window(np.ones((2, *size)), 1, np.s_[:, :]).shape == shape


def test_pictures_are_read_back_unless_their_file_is_missing_or_damaged(tmp_path):
    path = tmp_path / evidence.PICTURES_FILE
    assert evidence.load_arrays(path) == {}
    evidence.save_arrays(path, {"blank 1-2": np.uint8([3, 4])})
    assert {name: array.tolist() for name, array in evidence.load_arrays(path).items()} == {
        "blank 1-2": [3, 4]
    }
    path.write_bytes(path.read_bytes()[:40])
    assert evidence.load_arrays(path) == {}
