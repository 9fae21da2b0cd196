"""Fixed subsets of expensive sets of cases; `pytest --exhaustive` (`make test-all`) runs all of them."""

from collections import Counter
from collections.abc import Iterable, Sequence

import pytest

enabled = False
"""Whether all cases run; `conftest.py` sets it before the tests are collected."""


def subset[Case](cases: Iterable[Case], step: int) -> list[Case]:
    """Return every `step`-th of the cases that one test loops over, or all of them in an exhaustive run.

    For a product of two sets, choose a step that has no common factor with the size of the inner one.
    """
    return list(cases)[:: 1 if enabled else step]


def marked(cases: Iterable[object], step: int) -> list:
    """Return parameters of a test, of which all but every `step`-th are marked `exhaustive`."""
    return [
        pytest.param(case, marks=pytest.mark.exhaustive if index % step else ())
        for index, case in enumerate(cases)
    ]


def redundant(cases: Sequence[dict[str, object]]) -> list[int]:
    """Return the indices of combinations of parameters without which every value is still tried once."""
    left = {index: [(name, repr(value)) for name, value in case.items()] for index, case in enumerate(cases)}
    tried: Counter[tuple[str, str]] = Counter()
    while new := [index for index, values in left.items() if not all(tried[value] for value in values)]:
        tried.update(left.pop(min(new, key=lambda index: sum(tried[value] for value in left[index]))))
    return list(left)
