"""The picture of a finding shows an affected slice beside an intact one."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import evidence
from emdiffuse.stores.findings import Finding


def finding(first, last, kind="blank", **fields):
    return Finding(kind=kind, first=first, last=last, **fields)


def test_longest_findings_of_each_kind_are_pictured_in_the_order_of_the_slices():
    findings = [finding(0, 0), finding(20, 22), finding(10, 11), finding(5, 5, "blurred")]
    assert evidence.main_findings(findings, 3) == [findings[3], findings[2], findings[1]]


def test_pictures_are_read_back_unless_their_file_is_missing_or_damaged(tmp_path):
    path = tmp_path / evidence.PICTURES_FILE
    assert evidence.load_arrays(path) == {}
    evidence.save_arrays(path, {"blank 1-2": np.uint8([3, 4])})
    assert {name: array.tolist() for name, array in evidence.load_arrays(path).items()} == {
        "blank 1-2": [3, 4]
    }
    path.write_bytes(path.read_bytes()[:40])
    assert evidence.load_arrays(path) == {}


@pytest.mark.parametrize(
    ("findings", "missing", "shown"),
    [
        ([finding(4, 6)], (), [5, 3]),
        ([finding(4, 7)], (3, 7), [5, 2]),
        ([finding(4, 5)], (4, 5), [4, 3]),
        ([finding(4, 4), finding(2, 3)], (), [4, 1]),
        ([finding(4, 4, "unrelated")], (), [4, 5]),
        ([finding(0, 9)], (), [5, 5]),
    ],
)
def test_middle_slice_is_shown_beside_the_nearest_one_without_a_brief_defect(findings, missing, shown):
    """Slice z has its brightest pixel in column z."""
    voxels = np.eye(10)[:, None, :].repeat(4, axis=1)
    pictures = evidence.take_pictures(voxels, findings, np.s_[0:4, 0:10], missing)
    assert pictures[evidence.picture_key(findings[0])][:, 0].argmax(1).tolist() == shown


def test_both_images_have_the_grey_scale_of_the_intact_one():
    intact = np.tile([40.0, 80.0], (100, 3))
    affected = np.tile([40, 80, 0, 200, 35, 85], (100, 1))
    pictures = evidence.take_pictures(np.stack([intact, affected]), [finding(1, 1)], np.s_[0:100, 0:6])
    (low, high, black, white, darker, brighter), usual = pictures["blank 1-1"][:, 0].tolist()
    assert [low, high] == usual[:2] and 0 == black < darker < low < high < brighter < white == 255


@pytest.mark.parametrize("region", [(100, 120, 900, 920), (0, 20, 1180, 1200)])
def test_picture_of_a_wide_slice_is_small_and_centred_on_the_finding(region):
    top, bottom, left, right = region
    voxels = np.zeros((2, 600, 1200))
    voxels[1, top:bottom, left:right] = 9
    whole, local = finding(1, 1), finding(1, 1, "damaged", region=region)
    pictures = evidence.take_pictures(voxels, [whole, local], np.s_[0:600, 0:1200])
    assert all(picture[0].size <= 2 * evidence.PICTURE_SIDE**2 for picture in pictures.values())
    assert np.sum(pictures[evidence.picture_key(local)][0] == 255) == 20 * 20
