"""The recipes that `init` and `adapt` propose."""

from dataclasses import replace

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_pairs
from torch.utils.flop_counter import FlopCounterMode

from emdiffuse.config import Config, Model, read_config
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.batch import Batch
from emdiffuse.core.process import Draws
from emdiffuse.models.description import read_description
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.processes import new_process
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.workflow import WORKFLOW_ROOT
from emdiffuse.training.feed import draw_batch
from emdiffuse.training.recipes import fine_tuning_recipe, measure_disturbances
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
@pytest.mark.parametrize("noise", [0, 40])
def test_minutes_of_init_set_steps_and_data_on_either_device(specimen, tmp_path, noise):
    images = np.random.default_rng(0).normal(specimen[:64:8], noise).clip(0, 255).astype(np.uint8)
    tifffile.imwrite(tmp_path / "scans.tif", images, photometric="minisblack")

    def trained(partition, minutes):
        folder = tmp_path / f"{partition}-{minutes}"
        cluster = ClusterSettings(gpu_partition=partition)
        options = InitOptions((str(tmp_path / "scans.tif"),), images=True, cluster=cluster, minutes=minutes)
        initialise(folder, replace(options, task="emdiffuse-n"))
        return next(model for model in read_config(folder / "config.yaml").models.values() if model.datasets)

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


def test_fine_tuned_denoiser_sees_simulated_noise_in_some_examples(specimen, tmp_path):
    clean = specimen[:16:8, :64, :64]
    store = write_pairs(tmp_path / "a.zarr", [(image + np.float32(40), image) for image in clean])
    model = Model(
        task="emdiffuse-n", datasets=("a",), **fine_tuning_recipe("emdiffuse-n", "emdiffuse-n", "cpu")
    )
    cut_patches([store], model, tmp_path / "p.zarr")
    examples = [draw_batch(PatchStore(tmp_path / "p.zarr"), model, step, np.arange(4)) for step in range(20)]
    noise = torch.cat([(batch.condition - target).std((1, 2, 3)) for batch, target in examples])
    assert 0.1 < (noise > 0.01).float().mean() < 0.4  # the recorded inputs are only brighter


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
