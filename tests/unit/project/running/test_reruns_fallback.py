"""A Snakemake that has renamed a part of its graph keeps its own behaviour."""

import asyncio
from types import SimpleNamespace

import pytest
import snakemake.api  # noqa: F401 (its other modules cannot be imported first)
from snakemake.dag import DAG

from emdiffuse.project.running import reruns


@pytest.fixture
def warnings(monkeypatch):
    said = []
    monkeypatch.setattr(reruns, "logger", SimpleNamespace(warning=said.append))
    monkeypatch.setattr(DAG, "reason", DAG.reason)  # so that it is restored
    reruns._warn_of_dependent_reruns.cache_clear()
    return said


@pytest.mark.parametrize("name", ["jobs", "depending", "forcerules", "forcefiles", "job_dependencies"])
def test_renamed_attribute_is_named_once_and_snakemake_decides(name, warnings, monkeypatch):
    updated = []

    async def update_needrun(dag):
        updated.append(dag)

    monkeypatch.setattr(DAG, "update_needrun", update_needrun)
    reruns.RerunPolicy(None, judge=None, required_by=None)
    graph = SimpleNamespace(**{known: () for known in reruns.DAG_ATTRIBUTES if known != name})
    for _ in range(2):
        asyncio.run(DAG.update_needrun(graph))
    assert updated == [graph, graph]
    assert len(warnings) == 1 and f"DAG.{name} has changed" in warnings[0]


@pytest.mark.parametrize("attributes", [reruns.DAG_ATTRIBUTES, ()])
def test_new_arguments_reach_snakemake(attributes, warnings, monkeypatch):
    received = []

    async def update_needrun(dag, first, *, second):
        received.extend((first, second))

    monkeypatch.setattr(DAG, "update_needrun", update_needrun)
    reruns.RerunPolicy(None, judge=None, required_by=None)
    asyncio.run(DAG.update_needrun(SimpleNamespace(**{name: {} for name in attributes}), 1, second=2))
    assert received == [1, 2]


def test_workflow_without_a_modifier_is_left_to_snakemake(warnings, monkeypatch):
    monkeypatch.setattr(DAG, "update_needrun", DAG.update_needrun)
    policy = reruns.RerunPolicy(SimpleNamespace(), judge=None, required_by=None)
    assert not policy.is_unchanged() and not warnings
    for _ in range(2):
        policy.adopt(rules=None)
    assert len(warnings) == 1 and "modifier" in warnings[0]
    assert policy.rules["plan"] == ("plan", "result")


def test_method_that_is_no_longer_a_coroutine_is_left_alone(warnings, monkeypatch):
    monkeypatch.setattr(DAG, "update_needrun", print)
    reruns.RerunPolicy(None, judge=None, required_by=None)
    assert DAG.update_needrun is print and len(warnings) == 1
