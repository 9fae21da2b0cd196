"""Time of one network evaluation, compared with a plain implementation with the same weights.

    python -m benchmarks network_call [--repeats 15] [--threads 2] [--size 256]

The plain implementations are `plain_unet.py` and `plain_native.py` in `support`: float32, eager, NCHW, one
operation after the other. A native network restores an image, or the five slices of a gap; its condition is
bound once, as by a sampler. Both are timed alternately in one process per allocator, in CPU time, which other
load on the machine affects little:

- `stock`: glibc's defaults, as for the published code;
- `workers`: glibc keeps freed memory, as set by the commands `train` and `restore` (`runtime.allocator`).

The ceiling is the speed of this machine's convolutions alone: each 3x3 convolution of the plain network is
timed alone, channels last, and the times are summed. The package's networks need fewer multiplications: the
published one folds the repetition of pixels into three kernels, the native one caches what is constant
between evaluations.
"""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from benchmarks.support.plain_native import PlainNative
from benchmarks.support.plain_unet import PlainUNet, random_weights
from benchmarks.support.tables import Table
from benchmarks.support.timing import cpu_seconds, in_new_process
from emdiffuse.models.networks.build import NativeNetwork, UNet
from emdiffuse.runtime.allocator import keep_freed_memory

ALLOCATORS = ("stock", "workers")
FACTOR = 6

Call = Callable[[], Tensor]
Shapes = list[tuple[tuple[int, ...], tuple[int, ...]]]


def published(size: int, **settings: Any) -> tuple[Call, Call]:
    """Return one evaluation of the published network for an image: plain, and the package's."""
    network, weights = healthy(UNet(**settings))
    generator = torch.Generator().manual_seed(1)
    inputs = [torch.randn(1, settings["in_channels"], size, size, generator=generator), torch.tensor([0.5])]
    if "slice_index" in settings:
        inputs.append(torch.tensor([2]))
    plain = PlainUNet(weights)
    return lambda: plain(*inputs), lambda: network(*inputs)


def native(size: int, slices: int, **settings: Any) -> tuple[Call, Call]:
    """Return one evaluation of the native network for some slices: plain, and the package's."""
    network, weights = healthy(NativeNetwork(**settings))
    generator = torch.Generator().manual_seed(1)
    x = torch.randn(1, slices, size, size, generator=generator)
    condition = torch.randn(1, settings.get("conditions", 4), size, size, generator=generator)
    positions = torch.arange(1, slices + 1)[None] / (slices + 1)
    inputs = (condition, positions, torch.full((1,), slices + 1.0 if slices > 1 else 1.0), torch.zeros(1))
    plain, gamma, flow = PlainNative(weights), torch.tensor([0.5]), network.bind(*inputs)
    return lambda: plain(x, gamma, *inputs), lambda: flow(x, gamma)


NETWORKS: dict[str, Callable[[int], tuple[Call, Call]]] = {
    "2-D (n, r)": partial(published, in_channels=2),
    "vEM (i, a)": partial(published, in_channels=3, slice_index=True),
    "native, image": partial(native, slices=1, conditions=1),
    "native, gap": partial(native, slices=FACTOR - 1),
}


def healthy[Network: nn.Module](network: Network) -> tuple[Network, dict[str, Tensor]]:
    """Give a network random weights, none of them zero; return both."""
    shapes = {name: list(tensor.shape) for name, tensor in network.state_dict().items()}
    weights = random_weights(shapes, seed=0)
    network.load_state_dict(weights)
    return network.eval(), weights


def convolutions(call: Call) -> Shapes:
    """Return the shapes of input and kernel of every convolution in one evaluation."""
    shapes: Shapes = []
    original = F.conv2d

    def recording(x: Tensor, weight: Tensor, *args: Any, **kwargs: Any) -> Tensor:
        shapes.append((tuple(x.shape), tuple(weight.shape)))
        return original(x, weight, *args, **kwargs)

    F.conv2d = recording  # type: ignore[assignment]  # it takes the arguments of every overload
    try:
        call()
    finally:
        F.conv2d = original
    return shapes


def ceiling(shapes: Shapes, repeats: int) -> tuple[float, float]:
    """Return the seconds of the 3x3 convolutions alone, and their operations (2 per multiplication)."""
    total = operations = 0.0
    for image, kernel in sorted(set(shapes)):
        if kernel[-1] != 3:
            continue
        x = torch.randn(image).contiguous(memory_format=torch.channels_last)
        weight = torch.randn(kernel)
        alone = partial(F.conv2d, x, weight, padding=1)
        alone()
        count = shapes.count((image, kernel))
        total += count * cpu_seconds(alone, repeats)
        operations += count * 2.0 * weight.numel() * image[0] * image[2] * image[3]
    return total, operations


@torch.inference_mode()
def measure(allocator: str, size: int, repeats: int, threads: int) -> dict[str, dict[str, float]]:
    """Time both implementations with an allocator, which stays in effect for this process."""
    if allocator == "workers" and not keep_freed_memory():
        raise RuntimeError("the C library does not accept the settings, or MALLOC_ variables are set")
    torch.set_num_threads(threads)
    results = {}
    for name, make in NETWORKS.items():
        plain, package = make(size)
        expected = plain()
        difference = ((package() - expected).norm() / expected.norm()).item()
        times = [(cpu_seconds(plain), cpu_seconds(package)) for _ in range(repeats)]
        alone, operations = ceiling(convolutions(plain), max(repeats // 3, 1))
        results[name] = dict(zip(("plain", "package"), map(min, zip(*times, strict=True)), strict=True)) | {
            "difference": difference,
            "ceiling": alone,
            "throughput": operations / alone / 1e9,
        }
    return results


def main(
    *,
    size: Annotated[int, "side of the image in pixels"] = 256,
    repeats: Annotated[int, "timed evaluations, of which the fastest counts"] = 15,
    threads: int = 2,
) -> None:
    table = Table(
        "network",
        "allocator",
        "plain (s)",
        "package (s)",
        "speed-up",
        "difference",
        "3x3 alone (s)",
        "GFLOP/s",
    )
    for allocator in ALLOCATORS:
        for name, row in in_new_process(measure, allocator, size, repeats, threads).items():
            plain, package, alone = (f"{row[key]:.3f}" for key in ("plain", "package", "ceiling"))
            speed_up, difference = row["plain"] / row["package"], f"{row['difference']:.1e}"
            table.row(name, allocator, plain, package, speed_up, difference, alone, round(row["throughput"]))
