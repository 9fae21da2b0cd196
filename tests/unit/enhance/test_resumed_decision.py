"""Interrupted work is resumed with the steps of its plan, but only for the same request and models."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.shipped import model_ref
from emdiffuse.decision.decision import correction_for
from emdiffuse.decision.steps import Align, Decision, Denoise
from emdiffuse.enhance import resuming
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import model_provenance

SETTINGS = Enhancement(model_ref("emdiffuse-n"), Sampler(seed=3), repair=True)
EARLIER = model_ref("emdiffuse-n@3")
UNUSED = (("drift", "nothing moves"),)


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(resuming, name, mock)
        return mock

    return install


@pytest.fixture
def plan(stub, tmp_path):
    """Return the plan of five slices, made with an earlier model, beside the record of its request."""
    plan = Mock(folder=tmp_path, slices=5, hash="plan", model_link=model_provenance(EARLIER))
    plan.configure_mock(denoiser_provenance=None, tiling=Tiling(tile=128), sampler=Sampler(steps=2))
    resuming.record_request(SETTINGS, plan)
    stub("read_started_plan", plan)
    stub("describe_steps", ("lines",))
    stub("explicit_chain", side_effect=lambda model, denoiser, *_: Mock(steps=[(model, denoiser)]))
    return plan


def resumed(settings=SETTINGS):
    steps = (Align("elastic"), Denoise(SETTINGS.model, "all", False))
    decision = Decision(steps, settings, Sampler(), unused=UNUSED)
    return resuming.resumed_decision(
        Mock(raw=Mock(shape=(5, 8, 9)), decision=decision, settings=settings), Path("out")
    )


@pytest.mark.parametrize(("kind", "corrections"), [("images", []), ("volume", [correction_for(SETTINGS)])])
def test_steps_are_rebuilt_from_the_plan(kind, corrections, plan):
    plan.facts.kind = kind
    steps = (*corrections, Align("elastic"), (EARLIER, None))
    request = replace(SETTINGS, tiling=Tiling(tile=128))
    assert resumed() == Decision(steps, request, Sampler(steps=2), ("lines",), UNUSED)


def test_denoiser_is_resumed_in_its_version(plan):
    plan.denoiser_provenance = model_provenance(EARLIER)
    assert resumed().steps[-1] == (EARLIER, EARLIER)


@pytest.mark.parametrize(
    "change", [{"slices": 6}, {"hash": "other"}, {"model_link": Mock()}, {"denoiser_provenance": Mock()}]
)
def test_plan_for_other_data_or_models_is_not_resumed(change, plan):
    plan.configure_mock(**change)
    assert resumed() is None


def test_other_request_or_a_damaged_record_means_new_work(plan):
    assert resumed(replace(SETTINGS, repair=False)) is None
    (plan.folder / "settings.json").write_text("{")
    assert resumed() is None


@pytest.mark.parametrize(
    ("matches", "denoiser", "expected"),
    [(True, None, True), (False, None, False), (True, model_provenance(EARLIER), False)],
)
def test_plan_without_a_record_is_compared_with_the_request(matches, denoiser, expected, plan, stub):
    (plan.folder / "settings.json").unlink()
    plan.denoiser_provenance = denoiser
    stub("plan_matches_request", matches)
    assert (resumed() is not None) is expected


def test_record_has_only_the_settings_that_were_changed_and_matter():
    record = resuming.ResolvedSettings.of(replace(SETTINGS, device="cpu"), SETTINGS)
    assert record.request == {"sampler": {"seed": 3}, "repair": "True"}
