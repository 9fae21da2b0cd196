"""What the card of a model says about its use, training data, results and limits."""

import re

import pytest
import torch
from helpers import raw_file

from emdiffuse.models import card
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.shipped import read_licences

IMAGES = {"architecture": "native", "conditions": 1}
HIDDEN = {"network": IMAGES | {"blind_spot": (1, 2)}, "learned_from": "hidden pixels"}
RUN = {"steps": 30, "seconds": 90, "device": "cpu"}


def described(**keys):
    return ModelDescription.model_validate({"task": "emdiffuse-n", "network": IMAGES, **keys})


@pytest.fixture
def text_of(tmp_path):
    def text(description, metrics=None):
        save_model(tmp_path / "model", torch.nn.Linear(1, 1), description)
        return card.card_text(tmp_path / "model", metrics)

    return text


@pytest.mark.parametrize(
    ("keys", "parts"),
    [
        ({}, ["# emdiffuse-n\n", ": denoising.\n", "OUTPUT.tif --denoiser FOLDER", "files are unknown."]),
        ({}, ["A sample takes 8 network evaluations (ddim) by default.\n"]),
        ({"task": "emdiffuse-r", "name": "mine"}, ["# mine\n", "super-resolution (2x).", "--model FOLDER"]),
        (
            {"network": IMAGES | {"mean": {}, "uncertainty": True, "reverse_process": True}},
            ["go on from the mean for 8 network evaluations. `--uncertainty FILE` writes"],
        ),
        (
            HIDDEN,
            ["draws no samples.\n", "alone (hidden pixels)", "beyond 2 pixels along x", "and 1 along y"],
        ),
        (
            {"neighbours": True, "name": "mine", "shortfall": 0.5},
            ["* On a stack", "* mine was 0.50 dB worse"],
        ),
    ],
)
def test_card_describes_the_kind_of_model(text_of, keys, parts):
    text = text_of(described(**keys))
    assert [part for part in parts if part not in text] == []


def test_card_of_a_plain_denoiser_omits_what_does_not_apply(text_of):
    text = text_of(described(factors=(1,)))
    assert text.count("\n* ") == 2 and "residual_scale" not in text and "batch.png" not in text


@pytest.mark.parametrize(("count", "is_complete"), [(3, True), (50, False)])
def test_training_files_are_listed_unless_they_are_many(text_of, count, is_complete):
    text = text_of(described(sources=[raw_file(str(n)) for n in range(count)]))
    assert "`0.tif`" in text and raw_file("0")["sha256"][:8] in text
    assert (f"`{count - 1}.tif`" in text) == is_complete != ("more files" in text)


def scores(step, psnr):
    return {"step": step, "validation_psnr": psnr, "validation_ssim": 0.5, "plain_psnr": 0, "plain_ssim": 1}


@pytest.mark.parametrize(
    ("first_step", "keys", "rows"),
    [
        (1, {}, ["this model | 25.00", "the (enlarged) input | inf"]),
        (1, {"targets": "estimated"}, ["this model | 25.00", "the (enlarged) input | inf"]),
        (0, {"targets": "estimated"}, ["this model | 25.00", "the starting model | 20.00"]),
        (
            0,
            {"outlook": {"kept_step": 30, "sentences": []}},
            ["this model | 24.00", "the starting model | 20.00", "the (enlarged) input | inf"],
        ),
    ],
)
def test_results_compare_the_kept_weights_with_the_start_and_the_input(text_of, first_step, keys, rows):
    history = [scores(first_step, 20), scores(10, 25), scores(30, 24)]
    text = text_of(described(), RUN | keys | {"history": history})
    assert re.findall(r"(?m)^\| (\w.* \| \S+) \| \d\S* \|$", text) == rows


@pytest.mark.parametrize(
    ("keys", "kept_step", "table"),
    [
        (HIDDEN, None, "| this model | 0.10000 |\n| the pixels around them | 0.50000 |"),
        ({"learned_from": "second scan"}, 2, "| this model | 0.20000 |\n| the first | 0.50000 |"),
    ],
)
def test_results_without_clean_images_are_errors_against_noisy_ones(text_of, keys, kept_step, table):
    history = [{"step": step, "validation_loss": step / 10, "plain_loss": 0.5} for step in (1, 2)]
    outlook = {"kept_step": kept_step, "sentences": ["One", "Two"]}
    text = text_of(described(**keys), RUN | {"history": history, "outlook": outlook})
    assert "no clean images" in text and table in text and "* Two." in text


def test_licences_are_read_from_the_front_matter(tmp_path):
    assert read_licences(tmp_path) == ("not stated", [])
    front_matter = "license: mit\ntraining_data: [{license: b}, {license: a}, {license: b}]\n"
    (tmp_path / "README.md").write_text(f"---\n{front_matter}---\nText\n---\nMore text")
    assert read_licences(tmp_path) == ("mit", ["a", "b"])
