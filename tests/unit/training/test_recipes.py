"""The recipes that `init` and `adapt` propose."""

from dataclasses import replace

import numpy as np
import pytest
import tifffile
import torch
from learning import TINY_NETWORK, save_tiny_model
from torch.utils.flop_counter import FlopCounterMode

from emdiffuse.config import Config, Model, read_config
from emdiffuse.config.defaults import with_training_defaults
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import Draws
from emdiffuse.models.description import read_description
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.processes import new_process
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.workflow import WORKFLOW_ROOT
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training import recipes
from emdiffuse.training.recipes import fine_tuning_recipe, measure_disturbances
from emdiffuse.training.starting_model import width_notices
from emdiffuse.training.state import network_spec


def step_flops(model):
    """Count the operations of a step from two examples, one for the mean and one for the sampler."""
    initial = model.training.init_from and read_description(model_folder(model.training.init_from)).network
    network = build_network(network_spec(model, 0.2, initial))
    (slices, depth), side = (4, 5) if TASKS[model.task].volumetric else (1, 1), model.patches.size
    ones = torch.ones(2)
    batch = Batch(torch.zeros(2, slices, side, side), torch.full((2, depth), 0.5), 6 * ones, 0 * ones)
    process = new_process(network, model.training)
    arguments, _ = process.example(batch, torch.zeros(2, depth, side, side), Draws(0, 2))
    with FlopCounterMode(display=False) as counter:
        network(*arguments).sum().backward()
    return counter.get_total_flops() * model.training.batch / 2


@pytest.mark.slow
@pytest.mark.parametrize("task", ["emdiffuse-n", "vemdiffuse-i"])
@pytest.mark.parametrize("side", [200, 2000])
def test_step_on_a_gpu_has_half_a_teraflop(task, side):
    sections = fine_tuning_recipe(task, task.removesuffix("-i"), "gpu", side)
    gaps = {"factor": 6} if TASKS[task].volumetric else {}
    assert step_flops(Model(task=task, datasets=("a",), **gaps, **sections)) >= 0.5e12


@pytest.mark.parametrize(
    ("device", "precision"), [("cpu", "auto"), ("cpu with bfloat16", "bfloat16"), ("gpu", "auto")]
)
def test_precision_suits_the_device(device, precision):
    model = Model(
        task="emdiffuse-n", datasets=("a",), **fine_tuning_recipe("emdiffuse-n", "emdiffuse-n", device)
    )
    assert model.training.precision == precision


@pytest.mark.slow
def test_minutes_of_init_set_steps_and_data_on_either_device(specimen, tmp_path):
    images = specimen[:64:8]
    tifffile.imwrite(tmp_path / "scans.tif", images, photometric="minisblack")

    def trained(partition, minutes):
        folder = tmp_path / f"{partition}-{minutes}"
        cluster = ClusterSettings(gpu_partition=partition)
        options = InitOptions((str(tmp_path / "scans.tif"),), images=True, cluster=cluster, minutes=minutes)
        initialise(folder, replace(options, task="emdiffuse-n"))
        (model,) = (model for model in read_config(folder / "config.yaml").models.values() if model.datasets)
        return with_training_defaults(model, is_noisy=False)

    on_cpu, on_gpu = ([trained(partition, minutes) for minutes in (5, 50)] for partition in (None, "gpu"))
    for short, long in (on_cpu, on_gpu):
        assert (short.training.minutes, long.training.minutes) == (5, 50)
        assert long.training.steps == 10 * short.training.steps
        assert long.patches.limit == 10 * short.patches.limit
    assert on_gpu[0].training.batch > 10 * on_cpu[0].training.batch


def test_example_of_a_wider_network_has_twice_the_channels():
    model = parse(Config, (WORKFLOW_ROOT / "config/wide.yaml").read_text()).models["wide"]
    shipped = read_description(model_folder("vemdiffuse")).network
    assert network_spec(model, 0.2).channels == 2 * shipped.channels


def test_thin_training_slices_get_only_the_noise_that_they_lack(specimen):
    random = np.random.default_rng(0)
    quiet, noisy = (random.normal(specimen[:8], sigma) for sigma in (9, 15))
    whole, lacking = (measure_disturbances(noisy, False, training)["noise"] for training in (None, quiet))
    assert 0.65 * whole < lacking < 0.85 * whole
    assert measure_disturbances(quiet, False, noisy) == {"noise": 0}
    assert measure_disturbances(noisy, True, quiet)["noise"] == whole


@pytest.mark.parametrize("architecture", ["native", "unet"])
def test_fine_tuning_keeps_the_width_of_its_start(architecture):
    def model(**width):
        network = {"architecture": architecture, **width}
        return Model(task="vemdiffuse-i", datasets=["a"], factor=4, network=network)

    start = network_spec(model(channels=64, multipliers=[1, 2]), 1.0)
    assert network_spec(model(channels=96, multipliers=[1, 2, 4]), 1.0, start) == start


@pytest.mark.parametrize("device", ["cpu", "gpu"])
def test_steps_and_data_follow_the_time(device):
    def fitted(minutes, **own):
        recipe = {"patches": {"limit": 1000}, "training": own, "network": {"blocks": 1}}
        result = recipes.fit_to_time_budget(recipe, device, minutes)
        assert result["network"] == recipe["network"]
        return result["training"], result["patches"]["limit"]

    assert fitted(None, steps=7) == ({"steps": 7}, 1000)
    default, limit = fitted(None)
    assert (default["minutes"], limit) == ({"cpu": 10, "gpu": 20}[device], 1000)  # as the manual says
    assert fitted(2 * default["minutes"], steps=7) == (
        {key: 2 * value for key, value in default.items()},
        2000,
    )
    assert 10 < fitted(0.001)[1] < 1000 < fitted(100_000)[1] < 100_000


def test_gpu_gets_as_many_pixels_with_either_patch_and_several_gpus_can_share_them():
    (small, many), (large, few) = recipes.gpu_settings(side=200), recipes.gpu_settings(side=2000)
    assert small["size"] < large["size"]
    assert many["batch"] * small["size"] ** 2 == few["batch"] * large["size"] ** 2
    assert many["batch"] % 24 == few["batch"] % 24 == 0


@pytest.mark.parametrize(
    ("task", "network"),
    [
        ("vemdiffuse-i", {"detail_channels": 8}),
        ("emdiffuse-n", {"mean": TINY_NETWORK | {"decoder_blocks": (1,)}}),
    ],
)
def test_faster_network_gets_a_larger_batch_only_on_a_gpu(tmp_path, task, network):
    starts = [str(save_tiny_model(tmp_path / name, task, keys)) for name, keys in [("a", {}), ("b", network)]]
    for device in ("cpu", "gpu"):
        usual, faster = (fine_tuning_recipe(task, start, device)["training"]["batch"] for start in starts)
        assert faster > usual if device == "gpu" else faster == usual


@pytest.mark.parametrize(("task", "has_mean"), [*((task, False) for task in TASKS), ("emdiffuse-n", True)])
def test_recipe_suits_its_task_and_a_starting_model_of_the_user(tmp_path, task, has_mean):
    is_image = not TASKS[task].volumetric
    mean = TINY_NETWORK | {"keep_periodic": True} if has_mean else None
    start = str(save_tiny_model(tmp_path / "start", task, {"mean": mean}))
    recipe = fine_tuning_recipe(task, start, "cpu")
    model = Model(task=task, datasets=["a"], factor=None if is_image else 3, **recipe)
    assert (model.training.init_from, model.network.channels, model.network.blocks) == (start, 8, 1)
    assert model.network.reverse_process == bool(model.network.mean) == bool(mean)
    assert model.training.trains_sampler == bool(mean or not is_image)
    assert model.augmentation.transposition != is_image
    noise = model.augmentation.scan_noise
    assert bool(noise and 0 < noise.share < 0.5) == (task == "emdiffuse-n")
    assert (len(model.patches.axes) == 3) == (task == "vemdiffuse-i")
    assert model.patches.restored_planes == (task == "vemdiffuse-a")
    assert model.training.batch * model.training.mean_share % 1 == 0


@pytest.mark.parametrize(
    "keys",
    [{"network": {"conditions": 3}}, {"network": {"blind_spot": (0, 0)}, "learned_from": "hidden pixels"}],
)
def test_denoiser_of_other_inputs_is_not_fine_tuned_on_pairs(tmp_path, keys):
    with pytest.raises(ConfigError, match="use `--model emdiffuse-n`"):
        fine_tuning_recipe("emdiffuse-n", str(save_tiny_model(tmp_path / "start", **keys)), "cpu")


def test_denoiser_of_repeated_scans_is_fine_tuned_without_what_needs_clean_images():
    recipe = fine_tuning_recipe("emdiffuse-n", "emdiffuse-n", "gpu", is_noisy=True)
    model = Model(task="emdiffuse-n", datasets=["a"], **recipe)
    assert model.training.init_from == "emdiffuse-n"
    assert not (
        model.training.uncertainty_share or model.network.reverse_process or model.augmentation.scan_noise
    )


def test_more_time_and_smaller_images_allow_more_pairs():
    def count(minutes, side):
        return recipes.usable_pair_count(minutes, side**2, "cpu")

    assert count(60, 100) > count(10, 100) > count(10, 2000)
    assert count(0.01, 10_000) > 2, "some pairs must be held out"


def test_noise_is_measured_relative_to_the_range_of_the_tissue():
    noise = np.random.default_rng(0).normal(size=(1, 128, 128))
    tissue = np.linspace(50, 150, 128) + 0 * noise
    disturbances = measure_disturbances(tissue + 2 * noise, thick=True)
    assert disturbances == {"noise": pytest.approx(0.02, abs=0.001), **recipes.RESIDUAL_DISTURBANCES}
    assert not recipes.is_noisy(tissue + 0.5 * noise) and recipes.is_noisy(tissue + 20 * noise)


@pytest.mark.parametrize(
    ("network", "ignored"),
    [({}, []), ({"channels": 8}, []), ({"channels": 16, "multipliers": [1, 2]}, ["channels", "multipliers"])],
)
def test_width_that_fine_tuning_ignores_is_named(tmp_path, network, ignored):
    model = Model(
        task="emdiffuse-n", datasets=["a"], network=network, training={"init_from": str(tmp_path / "start")}
    )
    assert not list(width_notices(model, "m"))  # it is still to be made
    save_tiny_model(tmp_path / "start")
    assert [notice.split()[0] for notice in width_notices(model, "m")] == [
        f"models.m.network.{key}" for key in ignored
    ]
