"""Configurations with removed keys open and name them; nothing is computed that needs one."""

import numpy as np
import pytest
import yaml
from helpers import write_volume

import emdiffuse
from emdiffuse.config import Restoration, json_schema, validate
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.runtime.errors import ConfigError

DATASETS = "datasets: {a: {source: a.tif}, b: {source: b.tif}}\n"
MODEL = "models: {m: {task: vemdiffuse-a, datasets: [a], factor: 4, %s}}"
RESTORATIONS = "restorations: [{dataset: a, %s}, {dataset: b, %s}]"
AFTER_DENOISING = "restorations: [{dataset: a, model: emdiffuse-n}, {dataset: a, %s}]"


def opened(text):
    return validate(yaml.safe_load(DATASETS + text), require_raw=False)


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ("decide: false", "decide"),
        ("datasets: {a: {source: a.tif, channel: all}}", "channel: all"),
        (RESTORATIONS % ("only_if_better: false", "only_if_better: true"), "only_if_better"),
        (RESTORATIONS % ("sampler: {ensemble: 8}", "sampler: {ensemble: 8}"), "sampler.ensemble"),
        (AFTER_DENOISING % "model: linear, real_slices: emdiffuse-n", "real_slices"),
        (MODEL % "training: {feed: nonsense}", "training.feed"),
        (MODEL % "patches: {restorer: vemdiffuse@9}", "patches.restorer"),
        (MODEL % "patches: {left_out_slices: true}", "patches.left_out_slices"),
        (MODEL % "patches: {context: 0}", "patches.context"),
        (MODEL % "training: {blind_spot: null}", "training.blind_spot"),
    ],
)
def test_removed_key_is_named_once(text, key, caplog):
    opened(text)
    (message,) = caplog.messages
    assert f"`{key}`" in message
    assert f"'{key.rpartition('.')[2]}':" not in str(json_schema())


def test_warning_says_that_removing_the_restorer_repeats_a_training(caplog):
    with_key = opened(MODEL % "patches: {restorer: vemdiffuse@9}")
    (message,) = caplog.messages
    assert with_key.models != opened(MODEL % "patches: {}").models
    assert "trained again" in message


def test_denoiser_of_single_scans_is_named_when_its_configuration_is_opened(caplog):
    opened("models: {mine: {task: emdiffuse-n, datasets: [a]}}")
    (message,) = caplog.messages
    assert "'mine'" in message and "scan some fields twice" in message


def test_current_keys_are_opened_in_silence(caplog):
    opened(MODEL % "training: {steps: 3}" + "\n" + RESTORATIONS % ("sampler: {seed: 1}", "name: decide"))
    assert not caplog.messages


@pytest.mark.parametrize("keys", ["real_slices: emdiffuse-n", "model: linear, real_slices: linear"])
def test_real_slices_that_no_result_can_have_are_refused_at_once(keys):
    with pytest.raises(ConfigError, match=r"1\.real_slices: .*`denoiser`"):
        opened(AFTER_DENOISING % keys)


@pytest.mark.parametrize("keys", [{"real_slices": "n"}, {"sampler": {"ensemble": 8}}])
def test_no_restoration_is_planned_with_a_removed_key(keys, tmp_path):
    volume = write_volume(tmp_path / "a.ome.zarr", np.zeros((3, 32, 32), np.uint8), (40, 10, 10))
    settings = Restoration(dataset="a", model="linear", **keys)
    with pytest.raises(ConfigError, match="was removed"):
        make_plan(volume, model_folder("linear"), settings, tmp_path / "out/plan.json")
    assert not (tmp_path / "out").exists()


def test_removed_keyword_is_refused(specimen):
    with pytest.raises(ConfigError, match=r"ensemble.* was removed"):
        emdiffuse.restore(specimen[0, :64, :64], ensemble=8)
