"""The search for the best Gaussian filter."""

import pytest

from emdiffuse.imaging.tuning import CANDIDATE_SIGMAS, best_sigmas


@pytest.mark.parametrize(("options", "expected"), [({}, (0.72, 0, 4)), ({"largest": 2.4}, (0.72, 0, 2.4))])
def test_each_sigma_reaches_its_best_candidate_up_to_the_limit(options, expected):
    assert best_sigmas(lambda a, b, c: abs(a - 0.72) + b + abs(c - 4), 3, **options) == pytest.approx(
        expected, rel=0.15
    )


def test_no_filter_is_evaluated_twice():
    tried = []
    assert best_sigmas(lambda sigma: tried.append(sigma) or abs(sigma - 0.5)) == (0.5,)
    assert len(tried) == len(set(tried))


def test_search_steps_over_one_worse_candidate():
    first, second = CANDIDATE_SIGMAS[1:3]
    assert best_sigmas(lambda sigma: {first: 2, second: 0}.get(sigma, 1)) == (second,)
