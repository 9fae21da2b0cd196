"""A mask of damage is measured, and refused if it marks most of a stack or the same pixels throughout."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import damage_mask
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.journal import Journal


def mask(*boxes, shape=(20, 10, 10), depth=1):
    values = np.zeros(shape, np.uint8)
    for box in boxes:
        values[box] = 1
    source = ArraySource(values, "mask.tif")
    source.block = (depth, 1, 1)
    return source


def check(*boxes, **settings):
    return damage_mask.check_damage_mask(
        ArraySource(np.zeros((20, 10, 10)), "a.tif"), mask(*boxes), **settings
    )


@pytest.fixture(autouse=True)
def _log_remarks(caplog):
    caplog.set_level("INFO")


def test_marked_slices_are_returned_and_their_fraction_is_announced(caplog):
    """The boxes mark 20 + 10 of 2000 voxels."""
    assert check(np.s_[3, :2], np.s_[11:13, 4, :5]) == [3, 11, 12]
    assert "1.5 % of a.tif" in caplog.text and "stay as they are" not in caplog.text


def test_pixels_that_cannot_be_filled_in_get_a_warning(caplog):
    assert check(np.s_[:12, 0, :2], np.s_[15, :5]) == [*range(12), 15]
    assert "stay as they are" in caplog.text


@pytest.mark.parametrize(
    ("plausible", "implausible"),
    [(np.s_[::4], np.arange(20) % 4 > 0), (np.s_[:3, :2], np.s_[:, :2])],
    ids=["most of the stack", "the same pixels throughout"],
)
def test_implausible_mask_is_refused(plausible, implausible):
    assert check(plausible)
    with pytest.raises(DataError, match=r"mask\.tif: this mask marks [\d.]+ % of a\.tif as damaged"):
        check(implausible)


def test_conversion_names_all_marked_slices_of_a_sampled_mask(monkeypatch, tmp_path):
    monkeypatch.setattr(damage_mask, "MAX_READ_VOXELS", 1)
    large = mask(np.s_[::9, 0, 0], shape=(45, 10, 10))
    assert len(damage_mask.check_damage_mask(large, large)) < 5
    assert damage_mask.check_damage_mask(large, large, Journal(tmp_path)) == [0, 9, 18, 27, 36]


def test_mask_that_marks_nothing_gets_a_warning(caplog):
    assert check() == [] and "mask.tif: this mask marks 0 %" in caplog.text
