"""Training and restoration on simulated GPUs, and with `make test-gpu` also on a real one."""

import json
import re
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import replace

import numpy as np
import pytest
import tifffile
import torch
from exhaustive import marked
from helpers import write_volume
from learning import model_settings, train_briefly
from own_models import own
from restoring import image_model, settings, volumes
from torch.nn.modules.module import register_module_forward_hook

import emdiffuse
from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100, GTX, H100, M2, T4, V100
from emdiffuse.cli import app
from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.models.devices import pin_if_cuda, ran_out_of_memory, resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.precision import dtype_for
from emdiffuse.restoration.output.stitch import stitch
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.training import validation
from emdiffuse.training.train import train

REAL = H100._replace(name="real")
"""Stands for the card of this machine, which is not simulated."""
NETWORKS = {
    "native": {},
    "published": {"architecture": "unet", "channels": 16},
    "3-D": {"architecture": "unet3d", "channels": 16},
}
SECTIONS = {"factor": 6, "instrument": "serial-sections", "align": False}
TASKS = {
    "gaps": ("vemdiffuse", np.s_[:13:6], {"factor": 6}),
    "noisy gaps": (own("clean-filler"), np.s_[:13:6], {"factor": 6, "denoise_first": True}),
    "thick gaps": ("vemdiffuse", np.s_[:13:6], {"factor": 6, "thickness": 1, "consistent": False}),
    "sections": ("vemdiffuse", np.s_[:13:6], SECTIONS),
    "image": ("emdiffuse-n", 0, {}),
    "stack": ("emdiffuse-n", np.s_[:3], {"neighbours": True}),
    "enlarged": ("emdiffuse-r", 0, {}),
}
"""A shipped model, the slices that it is given, and options."""
SAMPLERS = [{"samples": 1}, {"samples": 2, "texture": 1.0}, {"samples": 1, "sharpen": 0.3}]


@pytest.fixture(scope="module")
def thin(specimen, tmp_path_factory):
    """Three slices of one tile."""
    return write_volume(tmp_path_factory.mktemp("thin") / "a", specimen[:13:6, :64, :64], (60, 10, 10))


@pytest.fixture
def usage(card):
    """The usage of a machine's only card, which must have a kernel for every operation."""
    if card is REAL:
        yield None
        return
    with simulated(card) as usage:
        yield usage
    assert usage.launches and not usage.missing_kernels(card.kind)


def on_each(*cards):
    cases = [pytest.param(card, id=card.name, marks=[pytest.mark.gpu] * (card is REAL)) for card in cards]
    return pytest.mark.parametrize("card", cases)


def noisy(values):
    return np.random.default_rng(0).normal(values, 15).clip(0, 255).astype(np.uint8)


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("task", TASKS)
@on_each(A100, M2, REAL)
def test_each_task_gives_the_voxels_of_the_cpu(specimen, usage, task):
    model, slices, options = TASKS[task]
    values = specimen[slices, :64, :64] if task == "gaps" else noisy(specimen[slices, :64, :64])
    ours, theirs = (
        np.asarray(emdiffuse.restore(values, model, device=on, **options)) for on in ("auto", "cpu")
    )
    assert np.abs(ours.astype(int) - theirs).max() <= 1


@pytest.mark.slow
@on_each(A100, M2, REAL)
def test_sections_in_several_tiles_give_the_voxels_of_the_cpu(specimen, usage):
    strip = noisy(np.tile(specimen[:7:6, :48, :48], 3))
    ours, theirs = (
        np.asarray(emdiffuse.restore(strip, device=on, tile=128, **SECTIONS)) for on in ("auto", "cpu")
    )
    assert np.abs(ours.astype(int) - theirs).max() <= 1


@pytest.mark.slow
@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize("device", marked(["cpu", "cuda"], 2))
def test_autocast_of_the_caller_changes_no_voxel(specimen, task, device):
    model, slices, options = TASKS[task]
    values = noisy(specimen[slices, :32, :32]).astype(np.float32)  # so that no rounding hides a difference
    with simulated(A100) if device == "cuda" else nullcontext():
        with torch.autocast(device, torch.bfloat16):
            within = np.asarray(emdiffuse.restore(values, model, device=device, **options))
            assert torch.is_autocast_enabled(device)
        np.testing.assert_array_equal(within, emdiffuse.restore(values, model, device=device, **options))


@pytest.mark.slow
@on_each(A100, M2, REAL)
def test_map_and_sample_are_those_of_the_cpu(specimen, usage):
    options = {"uncertainty": True, "texture": 1, "steps": 2}
    ours, theirs = (
        emdiffuse.restore(noisy(specimen[0, :32, :32]), device=on, **options) for on in ("auto", "cpu")
    )
    np.testing.assert_allclose(ours.uncertainty, theirs.uncertainty, rtol=0.05)
    assert np.abs(np.asarray(ours, int) - np.asarray(theirs)).max() <= 1


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("task", marked(["image", "stack", "gaps"], 2))
@on_each(A100, M2, REAL)
def test_check_gives_the_verdict_of_the_cpu(specimen, usage, task):
    model, _, options = TASKS[task]
    values = {"gaps": specimen[::6], "image": noisy(specimen[0]), "stack": noisy(specimen[:4])}[task][
        ..., :128, :128
    ]
    ours, theirs = (str(emdiffuse.check(values, model, device=on, **options)) for on in ("auto", "cpu"))
    assert re.sub(r"[\d.]+", "", ours) == re.sub(r"[\d.]+", "", theirs)


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("task", ["gaps", "clean images"])
@on_each(A100, M2)
def test_model_is_adapted_on_each_device(
    specimen, small_model, image_models, tmp_path, usage, task, monkeypatch
):
    train_briefly(monkeypatch, samples=True)
    monkeypatch.chdir(tmp_path)
    values = specimen[:25:6, :72, :36] if task == "gaps" else specimen[:8, :64, :64]
    tifffile.imwrite("input.tif", values, photometric="minisblack")
    model = [small_model, "--factor", 6] if task == "gaps" else [image_models / "emdiffuse-n"]
    arguments = ["adapt", "input.tif", "--out", "mine", "--model", *model]
    app(list(map(str, arguments)), standalone_mode=False)
    assert json.loads((tmp_path / "mine/metrics.json").read_text())["history"][-1]["step"] > 0
    assert usage.operations["convolution_backward"]


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("sampler", SAMPLERS, ids=["mean", "texture", "sharpen"])
@on_each(A100, M2)
def test_volume_is_restored_on_each_device(thin, small_model, tmp_path, usage, sampler):
    plans = []
    for device in ("cpu", "auto"):
        wanted = settings(**{"texture": None, **sampler})
        plans.append(make_plan(thin, small_model, wanted, tmp_path / device / "plan.json"))
        restore(read_plan(tmp_path / device / "plan.json"), 1, 1, device)
        stitch(read_plan(tmp_path / device / "plan.json"), 1, 1)
        assert (device == "auto") == bool(usage.launches)
    ours, theirs = (volumes(plan)[0].astype(int) for plan in plans)
    assert np.abs(ours - theirs).max() <= 1


@pytest.mark.slow
@pytest.mark.parametrize("model", ["linear", "emdiffuse-n"])
@on_each(GTX)
def test_only_finished_voxels_leave_the_device(specimen, tmp_path, usage, model):
    """Apart from the covariances of the stack denoiser, and the powers of the cells for its bound."""
    stack = model != "linear"
    volume = write_volume(tmp_path / "a.ome.zarr", noisy(specimen[:3, :64, :64]), (60, 10, 10))
    sampler = {"steps": 1, "samples": 1, "texture": None, "neighbours" if stack else "even": True}
    results = []
    for device in ("cpu", "auto"):
        plan = make_plan(volume, model_folder(model), settings(**sampler), tmp_path / device / "plan.json")
        restore(plan, 1, 1, device)
        results += volumes(plan)
    matrices = [each for each in usage.downloads if each.dtype != torch.uint8]
    assert torch.cat([each for each in usage.downloads if each.dtype == torch.uint8]).shape == plan.shape
    assert bool(matrices) == stack and all(each.numel() < 64 * 64 / 10 for each in matrices)
    assert np.abs(results[0].astype(int) - results[1]).max() <= 1


@on_each(A100)
def test_network_runs_in_one_thread_on_full_batches(usage, thin, small_model, tmp_path):
    """CUDA graphs need the first, and reproducible rounding the second."""
    model, calls = RestorationModel.load(small_model, "cuda"), []

    def network(x, *others):
        calls.append((threading.current_thread(), len(x)))
        return model.network(x, *others)

    make_plan(thin, small_model, settings(steps=1, samples=1, texture=None), tmp_path / "plan.json")
    restore(read_plan(tmp_path / "plan.json"), 1, 1, model=replace(model, network=network), batch=3)
    assert calls == [(threading.current_thread(), 3)]


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("network", NETWORKS)
@on_each(A100, T4, M2, REAL)  # in bfloat16, float16 and float32
def test_each_network_learns_on_each_device(store, tmp_path, card, usage, network, monkeypatch):
    monkeypatch.setattr(validation, "PATCHES_PER_VALIDATION", 8)
    model = model_settings(steps=2, batch=2, validate_every=2)
    model = model.model_copy(update={"network": model.network.model_copy(update=NETWORKS[network])})
    train(store, model, "m", tmp_path, "auto")
    learned = RestorationModel.load(tmp_path / "best", resolve_device("auto"))
    gap = Batch.of_gaps(torch.rand(1, 4, 32, 32), torch.tensor([1 / 3, 2 / 3]), 3.0)
    sampler = learned.description.resolve(Sampler(samples=2, steps=2))
    made = learned.restore(gap, sampler, lambda *_: torch.randn(1, 2, 32, 32, device=learned.device))
    assert all(part.device.type == learned.working_device.type for part in made)


@pytest.mark.slow
def test_training_resumes_on_another_card(store, tmp_path, monkeypatch, caplog):
    """Their default precisions differ, and with them the state of the gradient scaler."""
    caplog.set_level("INFO")
    monkeypatch.setattr(validation, "PATCHES_PER_VALIDATION", 8)
    model, stop = model_settings(steps=3, batch=2, validate_every=3), StopRequest()
    stop.number = signal.SIGTERM  # after each step
    for card, ends in (
        (A100, pytest.raises(Interrupted)),
        (T4, pytest.raises(Interrupted)),
        (A100, nullcontext()),
    ):
        with simulated(card), ends:
            train(store, model, "m", tmp_path, "auto", stop)
    assert [m for m in caplog.messages if "resumes from" in m] == [
        "the training resumes from step 1", "the training resumes from step 2"
    ]  # fmt: skip


@on_each(A100)
def test_denoiser_input_estimate_is_not_rounded(usage):
    """Also for a model that learned from hidden pixels, whose plain estimate is a convolution."""
    place = torch.device("cuda", 0)
    process = NativeProcess(0.1, blind_spot=(0, 1))
    batch = Batch.of_images(torch.rand(1, 1, 64, 64)).to(place)
    with torch.autocast("cuda", dtype=torch.bfloat16):
        out = process.sample(lambda x, *others: 0 * x, batch, Sampler(steps=1), lambda step: None)
    assert out.dtype is torch.float32 and len(out.cpu().unique()) > 4000


@pytest.mark.slow
@on_each(A100)
def test_sampler_does_not_wait_for_the_gpu_in_each_step(usage, small_model):
    model = RestorationModel.load(small_model, "cuda", "float32")
    batch = Batch.of_gaps(torch.rand(1, 4, 32, 32), torch.tensor([0.5]), 2.0)
    waited = []
    for steps in (2, 6):
        usage.reset()
        sampler = model.description.resolve(Sampler(steps=steps, samples=1, texture=1.0))
        model.restore(batch, sampler, lambda sample, step: torch.randn(1, 1, 32, 32, device="cuda"))
        waited.append(usage.waits)
    assert waited[0] == waited[1]


def test_precision_is_chosen_for_each_gpu():
    half = {}
    for card in (V100, T4, GTX, A100, H100, M2):
        with simulated(card):
            half[card.name] = [
                str(dtype_for(card.kind, training=t)).removeprefix("torch.") for t in (False, True)
            ]
    assert half[T4.name] == half[V100.name] == ["float16", "float16"]
    assert half[A100.name] == half[H100.name] == ["float16", "bfloat16"]
    assert half[GTX.name] == half[M2.name] == ["float32", "float32"]


def test_gpu_without_kernels_is_skipped_with_a_warning(caplog):
    with simulated(V100._replace(name="Tesla V100S")):  # about which no other test has warned
        assert resolve_device("auto") == resolve_device("auto") == "cpu"
        (message,) = caplog.messages
        assert re.search(r"Tesla V100.* 7\.0", message)
        with pytest.raises(ConfigError, match=r"--device: .*Tesla V100"):
            resolve_device("cuda")
    with simulated(V100, T4):
        assert resolve_device("auto") == "cuda:1"
    for names in (("sm_70",), ("sm_60", "compute_60")):  # its own code, and code for every later card
        with simulated(V100._replace(kernels=names)):
            assert resolve_device("auto") == "cuda"


def test_work_on_the_cpu_touches_no_gpu(monkeypatch):
    monkeypatch.setattr(torch.cuda, "_lazy_init", lambda: pytest.fail("a GPU was touched"))
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    tensor = torch.zeros(3)
    assert resolve_device("cpu") == "cpu" and pin_if_cuda(tensor, torch.device("cpu")) is tensor


@pytest.mark.parametrize(
    ("said", "full"),
    [
        ("GET was unable to find an engine to execute this computation", False),
        ("cuDNN error: CUDNN_STATUS_ALLOC_FAILED", True),
        ("MPS backend out of memory (MPS allocated: 17.94 GB)", True),
        ("CUDA error: an illegal memory access was encountered", False),
    ],
)
def test_out_of_memory_errors_are_recognised(said, full):
    assert ran_out_of_memory(RuntimeError(said)) is full


@on_each(A100, M2)
def test_simulated_devices_fail_like_real_ones(card):
    with simulated(card):
        ours = torch.zeros(3, device=card.kind)
        assert str(ours.device) == f"{card.kind}:0"
        with pytest.raises(RuntimeError, match="same device"):
            ours + torch.ones(3)
        with pytest.raises((TypeError, RuntimeError), match="numpy"):
            ours.numpy()
        with pytest.raises(AssertionError, match="not waited for"):
            ours.to("cpu", non_blocking=True)


def test_simulated_apple_gpu_has_the_faults_of_real_ones():
    with simulated(M2), ThreadPoolExecutor(2) as pool:
        with pytest.raises(TypeError, match="float64"):
            torch.zeros(3, device="mps", dtype=torch.float64)
        with pytest.raises(AssertionError, match="not contiguous"):
            torch.linalg.inv_ex(torch.rand(3, 3, 2, device="mps").movedim(2, 0))
        with pytest.raises(AssertionError, match="two threads"):
            list(pool.map(lambda n: torch.ones(n, device="mps") + 1, range(100)))


def test_simulated_nvidia_card_rounds_and_differentiates_like_a_real_one():
    layer, x = torch.nn.Conv2d(8, 8, 3), torch.randn(2, 8, 9, 9)
    expected = layer(x)
    (gradient,) = torch.autograd.grad(expected.square().sum() + expected.sum(), layer.weight)
    for card, least, most in ((T4, 0, 1e-5), (A100, 1e-5, 1e-2)):  # cuDNN uses TF32 by default
        with simulated(card):
            moved = deepcopy(layer).to("cuda")
            result = moved(x.to("cuda"))
            (result.square().sum() + result.sum()).backward()
            assert least <= (result.detach().cpu() - expected).abs().max() < most
            assert (moved.weight.grad.cpu() - gradient).norm() < most * gradient.norm()
            with torch.autocast("cuda"):
                result = moved(x.to("cuda"))
                assert (result.dtype, result.exp().dtype) == (torch.float16, torch.float32)


@pytest.mark.slow
def test_threads_that_read_for_a_gpu_run_no_probe_of_super_resolution(specimen, tmp_path):
    """A reader that waits for the GPU would hold a probe that the tiles of a missing slice wait for."""
    threads = set()
    model = image_model(tmp_path / "model", "emdiffuse-r")
    stack = write_volume(tmp_path / "a", specimen[:3, :32, :56], (10, 10, 10), missing=(1,))
    mean = settings(name=None, steps=1, samples=1, texture=None)
    plan = make_plan(stack, model, mean, tmp_path / "plan.json")
    with simulated(A100), register_module_forward_hook(lambda *_: threads.add(threading.current_thread())):
        restore(plan, 1, 1, "cuda", batch=1)
    assert plan.missing and threads == {threading.current_thread()}
