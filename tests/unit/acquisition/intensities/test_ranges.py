"""Which slices are doubtful or locally changed, given their statistics."""

from dataclasses import replace

import numpy as np
import pytest

from emdiffuse.acquisition.intensities import ranges
from emdiffuse.acquisition.intensities.ranges import SliceStatistics, TypicalSlice


def plane(low=0.0, high=100.0, clipped=0.0, digest=None, median=50.0, extent=None):
    digest = object() if digest is None else digest
    return SliceStatistics(low, high, low, high, clipped, digest, (low, high), extent or (low, high), median)


def doubts(odd, count=12, missing=()):
    slices = {z: odd.get(z) or plane() for z in range(count)}

    def typical_of(part):
        return TypicalSlice.of({z: slices[z] for z in ranges.typical_slices(part)})

    found = ranges.find_doubtful_slices(slices, count, typical_of, missing)
    return {reason: numbers for reason, numbers in found.items() if numbers}


@pytest.mark.parametrize(
    ("odd", "found"),
    [
        ({5: plane(high=2)}, {"blank": [5]}),
        ({5: plane(high=10)}, {}),
        ({5: plane(high=2), 6: plane(high=10)}, {}),
        ({5: plane(high=2), 6: plane(high=40)}, {"blank": [5]}),
        ({0: plane(high=0), 5: plane(high=0), 11: plane(high=0)}, {"ends": [0, 11], "blank": [5]}),
        ({11: plane(high=2)}, {}),
        ({4: plane(digest=1), 5: plane(digest=1), 7: plane(digest=1)}, {"repeated": [5]}),
        ({5: plane(clipped=0.7)}, {"saturated": [5]}),
        ({5: plane(clipped=0.3)}, {}),
        ({5: plane(clipped=0.9), 6: plane(clipped=0.9)}, {}),
    ],
)
def test_slice_is_doubtful_only_between_slices_that_show_the_specimen(odd, found):
    assert doubts(odd) == found


def test_missing_slices_are_not_judged():
    assert doubts({5: plane(high=0)}, missing=(5,)) == {}


def test_slice_is_judged_by_the_adjacent_parts_of_a_long_stack_only():
    faint = {z: plane(high=10) for z in range(192)} | {30: plane(high=2), 100: plane(high=0.2)}
    assert doubts(faint | {400: plane(high=2)}, count=640) == {"blank": [100, 400]}


@pytest.mark.parametrize(
    ("odd", "usable", "is_local"),
    [
        (plane(high=130), range(7), True),
        (plane(high=105), range(7), False),
        (plane(low=-30), range(7), True),
        (plane(-30, 130), range(7), False),
        (plane(high=200), range(7), True),
        (plane(high=400), range(7), False),
        (plane(median=30), range(7), False),
        (plane(high=150), [0, 3, 6], True),
        (plane(high=150), [2, 3], False),
    ],
)
def test_change_is_local_if_only_one_end_of_the_range_has_moved(odd, usable, is_local):
    slices = [*[plane()] * 3, odd, *[plane()] * 3]
    assert np.flatnonzero(ranges.find_locally_changed(slices, usable)).tolist() == [3] * is_local


def test_uniform_image_gets_a_range_around_its_value():
    found = ranges.image_ranges([plane(3, 9), plane(7, 7), plane(4e6, 4e6)])
    assert found[:, 0].tolist() == [3, 9]
    assert (found[0, 1:] < [7, 4e6]).all() and (np.float32(found[1, 1:]) > [7, 4e6]).all()


@pytest.mark.parametrize(("excess", "warns"), [(0.5, False), (2, True)])
def test_particles_beyond_what_a_network_accepts_get_a_warning(excess, warns, caplog):
    extent = (0, 50 + 50 * excess * ranges.MAX_NETWORK_INPUT)
    [kept] = ranges.apply_particle_option([plane(extent=extent)], restored=False, where=f"scan {excess}")
    assert kept.tissue == (0, 100) and ("particles: restore" in caplog.text) == warns
    assert ranges.apply_particle_option([kept], restored=True, where="")[0].tissue == extent


@pytest.mark.parametrize(
    ("width", "used", "dtype", "advice"),
    [
        (10, 100, "u1", "check their contrast"),
        (40, 100, "u1", ""),
        (15, 15, "f4", ""),
    ],
)
def test_little_contrast_gets_a_warning(width, used, dtype, advice, caplog):
    ranges.warn_low_contrast("a", np.array([[5.0], [5 + width]]), np.array([used]), np.dtype(dtype))
    assert bool(caplog.text) == bool(advice) and advice in caplog.text


def test_one_slice_of_few_grey_levels_is_named_with_the_advice_on_rounding(caplog):
    ranges.warn_low_contrast("a", np.array([[5.0, 5], [105, 17]]), np.array([100, 12]), np.dtype("u1"))
    assert "slices 1 " in caplog.text and "12 at most" in caplog.text and "rounded" in caplog.text


def test_slice_is_flanked_by_the_nearest_others_with_contrast():
    sampled = {z: plane(high=0 if z == 3 else 10 + z) for z in range(8)}
    assert TypicalSlice.of(sampled).flanking_slices(4) == [sampled[2], sampled[5]]


def test_slice_that_repeats_the_one_before_a_gap_is_doubtful():
    assert doubts({4: plane(digest=1), 6: plane(digest=1)}, missing=(5,)) == {"repeated": [6]}


def test_particles_count_in_the_range_of_a_slice_but_not_in_that_of_an_image():
    gold = replace(plane(0.0, 900), tissue=(5.0, 80))
    assert ranges.raw_ranges([gold]).T.tolist() == [[0, 900]]
    assert ranges.image_ranges([gold]).T.tolist() == [[5, 80]]


def test_local_change_does_not_depend_on_the_brightness():
    usual, odd = plane(1000, 1100, median=1050), plane(1000, 1140, median=1050)
    assert ranges.find_locally_changed([usual, odd, usual], range(3)).tolist() == [False, True, False]
