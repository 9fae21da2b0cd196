"""The description of a result, its provenance in short, and the sentences on the training of its model."""

import json
from types import SimpleNamespace

import pytest

from emdiffuse.evaluation import history, training_history
from emdiffuse.evaluation.procedure import CitedModel
from emdiffuse.stores.facts import DenoisingSummary, RestoredMetadata
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.version import __version__

RAW = stage_provenance("raw", "a.tif", {})
MODEL, DENOISER = (stage_provenance("model", name, {"seed": name}, RAW) for name in ("main", "first"))
RESTORED = stage_provenance("restore", "a by b by main", {"steps": 0, "unused": None}, RAW, MODEL, DENOISER)


@pytest.mark.parametrize(
    ("made", "stored", "methods"),
    [
        (RESTORED, "; methods: By emdiffuse 0.0.1, in µm.", "cited; methods: By emdiffuse 0.0.1, in µm."),
        (RESTORED, "", "plain"),
        (RESTORED, f"; methods: By emdiffuse {__version__}, again.", "cited; methods: New."),
        (RAW, "; methods: By emdiffuse 0.0.1, of other data.", "cited; methods: New."),
        (None, "", "cited; methods: New."),
    ],
)
def test_repeated_job_keeps_the_description_of_an_earlier_version(
    tmp_path, monkeypatch, made, stored, methods
):
    monkeypatch.setattr(history, "describe_origin", lambda facts: "plain")
    monkeypatch.setattr(history, "cited_origin", lambda plan: "cited")
    monkeypatch.setattr(history, "methods_paragraph", lambda *_: "New.")
    (tmp_path / "zarr.json").write_text(
        json.dumps({"made": RESTORED.as_json(), "history": f"origin{stored}"})
    )
    plan = SimpleNamespace(restored=tmp_path, facts=RestoredMetadata(made=made))
    assert history.result_description(plan) == methods


@pytest.mark.parametrize(
    ("name", "methods", "is_missing"),
    [("restored.ome.zarr", "", True), ("restored.ome.zarr", "Stored.", False), ("other.ome.zarr", "", False)],
)
def test_description_is_made_up_only_for_a_result_without_one(
    tmp_path, monkeypatch, name, methods, is_missing
):
    steps = SimpleNamespace(
        facts=RestoredMetadata(), model=CitedModel("m", "cited"), paragraph=lambda: "New."
    )
    monkeypatch.setattr(history, "Manifest", lambda path: SimpleNamespace(methods=methods))
    monkeypatch.setattr(history, "read_procedure", lambda path: steps)
    description = history.missing_description(tmp_path / name)
    assert description.endswith("SHA-256 cited); computed, not measured; methods: New.") == is_missing
    assert bool(description) == is_missing


def test_paragraph_is_read_from_a_store_or_from_its_metadata_file(tmp_path, monkeypatch):
    monkeypatch.setattr(history, "Manifest", lambda path: SimpleNamespace(methods=path.name))
    assert (
        history.read_methods_paragraph(tmp_path / "a")
        == history.read_methods_paragraph(tmp_path / "a/zarr.json")
        == "a"
    )


@pytest.mark.parametrize(
    ("steps", "options", "is_short"), [(40, {}, False), (41, {}, True), (41, {"everything": True}, False)]
)
def test_long_provenance_leaves_out_the_training(tmp_path, steps, options, is_short):
    made = stage_provenance("model", "m", {}, *[RAW] * (steps - 1))
    (tmp_path / "model.json").write_text(json.dumps({"made": made.as_json()}))
    text = history.describe_provenance(tmp_path, **options)
    assert text.endswith("add --all.") == is_short == ("a.tif" not in text)


def test_short_provenance_has_the_cited_weights_and_no_unused_settings():
    step = DenoisingSummary(model="first", weights="second sum", slices=1, replaced=1)
    metadata = RestoredMetadata(made=stage_provenance("export", "", {}, RESTORED), denoising=step)
    weights = history.cited_weights(metadata, CitedModel("main", "first sum"))
    assert weights == {MODEL.hash: "first sum", DENOISER.hash: "second sum"}
    short = history.shorten_provenance(RESTORED, weights)
    assert [(step.name, step.settings) for _, step in short.chain()] == [
        ("a by b", {"steps": 0}),
        ("a.tif", {}),
        ("main", {"weights": "first sum"}),
        ("first", {"weights": "second sum"}),
    ]


@pytest.fixture
def sentences(tmp_path, monkeypatch):
    """A function that returns the sentences on a model that was trained on some data."""

    def describe(data=RAW, stage="train", kept_step=30, **settings):
        patches = stage_provenance("patches", "", {"size": 64}, data)
        description = SimpleNamespace(
            task="emdiffuse-n",
            training={"learning_rate": 0.002, "batch": 8, **settings},
            made=stage_provenance(stage, "", {}, patches, MODEL),
        )
        monkeypatch.setattr(training_history, "read_description", lambda folder: description)
        (tmp_path / "metrics.json").write_text(json.dumps({"steps": 50, "outlook": {"kept_step": kept_step}}))
        return list(training_history.training_sentences(tmp_path))

    return describe


def test_training_is_described_with_its_start_and_its_settings(sentences):
    assert sentences() == [
        "The network of the task emdiffuse-n was trained from scratch for 50 steps "
        "(AdamW, peak learning rate 0.002, batches of 8 patches of 64 x 64 pixels), "
        "and the weights that did best on held-out data were kept."
    ]
    assert "was fine-tuned from main for 50 steps (Muon, " in sentences(init_from="x", optimizer="muon")[0]
    assert sentences(kept_step=0)[0].startswith("Fine-tuning brought no clear gain")
    assert sentences(stage="import") == []


CHECKED = stage_provenance("register", "", {"kind": "pairs", "tolerance": 1})


@pytest.mark.parametrize(
    ("data", "verbs"),
    [
        (stage_provenance("degrade", "", {"kind": "pairs"}), ["simulated"]),
        (stage_provenance("register", "", {"kind": "pairs"}, CHECKED), ["registered"]),
        (stage_provenance("register", "", {"kind": "volume"}, CHECKED), []),
    ],
)
def test_origin_of_the_training_pairs_is_described(sentences, data, verbs):
    assert [sentence.split()[4] for sentence in sentences(data)[:-1]] == verbs
