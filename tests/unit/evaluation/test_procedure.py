"""The paragraph for a methods section names the data, exactly the steps that took place, and the models."""

import re
import shutil
from dataclasses import replace
from fractions import Fraction
from pathlib import Path

import numpy as np
import pytest
from helpers import write_volume
from learning import save_tiny_model

from emdiffuse.config import Model, Restoration, Sampler, layout
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import procedure
from emdiffuse.evaluation.history import cited_weights, shorten_provenance
from emdiffuse.evaluation.procedure import CitedModel, RestorationProcedure, checksum_sentences, cite_model
from emdiffuse.evaluation.report.methods import describe_model_origin
from emdiffuse.models.description import model_provenance, read_description, weights_hash
from emdiffuse.models.importing import import_model
from emdiffuse.restoration.planning.planner import BLENDED_ESTIMATOR, CUBIC_ESTIMATOR, make_plan
from emdiffuse.restoration.plans.provenance import restoration_provenance
from emdiffuse.stores.facts import DenoisingSummary, RestoredMetadata, VolumeMetadata
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.provenance import stage_provenance, write_with_backup

DENOISING = DenoisingSummary(model="emdiffuse-n@7", weights="a" * 64, slices=10, replaced=10)
BLOCK_FACE = RestorationProcedure(
    facts=RestoredMetadata(version="0.2.0", task="vemdiffuse-i", denoising=DENOISING),
    source=VolumeMetadata(slices_moved={"largest": 4.23, "slices": 9}),
    grid=SliceGrid(10, Fraction(7), thickness=Fraction(1)),
    voxel_size=(10, 10, 10),
    model=CitedModel("vemdiffuse@5", "b" * 64),
    instrument=Instrument.sbf_sem,
)


def test_paragraph_gives_the_steps_in_their_order_and_the_checksums_last():
    paragraph = BLOCK_FACE.paragraph()
    assert paragraph.startswith(
        "The SBF-SEM stack (10 x 10 x 70 nm) was aligned, denoised (emdiffuse-n@7) and reconstructed to "
        "isotropic 10 nm voxels by a neural network (vemdiffuse@5), using emdiffuse 0.2.0, "
    )
    assert "moved nine slices by up to 42 nm" in paragraph
    assert paragraph.endswith("aaaaaaaaaaaa (emdiffuse-n@7) and bbbbbbbbbbbb (vemdiffuse@5).")
    assert paragraph.isascii() and ";" not in paragraph


def test_paragraph_states_no_size_that_is_unknown_and_no_weights_that_were_not_used():
    linear = RestorationProcedure(
        RestoredMetadata(), VolumeMetadata(), BLOCK_FACE.grid, (1, 1, 1), CitedModel("linear", "c")
    )
    assert linear.summary() == "The stack was upsampled 7-fold along z by linear interpolation"
    assert "checksum" not in linear.paragraph()


@pytest.mark.parametrize("model", ["emdiffuse-n", "vemdiffuse"])
@pytest.mark.parametrize(
    ("options", "phrases"),
    [
        ({}, ["posterior mean"]),
        ({"uncertainty": True}, ["posterior mean", "expected error"]),
        ({"samples": 4}, ["posterior mean", "spread of 4 diffusion samples"]),
        ({"texture": 1}, ["single diffusion sample"]),
        ({"sharpen": 0.3, "ensemble": 8}, ["posterior mean", "8 flips", "Grain was added"]),
    ],
)
def test_paragraph_describes_only_what_the_network_computed(model, options, phrases):
    description = read_description(model_folder(model))
    if description.has_reverse_process:
        phrases = [phrase.replace("Grain was added", "sharpened") for phrase in phrases]
    sampler = description.resolve(Sampler(**options))
    facts = RestoredMetadata(task=description.task, estimator=description.estimator(sampler), sampler=sampler)
    grid = BLOCK_FACE.grid if description.fills_gaps else ImageStack(3)
    details = replace(BLOCK_FACE, facts=facts, source=VolumeMetadata(), grid=grid).details()
    on_the_network = [sentence for sentence in details if not re.search("measured slice|put back", sentence)]
    assert ("put back" in " ".join(details)) == ("put back" in facts.estimator)
    assert len(on_the_network) == len(phrases) and ";" not in " ".join(details)
    assert all(phrase in sentence for phrase, sentence in zip(phrases, on_the_network, strict=True))


def test_slices_that_were_denoised_together_are_a_stack():
    facts = RestoredMetadata(kind="images", task="emdiffuse-n", sampler=Sampler(neighbours=True))
    stack = RestorationProcedure(
        facts, VolumeMetadata(), ImageStack(9), (70, 10, 10), CitedModel("mine", "c")
    )
    assert stack.summary().startswith("The stack (10 x 10 x 70 nm) was denoised")
    assert replace(stack, voxel_size=(10, 10, 10)).summary().startswith("The stack (10 nm pixels)")


def test_enlarged_images_have_both_pixel_sizes():
    facts = RestoredMetadata(kind="images", task="emdiffuse-r", zoom=3)
    images = replace(
        BLOCK_FACE, facts=facts, source=VolumeMetadata(), grid=ImageStack(4), voxel_size=(1, 2, 2)
    )
    assert images.summary().startswith("The images (6 nm pixels) were enlarged to 2 nm pixels")


def test_imported_model_is_cited_as_its_shipped_version_also_in_the_provenance(tmp_path):
    version = "vemdiffuse@10"
    import_model(model_folder(version), "vemdiffuse-i", tmp_path)
    cited = cite_model(tmp_path, "m", weights_hash(tmp_path))
    assert cited == CitedModel(version, weights_hash(model_folder(version)))
    assert cite_model(tmp_path, "m", "0" * 64) == CitedModel("m", "0" * 64), (
        "the folder holds another model now"
    )

    item = Restoration(dataset="a", model="m")
    made = restoration_provenance(item, stage_provenance("register", "a", {}), model_provenance(tmp_path))
    chain = (
        shorten_provenance(made, cited_weights(RestoredMetadata(made=made), cited)).describe().splitlines()
    )
    assert len(chain) == 3 and f"weights {cited.weights[:12]}" in chain[-1]


def test_methods_credit_a_training_only_if_it_changed_the_weights(tmp_path):
    training = stage_provenance("train", "mine", {}, model_provenance(model_folder("emdiffuse-n")))
    save_tiny_model(tmp_path, made=training)
    model = Model(task="emdiffuse-n", datasets=["pairs"], training={"init_from": "emdiffuse-n"})
    assert "was fine-tuned" in describe_model_origin("mine", model, tmp_path, {"outlook": {"kept_step": 40}})
    unchanged = describe_model_origin("mine", model, tmp_path, {"outlook": {"kept_step": 0}})
    assert unchanged.startswith("The model mine equals emdiffuse-n@10, ")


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
        (restored(source={"corrected": {"repaired": 1}, "evened": True}), ["Damaged regions", "brightness"]),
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


def test_procedure_of_a_store_outlasts_its_input_and_the_move_of_its_project(tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    voxels = np.zeros((3, 16, 16), np.uint8)
    source = write_volume(layout.registered_store(layout.RESULTS, "a"), voxels, (20, 5, 5), destriped=True)
    model = shutil.copytree(model_folder("linear"), Path("model"))
    plan = make_plan(
        source, model, Restoration(dataset="a", model="m"), layout.plan(layout.RESULTS, "a", "m")
    )
    write_volume(plan.restored, voxels, (5, 5, 5), model="m", weights="w", made=plan.facts.made)
    decision = stage_provenance("decide", "a", {"instrument": Instrument.fib_sem.value})
    write_with_backup(plan.restored.with_name("steps.json"), {"made": decision.as_json()})

    steps = procedure.read_procedure(plan.restored)
    assert steps.summary().startswith("The FIB-SEM stack (5 x 5 x 20 nm) was ")
    assert (steps.details(), steps.model) == (["Stripes were removed."], CitedModel("m", "w"))
    copy = layout.metadata_copy(layout.RESULTS, source)
    copy.mkdir(parents=True)
    (source / "zarr.json").rename(copy / "zarr.json")
    monkeypatch.chdir(tmp_path)
    assert procedure.read_procedure(project.rename(tmp_path / "moved") / plan.restored) == steps


def test_training_of_the_denoiser_is_told_only_if_it_denoised():
    trained = replace(BLOCK_FACE, denoiser_training=("The model mine was fine-tuned.",))
    assert "mine was fine-tuned" in trained.paragraph()
    assert "mine" not in replace(trained, facts=trained.facts.but(denoising=None)).paragraph()


def test_plain_summary_names_only_the_steps_that_reach_the_result():
    summary = BLOCK_FACE.plain_summary()
    assert all(part in summary for part in ("aligned and denoised", "70 slices", "10 nm apart", "70 nm"))
    for_the_network = BLOCK_FACE.facts.but(denoising=DENOISING.but(replaced=0))
    thin = replace(BLOCK_FACE, facts=for_the_network, grid=SliceGrid(10, Fraction(7)), voxel_size=(1, 1, 1))
    assert "denoised" not in thin.plain_summary() and " nm" not in thin.plain_summary()
    assert "network" not in replace(thin, model=CitedModel("linear", None)).plain_summary()
    scan = RestoredMetadata(kind="images", task="emdiffuse-n")
    image = replace(BLOCK_FACE, facts=scan, source=VolumeMetadata(), grid=ImageStack(1))
    assert image.plain_summary().startswith("The image was denoised")
