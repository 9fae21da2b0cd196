"""Each input of a digest changes it: a setting that of every slab, and a slice only those around it."""

from dataclasses import replace
from fractions import Fraction
from unittest import mock

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config import Dataset, Restoration, Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.decision.in_project import ProjectRequest, decision_provenance
from emdiffuse.restoration.planning import dependencies
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.stores.facts import CalibrationMetadata
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.transforms import SliceTransforms
from emdiffuse.stores.volume import open_volume

SHAPE = (60, 16, 16)
POSITIONS = tuple(4.0 * z for z in range(60))
OTHER = stage_provenance("raw", "other", {"sha256": "other"})


def per_slice(usual, third=None):
    """Return a value for each slice; the third may have its own."""
    values = [usual] * SHAPE[0]
    if third is not None:
        values[2] = third
    return tuple(values)


def mask(third=True, cell=(1, 16, 16)):
    return TissueMask(np.reshape(per_slice(True, third), (-1, 1, 1)), cell, OTHER)


def alignment(shift=1.0, bend=0.0):
    transforms = SliceTransforms.unmoved(SHAPE[0], SHAPE[1:])
    transforms.matrices[2, 0, 2] = shift
    transforms.bends[2] = bend
    return Placement(raw=VoxelGrid(shape=SHAPE), steps=[GridStep(shape=SHAPE, alignment=transforms.packed())])


def ranges(third=None):
    return per_slice(10.0), per_slice(200.0, third)


@pytest.fixture(scope="module")
def digests(tmp_path_factory, specimen):
    """Return the digests of a plan after some changes, each of which names a record and its new fields."""
    path = tmp_path_factory.mktemp("digests") / "a.ome.zarr"
    write_volume(path, specimen[:60, :16, :16], (40, 10, 10))
    volume = open_volume(path)
    plan = make_plan(
        path, model_folder("linear"), Restoration(dataset="a", model="m"), path.parent / "plan.json"
    )
    usual = {
        "volume": {"tissue_mask": mask()},
        "facts": {"placement": alignment()},
        "intensity": {"matched": ranges(), "steady": ranges()},
        "plan": {"matched_ranges": True, "denoiser": "emdiffuse-n", "offsets": POSITIONS},
    }

    def compute(pixels=None, build="build", model=None, **changes):
        def fields(record):
            return usual.get(record, {}) | changes.get(record, {})

        intensity = Intensity.model_validate(dict(volume.intensity) | fields("intensity"))
        facts = volume.facts.but(intensity=intensity, **fields("facts"))
        source, network = plan.restored_by.inputs
        changed = plan.but(
            facts=plan.facts.but(sampler=plan.sampler.but(**fields("sampler")), **fields("result")),
            tiling=plan.tiling.but(**fields("tiling")),
            restored_by=stage_provenance("restore", "a", {}, source, model or network),
            **fields("plan"),
        )
        stand_ins = {
            "slice_digests": lambda _: per_slice("pixels", pixels),
            "current_build_digest": lambda: build,
        }
        with mock.patch.multiple(dependencies, **stand_ins):
            return dependencies.slab_digests(
                changed, replace(volume, facts=facts, **fields("volume")), 64
            ).values

    return compute


OF_ONE_SLICE = {
    "pixels": {"pixels": "other"},
    "tissue": {"volume": {"tissue_mask": mask(False)}},
    "shift": {"facts": {"placement": alignment(shift=2.0)}},
    "bend": {"facts": {"placement": alignment(bend=1.0)}},
    "matched range": {"intensity": {"matched": ranges(220.0)}},
    "steady range": {"intensity": {"steady": ranges(220.0)}},
    "missing": {"plan": {"missing": (2,)}},
    "position": {"plan": {"offsets": (0.0, 4.0, 8.5, *POSITIONS[3:])}},
    "denoised": {"plan": {"denoised": per_slice(1.0, 0.5)}},
    "replaced": {"plan": {"replaced": per_slice(0.0, 0.5)}},
    "inverted": {"plan": {"inverted": per_slice(0.0, 1.0)}},
}
OF_ALL_SLICES = {
    "build": {"build": "other"},
    "model": {"model": OTHER},
    "denoiser": {"plan": {"denoiser": "emdiffuse-n@1"}},
    "sampler": {"sampler": {"seed": 5}},
    "tiling": {"tiling": {"tile": 320}},
    "calibration": {"result": {"calibration": CalibrationMetadata(scale=2, sampler=Sampler(), weights="")}},
    "data bar": {"facts": {"valid": (0, 12, 0, 16)}},
    "voxel size": {"volume": {"voxel_size": (20, 5, 5)}},
    "thickness": {"plan": {"thickness": Fraction(1)}},
    "contrast": {"intensity": {"invert": True}},
    "cells of the mask": {"volume": {"tissue_mask": mask(cell=(1, 32, 32))}},
    "trust": {"plan": {"trust": 0.5}},
    "any other field": {"plan": {"cubic": True}},
}


@pytest.mark.parametrize("name", OF_ONE_SLICE)
def test_each_fact_of_a_slice_changes_only_the_digests_around_it(digests, name):
    before, after = digests(), digests(**OF_ONE_SLICE[name])
    assert before[0] != after[0] and before[-1] == after[-1]


@pytest.mark.parametrize("name", OF_ALL_SLICES)
def test_each_setting_changes_every_digest(digests, name):
    assert set(digests()).isdisjoint(digests(**OF_ALL_SLICES[name]))


def test_fields_that_change_no_voxel_change_no_digest(digests):
    assert digests(plan={"reliable": 0.123, "skipped": 0.5, "memory_mb": {"restore": 1}}) == digests()


REQUEST = ProjectRequest(dataset=Dataset(source="a.tif"))
OTHER_REQUESTS = [
    {"sampler": Sampler(seed=5)},
    {"pinned": ("m",)},
    {"dataset": Dataset(source="a.tif", instrument="sbf-sem")},
    {"dataset": Dataset(source="a.tif", images=True)},
    *({key: "m"} for key in ("model", "denoiser", "default_denoiser", "default_filler")),
]


def test_each_input_of_a_decision_changes_its_hash():
    usual = stage_provenance("raw", "a", {})
    inputs = [(REQUEST, usual, [usual]), (REQUEST, OTHER, [usual]), (REQUEST, usual, [OTHER])]
    inputs += [(REQUEST.but(**change), usual, [usual]) for change in OTHER_REQUESTS]
    assert len({decision_provenance("a", *each).hash for each in inputs}) == len(inputs)
