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


@pytest.mark.parametrize(("dtype", "level"), [(np.float32, 400), (np.uint16, 600), (np.uint16, 4095)])
def test_slice_is_inverted_back_at_the_level_at_which_it_was_inverted(intact, dtype, level):
    stack = intact.astype(dtype)
    stack[4] = level - stack[4]
    restored = screen_stack(source_of(stack)).plane(4)
    np.testing.assert_allclose(restored, intact[4], atol=0 if level == 4095 else 4)


@pytest.mark.parametrize(
    ("fields", "aligning", "is_reported"),
    [({}, False, True), ({}, True, False), ({"evenly_spaced": False}, False, False)],
)
def test_unmatched_slice_is_expected_before_an_alignment_or_at_uneven_spacings(
    specimen, fields, aligning, is_reported
):
    stack = specimen[:8, :96, :96].copy()
    stack[4] = np.rot90(stack[4])
    screened = screen_stack(source_of(stack, **fields), aligning)
    assert summary(screened) == [("unmatched", 4, 4, "kept")] * is_reported


def test_part_of_a_stack_is_screened_without_reading_distant_slices(specimen):
    stack = np.full((200, 64, 64), np.nan, np.float32)  # reading NaN is an error
    stack[:40] = specimen[:40, :64, :64]
    stack[100] = stack[0]  # the middle slice shows where the tissue lies
    stack[3] = 255 - stack[3]
    assert summary(screen_stack(source_of(stack), among=range(2, 5))) == [("inverted", 3, 3, "inverted back")]


def test_groups_of_slices_are_compared_across_their_borders_and_missing_slices(intact, monkeypatch):
    monkeypatch.setattr(screening, "GROUP_SLICES", 4)
    intact[3] = 0
    intact[4] = 255 - intact[4]
    assert summary(screen_stack(source_of(intact, missing=(3,)))) == [("inverted", 4, 4, "inverted back")]


def test_user_is_told_if_the_slices_cannot_be_judged(intact, caplog):
    caplog.set_level("INFO")
    screen_stack(source_of(intact))
    assert not caplog.messages
    screen_stack(source_of(intact[:, :20]))
    assert screening.NOT_JUDGED_MESSAGE in caplog.text


@pytest.mark.parametrize(("flicker", "level"), [(0, 250), (4, 255)])
def test_full_scale_is_taken_for_the_level_if_the_flicker_explains_the_difference(specimen, flicker, level):
    """Slice 4 is inverted at 255 after it has flickered by 5 grey levels."""
    offsets = flicker * np.array([1, -1, 1, 0, 0, 0, 1, -1]) + 5 * (np.arange(8) == 4)
    stack = np.uint8(
        specimen[[0], :96, :96] + offsets[:, None, None] + np.random.default_rng(0).normal(0, 2, (8, 96, 96))
    )
    stack[4] = 255 - stack[4]
    assert screen_stack(source_of(stack)).corrections.levels == pytest.approx([level], abs=1)


@pytest.mark.parametrize("z", [0, 20, 39])
def test_part_of_a_stack_gets_the_corrections_of_the_whole(specimen, z):
    stack = specimen[:40, :64, :64].copy()
    stack[z] = 255 - stack[z]
    screened = screen_stack(source_of(stack), among=range(z, z + 1))
    assert summary(screened) == [("inverted", z, z, "inverted back")]
    np.testing.assert_array_equal(screened.plane(z), specimen[z, :64, :64])


def test_each_run_of_inverted_slices_has_a_level_of_its_own(specimen):
    intact = specimen[:12, :64, :64].astype(np.float32)
    stack = intact.copy()
    stack[2:4] = 400 - stack[2:4]
    stack[8] = 900 - stack[8]
    np.testing.assert_allclose(screen_stack(source_of(stack)).read(0, 12), intact, atol=4)


def test_repeated_slice_is_left_out_only_at_even_spacings(intact):
    stack = np.insert(intact, 4, intact[3], axis=0)
    assert screen_stack(source_of(stack)).missing == (4,)
    assert not screen_stack(source_of(stack, evenly_spaced=False)).missing


def test_no_slice_is_left_out_if_only_one_would_remain(intact):
    intact[1:] = 9
    assert not screen_stack(source_of(intact)).missing
