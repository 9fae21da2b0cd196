"""What `adapt` concludes from the tests on its targets, given their outcomes."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.enhance import adapt_choice, adapt_stacks
from emdiffuse.enhance.adapt_stacks import HeldOutPage
from emdiffuse.runtime.errors import DataError
from emdiffuse.training.choice import Improvement, Measurement

JOB = SimpleNamespace(
    name="m",
    experiment=Path("m"),
    device="cpu",
    model=SimpleNamespace(training=SimpleNamespace(init_from="linear")),
)


def applied_choices(monkeypatch, gains, fills_gaps, native=True):
    """Return what is applied after tests with these gains ± 0.1 dB; None is a target that is too small."""

    def compare(target, job, description):
        if target.gain is None:
            raise DataError("too small")
        return Measurement(Improvement(target.gain, 0.1), "measured", "slices")

    applied = []
    description = SimpleNamespace(
        native=native, fills_gaps=fills_gaps, denoises_images=not fills_gaps, made=None
    )
    monkeypatch.setattr(adapt_choice, "read_description", lambda folder: description)
    monkeypatch.setattr(adapt_choice, "has_new_weights", lambda job: True)
    monkeypatch.setattr(adapt_choice, "_compare", compare)
    monkeypatch.setattr(adapt_choice, "apply_choice", lambda choice, job: applied.append(choice))
    targets = [
        SimpleNamespace(
            gain=gain, volume=None, opened=SimpleNamespace(raw=SimpleNamespace(name=f"raw/{gain}.tif"))
        )
        for gain in gains
    ]
    adapt_choice.choose_on_targets(targets, JOB)
    return [(choice.trained, choice.measurement.gain.decibels) for choice in applied]


@pytest.mark.parametrize(
    ("gains", "fills_gaps", "applied"),
    [
        ([0.5, None, 0.2, 0.3], True, [(True, 0.2)]),
        ([0.5, 0.09, -1], True, [(False, 0.09)]),
        ([None], True, []),
        ([0.5, -0.09], False, []),
        ([0.5, -0.11], False, [(False, -0.11)]),
    ],
)
def test_model_must_not_lose_on_any_target(gains, fills_gaps, applied, monkeypatch):
    assert applied_choices(monkeypatch, gains, fills_gaps) == applied


def test_published_network_is_not_compared(monkeypatch):
    assert applied_choices(monkeypatch, [-1], fills_gaps=True, native=False) == []


@pytest.mark.parametrize(("missing_neighbours", "has_caveat"), [(0, False), (1, True)])
def test_only_the_pages_with_the_most_neighbours_count(missing_neighbours, has_caveat, monkeypatch):
    def page_errors(folder, pages):
        trained, start = np.transpose([page.truth for page in pages])
        return trained if folder.name == "best" else start

    monkeypatch.setattr(adapt_stacks.RestorationModel, "load", lambda folder, device: folder)
    monkeypatch.setattr(adapt_stacks, "_page_errors", page_errors)
    depth = 2 * adapt_stacks.NEIGHBOUR_RADIUS + 1 - missing_neighbours
    pages = [
        HeldOutPage(SimpleNamespace(array=np.zeros((slices, 1, 1))), 0, errors)
        for slices, errors in ((depth, (1.0, 10.0)), (depth - 1, (50.0, 1.0)))
    ]
    measurement = adapt_stacks._measure(JOB, pages)
    assert measurement.gain.decibels == pytest.approx(10)
    assert (f"only {depth - 1} of" in measurement.data) == has_caveat
