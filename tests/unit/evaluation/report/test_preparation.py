"""The sections of the report on the alignment and the training."""

import json

import imagecodecs
import numpy as np
from reporting import CALIBRATED, CONFIG

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.report import preparation
from emdiffuse.evaluation.verdict import Gain

PROJECT = parse(Config, CONFIG)
IMAGES = parse(Config, CALIBRATED)
GAIN = {"measure": "PSNR", "rival": "", "mean": 2, "low": 1, "high": 3}


def test_misaligned_datasets_come_first_and_doubts_are_passed_on(tmp_path):
    assert preparation.datasets_with_alignment_section(PROJECT) == ["train"]
    assert preparation.datasets_with_alignment_section(IMAGES) == ["pairs"]
    model = CONFIG["models"]["net"] | {"datasets": ["train", "other"]}
    datasets = CONFIG["datasets"] | {"other": CONFIG["datasets"]["train"]}
    config = parse(Config, CONFIG | {"datasets": datasets, "models": {"net": model}})
    (tmp_path / "registered").mkdir()
    for name, quality in (("train", {"aligned": True}), ("other", {"aligned": False, "doubt": "it is odd"})):
        layout.alignment_quality(tmp_path, name).write_text(json.dumps(quality))
    figure = imagecodecs.png_encode(np.zeros((8, 8, 3), np.uint8))
    layout.alignment_quality(tmp_path, "other").with_suffix(".png").write_bytes(figure)
    sections = preparation.alignment_sections(config, tmp_path)
    shown = [(section["name"], bool(section["image"]), section["doubt"]) for section in sections]
    assert shown == [("other", True, "it is odd"), ("train", False, None)]


def test_training_is_shown_with_the_metrics_that_it_recorded(tmp_path):
    metrics = {"steps": 9, "history": [{"loss": 5}, {"step": 1, "loss": 2}, {"step": 9, "loss": 1}]}
    section = preparation.training_section(PROJECT, tmp_path, "net", metrics, {"a": Gain(**GAIN)})
    assert [chart["title"] for chart in section["charts"]] == ["Training loss"]
    assert "9 steps" in section["facts"] and "simulated" in section["data_kind"]
    (tested,) = section["tested"]
    assert all(part in tested for part in ("2.00 dB better", "on a", "+1.00", "+3.00"))
