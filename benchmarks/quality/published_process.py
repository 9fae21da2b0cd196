"""Cost and quality compared with the published process, with both networks trained on the same data.

    python -m benchmarks published_process n NOISY.tif CLEAN.tif --minutes 10
    python -m benchmarks published_process vem TRAIN.tif [TRAIN.tif ...] TEST.tif --minutes 10

`n` denoises the last 256 x 256 pixels of an image pair, and trains on the rows above; `vem` fills one gap of
256 x 256 pixels (less if the volume is smaller) between two slices 6 apart. The published network runs with
its own process (1000 evaluations per image, 200 per slice) and with few evaluations (8 of ddim are the
default for imported weights), the native one with its defaults; all in one process, so that ratios share run
and allocator. The cost is the CPU time of an evaluation, which other load on the machine affects little,
times the number of evaluations, compared with the published network's plain implementation (float32, eager,
NCHW), whose output is the same; `--side` selects a smaller square for the quality, since the published
process is slow. The published network trains on batches of 4: in so little time they achieve more than fewer
batches of 8.
"""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple

import numpy as np
import tifffile
import torch
from numpy.typing import NDArray

from benchmarks.support.data import temporary_folder
from benchmarks.support.plain_unet import PlainUNet
from benchmarks.support.tables import Table
from benchmarks.support.timing import cpu_seconds
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config import Model, Sampler
from emdiffuse.config.settings import parse
from emdiffuse.core.batch import Batch, plain_estimate
from emdiffuse.evaluation.metrics import fsim, high_frequency_power, psnr, spectrum, ssim
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.progress import setup_logging
from emdiffuse.stores.intensity import Intensity, to_network_units
from emdiffuse.training.train import train

FACTOR = 6
SIDE = 256
CALLS = 4
"""Evaluations per sample when measuring the cost."""
TEST_ROWS = 256
MARGIN = 32


class Example(NamedTuple):
    """Training stores, a batch to restore, its truth (slices, height, width) in [-1, 1], and the task."""

    stores: list[Path]
    batch: Batch
    truth: NDArray[Any]
    task: str


def main(
    kind: Literal["n", "vem"],
    first: Annotated[Sequence[Path], "the noisy image, or the training volumes"],
    second: Annotated[Path, "the clean image, or the test volume"],
    *,
    minutes: float = 10,
    native_minutes: Annotated[float | None, "a shorter training for the native network"] = None,
    samplers: Sequence[str] = ("dpm++:8", "dpm++:12", "dpm++:20", "ddim:8", "ddim:16"),
    side: Annotated[int, "side of the square on which quality is measured"] = SIDE,
    threads: int = 2,
    published_calls: Annotated[int | None, "fewer evaluations, for a quick but misleading look"] = None,
    folder: Annotated[Path | None, "working folder; its models are not trained again"] = None,
) -> None:

    setup_logging()
    keep_freed_memory()
    torch.set_num_threads(threads)
    data = images if kind == "n" else gaps
    with temporary_folder() as temporary:
        folder = folder or temporary
        example, whole = (data(first, second, folder, size) for size in (side, SIDE))
        limits = {"unet": minutes, "native": native_minutes or minutes}
        models = {
            name: RestorationModel.load(trained(folder, example, name, limits[name])) for name in limits
        }
    compare(
        models,
        example,
        costs(models, whole.batch),
        published_calls or (1000 if kind == "n" else 200),
        samplers,
    )


def compare(
    models: dict[str, RestorationModel],
    example: Example,
    seconds: dict[str, float],
    calls: int,
    samplers: Sequence[str],
) -> None:
    """Print the cost and quality of each sampler, given the CPU time of one evaluation of each network."""
    batch, truth = example.batch, example.truth
    long = Sampler(name="ddpm", steps=calls)
    runs = {
        "published network, published process": ("unet", long),
        **{
            f"published network, {name}, {steps} calls": ("unet", Sampler(name=name, steps=int(steps)))
            for name, _, steps in (sampler.partition(":") for sampler in samplers)
        },
        "native, one sample, 4 calls": ("native", Sampler(texture=1, steps=4)),
        "native, one sample": ("native", Sampler(texture=1)),
        "native, one-call mean": ("native", Sampler(steps=1)),
    }
    published = seconds["plain"] * calls
    table = Table("method", "CPU (s)", "times faster", "PSNR", "SSIM", "FSIM", "fine detail (truth = 1)")
    table.row(
        "input" if example.task == "emdiffuse-n" else "linear", None, None, *scores(plain(batch), truth)
    )
    table.row("published process, plain implementation", published, 1)
    for label, (name, asked) in runs.items():
        generator = torch.Generator().manual_seed(0)

        def white(sample: int, step: int, generator: torch.Generator = generator) -> torch.Tensor:
            return torch.randn(batch.shape, generator=generator)

        sampler = models[name].description.resolve(asked)
        restored, _ = models[name].restore(batch, sampler, white)
        steps, samples = sampler.steps or 0, sampler.samples or 0
        cost = seconds[name] * steps * samples
        table.row(label, cost, round(published / cost), *scores(restored, truth))


def costs(models: dict[str, RestorationModel], batch: Batch) -> dict[str, float]:
    """Return the CPU time of one evaluation of a batch: both networks, and the published plain one."""

    slices, (height, width) = batch.shape[1], batch.shape[2:]
    plain = PlainUNet(models["unet"].network.state_dict())
    images = torch.randn(slices, 2 if slices == 1 else 3, height, width)
    index = () if slices == 1 else (torch.arange(slices),)

    def call_plain() -> None:
        with torch.inference_mode():
            plain(images, torch.full((slices,), 0.5), *index)

    def call(model: RestorationModel) -> None:
        model.restore(
            batch,
            model.description.resolve(Sampler(texture=1, steps=CALLS)),
            lambda sample, step: torch.randn(batch.shape),
        )

    return {"plain": cpu_seconds(call_plain, 3)} | {
        name: cpu_seconds(partial(call, model), 3) / CALLS for name, model in models.items()
    }


def images(first: Sequence[Path], second: Path, folder: Path, side: int) -> Example:
    """Acquire the upper rows of the pair, once; return them, and the last square as a batch."""

    (noisy,) = first
    pair = {"noisy": tifffile.imread(noisy), "clean": tifffile.imread(second)}
    height, width = pair["clean"].shape
    rows = height - TEST_ROWS - MARGIN
    store = folder / "pairs.ome.zarr"
    for role, image in pair.items():
        (folder / "pairs" / role).mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(folder / "pairs" / role / "0.tif", image[:rows])
    acquire_pairs(str(folder / "pairs"), (1, 1, 1), store, store.name.split(".")[0])
    intensity = measured(pair["noisy"][:rows])  # a target is scaled like its noisy image
    last = {role: unit(image[-side:, width - side :], intensity)[None, None] for role, image in pair.items()}
    return Example([store], Batch.of_images(torch.from_numpy(last["noisy"])), last["clean"][0], "emdiffuse-n")


def gaps(first: Sequence[Path], second: Path, folder: Path, side: int) -> Example:
    """Acquire the training volumes; return them, and the middle gap of the test volume as a batch."""

    stores = [folder / f"train{number}.ome.zarr" for number in range(len(first))]
    for store, source in zip(stores, first, strict=True):
        if not store.exists():
            acquire(str(source), (10.0, 10.0, 10.0), store, store.name.split(".")[0], override=True)
    volume = tifffile.imread(second)
    side = min(side, *volume.shape[1:]) // 16 * 16
    z = len(volume) // 2
    values = unit(volume[z - FACTOR : z + 2 * FACTOR + 1, :side, :side], measured(volume))
    batch = Batch.of_gaps(
        torch.from_numpy(values[::FACTOR][None].copy()), torch.arange(1, FACTOR) / FACTOR, FACTOR
    )
    return Example(stores, batch, values[FACTOR + 1 : 2 * FACTOR], "vemdiffuse-i")


def measured(values: NDArray[Any]) -> Intensity:
    """Return the range of a typical image or slice."""

    low, high = np.percentile(values, [0.5, 99.5])
    return Intensity(low=float(low), high=float(high))


def unit(values: NDArray[Any], intensity: Intensity) -> NDArray[Any]:
    """Scale grey levels to [-1, 1]."""

    return to_network_units(values, intensity.at())


def plain(batch: Batch) -> Any:
    """Return the plain estimate of a native network: the image itself, or linear interpolation."""

    return plain_estimate(batch.condition, batch.positions)


def trained(folder: Path, example: Example, architecture: str, minutes: float) -> Path:
    """Train a network for the wall time, unless it exists; return the model's folder."""

    stores, task, native = example.stores, example.task, architecture == "native"
    training = {
        "steps": 10**6,
        "minutes": minutes,
        "batch": 8 if native else 4,
        "learning_rate": 1e-3 if native else 3e-4,
        "warmup": 50,
        "validate_every": 10**6,
        "ema": 0.99,
    }
    values: dict[str, Any] = {
        "task": task,
        "datasets": [store.name.split(".")[0] for store in stores],
        "network": {"architecture": architecture},
        "training": training,
    }
    if task == "vemdiffuse-i":
        values["factor"] = FACTOR
    model = parse(Model, values, "model")
    out = folder / architecture
    if not (out / "best" / "model.json").exists():
        cut_patches(stores, model, folder / "patches.zarr")
        train(folder / "patches.zarr", model, architecture, out, "cpu")
    return out / "best"


def scores(restored: Any, truth: NDArray[Any]) -> tuple[float, str, str, float]:
    """Return PSNR, SSIM, FSIM and the relative power of fine detail for a tile (1, slices, y, x)."""

    def power(image: NDArray[Any]) -> float:
        return high_frequency_power(spectrum(image), image.shape)

    pairs = list(zip(restored[0].numpy(), truth, strict=True))
    fine = sum(power(a) for a, _ in pairs) / sum(power(b) for _, b in pairs)

    def mean(measure: Callable[..., float]) -> float:
        return float(np.mean([measure(a, b, 2.0) for a, b in pairs]))

    return mean(psnr), f"{mean(ssim):.3f}", f"{mean(fsim):.3f}", fine
