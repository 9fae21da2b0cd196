"""Screening reads and compares the slices of a stack, and turns the verdicts into corrections."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import screening
from emdiffuse.acquisition.defects.screening import screen_stack
from emdiffuse.readers.arrays import ArraySource


@pytest.fixture
def intact(specimen):
    return specimen[:16:2, :64, :64].copy()


def source_of(values, **fields):
    source = ArraySource(values, "a.tif")
    vars(source).update(fields)
    return source


def summary(source):
    return [(each.kind, each.first, each.last, each.action) for each in source.findings]


def test_verdicts_become_corrections_and_findings(intact, caplog):
    stack = intact.copy()
    stack[2] = 9
    stack[5:7] = 255 - stack[5:7]
    screened = screen_stack(source_of(stack))
    assert summary(screened) == [("inverted", 5, 6, "inverted back"), ("blank", 2, 2, "left out")]
    assert screened.missing == (2,) and "slice 2 is blank" in caplog.text
    np.testing.assert_array_equal(screened.read(3, 8), intact[3:])
    assert not screen_stack(source_of(stack, odd_slices="keep")).findings


@pytest.mark.parametrize(("dtype", "level"), [(np.uint16, 600), (np.uint16, 4095)])
def test_slice_is_inverted_back_at_the_level_at_which_it_was_inverted(intact, dtype, level):
    stack = intact[:4].astype(dtype)
    stack[2] = level - stack[2]
    restored = screen_stack(source_of(stack)).plane(2)
    np.testing.assert_allclose(restored, intact[2], atol=0 if level == 4095 else 4)


@pytest.mark.parametrize(
    ("fields", "aligning", "is_reported"),
    [({}, False, True), ({}, True, False), ({"evenly_spaced": False}, False, False)],
)
def test_unmatched_slice_is_expected_before_an_alignment_or_at_uneven_spacings(
    specimen, fields, aligning, is_reported
):
    stack = specimen[:6, :96, :96].copy()
    stack[3] = np.rot90(stack[3])
    screened = screen_stack(source_of(stack, **fields), aligning)
    assert summary(screened) == [("unmatched", 3, 3, "kept")] * is_reported


@pytest.mark.parametrize("z", [0, 199])
def test_part_of_a_stack_is_corrected_without_reading_distant_slices(specimen, monkeypatch, z):
    monkeypatch.setattr(screening, "MARGIN_SLICES", 4)
    stack = np.full((200, 64, 64), np.nan, np.float32)  # reading NaN is an error
    stack[:9] = stack[-9:] = specimen[:9, :64, :64]
    stack[100] = stack[0]  # the middle slice shows where the tissue lies
    intact = stack[z].copy()
    stack[z] = 255 - intact
    screened = screen_stack(source_of(stack), among=range(z, z + 1))
    assert summary(screened) == [("inverted", z, z, "inverted back")]
    np.testing.assert_allclose(screened.plane(z), intact, atol=4)


def test_part_of_a_stack_does_not_invert_what_may_continue_beyond_it(intact, monkeypatch):
    monkeypatch.setattr(screening, "MARGIN_SLICES", 2)
    intact[:3] = 255 - intact[:3]
    assert not screen_stack(source_of(intact), among=range(3, 6)).findings


def test_inverted_resin_is_restored_by_its_brightness():
    resin = np.uint8(np.random.default_rng(0).normal(200, 3, (3, 64, 64)))
    stack = np.stack([resin[0], 255 - resin[1], resin[2]])
    np.testing.assert_array_equal(screen_stack(source_of(stack)).read(0, 3), resin)


def test_groups_of_slices_are_compared_across_their_borders_and_missing_slices(intact, monkeypatch):
    monkeypatch.setattr(screening, "GROUP_SLICES", 4)
    intact = intact[:6]
    intact[3] = 0
    intact[4] = 255 - intact[4]
    assert summary(screen_stack(source_of(intact, missing=(3,)))) == [("inverted", 4, 4, "inverted back")]


def test_user_is_told_if_the_slices_cannot_be_judged(intact, caplog):
    caplog.set_level("INFO")
    screen_stack(source_of(intact[:5]))
    assert not caplog.messages
    screen_stack(source_of(intact[:, :20]))
    assert screening.NOT_JUDGED_MESSAGE in caplog.text


@pytest.mark.parametrize(("flicker", "level"), [(0, 250), (4, 255)])
def test_full_scale_is_taken_for_the_level_if_the_flicker_explains_the_difference(specimen, flicker, level):
    """Slice 4 is inverted at 255 after it has flickered by 5 grey levels."""
    offsets = flicker * np.array([1, -1, 1, 0, 0, 0, 1, -1]) + 5 * (np.arange(8) == 4)
    stack = np.uint8(np.random.default_rng(0).normal(specimen[0, :96, :96] + offsets[:, None, None], 2))
    stack[4] = 255 - stack[4]
    assert screen_stack(source_of(stack)).corrections.levels == pytest.approx([level], abs=1)


def test_each_run_of_inverted_slices_has_a_level_of_its_own(specimen):
    intact = specimen[:8, :64, :64].astype(np.float32)
    stack = intact.copy()
    stack[1:3] = 400 - stack[1:3]
    stack[6] = 900 - stack[6]
    np.testing.assert_allclose(screen_stack(source_of(stack)).read(0, 8), intact, atol=4)


def test_repeated_slice_is_left_out_only_at_even_spacings(intact):
    stack = intact[[0, 1, 2, 2, 3]]
    assert screen_stack(source_of(stack)).missing == (3,)
    assert not screen_stack(source_of(stack, evenly_spaced=False)).missing


def test_no_slice_is_left_out_if_only_one_would_remain(intact):
    intact[1:] = 9
    assert not screen_stack(source_of(intact)).missing


def test_debris_is_found_in_a_strip_that_is_too_wide_for_one_thumbnail(specimen):
    stack = np.pad(specimen[:3, :56], ((0, 0), (0, 0), (0, 1200)), "reflect")
    stack[1, 10:46, 1100:1160] //= 10
    (finding,) = screen_stack(source_of(stack)).findings
    assert finding.first == 1 and finding.region == pytest.approx((10, 46, 1100, 1160), abs=10)
