"""The search for the best Gaussian filter."""

import pytest

from emdiffuse.imaging.tuning import best_sigmas


@pytest.mark.parametrize(("options", "expected"), [({}, (0.7, 0, 8)), ({"largest": 2.4}, (0.7, 0, 2.4))])
def test_each_sigma_reaches_its_best_candidate_up_to_the_limit(options, expected):
    assert best_sigmas(lambda a, b, c: abs(a - 0.72) + b + abs(c - 20), 3, **options) == expected


@pytest.mark.parametrize(
    ("errors", "expected"),
    [({0.5: 4}, 0.5), ({0.6: 4}, 0), ({0.5: 4, 0.7: 3, 0.9: 2, 0.8: 1, 0.6: 3.5, 1.15: 1.5}, 0.8)],
)
def test_search_looks_two_candidates_ahead(errors, expected):
    assert best_sigmas(lambda sigma: errors.get(sigma, 5 + sigma)) == (expected,)


def test_no_filter_is_evaluated_twice():
    tried = []
    assert best_sigmas(lambda sigma: tried.append(sigma) or abs(sigma - 0.5)) == (0.5,)
    assert tried == [0, 0.4, 0.5, 0.6, 0.7]
