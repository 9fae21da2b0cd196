"""Each input of a digest changes it: a setting that of every slab, and a slice only those around it."""

from dataclasses import replace
from fractions import Fraction

import numpy as np
import pytest
from helpers import INTENSITY, write_volume

from emdiffuse.config import Dataset, Restoration, Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.decision.in_project import ProjectRequest, decision_provenance
from emdiffuse.restoration.planning import dependencies
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.stores.array import create_image_array
from emdiffuse.stores.digests import DIGESTS_ATTRIBUTE, Digests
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
def planned(tmp_path_factory, specimen):
    """A plan that puts three slices into each gap, and its input."""
    path = tmp_path_factory.mktemp("digests") / "a.ome.zarr"
    write_volume(path, specimen[:60, :16, :16], (40, 10, 10))
    volume = open_volume(path)
    plan = make_plan(
        path, model_folder("linear"), Restoration(dataset="a", model="m"), path.parent / "plan.json"
    )
    return plan, volume


@pytest.fixture(scope="module")
def digests(planned):
    """Return the digests of a plan after some changes, each of which names a record and its new fields."""
    plan, volume = planned
    arrays = {}
    for pixels in (None, "other"):
        recorded = {DIGESTS_ATTRIBUTE: Digests(depth=1, values=per_slice("pixels", pixels)).as_json()}
        arrays[pixels] = create_image_array(plan.folder / str(pixels), SHAPE, np.uint8, recorded)
    usual = {
        "volume": {"tissue_mask": mask()},
        "facts": {"placement": alignment()},
        "intensity": {"matched": ranges(), "steady": ranges()},
        "plan": {"matched_ranges": True, "denoiser": "emdiffuse-n", "offsets": POSITIONS},
    }

    def compute(pixels=None, model=None, **changes):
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
        scan = replace(volume, array=arrays[pixels], facts=facts, **fields("volume"))
        return dependencies.slab_digests(changed, scan, 64).values

    return compute


OF_ONE_SLICE = {
    "pixels": {"pixels": "other"},
    "no shift": {"facts": {"placement": alignment(shift=0.0)}},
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
    "model": {"model": OTHER},
    "denoiser": {"plan": {"denoiser": None}},
    "sampler": {"sampler": {"seed": 5}},
    "tiling": {"tiling": {"tile": 320}},
    "calibration": {"result": {"calibration": CalibrationMetadata(scale=2, sampler=Sampler(), weights="")}},
    "data bar": {"facts": {"valid": (0, 12, 0, 16)}},
    "voxel size": {"volume": {"voxel_size": (20, 5, 5)}},
    "thickness": {"plan": {"thickness": Fraction(1)}},
    "contrast": {"intensity": {"invert": True}},
    "cells of the mask": {"volume": {"tissue_mask": mask(cell=(1, 32, 32))}},
    "trust": {"plan": {"trust": 0.5}},
    "low end of the result": {"result": {"intensity": Intensity(**INTENSITY | {"low": 30.0})}},
    "high end of the result": {"result": {"intensity": Intensity(**INTENSITY | {"high": 220.0})}},
    "any other field": {"plan": {"blended": True}},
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


def test_ranges_count_only_where_the_plan_uses_them(digests):
    unmatched = {"matched": None, "steady": None}
    before, after = (
        digests(intensity=unmatched | dict(zip(("lows", "highs"), ranges(third), strict=True)))
        for third in (None, 220.0)
    )
    assert before[0] != after[0] and before[1:] == after[1:]
    assert digests(intensity={"steady": None}) == digests()


def test_only_the_last_alignment_counts_and_only_for_moved_slices(digests):
    unmoved = alignment(shift=0.0)
    assert digests(facts={"placement": unmoved}) == digests(facts={"placement": unmoved.but(steps=())})
    cropped = alignment().but(steps=(GridStep(shape=SHAPE), *alignment().steps))
    assert digests(facts={"placement": cropped}) == digests()
    assert digests(facts={"placement": alignment(2.0, 1.0)}) != digests(
        facts={"placement": alignment(1.0, 1.0)}
    )


def test_verdicts_on_one_thick_slice_change_no_distant_digest(digests):
    thick = {"thickness": Fraction(1), "offsets": ()}
    first = per_slice(0.0, 1.0)
    before = digests(plan=thick | {"trust": 0.0, "denoiser": None})
    after = digests(plan=thick | {"trust": first, "denoised": first})
    assert before[0] != after[0] and before[1:] == after[1:]


def test_spacing_counts_unless_the_slices_have_their_own_positions(digests):
    other = {"factor": Fraction(401, 100)}
    assert digests(result=other) == digests()
    assert set(digests(plan={"offsets": ()}, result=other)).isdisjoint(digests(plan={"offsets": ()}))


def test_mask_of_deep_cells_concerns_the_slices_in_each_cell(digests):
    cells = np.ones((2, 1, 1), bool)
    before, after = (
        digests(volume={"tissue_mask": TissueMask(each, (30, 16, 16), OTHER)})
        for each in (cells, cells * np.reshape([True, False], (2, 1, 1)))
    )
    assert [old == new for old, new in zip(before, after, strict=True)] == [True, False, False, False]


def test_digest_ends_exactly_where_the_context_does(planned):
    """The second slab fills the gaps between the slices 16 and 32, and the last one has 45 slices."""
    plan, volume = planned

    def changed_slabs(z):
        inverted = tuple(float(each == z) for each in range(SHAPE[0]))
        before, after = (
            dependencies.slab_digests(each, volume, 64).values for each in (plan, plan.but(inverted=inverted))
        )
        return [slab for slab in range(4) if before[slab] != after[slab]]

    assert [changed_slabs(z) for z in (11, 12, 36, 37, 59)] == [[0], [0, 1], [1, 2], [2], [3]]


IMAGES = {"images": True, "shape": SHAPE}
NETWORK_SLICES = {
    "two slices on each side of a gap": ({}, range(81, 100), (19, 26)),
    "first slice of the next gap": ({}, range(81, 101), (19, 27)),
    "missing slices are passed over": ({"missing": (19, 26)}, range(81, 100), (18, 27)),
    "beginning": ({}, range(4), (0, 2)),
    "thick slices": ({"thickness": Fraction(1)}, range(80, 100), (17, 27)),
    "trusted thick slices": ({"thickness": Fraction(1), "trust": 0.5}, range(80, 100), (17, 27)),
    "images": (IMAGES, range(20, 25), (20, 24)),
    "missing images": (IMAGES | {"missing": (19, 20, 24)}, range(20, 25), (18, 25)),
    "images with their neighbours": (IMAGES | {"context": 1, "missing": (25,)}, range(20, 25), (19, 26)),
}
"""Fields of a plan, some output slices, and the first and the last input slice that the network sees."""


@pytest.mark.parametrize("name", NETWORK_SLICES)
def test_context_adds_a_margin_to_the_slices_that_the_network_sees(planned, name):
    fields, slab, (first, last) = NETWORK_SLICES[name]
    plan, volume = planned
    volume = replace(volume, facts=volume.facts.but(missing=fields.get("missing", ())))
    # Denoising reaches 3 slices, and the flicker of cells 6 more.
    for by_cell, margin in ((False, 3), (True, 9)):
        context = dependencies.slab_context(plan.but(**fields, by_cell=by_cell), volume, slab)
        assert context == range(first - margin, last + margin + 1)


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
