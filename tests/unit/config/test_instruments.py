"""What follows from the instrument, and which one a stack suggests."""

import pytest

from emdiffuse.config.instruments import guess_instrument, searches_large_rotations


def test_block_face_is_searched_for_large_rotations_only_if_the_method_allows_rotations():
    assert searches_large_rotations("serial-sections", "shift") and searches_large_rotations(None)
    assert searches_large_rotations("sbf-sem", "rigid")
    assert not searches_large_rotations("sbf-sem", "shift") and not searches_large_rotations("fib-sem")


@pytest.mark.parametrize(
    ("spacing", "signs", "instrument"),
    [
        (8, {}, "fib-sem"),
        (8, {"thick": True}, "sbf-sem"),
        (50, {}, "sbf-sem"),
        (None, {"displaced": True}, "serial-sections"),
    ],
)
def test_instrument_is_guessed_from_the_slices(spacing, signs, instrument):
    assert guess_instrument(spacing, **signs) == instrument
