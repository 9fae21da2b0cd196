"""The report says what each stage did, with which settings, and on which publications it rests."""

import json
from types import SimpleNamespace

import pytest
from reporting import CALIBRATED, CONFIG

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.report import methods, pipeline, preparation, settings
from emdiffuse.evaluation.verdict import Gain

PROJECT = parse(Config, CONFIG)
IMAGES = parse(Config, CALIBRATED)
GAIN = {"measure": "PSNR", "rival": "", "mean": 2, "low": 1, "high": 3}
AMOUNT = "+2.00 dB in PSNR (95 % interval +1.00 to +3.00)"


def test_stages_add_up_the_times_of_their_rules(tmp_path):
    times = [("plan", 1, None), ("restore", 60, 200), ("stitch", 10, 300), ("report", 5, 1)]
    times = [dict(zip(("stage", "seconds", "memory"), row, strict=True)) for row in times]
    rows = pipeline.pipeline_rows(PROJECT, tmp_path, times)
    side = PROJECT.models["net"].patches.size
    converted = "Converted the raw data in b.tif and a.tif to OME-Zarr."
    assert [tuple(row.values()) for row in rows] == [
        ("Acquire", [converted, "Simulated anisotropic slices for thin."], None, None),
        ("Patches", [f"Cut training patches of {side} x {side} pixels from train."], None, None),
        ("Train", ["Trained the model net from scratch."], None, None),
        ("Restore", ["Filled the gaps of thin."], "1:11", 300),
        ("Evaluate", ["Scored thin against the ground truth, beside classical methods."], None, None),
    ]


@pytest.mark.parametrize(("task", "verb"), [("emdiffuse-n", "Denoised"), ("emdiffuse-r", "Enlarged")])
def test_images_are_denoised_or_enlarged_and_only_own_models_are_trained(task, verb):
    models = {"old": {"task": task, "weights": task}, "net": {"task": task, "datasets": ["pairs"]}}
    restorations = [{"dataset": "noisy", "model": name} for name in models]
    config = parse(Config, CALIBRATED | {"models": models, "restorations": restorations, "check": True})
    assert [name for *_, name in pipeline._training_entries(config)] == ["pairs", "net"]
    assert [sentence for _, sentence, _ in pipeline._restoration_entries(config)][:2] == [
        f"{verb} {{}}.",
        "Checked the result for {} without ground truth.",
    ]


def test_long_lists_and_addresses_are_shortened():
    assert pipeline._list_names(list("abcdea")) == "a, b, c, d and e"
    assert pipeline._list_names(list("abcdef")) == "a, b, c, d and 2 more"
    assert pipeline._short_source_name("https://example.invalid/a/b/c.zarr?token=1") == "b/c.zarr"


@pytest.mark.parametrize(
    ("metadata", "verbs"),
    [
        ({"kind": "pairs"}, ["Registered"]),
        ({"slices_moved": {"a": 1}}, ["Aligned"]),
        ({"kind": "images"}, []),
    ],
)
def test_alignment_is_described_by_what_it_did(metadata, verbs):
    assert [sentence.split()[0] for _, sentence, _ in pipeline._alignment_entries("a", metadata)] == verbs


def test_settings_omit_long_lists_and_the_names_in_their_heading():
    values = {"none": [], "one": [1], "eight": [1] * 8, "nine": [1] * 9, "mixed": [1, [2]], "text": ""}
    assert settings.flatten_settings(values) == {"one": "1", "eight": "1, 1, 1, 1, 1, 1, 1, 1"}
    model, restoration = settings.settings_groups(IMAGES, IMAGES.restorations[:1])
    assert (model["values"]["datasets"], restoration["values"]["truth"]) == ("pairs", "clean")
    assert restoration["name"] == "Restoration of noisy by net (trained here)"
    assert not {"dataset", "model"} & restoration["values"].keys()


def test_jobs_are_about_datasets_models_restorations_and_baselines():
    assert settings.job_subjects(PROJECT) == {
        "train",
        "whole",
        "thin",
        "net",
        "thin-net",
        "thin-gaps-of-whole",
    }


@pytest.mark.parametrize(
    ("result", "start", "end"),
    [
        ({"kind": "left-out slices"}, "When every second slice of a", f"best interpolation was {AMOUNT}."),
        ({"kind": "binned copy"}, "When a binned copy of a", f"best interpolation was {AMOUNT}."),
        ({"kind": "removed noise"}, "The noise that was removed from a", "for lost structure."),
        ({"truth": "b"}, "With b as ground truth", f"classical method was {AMOUNT}."),
    ],
)
def test_methods_say_how_a_result_was_tested(result, start, end):
    sentence = methods._validation_sentence(result | {"dataset": "a", "comparisons": [GAIN]})
    assert sentence.startswith(start) and sentence.endswith(end)


@pytest.mark.parametrize(("count", "tests"), [(5, 5), (6, 0)])
def test_common_paragraph_lists_only_a_few_tests(tmp_path, count, tests):
    result = {"kind": "removed noise", "dataset": "a"}
    procedure = SimpleNamespace(paragraph=lambda: "Done.")
    row = SimpleNamespace(name="a", item=PROJECT.restorations[0], procedure=procedure, result=result)
    test = " The noise that was removed from a was examined for lost structure."
    assert methods.methods_paragraphs(tmp_path, [row] * count) == [("a", "Done." + tests * test)]


def test_references_are_those_of_the_methods_and_measures_that_were_used():
    scores = {"flow": {"xy": {"ssim": {"mean": 0.5}, "lpips": {"mean": None}}}}
    evaluations = [
        {"estimator": "4 steps (heun)", "methods": scores, "trust": {}},
        {"estimator": "", "methods": {}},
    ]
    keys = ["emdiffuse", "heun", "ssim", "flow", "trust", "calibration", "raft", "ome", "zarr", "snakemake"]
    assert methods.cited_references(IMAGES, evaluations) == [methods.REFERENCES[key] for key in keys]
    assert len(methods.cited_references(PROJECT, [])) == 4


def test_misaligned_datasets_come_first_and_doubts_are_passed_on(tmp_path, monkeypatch):
    assert preparation.datasets_with_alignment_section(PROJECT) == ["train"]
    assert preparation.datasets_with_alignment_section(IMAGES) == ["pairs"]
    monkeypatch.setattr(preparation, "datasets_with_alignment_section", lambda config: config.datasets)
    (tmp_path / "registered").mkdir()
    for name, quality in (("train", {"aligned": True}), ("thin", {"aligned": False, "doubt": "it is odd"})):
        layout.alignment_quality(tmp_path, name).write_text(json.dumps(quality))
    layout.alignment_quality(tmp_path, "thin").with_suffix(".png").write_bytes(b"abc")
    sections = preparation.alignment_sections(PROJECT, tmp_path)
    images = [(section["name"], section["image"]) for section in sections]
    assert images == [("thin", "data:image/png;base64,YWJj"), ("train", None)]
    assert preparation.spacing_caveats(PROJECT, tmp_path) == ["In thin, it is odd; check its voxel size."]


def test_training_is_shown_with_the_metrics_that_it_recorded(tmp_path):
    metrics = {"steps": 9, "history": [{"loss": 5}, {"step": 1, "loss": 2}, {"step": 9, "loss": 1}]}
    section = preparation.training_section(PROJECT, tmp_path, "net", metrics, {"a": Gain(**GAIN)})
    assert [chart["title"] for chart in section["charts"]] == ["Training loss"]
    assert (section["facts"], section["data_kind"]) == ("9 steps", "Real specimen, simulated degradation")
    assert section["tested"] == ["2.00 dB better than the pretrained model on a (PSNR, +1.00 to +3.00)"]


def test_ground_truth_is_among_the_converted_data(tmp_path):
    names = [name for *_, name in pipeline._preparation_entries(IMAGES, tmp_path)]
    assert names == ["noisy.tif", "held.tif", "p", "clean.tif", "held_clean.tif"]


@pytest.mark.parametrize(
    ("start", "kept_step", "has_weights", "words"),
    [
        (None, 0, True, "was trained on a."),
        ("old", 1, True, "was fine-tuned from old on a."),
        ("old", 0, True, "equals old@2, which fine-tuning on a did not improve."),
        ("old", 0, False, "equals old, which fine-tuning on a did not improve."),
    ],
)
def test_unchanged_model_is_named_by_the_version_that_it_equals(
    tmp_path, monkeypatch, start, kept_step, has_weights, words
):
    monkeypatch.setattr(methods, "version_used", lambda name, is_same: f"{name}@2")
    if has_weights:
        (tmp_path / methods.WEIGHTS_FILE).touch()
    model = SimpleNamespace(training=SimpleNamespace(init_from=start), datasets=["a"])
    sentence = methods.describe_model_origin("net", model, tmp_path, {"outlook": {"kept_step": kept_step}})
    assert sentence == f"The model net {words}"
