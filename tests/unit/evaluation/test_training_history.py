"""The sentences of a methods paragraph on the training of a model."""

import json

import pytest

from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation import training_history
from emdiffuse.models.description import read_description
from emdiffuse.stores.provenance import stage_provenance

RAW = stage_provenance("raw", "a.tif", {})
MODEL, DENOISER = (stage_provenance("model", name, {"seed": name}, RAW) for name in ("main", "first"))


@pytest.fixture
def sentences(tmp_path):
    """A function that returns the sentences on a model that was trained on some data."""

    def describe(data=RAW, stage="train", kept_step=30, **settings):
        patches = stage_provenance("patches", "", {"size": 64}, data)
        description = read_description(model_folder("emdiffuse-n")).but(
            training={"learning_rate": 0.002, "batch": 8, **settings},
            made=stage_provenance(stage, "", {}, patches, MODEL),
        )
        (tmp_path / "model.json").write_text(description.model_dump_json())
        (tmp_path / "metrics.json").write_text(json.dumps({"steps": 50, "outlook": {"kept_step": kept_step}}))
        return list(training_history.training_sentences(tmp_path))

    return describe


def test_training_is_described_with_its_start_and_its_settings(sentences):
    (sentence,) = sentences()
    assert all(part in sentence for part in ("from scratch for 50 steps", "0.002", "8 patches of 64 x 64"))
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
