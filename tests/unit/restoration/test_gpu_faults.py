"""What a real GPU would get wrong, or do slowly, on the simulated ones."""

import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

import numpy as np
import pytest
import torch
from helpers import write_volume
from restoring import settings
from scipy.ndimage import gaussian_filter

import emdiffuse
from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100, GTX, M2
from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.tiles import tiles_in_box
from emdiffuse.decision.decision import decide
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.output import assembly
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.footprint import gpu_batch_size
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.training.optimizers import orthogonalise

backends = torch.backends
MEAN = {"steps": 1, "samples": 1, "texture": None}
CALLERS = {
    "defaults": lambda: None,
    "allow_tf32": lambda: setattr(backends.cuda.matmul, "allow_tf32", True),
    "no tf32": lambda: setattr(backends.cudnn, "allow_tf32", False),
    "medium": lambda: torch.set_float32_matmul_precision("medium"),
    "all tf32": lambda: setattr(backends, "fp32_precision", "tf32"),
    "all ieee": lambda: setattr(backends, "fp32_precision", "ieee"),
    "products tf32": lambda: setattr(backends.cuda.matmul, "fp32_precision", "tf32"),
    "convolutions ieee": lambda: setattr(backends.cudnn.conv, "fp32_precision", "ieee"),
    "benchmark": lambda: setattr(backends.cudnn, "benchmark", True),
}
"""Ways in which a program may have set up PyTorch."""
OPERATIONS = (backends.cuda.matmul, backends.mkldnn.matmul, backends.cudnn.conv, backends.cudnn.rnn)


@pytest.fixture(autouse=True)
def _default_settings():
    yield
    torch.set_float32_matmul_precision("highest")
    backends.fp32_precision = backends.cuda.matmul.fp32_precision = "none"
    backends.mkldnn.matmul.fp32_precision = "none"
    backends.cudnn.allow_tf32, backends.cudnn.benchmark = True, False


def global_settings():
    """Return PyTorch's settings; those of the older interface cannot be read if the newer one differs."""
    values = [each.fp32_precision for each in (backends, backends.cudnn, *OPERATIONS)]
    values += [backends.cudnn.benchmark, backends.cudnn.deterministic]
    for read in (torch.get_float32_matmul_precision, lambda: backends.cudnn.allow_tf32):
        with suppress(RuntimeError):
            values.append(read())
    return values


def noisy(values, sigma):
    return np.random.default_rng(0).normal(values, sigma).clip(0, 255).astype(np.uint8)


@pytest.fixture
def plan(dataset, small_model, tmp_path):
    """The path of a plan with several tiles in each gap."""
    make_plan(dataset, small_model, settings(**MEAN), tmp_path / "plan.json")
    return tmp_path / "plan.json"


@pytest.mark.slow
@pytest.mark.filterwarnings("error::RuntimeWarning")  # as from the logarithm of an indefinite covariance
@pytest.mark.parametrize("caller", ["defaults", "all tf32"])
def test_stack_with_resin_is_denoised_on_a_card_with_tf32(specimen, caller):
    stack = 0.6 * specimen[:5, :128, :128] + 20
    stack[:, :, 64:] = 215
    stack = noisy(stack, 10)
    expected = np.asarray(emdiffuse.restore(stack, "emdiffuse-n", neighbours=True, device="cpu"))
    CALLERS[caller]()
    with simulated(A100):
        result = np.asarray(emdiffuse.restore(stack, "emdiffuse-n", neighbours=True, device="cuda"))
    assert np.abs(result.astype(int) - expected).max() <= 2


@pytest.mark.slow
@pytest.mark.parametrize("precision", ["auto", "float32", "tf32"])
@pytest.mark.parametrize("caller", CALLERS)
def test_settings_of_pytorch_apply_only_within_a_network(small_model, caller, precision):
    def network(x, *others):
        convolution, product = backends.cudnn.conv.fp32_precision, backends.cuda.matmul.fp32_precision
        assert precision == "auto" or (convolution == "tf32") == (precision == "tf32")
        assert product != "tf32" and backends.cudnn.deterministic and not backends.cudnn.benchmark
        if precision == "float32" and "ieee" not in caller:  # the compiler reads the older interface
            assert not backends.cuda.matmul.allow_tf32 and not backends.cudnn.allow_tf32
        raise ZeroDivisionError

    CALLERS[caller]()
    before, batch = global_settings(), Batch.of_gaps(torch.rand(1, 4, 8, 8), torch.tensor([0.5]), 2.0)
    with simulated(A100):
        model = RestorationModel.load(small_model, "cuda", precision)
        model.restore(batch, Sampler(steps=1), None)
        assert global_settings() == before
        with pytest.raises(ZeroDivisionError):
            replace(model, network=network).restore(batch, Sampler(steps=1), None)
    assert global_settings() == before


def test_overflow_of_a_helping_network_is_noticed(small_model):
    """The engine then continues in float32."""
    with simulated(A100), pytest.raises(EmdiffuseError, match="NaN"):
        RestorationModel.load(small_model, "cuda").call(lambda x: x @ x, torch.full((2, 2), 1e3))


def test_muon_orthogonalises_without_tf32():
    generator = torch.Generator().manual_seed(0)
    gradient = torch.randn(64, 4, generator=generator) @ torch.randn(4, 288, generator=generator)
    gradient += 0.01 * torch.randn(64, 288, generator=generator)
    expected = orthogonalise(gradient[None])
    CALLERS["allow_tf32"]()
    with simulated(A100):
        result = orthogonalise(gradient[None].to("cuda")).cpu()
    assert (result - expected).norm() < 1e-3 * expected.norm()


@pytest.mark.slow
def test_apple_gpu_is_used_by_one_thread_at_a_time(plan, specimen, small_model):
    """Within a worker, and where dask or a viewer reads from several threads."""
    threads = torch.get_num_threads()
    torch.set_num_threads(3)
    try:
        with simulated(M2) as usage, ThreadPoolExecutor(3) as pool:
            restore(read_plan(plan), 1, 1, "mps")
            assert usage.launches
            usage.reset()
            lazy = emdiffuse.restore(specimen[:19:6, :64, :64], small_model, factor=6, device="mps")
            assert len(list(pool.map(lambda z: np.asarray(lazy[z]), (3, 9, 15)))) == 3 and usage.launches
    finally:
        torch.set_num_threads(threads)


def test_error_of_cudnn_is_quoted(plan, small_model, caplog):
    said = "GET was unable to find an engine to execute this computation"

    def network(*inputs):
        raise RuntimeError(said)

    with simulated(A100), pytest.raises(EmdiffuseError, match=f'"{said}".*LD_LIBRARY_PATH'):
        restore(
            read_plan(plan), 1, 1, model=replace(RestorationModel.load(small_model, "cuda"), network=network)
        )
    assert said in caplog.text and "out of memory" not in caplog.text


@pytest.mark.slow
def test_card_that_fills_up_gets_smaller_batches_without_a_garbage_collection(
    dataset, small_model, tmp_path, caplog, request
):
    def restore_within(max_bytes, name):
        plan = make_plan(dataset, small_model, settings(**MEAN), tmp_path / name / "plan.json")
        with simulated(A100, dry=True) as usage:
            usage.max_bytes = max_bytes
            restore(plan, 1, 1, "cuda")
        return usage.peak_bytes

    needed = restore_within(np.inf, "free")
    assert "memory" not in caplog.text
    request.addfinalizer(gc.enable)
    gc.disable()
    restore_within(0.6 * needed, "shared")
    assert "memory" in caplog.text
    with pytest.raises(EmdiffuseError, match="not even one tile"):
        restore_within(0.1 * needed, "full")


@pytest.mark.slow
def test_smaller_tiles_fit_into_a_card_that_has_no_room_for_the_probes(specimen):
    """The whole image is the probe here, whatever the size of the tiles."""
    image = noisy(np.tile(specimen[0], (2, 2)), 15)
    with simulated(A100) as usage:
        expected = np.asarray(emdiffuse.restore(image, tile=128, device="cuda"), int)
        usage.max_bytes = (usage.held_bytes + usage.peak_bytes) / 2  # the weights stay on the card
        assert np.abs(np.asarray(emdiffuse.restore(image, tile=128, device="cuda")) - expected).max() <= 1


@pytest.mark.parametrize("device", [torch.device("cuda"), torch.device("cuda", 0), 0, np.int64(0), "GPU"])
def test_gpu_may_be_named_as_in_pytorch(specimen, device):
    with simulated(A100, dry=True) as usage:
        np.asarray(emdiffuse.restore(specimen[:7:6, :32, :32], "linear", factor=6, device=device))
    assert usage.launches


@pytest.mark.slow
def test_full_gpu_during_assembly_gives_one_sentence(plan, monkeypatch):
    def full(*arguments):
        raise torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 20.00 MiB")

    monkeypatch.setattr(assembly, "to_intensities", full)
    with simulated(A100, dry=True), pytest.raises(EmdiffuseError, match=r"memory.*`batch`"):
        restore(read_plan(plan), 1, 1, "cuda")


@pytest.mark.slow
def test_batch_follows_the_memory_of_the_card_but_not_what_is_free(tmp_path, monkeypatch):
    model = model_folder("vemdiffuse")
    volume = write_volume(tmp_path / "a.ome.zarr", noisy(np.full((5, 900, 900), 99), 9), (60, 10, 10))
    grid = make_plan(volume, model, settings((4, 2, 2), 640, **MEAN), tmp_path / "plan.json").grid
    batches = []
    for card, free in ((GTX, 1), (A100, 1), (A100, 0.1)):
        with simulated(card), monkeypatch.context() as patch:
            total = int(card.memory * 2**30)
            patch.setattr(torch.cuda, "mem_get_info", lambda _, sizes=(free * total, total): sizes)
            loaded = RestorationModel.load(model, "cuda")
            batches.append(gpu_batch_size(grid, loaded.description, loaded.memory))
    assert batches == [2, 16, 16]


@pytest.mark.slow
def test_denoising_ahead_of_gap_filling_has_the_chosen_precision(specimen):
    slices = noisy(specimen[:19:6, :64, :64], 40)
    with simulated(A100, dry=True) as usage:
        lazy = emdiffuse.restore(
            slices,
            "linear",
            instrument="fib-sem",
            align=False,
            factor=6,
            denoise_first=True,
            precision="float16",
        )
        np.asarray(lazy[9])
    assert "half" in usage.convolutions, "the denoiser is the only network"


def membranes(slices, drift, noise, side=640):
    """Return slices with empty space and changes of brightness, so that every step of the engine runs."""
    rng = np.random.default_rng(0)
    field = gaussian_filter(rng.standard_normal((side + slices * drift, side)), 6)
    image = 170 - 110 * np.exp(-((3 * field / field.std()) ** 2))
    stack = np.stack([image[z * drift :][:side] + 8 * (z % 2) for z in range(slices)])
    return rng.normal(stack, noise).clip(1, 254).astype(np.uint8)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "stack", "sampler", "launches", "waits"),
    [
        ("vemdiffuse", (5, 3, 3), {"denoise_first": False}, 300, 4),
        ("emdiffuse-n", (4, 0, 25), {"neighbours": False}, 144, 2.5),
        ("emdiffuse-n", (7, 0, 25), {"neighbours": True}, 400, 6),
    ],
)
def test_launches_and_waits_per_tile_stay_within_their_budget(
    tmp_path, name, stack, sampler, launches, waits
):
    model = model_folder(name)
    restoration = decide(Enhancement(model, Sampler(**sampler)), InputSurvey()).restoration("input")
    volume = write_volume(tmp_path / "input.ome.zarr", membranes(*stack), (60, 10, 10))
    with simulated(A100, dry=True) as usage:
        loaded = RestorationModel.load(model, "cuda")
        for run in ("first", "second"):  # the first also loads what is needed only once
            plan = make_plan(volume, model, restoration, tmp_path / run / "plan.json")
            usage.reset()
            restore(read_plan(tmp_path / run / "plan.json"), 1, 1, model=loaded)
    tiles = len(tiles_in_box(plan.grid, tuple(map(slice, (0, 0, 0), plan.shape, strict=True))))
    assert usage.launches <= launches * tiles and usage.waits <= waits * tiles
