"""What each job of a project costs the host, and how busy that would keep a GPU.

    python -m benchmarks host_costs [--cases sbf-sem images] [--beside OTHER_CHECKOUT]

The input is noisy, misaligned and flickering tissue, and the configuration names only the instrument and the
voxel size. The jobs are those that Snakemake plans for it. `restore` runs on a simulated A100 whose networks
answer at once; the time of the simulation is replaced by 10 microseconds for each launch.

Times are CPU nanoseconds per input voxel, and multiples of a plain copy of the input. What a job needs for
tiny slices is subtracted, and so are the imports. The card's time is a roofline model, not a measurement.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import numpy as np
import tifffile
import yaml

from benchmarks.support.data import Images, temporary_folder, tissue, to_uint8
from benchmarks.support.instant_jobs import Seconds, time_projects
from benchmarks.support.tables import Table
from benchmarks.support.timing import in_new_process

CHECKOUT = Path(__file__).parents[2]
SIGMA, TINY = 14, 128
CORES = (2, 8)


class Case(NamedTuple):
    """Slices that are `factor` pixels apart and displaced by up to `jitter`; without instrument, images."""

    instrument: str | None
    factor: int
    jitter: int


CASES = {
    "sbf-sem": Case("sbf-sem", 5, 4),
    "serial-sections": Case("serial-sections", 5, 8),
    "fib-sem": Case("fib-sem", 1, 0),
    "images": Case(None, 9, 0),
}


def acquisition(case: Case, slices: int, side: int) -> Images:
    """Return the slices of a case."""
    random = np.random.default_rng(0)
    field = side + 2 * case.jitter
    thickness = case.factor if case.instrument else 1
    stack = []
    for z in range(0, slices * case.factor, case.factor):
        top, left = random.integers(0, 2 * case.jitter + 1, 2)
        image = tissue(range(z, z + thickness), field, field).mean(0, np.float32)[top:, left:][:side, :side]
        noise = SIGMA * random.standard_normal(image.shape, np.float32)
        stack.append(to_uint8(image + noise + random.normal(0, 3)))
    return np.stack(stack)


def write_project(folder: Path, case: Case, values: Images) -> Path:
    """Write the raw file and the configuration of a project."""
    dataset: dict[str, Any] = {"source": "raw.tif", "voxel_size": {"z": 10 * case.factor, "y": 10, "x": 10}}
    config: dict[str, Any] = {"datasets": {"a": dataset}, "export": "tiff"}
    if case.instrument:
        dataset["instrument"] = case.instrument
    else:
        dataset["images"] = True
        config["restorations"] = [{"dataset": "a", "model": "emdiffuse-n"}]
    folder.mkdir()
    tifffile.imwrite(folder / "raw.tif", values, photometric="minisblack")
    (folder / "config.yaml").write_text(yaml.safe_dump(config), encoding="utf-8")
    return folder


def measure(checkout: Path, case: Case, values: Images) -> Seconds:
    """Return the nanoseconds per input voxel of each job."""
    tiny = values[:, :TINY, :TINY]
    with temporary_folder() as folder:
        inputs = {"imports": tiny, "tiny": tiny, "whole": values}
        projects = [write_project(folder / name, case, each) for name, each in inputs.items()]
        _, fixed, whole = in_new_process(time_projects, checkout.resolve(), projects)
    rates = {name: 1e9 * max(whole[name] - fixed[name], 0) / (values.size - tiny.size) for name in whole}
    parts = ("restore", "feeding thread", "card", "plain copy")
    return rates | {"all other jobs": sum(rate for name, rate in rates.items() if name not in parts)}


def busy(rates: Seconds, cores: int, workers: int = 1) -> float:
    """Return the modelled fraction of the time in which the card works; a feeding thread waits for it."""
    card = rates["card"]
    return card / max(card, rates["restore"] / cores, (rates["feeding thread"] + card) / workers)


def main(
    *,
    cases: Annotated[Sequence[str], ", ".join(CASES)] = tuple(CASES),
    beside: Annotated[Path | None, "another checkout of emdiffuse"] = None,
    slices: int = 10,
    side: int = 2048,
) -> None:
    checkouts = {"this": CHECKOUT} | ({"other": beside} if beside else {})
    for name in cases:
        values = acquisition(CASES[name], slices, side)
        results = [measure(checkout, CASES[name], values) for checkout in checkouts.values()]
        table = Table(name, *(f"{label} (ns; copies)" for label in checkouts))
        for job in results[0]:
            table.row(job, *(f"{r.get(job, 0):.1f}; {r.get(job, 0) / r['plain copy']:.1f}" for r in results))
        for cores in CORES:
            table.row(f"card busy with {cores} cores", *(f"{busy(rates, cores):.0%}" for rates in results))
