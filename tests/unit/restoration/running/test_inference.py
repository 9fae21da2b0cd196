"""Batches, halved when memory runs out, and compiled networks: the same volume."""

import re
from dataclasses import replace

import numpy as np
import pytest
import torch
from made_up_plans import plan_for, tissue, volume_of
from restoring import settings, volumes
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode

from emdiffuse.core import published, samplers, schedules
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.networks.unet import UNet
from emdiffuse.core.samplers import SAMPLERS
from emdiffuse.core.tiles import tiles_in_box
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import to_channels_last
from emdiffuse.models.networks.compilation import CompiledNetwork
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.footprint import gpu_batch_size
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import ConfigError


class Cramped(nn.Module):
    """A network that runs out of memory above `most` tiles, except in its first `lucky_calls`."""

    def __init__(self, network, most, lucky_calls):
        super().__init__()
        self.network, self.most, self.lucky_calls = network, most, lucky_calls

    def forward(self, x, *others):
        self.lucky_calls -= 1
        if len(x) > self.most and self.lucky_calls < 0:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return self.network(x, *others)


def with_memory(small_model, most=1000, lucky_calls=0):
    model = RestorationModel.load(small_model)
    return replace(model, network=Cramped(model.network, most, lucky_calls))


def restored(dataset, small_model, folder, model, batch):
    """Return the plan of a restoration by a loaded model, with 8 tiles in a block."""
    plan = make_plan(dataset, small_model, settings(block=(2, 2, 2)), folder / "plan.json")
    restore(read_plan(folder / "plan.json"), 1, 1, "cpu", model, batch)
    stitch(read_plan(folder / "plan.json"), 1, 1)
    pyramid(read_plan(folder / "plan.json"))
    return plan


def test_cpu_batch_size_is_one(small_model, reference):
    model = RestorationModel.load(small_model)
    assert gpu_batch_size(reference.grid, model.description, model.memory) == 1
    assert resolve_device("cpu") == "cpu" and resolve_device("auto") in ("cpu", "cuda", "mps")


@pytest.mark.parametrize(
    ("device", "word"),
    [
        ("cuda", "CUDA"),
        ("cuda:0", "CUDA"),
        ("mps", "Apple"),
        ("gpu", "auto"),
        ("cuda:one", "auto"),
        ("", "auto"),
    ],
)
def test_missing_device_gives_one_line_error(monkeypatch, device, word):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: False)
    with pytest.raises(ConfigError, match=f"'{device}'.*{word}"):
        resolve_device(device)


class NoWideNumbers(TorchDispatchMode):
    """A device without float64, like an Apple GPU."""

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        out = func(*args, **(kwargs or {}))
        assert getattr(out, "dtype", None) is not torch.float64, f"{func} makes float64"
        return out


@pytest.mark.parametrize("sampler", SAMPLERS)
def test_sampling_works_without_64_bit_types(monkeypatch, sampler):
    def narrow(device):
        return torch.float32

    for module in (samplers, schedules, published):
        monkeypatch.setattr(module, "widest_float_dtype", narrow)
    levels = np.linspace(1e-3, 0.999, 4)
    with NoWideNumbers():
        white = torch.ones(1, 3, 4, 4)
        noise = [lambda step: white] if sampler == "ddpm" else []
        out = SAMPLERS[sampler](
            lambda x, gamma: x * gamma.to(x.dtype).view(-1, 1, 1, 1), white, levels, *noise
        )
    assert out.isfinite().all()


@pytest.mark.slow
def test_batch_size_changes_only_rounding(dataset, small_model, reference, tmp_path):
    plan = restored(dataset, small_model, tmp_path, with_memory(small_model), 3)  # the last batch is padded
    difference = np.abs(volumes(plan)[0].astype(int) - volumes(reference)[0])
    assert difference.max() <= 1 and (difference > 0).mean() < 1e-3
    np.testing.assert_allclose(volumes(plan)[1], volumes(reference)[1], atol=1e-2)


@pytest.mark.parametrize("lucky_calls", [0, 1], ids=["at once", "after a batch"])
def test_batch_is_halved_when_memory_runs_out_and_no_tile_is_lost(lucky_calls, small_model, caplog):
    volume = volume_of(tissue(4, 16, 64))  # three gaps of three tiles
    plan = plan_for(volume)
    tiles = tiles_in_box(plan.grid, np.s_[0:13, 0:16, 0:64])
    cramped = with_memory(small_model, most=2, lucky_calls=lucky_calls)
    halved = list(Engine(lambda: cramped, 8).compute(plan, volume, tiles, int))
    single = list(Engine(lambda: with_memory(small_model), 1).compute(plan, volume, tiles, int))
    assert re.findall(r"out of memory.* (\d) tiles", caplog.text) == ["4", "2"]
    assert [part.box for part in halved] == [part.box for part in single]
    torch.testing.assert_close(
        [part.values for part in halved], [part.values for part in single], atol=1e-4, rtol=0
    )


@pytest.mark.parametrize("batch", [None, 4])
def test_oversized_tile_gives_one_line_error(dataset, small_model, tmp_path, batch):
    with pytest.raises(ConfigError, match=r"^tiling.tile: .* 64 "):
        restored(dataset, small_model, tmp_path, with_memory(small_model, most=0), batch)


@pytest.mark.parametrize("dims", [2, 3])
def test_channels_last_gives_the_same_result(dims):
    torch.manual_seed(0)
    depth = (3,) * (dims - 2)
    network = UNet(dims=dims, base_channels=32, multipliers=[1, 2], blocks=1, in_channels=2).eval()
    for parameter in network.parameters():
        nn.init.normal_(parameter, std=0.05)
    x, gamma = torch.randn(2, 2, *depth, 8, 12), torch.tensor([0.3, 0.6])
    with torch.inference_mode():
        plain = network(x, gamma)
        moved = to_channels_last(network)(x, gamma)
    assert (plain - moved).abs().max() <= 1e-5 * plain.abs().max()


def test_channels_last_native_network_gives_the_same_result():
    torch.manual_seed(0)
    network = NativeNetwork(channels=8, multipliers=[1, 2], blocks=1).eval()
    for parameter in network.parameters():
        nn.init.normal_(parameter, std=0.1)
    gaps = torch.tensor([[0.25, 0.5], [0.3, 0.9]]), torch.tensor([3.0, 4.0]), torch.tensor([0.0, 0.5])
    known = (torch.randn(2, 4, 32, 32), *gaps)
    arguments = (torch.randn(2, 2, 32, 32), torch.tensor([0.3, 0.0]), *known)
    with torch.inference_mode():
        plain = network(*arguments)
        moved = to_channels_last(network)(*arguments)
    assert plain.std() > 0 and (plain - moved).abs().max() <= 1e-5 * plain.abs().max()


class Smoothing(nn.Module):
    """A minimal stand-in for a native network."""

    def __init__(self):
        super().__init__()
        self.convolution = nn.Conv2d(5, 5, 3, padding=1)

    def forward(self, x, gamma, condition, positions, factor, thickness):
        return self.convolution(x) * gamma[:, None, None, None] + condition.mean(1, keepdim=True)


@pytest.fixture(params=["traced", pytest.param("inductor", marks=pytest.mark.exhaustive)])
def compiler(request, monkeypatch):
    """Networks are always traced; the slow C++ compiler runs only in an exhaustive run."""
    from torch._inductor import config

    def trace_only(graph, inputs):
        if "no-such-compiler" in config.cpp.cxx:
            raise RuntimeError("No working C++ compiler\nwas found")
        return graph.forward

    if request.param == "traced":
        real = torch.compile
        monkeypatch.setattr(torch, "compile", lambda network, mode: real(network, backend=trace_only))
    with config.patch({"cpp.vec_isa_ok": True}):  # skips trial builds
        yield


@pytest.mark.slow
def test_compiled_network_gives_the_same_result(dataset, small_model, tmp_path, compiler):
    """In batches of 4."""
    torch.manual_seed(0)
    model = replace(RestorationModel.load(small_model), network=Smoothing().eval())
    plans = []
    for name, compilation in (("plain", None), ("compiled", "reduce-overhead")):
        folder = tmp_path / name
        plans.append(make_plan(dataset, small_model, settings(block=(2, 3, 1)), folder / "plan.json"))
        restore(read_plan(folder / "plan.json"), 1, 1, "cpu", model, 4, compilation)
        stitch(read_plan(folder / "plan.json"), 1, 1)
    for plain, compiled in zip(*map(volumes, plans), strict=True):
        difference = np.abs(plain.astype(np.float64) - compiled)
        assert difference.max() <= (1 if plain.dtype == np.uint8 else 1e-3)


def test_missing_compiler_gives_one_line_error(compiler):
    from torch._inductor import config

    network = CompiledNetwork(nn.Conv2d(2, 3, 3).eval(), "default")
    without = config.patch({"cpp.cxx": (None, "no-such-compiler"), "force_disable_caches": True})
    with without, pytest.raises(ConfigError, match=r"^--compile: ") as error:
        network(torch.randn(1, 2, 8, 8))
    assert "\n" not in str(error.value)
