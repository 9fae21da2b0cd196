"""Which cells count as tissue, and where windows begin, from made-up contrasts."""

import numpy as np
import pytest

from emdiffuse.imaging import sampling
from emdiffuse.imaging.sampling import ContrastMap


def survey(contrast, noise=1.0):
    contrast = np.atleast_2d(np.float64(contrast))
    edges = [32 * np.arange(count + 1) for count in contrast.shape]
    return ContrastMap(edges, contrast, np.full(contrast.shape, noise))


def test_highest_contrast_must_stand_out_from_the_noise():
    assert survey([0.5, 0.81, np.nan]).highest == 0.81 and survey([0.5, 0.8]).highest == -np.inf


@pytest.mark.parametrize(("noise", "threshold"), [(1, 10), (8, 16), (30, 25)])
def test_threshold_follows_the_noise_within_fractions_of_the_highest_contrast(noise, threshold):
    assert [survey(threshold + excess, noise).tissue(100).item() for excess in (0, 0.1)] == [False, True]


@pytest.mark.parametrize(("centre", "around", "is_tissue"), [(0, 5, True), (0, 4, False), (np.nan, 8, False)])
def test_pale_cell_among_tissue_counts_but_padding_does_not(centre, around, is_tissue):
    contrast = np.insert(np.where(np.arange(8) < around, 100.0, 0), 4, centre).reshape(3, 3)
    assert survey(contrast).tissue(100)[1, 1] == is_tissue


@pytest.mark.parametrize(("clear", "is_plain"), [(9, True), (8, False)])
def test_box_is_plainly_tissue_if_nearly_all_its_cells_are(clear, is_plain):
    assert survey(np.where(np.arange(10) < clear, 6.1, 6), noise=3).is_plainly_tissue == is_plain


def test_inner_cells_do_not_touch_resin_unless_too_few_would_be_left():
    beside_padding = survey([np.nan, 9, 9, 9, 0])
    assert beside_padding.inner(beside_padding.contrast > 0).tolist() == [[False, True, True, False, False]]
    narrow = survey([0, 9, 9, 0, 9, 9, 9, 0])
    assert np.array_equal(narrow.inner(narrow.contrast > 0), narrow.contrast > 0)


def test_candidates_are_spread_over_the_depth_and_the_field():
    slices, positions = zip(*sampling.spread_positions(range(100, 180), 20), strict=True)
    assert slices == (*range(102, 180, 4), *range(100, 180, 4), *range(101, 180, 4))
    counts, *_ = np.histogram2d(*np.transpose(positions), bins=3, range=[(0, 1), (0, 1)])
    assert counts.min() >= 5 and sampling.spread_positions([], 5) == []


@pytest.mark.parametrize(
    ("side", "fraction", "start", "stop"), [(20, 0.25, 30, 50), (20, 1, 90, 110), (200, 1, 10, 110)]
)
def test_range_slides_within_its_area(side, fraction, start, stop):
    assert sampling._range_at_fraction(slice(10, 110), side, fraction) == slice(start, stop)


def test_box_grows_by_a_cell_within_its_area():
    assert sampling.expand_by_one_cell(np.s_[10:50, 40:90], np.s_[0:200, 0:100]) == np.s_[0:82, 8:100]
