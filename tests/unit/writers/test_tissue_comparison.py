"""Two outputs are compared in the slices that may have changed, at the same positions in the raw data."""

from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.imaging.resemblance import MIN_RESEMBLANCE
from emdiffuse.stores.placement import GridStep
from emdiffuse.writers import same_input, write
from emdiffuse.writers.footprints import Footprint
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import make_stamp
from emdiffuse.writers.same_input import PlacedVoxels, show_same_tissue

VALUES = np.arange(5 * 6 * 8).reshape(5, 6, 8)
WHOLE = PlacedVoxels.unmoved(VALUES)


def crop(z, y, x):
    values = VALUES[z, y, x]
    step = GridStep(shape=values.shape, start=(z.start, y.start, x.start))
    return PlacedVoxels(values, WHOLE.placement.then(step))


@pytest.fixture
def compared(monkeypatch):
    """Let only equal windows resemble each other, and record the pairs."""
    resemblance = Mock(side_effect=lambda old, new: MIN_RESEMBLANCE * np.array_equal(old, new))
    monkeypatch.setattr("emdiffuse.imaging.resemblance.resemblance", resemblance)
    monkeypatch.setattr(same_input, "tissue_field", lambda voxels, side: np.s_[1:5, 1:7])
    return resemblance.call_args_list


def test_each_raw_slice_is_found_at_the_nearest_slice_of_a_restoration():
    placement = WHOLE.placement.then(GridStep(shape=(9, 6, 8), start=(1, 0, 0), scale=(0.3, 1, 1)))
    assert PlacedVoxels(np.zeros((9, 6, 8)), placement).measured_slices() == {1: 0, 2: 3, 3: 7}


def test_only_the_common_part_of_evenly_spread_slices_is_compared(compared, monkeypatch):
    monkeypatch.setattr(same_input, "COMPARED_SLICES", 2)
    assert show_same_tissue(WHOLE, crop(*np.s_[1:5, 2:6, 0:5]))
    np.testing.assert_array_equal([call.args[1] for call in compared], VALUES[[1, 4], 2:5, 1:5])
    assert show_same_tissue(WHOLE, crop(*np.s_[0:2, 0:3, 3:8])) and len(compared) == 4
    np.testing.assert_array_equal(compared[-1].args[1], VALUES[1, 1:3, 3:7])
    assert not show_same_tissue(WHOLE, crop(*np.s_[0:5, 5:6, 0:8]))


@pytest.mark.parametrize(("source", "is_same"), [(0, False), (1, True), (3, True), (4, False)])
def test_slice_may_resemble_a_neighbour_but_no_distant_slice(compared, source, is_same):
    assert show_same_tissue(WHOLE, PlacedVoxels.unmoved(VALUES[[0, 1, source, 3, 4]])) == is_same


def test_missing_neighbour_proves_nothing(compared):
    assert not show_same_tissue(WHOLE, PlacedVoxels.unmoved(VALUES[[4, 1, 2, 3, 4]]))


@pytest.mark.parametrize(
    ("before", "after", "changed"),
    [
        (Footprint(pixels="ab"), Footprint(pixels="ba"), []),
        (Footprint(pixels="ab", files="a"), Footprint(pixels="ac"), None),
        (Footprint(files="abcd"), Footprint(files="aXYdb"), [2]),
        (Footprint(files="abc"), Footprint(files="aaX"), [2]),
    ],
)
def test_slice_has_changed_if_new_content_has_replaced_lost_content(before, after, changed):
    assert same_input._changed_slices(before, after) == changed


@pytest.mark.parametrize(
    ("files", "old", "new", "is_same"),
    [
        ("a", None, None, True),
        ("", WHOLE, None, False),
        ("", None, WHOLE, False),
        ("", WHOLE, WHOLE, True),
        ("", PlacedVoxels.unmoved(VALUES[2:]), crop(*np.s_[2:5, 0:6, 0:8]), True),
        (
            "",
            PlacedVoxels(VALUES[2:], crop(*np.s_[0:3, 0:6, 0:8]).placement),
            crop(*np.s_[2:5, 0:6, 0:8]),
            False,
        ),
    ],
    ids=["same files", "new unreadable", "old unreadable", "same", "unrecorded crop", "recorded crop"],
)
def test_what_cannot_be_compared_counts_as_other_tissue(compared, monkeypatch, files, old, new, is_same):
    monkeypatch.setattr(same_input, "Manifest", lambda path: Mock(history=""))
    monkeypatch.setattr(Footprint, "of_output", lambda path: Footprint(files=files))
    monkeypatch.setattr(same_input, "_open_voxels", Mock(side_effect=[old, new]))
    assert same_input.has_tissue_of(Path("new"), Path("old")) == is_same


def test_output_of_the_same_content_needs_no_comparison(tmp_path):
    checksums = [64 * "a"]
    stamp = make_stamp("raw.tif", tmp_path / "a.tif").with_content(checksums)
    write(tmp_path / "a.tif", OutputImage(VALUES.astype(np.uint8), history=str(stamp)))
    assert same_input.has_tissue_of(tmp_path / "unread.tif", tmp_path / "a.tif", checksums)


def test_voxels_of_a_file_are_opened_only_if_their_placement_is_known(tmp_path):
    write(tmp_path / "a.mrc", OutputImage(VALUES.astype(np.uint16)))
    assert same_input._open_voxels(tmp_path / "a.mrc", None) is None
    voxels, _ = same_input._open_voxels(tmp_path / "a.mrc", WHOLE.placement)
    np.testing.assert_array_equal(voxels[0:5, 0:6, 0:8], VALUES)
