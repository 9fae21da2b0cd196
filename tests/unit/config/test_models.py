"""Which keys of a model suit its task and its network."""

import pytest
import yaml

from emdiffuse.config.models import Model, Training
from emdiffuse.config.settings import parse
from emdiffuse.runtime.errors import ConfigError

KINDS = {
    "denoiser": {"task": "emdiffuse-n"},
    "upsampler": {"task": "emdiffuse-r"},
    "isotropic": {"task": "vemdiffuse-i", "factor": 6},
    "lateral": {"task": "vemdiffuse-a", "factor": 6},
}
ALL = " ".join(KINDS)


def model(kind, keys=""):
    values = {"datasets": ["a"], **KINDS[kind]}
    for key, value in yaml.safe_load(f"{{{keys}}}").items():
        values[key] = values.get(key, {}) | value if isinstance(value, dict) else value
    return parse(Model, values)


@pytest.mark.parametrize(
    ("keys", "accepting"),
    [
        ("factor: 4", "isotropic lateral"),
        ("thickness: 1", "isotropic lateral"),
        ("augmentation: {disturbances: true}", "isotropic lateral"),
        ("augmentation: {denoiser: emdiffuse-n@10}", "isotropic lateral"),
        ("augmentation: {denoiser: emdiffuse-n@10}, network: {architecture: unet}", ""),
        ("augmentation: {scan_noise: {share: 0.1}}", "denoiser"),
        ("augmentation: {scan_noise: {share: 0, level: [0.1, 0.1]}}", ALL),
        ("augmentation: {scan_noise: {level: [0.2, 0.1]}}", ""),
        ("patches: {validation_datasets: [a]}", ALL),
        ("patches: {axes: [y]}", "isotropic"),
        ("patches: {restored_planes: true}", "lateral"),
        ("patches: {measured_planes: true}, network: {architecture: unet}", "lateral"),
        ("patches: {sections: [a]}", "isotropic"),
        ("training: {uncertainty_share: 1, init_from: null}", ""),
        ("training: {uncertainty_share: 1, init_from: other}", ALL),
        ("network: {mean: {}}", "denoiser upsampler"),
        ("network: {mean: {}, multipliers: [1, 2]}", ""),
        ("network: {reverse_process: true}", "denoiser upsampler"),
        ("network: {detail_channels: 8}", "isotropic lateral"),
        ("network: {blocks: [1, 2], multipliers: [1, 2]}", ALL),
        ("network: {blocks: [1, 2, 3], architecture: unet}", ""),
        ("network: {architecture: unet3d}", "isotropic lateral"),
        ("network: {architecture: unet3d}, factor: [4, 6]", ""),
        ("network: {architecture: unet, channels: 24}", ""),
        ("examples: {}", ""),
        ("examples: {recorded: {a: 1}}", ALL),
        ("examples: {simulated: {a: 1}}", "denoiser upsampler isotropic"),
        ("examples: {heavy: {a: 1}}", "denoiser upsampler"),
        ("examples: {recorded: {a: 1}, teacher: emdiffuse-n@10}", "denoiser"),
    ],
)
def test_key_is_accepted_only_where_it_has_an_effect(keys, accepting):
    for kind in KINDS:
        if kind in accepting.split():
            model(kind, keys)
        else:
            with pytest.raises(ConfigError):
                model(kind, keys)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("patches: {validation_datasets: [c, b, a]}", "names b, which is not"),
        ("examples: {recorded: {c: 1, b: 1, a: 1}}", "names b, which is not"),
        ("network: {dropout: 0.1}", "is for unet and unet3d, not for the architecture native"),
        ("network: {options: {a: 1}}", "is for plug-ins, not"),
        ("training: {loss: difficulty}", "is for unet and unet3d, not"),
        ("training: {loss: mine}", "there is no loss 'mine'"),
    ],
)
def test_refusal_names_what_would_fit(keys, message, monkeypatch):
    monkeypatch.delenv("EMDIFFUSE_PLUGINS", raising=False)
    with pytest.raises(ConfigError, match=message):
        model("denoiser", keys)


def test_name_of_a_plug_in_is_checked_later():
    assert model("denoiser", "training: {loss: Mine}, plugins: [mine.py]").training.loss == "Mine"


def test_given_weights_need_no_training_keys():
    assert parse(Model, {"task": "vemdiffuse-i", "weights": "w", "plugins": ["a.py"]}).factors == (1,)
    with pytest.raises(ConfigError, match="`factor` is for training"):
        parse(Model, {"task": "vemdiffuse-i", "weights": "w", "factor": 6})


def test_properties_follow_from_the_keys():
    gaps = model("isotropic", "factor: [6, 4, 6], thickness: [1, 0.5], examples: {simulated: {a: 1}}")
    assert (gaps.factors, gaps.thicknesses, gaps.simulates_examples) == ((4, 6), (0.5, 1), True)
    assert not model("denoiser").simulates_examples
    assert model("denoiser", "recipe: published").network.architecture == "unet"


def test_part_of_a_training_run_has_a_share_of_its_limits():
    training = Training(steps=10, minutes=8, uncertainty_share=0.5, extra_steps=3)
    parts = [training.part(0.25), training.part(0), Training(steps=10).part(0.5)]
    limits = [(part.steps, part.minutes, part.uncertainty_share) for part in parts]
    assert limits == [(2, 2, 0), (1, None, 0), (5, None, 0)]
    assert training.rounds == (10, 3)
    assert [Training(batch=8, mean_share=share).trains_sampler for share in (0.9, 0.95)] == [True, False]
