"""From an image file to the result, the authors' networks see the intensities that they were trained on."""

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_volume
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli.app import app
from emdiffuse.config import Restoration, Sampler
from emdiffuse.core.networks.unet import UNet
from emdiffuse.models.description import PUBLISHED_SCHEDULE, ModelDescription, Objective
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UnetSpec
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan, write_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.stores.intensity import Intensity, to_network_units, to_published_range

IMPORTED_EARLIER = {"objective": Objective(prediction="epsilon", schedule=PUBLISHED_SCHEDULE, clip=(-1, 1))}
TRAINED_EARLIER = {"objective": Objective(prediction="epsilon")}


@pytest.fixture
def seen(monkeypatch, without_bound):
    """Make the network draw the negative of its first condition, and collect the conditions."""
    conditions = []

    def forward(self, x, gamma, index=None):
        conditions.append(x[:, :-1].numpy().copy())
        gamma = gamma.reshape(-1, 1, 1, 1)
        return (x[:, -1:] + gamma.sqrt() * x[:, :1]) / (1 - gamma).sqrt()

    monkeypatch.setattr(UNet, "forward", forward)
    return conditions


@pytest.fixture
def stack(specimen):
    """Slices that fill a third of 8 bits, away from the middle, and differ in brightness."""
    return specimen[:12:4, :64, :64] // 3 + np.array([20, 40, 25], np.uint8)[:, None, None]


def tiny_model(folder, task="emdiffuse-n", **keys):
    gaps = task.startswith("v")
    spec = UnetSpec(in_channels=2 + gaps, slice_index=gaps, multipliers=(1,), blocks=1)
    save_model(folder, build_network(spec), ModelDescription(task=task, network=spec, **keys))
    return folder


def run(*arguments):
    done = CliRunner().invoke(app, list(map(str, arguments)))
    assert done.exit_code == 0, done.output


def enhanced(folder, values, model, *options):
    tifffile.imwrite(folder / "scan.tif", values, photometric="minisblack")
    run("enhance", folder / "scan.tif", folder / "result.tif", "--model", model, "--steps", 2, *options)
    return tifffile.imread(folder / "result.tif")


@pytest.mark.slow
def test_imported_checkpoint_maps_0_and_255_to_the_ends_of_its_range(tmp_path, stack, seen):
    with torch.device("meta"):
        weights = UNet(2).state_dict()
    zeros = {f"denoise_fn.{name}": torch.zeros(()).expand(each.shape) for name, each in weights.items()}
    torch.save(zeros, tmp_path / "best_Network.pth")
    run("import-weights", tmp_path / "best_Network.pth", "--task", "emdiffuse-n", "--out", tmp_path / "model")
    result = enhanced(tmp_path, stack[0], tmp_path / "model")
    np.testing.assert_allclose(seen[0][0, 0, :64, :64], stack[0] / 127.5 - 1, atol=1e-5)
    np.testing.assert_array_equal(result, 255 - stack[0])


@pytest.mark.parametrize(
    "keys", [IMPORTED_EARLIER, pytest.param({"published_range": True}, marks=pytest.mark.exhaustive)]
)
def test_gaps_are_filled_from_the_grey_values_as_measured(tmp_path, stack, seen, keys):
    model = tiny_model(tmp_path / "model", "vemdiffuse-a", **keys)
    result = enhanced(tmp_path, stack, model, "--factor", 3)
    np.testing.assert_allclose(seen[0][0, :, :64, :64], stack[[1, 0]] / 127.5 - 1, atol=1e-5)
    np.testing.assert_array_equal(result[::3], stack)
    for position in (1, 2):
        np.testing.assert_array_equal(result[position::3], 255 - stack[1:])
    np.testing.assert_array_equal(emdiffuse.restore(stack, model, factor=3, steps=2)[4:6], result[4:6])


def test_super_resolution_keeps_the_range(tmp_path, stack, seen):
    result = enhanced(tmp_path, stack[0], tiny_model(tmp_path / "model", "emdiffuse-r", **IMPORTED_EARLIER))
    assert result.mean() == pytest.approx(255 - stack[0].mean(), abs=0.2)


@pytest.mark.parametrize("dtype", [np.dtype("uint8"), np.dtype("int8")])
@pytest.mark.parametrize("sign", [1, -1])
def test_ends_of_8_bits_are_those_of_the_range_in_either_contrast(dtype, sign):
    scaling = Intensity(low=30, high=90, invert=sign < 0).at()
    gain, offset = to_published_range(scaling, dtype)
    ends = to_network_units([np.iinfo(dtype).min, np.iinfo(dtype).max], scaling)
    np.testing.assert_allclose(gain * ends + offset, [-sign, sign], atol=1e-5)


@pytest.mark.parametrize(("dtype", "gain", "offset"), [("uint16", 16, 30000), ("float32", 1e-3, -5)])
def test_other_types_get_the_contrast_of_the_authors_scans(tmp_path, stack, seen, dtype, gain, offset):
    image = (gain * stack[0].astype(float) + offset).astype(dtype)
    result = enhanced(tmp_path, image, tiny_model(tmp_path / "model", **IMPORTED_EARLIER))
    np.testing.assert_allclose(np.percentile(seen[0], (0.5, 99.5)), (-0.4, 0.4), atol=0.02)
    mirrored = np.percentile(image, (0.5, 99.5)).sum() - image
    np.testing.assert_allclose(result, mirrored, atol=gain)


def test_network_that_was_trained_in_the_measured_range_keeps_it(tmp_path, stack, seen):
    enhanced(tmp_path, stack[0], tiny_model(tmp_path / "model", **TRAINED_EARLIER))
    np.testing.assert_allclose(np.percentile(seen[0], (0.5, 99.5)), (-1, 1), atol=0.05)


def test_result_that_began_in_the_measured_range_keeps_it(tmp_path, stack, seen):
    volume = write_volume(tmp_path / "scan.ome.zarr", stack[:1], (5, 5, 5))
    model = tiny_model(tmp_path / "model", **IMPORTED_EARLIER)
    settings = Restoration(dataset="scan", model="m", sampler=Sampler(steps=1))
    path = tmp_path / "restored/plan.json"
    plan = make_plan(volume, model, settings, path)
    assert plan.published_range
    write_plan(plan.but(published_range=False), path)
    restore(read_plan(path), 1, 1, device="cpu")
    again = make_plan(volume, model, settings, path)
    assert again.hash == plan.hash and not again.published_range
