"""A volume denoiser that sees the slices before and after, in training and restoration."""

from fractions import Fraction

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_volume
from restoring import run

from emdiffuse.core.batch import Batch
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.intensity import from_network_units, network_input
from emdiffuse.stores.volume import open_volume


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """A small denoiser with context, as if learned from hidden pixels; random weights."""
    torch.manual_seed(0)
    spec = NativeSpec(
        conditions=3, channels=8, multipliers=(1, 2), blocks=1, residual_scale=0.2, blind_spot=(0, 2)
    )
    network = build_network(spec)
    torch.nn.init.normal_(network.head.exit.weight, std=0.1)
    folder = tmp_path_factory.mktemp("context") / "best"
    save_model(
        folder, network, ModelDescription(task="emdiffuse-n", network=spec, learned_from="hidden pixels")
    )
    return folder


def test_slice_is_never_its_own_neighbour():
    assert [context_slices(z, 3) for z in range(3)] == [(1, 0, 1), (0, 1, 2), (1, 2, 1)]
    assert [context_slices(z, 5, missing=[1, 4]) for z in (0, 2, 3)] == [(2, 0, 2), (0, 2, 3), (2, 3, 2)]
    with pytest.raises(DataError, match="one slice"):
        context_slices(0, 2, missing=[1])


def test_tiles_read_the_neighbours(specimen, model, tmp_path):
    values = specimen[:4, :64, :64]
    store = write_volume(tmp_path / "a.ome.zarr", values, (30, 10, 10), missing=[2])
    plan = run(store, model, tmp_path / "r", samples=1, texture=None, steps=None, name=None)
    made = open_volume(plan.restored / "restored")
    opened = RestorationModel.load(model)
    unit = network_input(values, open_volume(store).intensity.at(range(4)))
    before, missing, after = made.array[:, :, :][1:].astype(float)
    assert np.abs(missing - (before + after) / 2).mean() < 1
    for z in (0, 1, 3):
        known = torch.from_numpy(unit[list(context_slices(z, 4, [2]))])[None]
        alone, _ = opened.restore(Batch.of_images(known), plan.sampler, lambda sample, step: None)
        wanted = from_network_units(alone[0].numpy(), made.intensity.at([z]))
        inner = slice(24, 40)  # tiles reach past the edges, where the image is mirrored
        actual = made.array[:, :, :][z, inner, inner].astype(float)
        assert np.abs(actual - np.clip(np.rint(wanted[0]), 0, 255)[inner, inner]).max() <= 1, z
        turned = known.roll(1, 1)
        assert (opened.restore(Batch.of_images(turned), plan.sampler, None)[0] - alone).abs().max() > 0.01


@pytest.mark.slow
def test_stack_is_denoised_with_context_and_then_interpolated(specimen, model, small_model, tmp_path):
    values = specimen[:13:3, :64, :64]
    tifffile.imwrite(tmp_path / "a.tif", values, photometric="minisblack")
    context = Enhancement(model, factor=Fraction(3), device="cpu")
    enhance(tmp_path / "a.tif", tmp_path / "denoised.tif", context)
    denoised = tifffile.imread(tmp_path / "denoised.tif")
    assert denoised.shape == values.shape and (denoised != values).mean() > 0.5
    settings = Enhancement(small_model, factor=Fraction(3), device="cpu")
    enhance(tmp_path / "denoised.tif", tmp_path / "filled.tif", settings)
    filled = tifffile.imread(tmp_path / "filled.tif")
    assert len(filled) == 13 and np.array_equal(filled[::3], denoised)

    tifffile.imwrite(tmp_path / "one.tif", values[0], photometric="minisblack")
    with pytest.raises(DataError, match=r"one\.tif: .*neighbouring"):
        enhance(tmp_path / "one.tif", tmp_path / "o.tif", context)
    assert not (tmp_path / "o.tif").exists()


def test_images_without_neighbours_are_refused(specimen, model, tmp_path):
    images = write_volume(tmp_path / "i.ome.zarr", specimen[:4, :64, :64], (10, 10, 10), kind="images")
    words = r"i\.ome\.zarr: .*neighbouring"
    with pytest.raises(DataError, match=words):
        run(images, model, tmp_path / "r", samples=1, texture=None, steps=None, name=None)
