"""How fast a GPU restores and trains, and how far its results are from those of the CPU.

    python -m benchmarks gpu DATA [--parts enhance project] [--device cpu --side 128]

DATA holds the files that `config/pretrained/README.md` lists, and the hippocampus. Their tissue is mirrored
to size. Each command first runs on a small input, so that the start of the process does not count.

* The *floor* only runs the two networks on whole slices, from a TIFF to a store; see `support.floor`.
* Each training has the settings that `init` writes. The card computes for the time of its kernels.
* The exit code is 1 if a required value is missed. `--device cpu --side 128` rehearses all without a card.
"""

import platform
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from pathlib import Path
from typing import Annotated, NamedTuple

import numpy as np
import tifffile
import torch

from benchmarks.support.busy_card import training_load
from benchmarks.support.data import Images, temporary_folder, to_uint8
from benchmarks.support.floor import floor_seconds
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.cli import app
from emdiffuse.config import read_config
from emdiffuse.imaging.warping import bin_image
from emdiffuse.readers import open_source
from emdiffuse.runtime.threads import thread_count

FACTOR = 5
SMALL_SIDE = 320
"""Side of the inputs that are compared with the CPU."""


class Row(NamedTuple):
    """A measured value, and the range in which it is required to lie."""

    name: str
    value: float
    lowest: float = 0
    highest: float = np.inf


class Case(NamedTuple):
    """An input (z, y, x), the options of `enhance` for it, and the seconds that a gigavoxel may take."""

    values: Images
    options: str
    seconds: float


def mirrored(values: Images, shape: Sequence[int]) -> Images:
    """Crop or mirror an array to a shape."""
    values = values[tuple(map(slice, shape))]
    return np.pad(values, [(0, lacking) for lacking in np.subtract(shape, values.shape)], mode="reflect")


def make_cases(data: Path, side: int) -> dict[str, Case]:
    """Return the inputs; the stacks have slices of `side` pixels."""
    cortex = tifffile.imread(data / "more/mouse_cortex_atum_se_63x480.tif", key=range(20))
    hippocampus = tifffile.imread(data / "more/hippocampus_5nm_80x160.tif")
    islet = tifffile.imread(data / "more/mouse_islet_sem_1024.tif")
    image = mirrored(islet[None], (1, 4 * side, 4 * side))
    image = to_uint8(image + 15 * np.random.default_rng(0).standard_normal(image.shape, np.float32))
    sections = mirrored(cortex, (max(side // 40, 6), side, side))
    stack = mirrored(hippocampus, (max(side // 32, 8), side, side))
    return {
        "serial sections": Case(sections, "--instrument serial-sections --voxel-size 30,6,6", 10),
        "a stack": Case(stack, "--instrument fib-sem --voxel-size 5,5,5", 20),
        "an image": Case(image, "", 20),
    }


def write(path: Path, values: Images) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(path, values.squeeze(), photometric="minisblack")


def run(command: str) -> float:
    """Run a command of emdiffuse in this process, and return its seconds."""
    with timed() as elapsed:
        app(shlex.split(command), standalone_mode=False)
    return elapsed.wall


def enhance(values: Images, options: str, device: str, output: str) -> float:
    """Restore an array through a file, and return the seconds that this took."""
    write(Path("input.tif"), values)
    return run(f"enhance input.tif {output} {options} --device {device} --overwrite")


def start_project(name: str, options: str, until: str) -> None:
    """Create a project, and run it up to a rule."""
    init = ["emdiffuse", "init", name, *shlex.split(options), "--yes"]
    subprocess.run(init, check=True, capture_output=True)
    snakemake = ["snakemake", "--profile", "profiles/local", "--until", until]
    subprocess.run(snakemake, cwd=name, check=True, capture_output=True)


def time_enhance(data: Path, side: int, device: str) -> Iterator[Row]:
    for number, (name, (values, options, seconds)) in enumerate(make_cases(data, side).items()):
        part = values[:8, : values.shape[1] // 2, : values.shape[2] // 2]
        enhance(part, options, device, f"small-{number}.ome.zarr")
        output = f"large-{number}.ome.zarr"
        elapsed = enhance(values, options, device, output)
        gigavoxels = float(np.prod(open_source(output, images=True).shape)) / 1e9
        yield Row(f"`enhance` of {name}: seconds per gigavoxel", elapsed / gigavoxels, highest=seconds)


def time_project(data: Path, side: int, device: str) -> Iterator[Row]:
    values, options, _ = make_cases(data, side)["serial sections"]
    write(Path("sections.tif"), values)
    start_project("project", f"--raw sections.tif {options}", until="plan")
    enhance(values[:8, : side // 2, : side // 2], options, device, "small.ome.zarr")
    with chdir("project"):
        (plan,) = Path().glob("results/restored/*/*/plan.json")
        ours = run(f"restore {plan} --device {device}")
    floor = min(floor_seconds(Path("sections.tif"), Path("floor.zarr"), FACTOR, device) for _ in range(2))
    yield Row("`restore` in a project: seconds", ours)
    yield Row("the same, as a multiple of the floor", ours / floor, highest=3)


def write_training_data(data: Path, side: int) -> dict[str, str]:
    """Write data for each task, and return the options of `init` that train on them."""
    side = min(side, 400)
    fast = tifffile.imread(data / "brain22_level07_input.tif")
    slow = tifffile.imread(data / "brain22_level07_gt.tif")
    for number, corner in enumerate(np.ndindex(2, 2)):
        field = tuple(slice(384 * index, 384 * (index + 1)) for index in corner)
        write(Path(f"noise/fast/{number}.tif"), fast[field])
        write(Path(f"noise/slow/{number}.tif"), slow[field])
        write(Path(f"zoom/low/{number}.tif"), to_uint8(bin_image(fast[field], 2)))
        write(Path(f"zoom/high/{number}.tif"), slow[field])
    volume = mirrored(tifffile.imread(data / "more/hippocampus_5nm_80x160.tif"), (400, side, side))
    write(Path("isotropic.tif"), volume)
    write(Path("thick.tif"), to_uint8(volume.reshape(-1, FACTOR, side, side).mean(1)))
    return {
        "emdiffuse-n": "--raw noise",
        "emdiffuse-r": "--raw zoom",
        "vemdiffuse-i": "--raw isotropic.tif --voxel-size 5,5,5",
        "vemdiffuse-a": "--raw thick.tif --voxel-size 25,5,5 --instrument sbf-sem",
    }


def time_training(data: Path, side: int, device: str) -> Iterator[Row]:
    options = write_training_data(data, side)
    with ThreadPoolExecutor(thread_count(len(options))) as pool:
        list(pool.map(lambda task: start_project(task, f"--task {task} {options[task]}", "patches"), options))
    for task in options:
        with chdir(task):
            (patches,) = Path().glob("results/patches/*.zarr")
            load = training_load(patches, read_config(Path("config.yaml")).models[patches.stem], device)
        yield Row(f"a training step of `{task}`: milliseconds", 1000 * load.step_seconds)
        yield Row("per cent of it in which the card computes", 100 * load.busy_share, lowest=70)


def compare_with_cpu(data: Path, side: int, device: str) -> Iterator[Row]:
    side = min(side, SMALL_SIDE)
    for name, (values, options, _) in make_cases(data, side).items():
        for place in (device, "cpu"):
            enhance(values, options, place, f"{place}.tif")
        difference = np.abs(tifffile.imread(f"{device}.tif").astype(int) - tifffile.imread("cpu.tif"))
        yield Row(f"{name}: grey levels from the CPU's result, at most", difference.max(), highest=1)


PARTS: dict[str, Callable[[Path, int, str], Iterator[Row]]] = {
    "enhance": time_enhance,
    "project": time_project,
    "training": time_training,
    "parity": compare_with_cpu,
}


def main(
    data: Path,
    *,
    parts: Annotated[Sequence[str], ", ".join(PARTS)] = tuple(PARTS),
    device: str = "cuda",
    side: Annotated[int, "of a slice, in pixels; the image has four times as many"] = 2048,
) -> None:
    if device != "cpu" and not torch.cuda.is_available():
        sys.exit("error: PyTorch finds no GPU; `--device cpu --side 128` rehearses this benchmark")
    hardware = "CPU" if device == "cpu" else torch.cuda.get_device_name(device)
    versions = f"Python {platform.python_version()}, PyTorch {torch.__version__}"
    table = Table(f"{hardware}, {thread_count(1024)} cores, {versions}", "value", "holds")
    data = data.resolve()
    is_missed = False
    for part in parts:
        with temporary_folder() as folder, chdir(folder):
            for name, value, lowest, highest in PARTS[part](data, side, device):
                holds = lowest <= value <= highest
                table.row(name, f"{value:.3g}", "yes" if holds else "NO")
                is_missed |= not holds
    sys.exit(is_missed and device != "cpu")
