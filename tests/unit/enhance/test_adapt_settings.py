"""The recipe of `adapt` suits the starting model, the device and the time."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import adapt_settings
from emdiffuse.enhance.adapt_settings import TRAINING_SCHEDULE
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.specs import NativeSpec
from emdiffuse.project.creation.proposal import ModelToTrain
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(adapt_settings, name, mock)
        return mock

    return install


@pytest.mark.parametrize(
    ("device", "minutes", "pixels", "count"),
    [("cpu", 10, 100, 150), ("cpu", 10, 7e6, 9), ("cuda:0", 10, 7e6, 150), ("cpu", 0.1, 100, 8)],
)
def test_number_of_pairs_follows_the_time_and_on_a_cpu_their_size(device, minutes, pixels, count, stub):
    stub("resolve_device", device)
    assert adapt_settings.usable_pair_count(minutes, pixels, Enhancement(None)) == count


@pytest.mark.parametrize(
    ("noisy", "factors", "architecture", "is_first", "expected"),
    [
        (True, (), "native", False, {"recipe": "noisy", "gpu": True, "fitted": "gpu"}),
        (True, (), "native", True, {"recipe": "noisy"}),
        (False, (6,), "native", True, {"recipe": "planes"}),
        (False, (6,), "published", False, {"recipe": "planes", "fitted": "gpu"}),
        (False, (6,), "native", False, {"recipe": "init", "fitted": "gpu"}),
        (False, (), "published", True, {"recipe": "init"}),
    ],
)
def test_recipe_depends_on_the_task_the_network_and_the_version(
    noisy, factors, architecture, is_first, expected, stub
):
    stub("resolve_device", "cuda:0")
    stub("inherited_network_settings", {"architecture": architecture})
    stub("gpu_settings", (None, {"gpu": True}))
    stub("_noisy_slices_recipe", {"training": {"recipe": "noisy"}})
    stub("_interpolated_planes_recipe", {"training": {"recipe": "planes"}})
    stub("fine_tuning_settings", {"training": {"recipe": "init"}})
    stub(
        "fit_to_time_budget",
        side_effect=lambda keys, kind, _: {"training": keys["training"] | {"fitted": kind}},
    )
    stub("parse", side_effect=lambda section, keys: keys["training"])
    proposal = Mock(model=Mock(ModelToTrain, noisy=noisy, factors=factors, task="task", datasets=[]))
    start = model_ref("linear")
    shared = {"init_from": str(start), "minutes": 3, "seed": 7, "steps": 100_000, "patience": None}
    assert adapt_settings.proposed_model(proposal, Enhancement(start), 3, 7, is_first) == expected | shared


def denoiser(learned_from=None, mean=False, has_variance=False, denoises_images=True):
    network = SimpleNamespace(mean=mean, blind_spot="spot")
    keys = {"learned_from": learned_from, "has_variance": has_variance, "denoises_images": denoises_images}
    return SimpleNamespace(network=network, context=0, **keys)


@pytest.mark.parametrize(
    ("start", "share"), [(denoiser(), 0.75), (denoiser(mean=True), 1), (denoiser(has_variance=True), 1)]
)
def test_denoiser_keeps_the_scan_direction_and_trains_an_own_mean_alone(start, share, stub):
    stub("smallest_shape", (9, 500, 500))
    assert adapt_settings._noisy_slices_recipe(None, start, "m") == {
        "patches": {"size": 64, "limit": 4000, "context": 0, "overlap": 0},
        "augmentation": {"transposition": False},
        "training": {**TRAINING_SCHEDULE, "mean_share": share},
    }


def test_other_models_need_hidden_pixels_or_pairs(stub):
    stub("smallest_shape", (9, 500, 500))
    assert adapt_settings._noisy_slices_recipe(None, denoiser("hidden pixels"), "m")["training"]["blind_spot"]
    with pytest.raises(ConfigError, match="cannot be adapted without ground truth"):
        adapt_settings._noisy_slices_recipe(None, denoiser(denoises_images=False), "m")


@pytest.mark.parametrize(
    ("kind", "largest", "thickness", "expected"),
    [(NativeSpec, 12, 0, True), (NativeSpec, 11, 0, False), (NativeSpec, 12, 1, False), (dict, 12, 0, False)],
)
def test_slices_are_left_out_only_if_thin_and_the_network_covers_twice_the_factor(
    kind, largest, thickness, expected, stub
):
    stub("smallest_shape")
    sized = stub("fitting_patch_size", 48)
    stub("gap_length", side_effect=lambda factor, thickness: factor + 1)
    start = Mock(network=Mock(kind, factors=(2, largest)))
    keys = adapt_settings._interpolated_planes_recipe(Mock(sources=[Mock(ratio=6)]), (4, 6), start, thickness)
    assert keys["patches"] == {"size": 48, "limit": 4000, "left_out_slices": expected}
    assert sized.call_args.args[2:] == (6, 7)
