"""Lists of slices, as users type them and as messages name them."""

import pytest

from emdiffuse.config.slice_numbers import (
    describe_slices,
    format_ranges,
    parse_slice_numbers,
    with_file_names,
)


def test_numbers_and_ranges_are_sorted_and_merged():
    assert parse_slice_numbers("7, 2-4,3-3") == (2, 3, 4, 7)
    assert parse_slice_numbers([10**7, "10000000", 0]) == (0, 10**7)
    assert format_ranges([7, 2, 3, 4]) == "2-4,7"


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (-1, "neither"),
        ("4-3", "write 3-4"),
        (10**7 + 1, "too large"),
        ("1-4", "at most 3"),
        (range(9), "at most"),
    ],
)
def test_invalid_list_is_refused(monkeypatch, value, message):
    monkeypatch.setattr("emdiffuse.config.slice_numbers.MAX_LISTED_SLICES", 3)
    assert parse_slice_numbers("1-3") == (1, 2, 3)
    with pytest.raises(ValueError, match=message):
        parse_slice_numbers(value)


def test_long_list_is_cut_short():
    assert [describe_slices(numbers) for numbers in ([4], [4, 5])] == ["slice 4", "slices 4-5"]
    assert describe_slices([1, 3, 4, 7, 8, 9, 11], max_ranges=2) == "slices 1, 3-4 and 4 more"


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("slices 1-2 and 4 are blank", "slices 1-2 and 4 (s1 to s2, s4) are blank"),
        ("slices 1, 2, 3, 4", "slices 1, 2, 3, 4 (s1, s2, s3, ...)"),
        ("blank (slice 1)", "blank (slice 1, s1)"),
        ("(slice 1 is blank)", "(slice 1 (s1) is blank)"),
        ("(as in slice 1)", "(as in slice 1 (s1))"),
        ("slice 1 (counted from 0)", "slice 1 (counted from 0: s1)"),
        ("slices 1 and 9", "slices 1 and 9"),
    ],
)
def test_message_gets_the_names_of_known_files(message, expected):
    assert with_file_names(message, lambda z: f"s{z}" if z < 9 else "") == expected
