"""Each sentence of the methods paragraph appears exactly if its step took place."""

from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config import Sampler, layout
from emdiffuse.config.instruments import Instrument
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import procedure
from emdiffuse.evaluation.procedure import CitedModel, RestorationProcedure, checksum_sentences
from emdiffuse.restoration.planning.planner import BLENDED_ESTIMATOR, CUBIC_ESTIMATOR
from emdiffuse.stores.facts import DenoisingSummary, RestoredMetadata, VolumeMetadata
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.provenance import stage_provenance, write_with_backup

THIN = SliceGrid(10, Fraction(4))
THICK = replace(THIN, thickness=Fraction(1))
NARROW = SliceGrid(10, Fraction(3, 2))
MODEL = CitedModel("ours", "b" * 64)
NETWORK = "by a neural network (ours)"
IMAGES = {"kind": "images", "task": "emdiffuse-n"}
ENLARGED = {"kind": "images", "task": "emdiffuse-r"}
ADJUSTED = "The new slices were adjusted so that their average"


def restored(grid=THIN, size=(5, 5, 5), source=None, sampler=None, model=MODEL, adjusted=0, **facts):
    metadata = RestoredMetadata(sampler=Sampler(**sampler or {}), **facts)
    return RestorationProcedure(
        metadata, VolumeMetadata(**source or {}), grid, size, model, adjusted=adjusted
    )


def denoising(slices=10, replaced=10, in_part=0):
    return DenoisingSummary(
        model="first", weights="a" * 64, slices=slices, replaced=replaced, in_part=in_part
    )


@pytest.mark.parametrize(
    ("steps", "summary"),
    [
        (restored(ImageStack(1), (9, 5, 5)), f"The image (5 nm pixels) was denoised {NETWORK}"),
        (restored(ImageStack(2), (9, 5, 5), **IMAGES), f"The images (5 nm pixels) were denoised {NETWORK}"),
        (restored(ImageStack(2)), f"The stack (5 x 5 x 5 nm) was denoised {NETWORK}"),
        (restored(ImageStack(1), (1, 0.5, 0.5), **ENLARGED), f"The image was enlarged 2-fold {NETWORK}"),
        (
            restored(ImageStack(2), (7, 3, 2), task="emdiffuse-r", zoom=3),
            f"The stack (6 x 9 x 7 nm) was enlarged to 2 nm pixels {NETWORK}",
        ),
        *(
            (
                restored(ImageStack(2), (z, 3, 2), sampler={"neighbours": True}, **ENLARGED),
                f"The stack (4 nm pixels) was enlarged to 2 nm pixels {NETWORK}",
            )
            for z in (1, 4, 6)
        ),
        (
            restored(ImageStack(1), sampler={"strength": 0}, **IMAGES),
            "The image (5 nm pixels) was processed without denoising",
        ),
        (restored(SliceGrid(4, Fraction(1))), f"The stack (5 x 5 x 5 nm) was completed {NETWORK}"),
        (
            restored(NARROW, (1, 1, 1), estimator=CUBIC_ESTIMATOR),
            "The stack was upsampled 1.5-fold along z by cubic interpolation",
        ),
    ],
)
def test_summary_names_the_data_and_the_step(steps, summary):
    assert steps.summary() == summary


READING = stage_provenance("acquire", "", {"reading": {"frames": 2, "channel": "all"}})
FINDINGS = (
    Finding(kind="blurred", first=1, last=2),
    Finding(kind="blurred", first=4, last=4, action="left out"),
    Finding(kind="damaged", first=5, last=5),
)


@pytest.mark.parametrize(
    ("steps", "details"),
    [
        (restored(), []),
        (
            restored(source={"made": stage_provenance("register", "", {}, READING)}),
            ["Repeated scans of the field were first aligned", "The signals of the detectors were first"],
        ),
        (
            restored(source={"corrected": {"inverted": 1, "marked": 2}, "missing": (3, 4)}),
            ["inverted contrast of one slice was", "Damaged regions were filled in", "slices (2 of 10) were"],
        ),
        (
            restored(source={"findings": FINDINGS}),
            ["A loss of focus was detected in two slices", "debris) was detected in one slice"],
        ),
        (
            restored(ImageStack(2), (1, 3, 3), {"slices_moved": {"largest": 2.04}}, **ENLARGED),
            ["The alignment moved the slices by up to 12 nm."],
        ),
        (restored(denoising=denoising()), []),
        (restored(denoising=denoising(9, 9), source={"missing": (3,)}), ["(1 of 10)"]),
        (
            restored(denoising=denoising(6, 4, 2), sampler={"neighbours": True, "strength": 0.7}),
            [
                "Only the noisy slices (6 of 10) were denoised.",
                "The denoising also drew on the adjacent slices.",
                "The processed images were blended with 30 % of the original ones.",
                "The denoised slices replaced 4 of the measured ones in the result.",
                "In two slices with little noise",
            ],
        ),
        (restored(denoising=denoising(replaced=0)), ["served only as the network's input"]),
        (restored(THICK, denoising=denoising(replaced=0)), []),
        (restored(sampler={"neighbours": True}), []),
        (restored(ImageStack(1), sampler={"neighbours": True}, **IMAGES), []),
        (restored(ImageStack(2), sampler={"neighbours": True, "strength": 0.6}), ["adjacent", "with 40 %"]),
        (
            restored(ImageStack(2), sampler={"neighbours": True, "strength": 0}, shown_inverted=1, **IMAGES),
            [],
        ),
        (restored(source={"positions": (0, 1)}), ["The slices were placed at their stated positions"]),
        (restored(ImageStack(2), source={"positions": (0, 1)}), []),
        (
            restored(
                model=replace(MODEL, training=("It was trained.",)),
                shown_inverted=2,
                estimator="mean of 12 samples, learned from noisy images alone",
                sampler={"name": "ddim", "steps": 3, "samples": 2},
            ),
            [
                "It was trained.",
                "The contrast was inverted for the network",
                "trained on noisy images alone",
                "the mean of 12 diffusion samples (DDIM sampler, 3 steps).",
                "the spread of 2 diffusion samples",
            ],
        ),
        (restored(estimator="one sample", sampler={"steps": 3}), ["is a single diffusion sample."]),
        (restored(sampler={"texture": 0.5}), ["added with a weight of 0.5."]),
        (restored(model=CitedModel("linear@2", "c"), shown_inverted=1, sampler={"samples": 2}), []),
        (
            restored(NARROW, estimator=BLENDED_ESTIMATOR),
            ["posterior mean", "In gaps of less than 10 nm, the prediction was"],
        ),
        (restored(NARROW, estimator=CUBIC_ESTIMATOR, shown_inverted=1), []),
        (restored(replace(NARROW, missing=(3,))), []),
        (
            restored(replace(NARROW, missing=(3,)), estimator=CUBIC_ESTIMATOR),
            ["Gaps of less than 10 nm were filled by cubic interpolation."],
        ),
        (restored(SliceGrid(6, Fraction(1), missing=(3,)), estimator=CUBIC_ESTIMATOR), []),
        (
            restored(THICK, sampler={"consistent": True}, adjusted=3),
            [f"{ADJUSTED} equals the measured slice."],
        ),
        (restored(THICK, adjusted=3), ["to within its noise (3 of 10 slices)."]),
        (restored(THICK, adjusted=9, source={"missing": (3,)}), ["(1 of 10)", "to within its noise."]),
        (restored(sampler={"even": True}), ["For an even texture"]),
        (restored(THICK, sampler={"even": True}), []),
    ],
)
def test_details_describe_the_steps_that_took_place(steps, details):
    for phrase, sentence in zip(details, steps.details(), strict=True):
        assert phrase in sentence


def test_checksums_are_those_of_the_weights_that_contributed():
    assert restored(sampler={"strength": 0}, **IMAGES).models == []
    assert restored(model=CitedModel("ours", None)).models == []
    assert checksum_sentences([MODEL, MODEL]) == [
        "The SHA-256 checksum of the weights begins with bbbbbbbbbbbb (ours)."
    ]
    assert checksum_sentences([MODEL, CitedModel("other", "c" * 64)]) == [
        "The SHA-256 checksums of the weights begin with bbbbbbbbbbbb (ours) and cccccccccccc (other)."
    ]


@pytest.mark.parametrize(("grid", "count"), [(THIN, 0), (THICK, 2)])
def test_only_measured_thick_slices_count_as_adjusted(grid, count):
    weights = [0, 0.2, 1, 1].__getitem__
    plan = SimpleNamespace(grid=SimpleNamespace(z=grid), slices=4, missing=(3,), consistency=weights)
    assert procedure._count_adjusted_slices(plan) == count


def test_procedure_of_a_store_outlasts_its_input(tmp_path, monkeypatch):
    results, voxels = tmp_path / "results", np.zeros((1, 2, 2), np.uint8)
    store = write_volume(layout.restored_store(results, "a", "m"), voxels, (5, 5, 5), model="m", weights="w")
    source = write_volume(layout.registered_store(results, "a"), voxels, (20, 5, 5), destriped=True)
    (tmp_path / "model").mkdir()
    plan = SimpleNamespace(model="model", input=source.relative_to(tmp_path), grid=SimpleNamespace(z=THIN))
    monkeypatch.setattr(procedure, "read_plan", lambda path: plan)
    monkeypatch.setattr(procedure, "denoising_summary", lambda plan: denoising())
    decision = stage_provenance("decide", "a", {"instrument": Instrument.fib_sem.value})
    write_with_backup(store.with_name("steps.json"), {"made": decision.as_json()})

    steps = procedure.read_procedure(store)
    assert steps.summary().startswith("The FIB-SEM stack (5 x 5 x 20 nm) was denoised (first) and ")
    assert (steps.details(), steps.model) == (["Stripes were removed."], CitedModel("m", "w"))

    copy = layout.metadata_copy(results, source)
    copy.mkdir(parents=True)
    (source / "zarr.json").rename(copy / "zarr.json")
    assert procedure.read_procedure(store) == steps
