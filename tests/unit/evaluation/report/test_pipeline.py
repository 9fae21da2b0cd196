"""The report says what each stage did, and what it cost."""

import json

import pytest
from reporting import CALIBRATED, CONFIG

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.report import pipeline

PROJECT = parse(Config, CONFIG)


def test_stages_add_up_the_times_of_their_rules(tmp_path):
    times = [("plan", 1, None), ("restore", 60, 200), ("stitch", 10, 300), ("report", 5, 1)]
    times = [dict(zip(("stage", "seconds", "memory"), row, strict=True)) for row in times]
    rows = pipeline.pipeline_rows(PROJECT, tmp_path, times)
    measured = {stage: (time, memory) for stage, _, time, memory in map(dict.values, rows)}
    assert list(measured) == ["Acquire", "Patches", "Train", "Restore", "Evaluate"]
    assert (measured["Restore"], measured["Train"]) == (("1:11", 300), (None, None))


@pytest.mark.parametrize(("task", "verb"), [("emdiffuse-n", "Denoised"), ("emdiffuse-r", "Enlarged")])
def test_imported_model_is_not_said_to_be_trained(tmp_path, task, verb):
    config = parse(Config, CALIBRATED | {"models": {"net": {"task": task, "weights": task}}})
    text = str(pipeline.pipeline_rows(config, tmp_path, []))
    assert f"{verb} noisy" in text and "clean.tif" in text and "Trained" not in text


def test_address_of_raw_data_is_shown_without_its_query(tmp_path):
    remote = CONFIG["datasets"]["train"] | {"source": "https://example.invalid/a/c.zarr?token=1"}
    config = parse(Config, CONFIG | {"datasets": CONFIG["datasets"] | {"train": remote}})
    text = str(pipeline.pipeline_rows(config, tmp_path, []))
    assert "c.zarr" in text and "token" not in text


@pytest.mark.parametrize(
    ("metadata", "verbs"),
    [
        ({"slices_moved": {"largest": 2}}, ["Aligned"]),
        ({"kind": "pairs"}, ["Registered"]),
        ({"kind": "images"}, []),
    ],
)
def test_alignment_is_described_from_the_metadata_that_outlast_a_store(tmp_path, metadata, verbs):
    kept = layout.metadata_copy(tmp_path, layout.registered_store(tmp_path, "thin"))
    kept.mkdir(parents=True)
    (kept / "zarr.json").write_text(json.dumps(metadata))
    stages = {row["stage"]: row["sentences"] for row in pipeline.pipeline_rows(PROJECT, tmp_path, [])}
    assert [sentence.split()[0] for sentence in stages.get("Register", [])] == verbs


def test_long_list_of_datasets_counts_those_that_it_leaves_out(tmp_path):
    datasets = {f"stack{number}": CONFIG["datasets"]["thin"] for number in range(20)}
    restorations = [{"dataset": name, "model": "net"} for name in datasets]
    config = parse(Config, CONFIG | {"datasets": CONFIG["datasets"] | datasets, "restorations": restorations})
    stages = {row["stage"]: row["sentences"] for row in pipeline.pipeline_rows(config, tmp_path, [])}
    (sentence,) = stages["Restore"]
    assert sentence.endswith(f" and {20 - sentence.count('stack')} more.")
