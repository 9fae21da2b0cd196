"""What each job of a project costs the host, and how busy that would keep a GPU at most.

    python -m benchmarks host_costs [--cases sbf-sem images] [--beside OTHER_CHECKOUT]
    python -m benchmarks host_costs --scaling

The input is noisy, misaligned and flickering tissue, and the configuration names only the instrument and the
voxel size. The jobs are those that Snakemake plans for it. `restore` and `check-dataset` run on a simulated
A100 whose networks answer at once; the time of the simulation is replaced by 10 microseconds for each launch.
This stands for a workstation: on a cluster, the check is given no card.

Times are CPU nanoseconds per input voxel, and multiples of a plain copy of the input. What a job needs for
tiny slices is subtracted, and so are the imports. The card's time is a roofline model, not a measurement.
Two checkouts run each job at the same time on one core, as the speed of a shared machine varies by a half.

`--scaling` needs a quiet machine. It measures the wall time of `restore` on one core and on two, from 30 to
70 % of a narrow stack. That time includes the simulation, which runs in the processes of the job.
"""

from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from threading import Barrier
from typing import Annotated, Any, NamedTuple

import numpy as np
import tifffile
import yaml

from benchmarks.support.data import Images, temporary_folder, tissue, to_uint8
from benchmarks.support.instant_jobs import Seconds, planned_jobs, restoring_speed, run_job, time_projects
from benchmarks.support.tables import Table
from benchmarks.support.timing import in_new_process
from emdiffuse.restoration.plans.footprint import MAX_PROCESSES_PER_GPU

CHECKOUT = Path(__file__).parents[2]
SIGMA, TINY = 14, 128
CORES = (2, 8)
PATIENCE = 900
"""Seconds after which one checkout no longer waits for another, which may have failed."""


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


def measure_together(checkouts: Collection[Path], case: Case, values: Images) -> list[Seconds]:
    """Measure some checkouts at the same time."""
    with get_context("spawn").Manager() as manager, ThreadPoolExecutor() as pool:
        barrier = manager.Barrier(len(checkouts), timeout=PATIENCE)
        return list(pool.map(lambda checkout: measure(checkout, case, values, barrier), checkouts))


def measure(checkout: Path, case: Case, values: Images, barrier: Barrier) -> Seconds:
    """Return the nanoseconds per input voxel of each job."""
    tiny = values[:, :TINY, :TINY]
    with temporary_folder() as folder:
        inputs = {"imports": tiny, "tiny": tiny, "whole": values}
        projects = [write_project(folder / name, case, each) for name, each in inputs.items()]
        _, fixed, whole = in_new_process(time_projects, checkout.resolve(), projects, barrier)
    rates = {name: 1e9 * max(whole[name] - fixed[name], 0) / (values.size - tiny.size) for name in whole}
    parts = ("restore", "feeding thread", "card", "plain copy")
    return rates | {"all other jobs": sum(rate for name, rate in rates.items() if name not in parts)}


def busy(rates: Seconds, cores: int, workers: int) -> float:
    """Return an upper bound of the card's busy share; here, processes never queue for it."""
    card = rates["card"]
    return card / max(card, rates["restore"] / cores, (rates["feeding thread"] + card) / workers)


def compare_cores(case: Case) -> None:
    """Print how much faster a second core makes `restore`."""
    values = acquisition(case, 6 * 64 // case.factor, 384)  # six shards
    with temporary_folder() as folder:
        project = write_project(folder / "project", case, values)
        for job in planned_jobs(CHECKOUT, project):
            if job[0] == "restore":
                break
            run_job(job, project)
        one, two = (restoring_speed(Path(job[1]), project, cores) * values.size / 1e6 for cores in (1, 2))
    Table("one core (input megavoxels per second)", "two cores", "times as fast").row(one, two, two / one)


def main(
    *,
    cases: Annotated[Sequence[str], ", ".join(CASES)] = tuple(CASES),
    beside: Annotated[Path | None, "another checkout of emdiffuse"] = None,
    slices: int = 10,
    side: int = 2048,
    scaling: Annotated[bool, "compare one core with two, for the first case"] = False,
) -> None:
    if scaling:
        compare_cores(CASES[cases[0]])
        return
    checkouts = {"this": CHECKOUT} | ({"other": beside} if beside else {})
    for name in cases:
        values = acquisition(CASES[name], slices, side)
        results = measure_together(checkouts.values(), CASES[name], values)
        table = Table(name, *(f"{label} (ns; copies)" for label in checkouts))
        for job in results[0]:
            table.row(job, *(f"{r.get(job, 0):.1f}; {r.get(job, 0) / r['plain copy']:.1f}" for r in results))
        for cores in CORES:
            shares = (busy(rates, cores, min(cores, MAX_PROCESSES_PER_GPU)) for rates in results)
            table.row(f"card busy with {cores} cores (upper bound)", *(f"{share:.0%}" for share in shares))
