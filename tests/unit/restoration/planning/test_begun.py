"""A stopped restoration continues from its stored plan, whatever a new plan would choose."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest
import simulated
import zarr
from helpers import write_volume
from own_models import own
from restoring import as_of_release, settings, shard_files, small_shards, volumes

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.decision.steps import FillGaps
from emdiffuse.project.running.folder import back_up_records
from emdiffuse.restoration.planning.begun import read_started_plan, with_stored_choices
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans import provenance
from emdiffuse.restoration.plans.plan import read_plan, write_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.restoration.running.written import discard_chunks
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import digest, stage_provenance

MEAN = {"steps": 1, "samples": 1, "texture": None}
PLAN = "results/restored/a/m/plan.json"


@pytest.fixture
def planned(tmp_path):
    """A function that plans the restoration of noisy slices into two shards."""
    slices = simulated.with_noise(simulated.tissue()[:41:8, :32, :32], 25)
    dataset = write_volume(tmp_path / "a.ome.zarr", slices, (80, 10, 10))

    def plan(**sampler):
        with small_shards():
            return make_plan(dataset, model_folder(own("plain-filler")), settings(**sampler), tmp_path / PLAN)

    return plan


def write_first_shard(plan):
    finest = Array(plan.finest_level)
    finest[finest.box((0, 0, 0))] = np.zeros((), finest.dtype)


def test_rest_of_a_stopped_run_gets_the_verdicts_of_its_written_shards(planned, tmp_path):
    begun = planned(**MEAN).but(denoiser=None)  # an earlier version took the slices for clean
    write_plan(begun, tmp_path / PLAN)
    restore(begun, 1, 1, "cpu")
    whole = volumes(begun)
    written, missing = shard_files(begun)
    missing.unlink()
    before = written.stat().st_mtime_ns
    back_up_records(tmp_path)
    (tmp_path / PLAN).unlink()  # as Snakemake does before a job

    plan = planned(**MEAN)
    restore(plan, 1, 1, "cpu")
    np.testing.assert_array_equal(volumes(plan), whole)
    assert written.stat().st_mtime_ns == before

    discard_chunks(plan)
    assert planned(**MEAN).denoiser and not plan.denoiser, "without voxels, the slices are judged anew"


@pytest.mark.parametrize("has_manifest", [True, False])
def test_work_that_another_release_began_starts_afresh(has_manifest, planned):
    begun = planned(**MEAN)
    write_first_shard(begun)
    as_of_release(begun, "0.3.0")
    if not has_manifest:
        (begun.restored / ".emdiffuse").unlink()
    assert not any(file.exists() for file in shard_files(planned(**MEAN)))


def test_work_that_another_release_began_is_kept_while_its_input_is_damaged(planned):
    begun = planned(**MEAN)
    write_first_shard(begun)
    as_of_release(begun, "0.7.0")
    next(file for file in begun.input.glob("0/c/**/*") if file.is_file()).unlink()
    with pytest.raises(EmdiffuseError):
        planned(**MEAN)
    assert shard_files(begun)[0].exists()


@pytest.mark.slow
def test_stored_plan_keeps_its_defaults_until_the_request_changes(planned, tmp_path, monkeypatch):
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(provenance, "MIN_STEPS_FOR_SPREAD", 0)
        begun = planned(samples=2, steps=2).but(matched_ranges=False)
    write_plan(begun, tmp_path / PLAN)
    restore(begun, 1, 1, "cpu")

    same = planned(samples=2, steps=2)
    assert same.hash == begun.hash and not same.matched_ranges
    assert all(file.exists() for file in shard_files(same))
    other = planned(samples=2, steps=2, seed=9)
    assert other.sampler.uncertainty and other.matched_ranges


def test_stopped_run_keeps_the_tiles_that_an_earlier_version_fitted(tmp_path):
    slices = np.tile(simulated.tissue()[:2, :64, :64], (1, 12, 12))
    dataset = write_volume(tmp_path / "a.ome.zarr", slices, (20, 10, 10))

    def planned(**tiling):
        request = Restoration(dataset="a", model="m", tiling=tiling)
        return make_plan(dataset, model_folder("vemdiffuse"), request, tmp_path / PLAN)

    assert planned(fit=True).tiling.tile == 768
    begun = planned(tile=432, width=768, block=(4, 1, 1))
    write_first_shard(begun)
    assert planned(fit=True).hash == begun.hash
    assert planned(fit=True, halo=48).tiling.tile == 768


def test_plan_has_started_once_it_has_a_shard_or_a_strip(reference, tmp_path):
    path = shutil.copytree(reference.folder, tmp_path / "copy") / "plan.json"
    plan = read_plan(path)
    assert read_started_plan(path) == plan
    zarr.open_array(plan.finest_level, mode="r+").attrs["hash"] = "of another plan"
    assert read_started_plan(path) is None
    (plan.strips / "0").mkdir(parents=True)
    assert read_started_plan(path) is None
    (plan.strips / "0/tile").touch()
    assert read_started_plan(path) == plan


def test_every_choice_of_a_stored_plan_is_kept_but_not_the_path_of_a_denoiser(reference):
    switches = ["by_cell", "blended", "published_range"]
    choices = dict.fromkeys(switches, True) | dict.fromkeys(
        ("denoised", "replaced", "trust", "inverted"), 0.5
    )
    stored = reference.but(
        **choices, steps=(FillGaps(narrow_gaps=True),), matched_ranges=False, denoiser="earlier"
    )
    assert with_stored_choices(stored.but(input=Path("moved")), reference) == stored

    inputs = (*reference.restored_by.inputs, stage_provenance("model", "denoiser", {}))
    with_step = reference.but(restored_by=stage_provenance("restore", "", {}, *inputs), denoiser="here")
    assert with_stored_choices(stored, with_step).denoiser == "here"


def test_plan_with_retired_fields_is_read(planned, tmp_path):
    plan = planned(**MEAN)
    retired = ("evened", "denoises_empty", "finds_far_padding", "smooth_consistency", "weakened_by_trust")
    content = plan.as_json() | dict.fromkeys(retired, True)
    (tmp_path / PLAN).write_text(json.dumps(content | {"checksum": digest(content)}))
    assert read_plan(tmp_path / PLAN).as_json() == plan.as_json()
