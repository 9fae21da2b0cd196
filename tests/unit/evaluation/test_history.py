"""The description of a result, and its provenance in short."""

import json

import direct_project
import pytest

from emdiffuse.config import layout
from emdiffuse.evaluation import history
from emdiffuse.evaluation.procedure import CitedModel
from emdiffuse.restoration.output.stitch import pyramid
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.stores.facts import DenoisingSummary, RestoredMetadata
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.writers.stamps import methods_entry

RAW = stage_provenance("raw", "a.tif", {})
MODEL, DENOISER = (stage_provenance("model", name, {"seed": name}, RAW) for name in ("main", "first"))
RESTORED = stage_provenance("restore", "a by b by main", {"steps": 0, "unused": None}, RAW, MODEL, DENOISER)


@pytest.mark.parametrize(
    ("steps", "options", "is_short"), [(5, {}, False), (100, {}, True), (100, {"everything": True}, False)]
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
def plan(tmp_path, monkeypatch):
    """The plan of a finished result that was stored without a paragraph, as early versions did."""
    monkeypatch.chdir(tmp_path)
    direct_project.save(0, 2, 4)
    direct_project.run()
    return read_plan(layout.plan(layout.RESULTS, "a", "m"))


def test_stored_result_keeps_its_paragraph_or_the_lack_of_one_until_it_is_made_anew(plan):
    paragraph = history.read_methods_paragraph(plan.restored)
    assert "linear interpolation" in paragraph
    assert paragraph not in history.result_description(plan)

    earlier = "Restored by emdiffuse 0.0.1, in µm."
    pyramid(plan, history.cited_origin(plan) + methods_entry(earlier))
    assert history.result_description(plan).endswith(earlier)
    assert history.read_methods_paragraph(plan.restored / "zarr.json") == earlier

    other_result = plan.but(facts=plan.facts.but(made=RESTORED))
    assert history.result_description(other_result).endswith(paragraph)
