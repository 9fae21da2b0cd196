"""The paragraph for a methods section names the model's version and the alignment."""

from fractions import Fraction
from types import SimpleNamespace

import pytest

from emdiffuse.config import Model, Restoration
from emdiffuse.config.shipped import model_folder, versions
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.report.methods import describe, trained_model
from emdiffuse.models.description import model_link, weights_hash
from emdiffuse.models.importing import import_model
from emdiffuse.restoration.planning.provenance import restoration_link
from emdiffuse.stores.facts import Denoising, RestoredFacts, VolumeFacts
from emdiffuse.stores.provenance import made_by


@pytest.mark.parametrize("version", versions("vemdiffuse"))
def test_methods_name_the_imported_version_and_the_alignment(version, tmp_path):
    import_model(model_folder(version), "vemdiffuse-i", tmp_path / "best")
    item = Restoration(dataset="a", model="m")
    made = restoration_link(item, made_by("register", "a", {}), model_link(tmp_path / "best"))
    moved = VolumeFacts(slices_moved={"largest": 4.23, "slices": 24})
    view = SimpleNamespace(
        facts=RestoredFacts(made=made, weights="0" * 64),
        volumes={"input": SimpleNamespace(facts=moved)},
        grid=SliceGrid(24, Fraction(5)),
    )
    text = describe(Model(task="vemdiffuse-i", weights="vemdiffuse"), view)
    assert f"pretrained model {version}" in text and "moved 24 of them by up to 4.2 pixels" in text
    assert weights_hash(model_folder(version))[:12] in text, "the shipped file is cited, and not a copy"


@pytest.mark.parametrize("kept_step", [0, 40])
def test_methods_credit_a_training_only_if_it_changed_the_weights(kept_step, tmp_path):
    import_model(model_folder("emdiffuse-n"), "emdiffuse-n", tmp_path)
    model = Model(task="emdiffuse-n", datasets=["pairs"], training={"init_from": "emdiffuse-n"})
    words = trained_model(model, tmp_path, {"outlook": {"kept_step": kept_step}})
    assert ("fine-tuned" in words) == bool(kept_step)
    assert weights_hash(tmp_path if kept_step else model_folder("emdiffuse-n"))[:12] in words
    facts = RestoredFacts(denoising=Denoising(model="mine", weights="0", slices=8, replaced=8))
    volumes = {"input": SimpleNamespace(facts=VolumeFacts())}
    view = SimpleNamespace(facts=facts, volumes=volumes, grid=SliceGrid(8, Fraction(4)))
    assert words in describe(Model(task="vemdiffuse-i", weights="vemdiffuse"), view, {"mine": words})
