"""The values that follow from a plan, its file, its markers, and the way in which it opens its input."""

import json
from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace

import pytest
from helpers import write_volume
from made_up_plans import DENOISING, MODEL, RANGE, plan_for, tissue, volume_of, with_stores

from emdiffuse.config import Restoration, Sampler
from emdiffuse.decision.steps import Denoise, FillGaps
from emdiffuse.restoration.plans import plan as plans
from emdiffuse.restoration.plans.earlier_results import with_earlier_defaults
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import digest, stage_provenance
from emdiffuse.stores.volume import open_volume

VOLUME = volume_of(tissue(3, 6, 8))
MASK = stage_provenance("mask", "a", {})
DENOISER = stage_provenance("model", "n", {})


def made_from(*links):
    return stage_provenance("restore", "a", {}, VOLUME.made, MODEL, *links)


@pytest.mark.parametrize("links", [(), (MASK,), (DENOISER,), (MASK, DENOISER)])
def test_optional_inputs_are_told_apart_by_their_stage(links):
    plan = plan_for(VOLUME, restored_by=made_from(*links))
    assert (plan.source, plan.model_link) == (VOLUME.made, MODEL)
    assert [plan.tissue, plan.denoiser_provenance] == [
        each if each in links else None for each in (MASK, DENOISER)
    ]


@pytest.mark.parametrize(
    ("trust", "consistent", "denoising", "consistency", "weight"),
    [
        (None, None, 0.5, 0, 0.25),
        (None, True, 0.5, 1, 0.25),
        ((0, 0.25, 1), None, 1, 0.25, 0.5),
        (1.0, None, 0, 1, 0),
    ],
)
def test_verdicts_and_the_step_give_the_weights_of_a_slice(trust, consistent, denoising, consistency, weight):
    verdicts = {"trust": trust, "denoised": (1, 0.5, 1), "replaced": (0, 1, 1)}
    step = DENOISING | {"denoising": Denoise("noisy", weight=denoising)}
    plan = plan_for(VOLUME, sampler={"consistent": consistent}, **verdicts, **step)
    assert (plan.consistency(1), plan.has_consistency) == (consistency, consistency > 0)
    assert plan.denoised_weight(1) == weight and [plan.replaces(z) for z in (0, 1)] == [False, weight > 0]


def test_only_gaps_of_less_than_two_pixels_are_interpolated():
    plan = plan_for(VOLUME, offsets=(0, 1.5, 3.5), filling=FillGaps(narrow_gaps=True))
    assert [plan.interpolates(0), plan.interpolates(1), plan.but(steps=(FillGaps(),)).interpolates(0)] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize(
    ("fields", "size", "origin"),
    [
        ({"thickness": Fraction(1)}, (10, 10, 10), (85, 200, 300)),
        ({"images": True, "scale": 2}, (40, 5, 5), (100, 197.5, 297.5)),
    ],
)
def test_result_covers_the_space_of_its_input(fields, size, origin):
    volume = replace(VOLUME, translation=(100, 200, 300))
    plan = plan_for(VOLUME, **fields)
    assert (plans.restored_voxel_size(plan, volume), plans.restored_origin(plan, volume)) == (size, origin)


def test_network_sees_the_matched_ranges():
    volume = volume_of(VOLUME.array, intensity=RANGE | {"matched": ((1, 2, 3), (7, 8, 9))})
    matched = plans.with_matched_ranges(volume)
    assert matched.intensity.ranges.tolist() == [[1, 2, 3], [7, 8, 9]]
    assert plans.with_matched_ranges(matched) is matched


def test_only_markers_of_the_same_plan_and_stage_count(tmp_path):
    plan = with_stores(plan_for(VOLUME), tmp_path)
    for name in ("restored-1-of-3", "restored-3-of-3", "restored-4-of-3", "stitched-2-of-3"):
        plan.mark_done(tmp_path / f"{name}.done")
    (tmp_path / "restored-2-of-3.done").write_text("another plan")
    (tmp_path / ".restored-2-of-3.done.partial-7").touch()
    assert plan.finished_workers("restore", 3) == [1, 3]
    plan.remove_markers("restore")
    assert [path.name for path in tmp_path.glob("*.done*")] == ["stitched-2-of-3.done"]


def test_changed_input_is_refused(tmp_path):
    path = write_volume(tmp_path / "a.ome.zarr", VOLUME.array, (40, 10, 10))
    assert plans.open_input(plan_for(open_volume(path))).annotations is None
    with pytest.raises(StoreError, match="changed since"):
        plans.open_input(plan_for(VOLUME, input=path))


@pytest.mark.parametrize("links", [(), (MASK,), (DENOISER,)])
def test_denoising_step_of_an_earlier_plan_follows_from_its_provenance(links, tmp_path):
    path = tmp_path / "plan.json"
    plan = plan_for(VOLUME, restored_by=made_from(*links), sampler={"denoise_first": True}, folder=tmp_path)
    plans.write_plan(plan, path)
    assert plans.read_plan(path).steps == plan.steps
    content = {key: value for key, value in plan.as_json().items() if key != "steps"}
    path.write_text(json.dumps(content | {"checksum": digest(content)}))
    assert plans.read_plan(path).denoising_step == (DENOISER in links)


def test_missing_plan_is_named(tmp_path):
    with pytest.raises(StoreError, match="there is no plan"):
        plans.read_plan(tmp_path / "plan.json")


@pytest.mark.parametrize(
    ("corrects", "denoiser", "requested", "thickness", "empty", "consistent"),
    [
        (True, "n", {}, 1, "mark", None),
        (False, None, {}, 1, "mark", None),
        (False, "n", {}, 1, "plain", True),
        (False, "n", {}, 0, "plain", False),
        (False, "n", {"denoise_first": True}, 1, "mark", False),
        (False, "n", {"consistent": False}, 1, "plain", None),
    ],
)
def test_plan_of_an_earlier_version_keeps_its_defaults(
    corrects, denoiser, requested, thickness, empty, consistent
):
    model = SimpleNamespace(corrects_slices=corrects, resolve=lambda sampler: sampler.but(empty="plain"))
    settings = Restoration(dataset="a", model="m", denoiser=denoiser, sampler={"samples": 2} | requested)
    plan = plan_for(VOLUME, thickness=Fraction(thickness))
    current = Sampler(uncertainty=True, empty="mark")
    expected = Sampler(samples=2, empty=empty, consistent=consistent)
    assert with_earlier_defaults(current, settings, model, plan) == expected
    assert with_earlier_defaults(current, settings, model, plan.but(matched_ranges=True)) == current
