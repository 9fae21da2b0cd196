"""The paragraph for a methods section names the data, the steps in their order, and the models' versions."""

import re
from dataclasses import replace
from fractions import Fraction

import pytest

from emdiffuse.config import Model, Restoration, Sampler
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_folder, version_names
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.history import cited_weights, shorten_provenance
from emdiffuse.evaluation.procedure import CitedModel, RestorationProcedure, cite_model
from emdiffuse.evaluation.report.methods import describe_model_origin
from emdiffuse.models.description import model_provenance, read_description, weights_hash
from emdiffuse.models.importing import import_model
from emdiffuse.restoration.planning.provenance import restoration_provenance
from emdiffuse.stores.facts import DenoisingSummary, RestoredMetadata, VolumeMetadata
from emdiffuse.stores.provenance import stage_provenance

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


@pytest.mark.parametrize("model", ["emdiffuse-n", "emdiffuse-n@8", "vemdiffuse"])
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


@pytest.mark.parametrize("version", version_names("vemdiffuse"))
def test_imported_model_is_cited_as_its_shipped_version_also_in_the_provenance(version, tmp_path):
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
    import_model(model_folder("emdiffuse-n"), "emdiffuse-n", tmp_path)
    model = Model(task="emdiffuse-n", datasets=["pairs"], training={"init_from": "emdiffuse-n"})
    assert "was fine-tuned" in describe_model_origin("mine", model, tmp_path, {"outlook": {"kept_step": 40}})
    unchanged = describe_model_origin("mine", model, tmp_path, {"outlook": {"kept_step": 0}})
    assert unchanged.startswith(f"The model mine equals {version_names('emdiffuse-n')[0]}, ")
