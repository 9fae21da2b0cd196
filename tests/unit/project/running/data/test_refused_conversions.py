"""A conversion without its raw data is refused with all that depends on it, while other jobs run."""

from types import SimpleNamespace

import pytest

from emdiffuse.project.running.data.keeping import refused_conversions, with_dependent_jobs

UNREADABLE = "datasets.a: 'address' cannot be read; check the address"


def run_with(rule="acquire", runs=True, refusal=None, fetches=False, remote=False, forced=False, reads=True):
    """Return a run whose job 2 works on the dataset `a`, after a job of another kind."""
    raw = SimpleNamespace(is_remote=remote, location="address", seems_convertible=lambda: reads)
    return SimpleNamespace(
        jobs={1: SimpleNamespace(rule="train", name="m"), 2: SimpleNamespace(rule=rule, name="a")},
        planned={1: SimpleNamespace(runs=True), 2: SimpleNamespace(runs=runs)},
        raw={"a": raw}.get,
        refusal={"a": refusal}.get,
        can_fetch=lambda raw: fetches,
        invocation=SimpleNamespace(forces=lambda job: forced),
    )


@pytest.mark.parametrize(
    ("situation", "error"),
    [
        ({}, None),
        ({"refusal": "lost"}, "lost"),
        ({"refusal": "lost", "rule": "convert"}, "lost"),
        ({"refusal": "lost", "rule": "register"}, None),
        ({"refusal": "lost", "runs": False}, None),
        ({"refusal": "lost", "fetches": True}, None),
        ({"remote": True, "forced": True, "reads": False}, UNREADABLE),
        ({"remote": True, "forced": True}, None),
        ({"remote": True, "reads": False}, None),
        ({"forced": True, "reads": False}, None),
    ],
)
def test_conversion_is_refused_if_it_would_run_without_its_data(situation, error):
    assert refused_conversions(run_with(**situation)) == ({2: error} if error else {})


def test_refusal_spreads_only_through_jobs_that_would_run():
    needs = {1: [], 2: [1], 3: [2], 4: [1], 5: [4], 6: []}
    planned = {number: SimpleNamespace(needs=needs[number], runs=number != 4) for number in needs}
    assert with_dependent_jobs(SimpleNamespace(planned=planned), {1}) == {1, 2, 3}
