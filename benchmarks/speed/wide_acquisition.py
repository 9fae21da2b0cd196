"""A wide acquisition with five defects: what the report finds, and each job's memory beside its request.

    python -m benchmarks wide_acquisition FOLDER VOLUME.tif ... --shape 60 1024 8192 --profile slurm

The sections are those of `wide_stacks`: a patchwork of the isotropic TIFFs, shifted, rotated and compressed.
They are stitched from tiles of unequal brightness, and have resin at one end. The project stays in FOLDER, so
that you can open its report. The profile `slurm` needs `tests/cluster/cluster.sh start`; local jobs have no
requests.
"""

import json
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Literal

import cv2
import numpy as np
import tifffile
import yaml
from numpy.typing import NDArray

from benchmarks.registration.wide_stacks import NOISE, Row, recorded
from benchmarks.support.data import to_uint8
from benchmarks.support.slurm_jobs import Monitor
from benchmarks.support.tables import Table

TILES, RESIN = 8, 185
DEFECTS = {
    "debris": ("damaged", 0.15),
    "blurred corner": ("blurred", 0.3),
    "blank slice": ("blank", 0.45),
    "noisy tile": ("noisy", 0.6),
    "focus lost until the end": ("blurred", 0.8),
}
"""The kind of finding that each should cause, and its first slice as a fraction of the stack."""


def plant(defect: str, image: NDArray[np.float32], random: np.random.Generator) -> None:
    """Add a defect to a section, in place."""
    height, width = image.shape
    if defect == "debris":
        y, x = np.ogrid[:height, :width]
        image[np.hypot(y - height / 3, x - 0.7 * width) < 45] /= 5
    elif defect == "blank slice":
        image[:] = 0
    elif defect == "noisy tile":
        tile = image[:, width // 2 : width // 2 + max(width // TILES, 256)]
        tile += random.normal(0, 30, tile.shape)
    else:
        part = image[:512, -512:] if defect == "blurred corner" else image
        part[:] = random.normal(cv2.GaussianBlur(part, (0, 0), 3), NOISE)


def write_sections(folder: Path, volumes: Sequence[Path], shape: tuple[int, int, int]) -> dict[str, int]:
    """Write one file for each section, and return the first slice of each defect."""
    depth, height, width = shape
    row = Row(shape, shift=5, degrees=0.05, percent=0.7)
    sections, _ = recorded([tifffile.imread(volume) for volume in volumes], row, seed=0)
    starts = {defect: round(share * depth) for defect, (_, share) in DEFECTS.items()}
    by_slice = {z: defect for defect, z in starts.items()}
    by_slice |= dict.fromkeys(range(max(by_slice), depth), by_slice[max(by_slice)])
    random = np.random.default_rng(0)
    y, x = np.ogrid[:height, :width]
    folder.mkdir(parents=True)
    for z, section in enumerate(sections):
        image = section.astype(np.float32)
        in_resin = x < width / 8 + 30 * np.sin(y / 100 + z / 10)
        image[in_resin] = random.normal(RESIN, NOISE, in_resin.sum())
        image += random.normal(0, 4, TILES)[x * TILES // width]
        if z in by_slice:
            plant(by_slice[z], image, random)
        tifffile.imwrite(folder / f"section_{z + 1:04}.tif", to_uint8(image))
    return starts


def create_project(folder: Path, model: str, profile: str) -> None:
    """Let `init` write the profiles, and ask for one restoration of the sections."""
    command = ["emdiffuse", "init", ".", "--raw", "sections", "--instrument", "serial-sections", "--yes"]
    command += ["--voxel-size", "40,10,10"]
    if profile == "slurm":
        command += ["--partition", "cpu"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)
    dataset = {"source": "sections", "instrument": "serial-sections", "voxel_size": "40,10,10"}
    restoration = {"dataset": "sections", "model": model, "sampler": {"denoise_first": model != "linear"}}
    config = {"datasets": {"sections": dataset}, "restorations": [restoration]}
    (folder / "config.yaml").write_text(yaml.safe_dump(config), encoding="utf-8")
    for file in folder.glob("profiles/slurm/*.yaml"):  # the GPUs of the test cluster are only names
        file.write_text(file.read_text(encoding="utf-8").replace("# gpu: 0", "gpu: 0"), encoding="utf-8")


def run_workflow(folder: Path, profile: str) -> Monitor:
    """Run the project, and return the measurements of its SLURM jobs."""
    monitor = Monitor(folder)
    log = folder / "snakemake.log"
    command = ["snakemake", "--profile", f"profiles/{profile}"]
    with log.open("wb") as file, subprocess.Popen(command, cwd=folder, stdout=file, stderr=file) as workflow:
        while workflow.poll() is None:
            monitor.sample()
            time.sleep(1)
    if workflow.returncode:
        raise RuntimeError(f"the run failed; see {log}")
    return monitor


def main(
    folder: Path,
    volumes: Sequence[Path],
    *,
    shape: Annotated[tuple[int, int, int], "sections (at least 20), height and width"] = (60, 1024, 8192),
    profile: Literal["local", "slurm"] = "local",
    model: str = "linear",
) -> None:
    folder = folder.resolve()
    starts = write_sections(folder / "sections", volumes, shape)
    create_project(folder, model, profile)
    monitor = run_workflow(folder, profile)
    report = json.loads((folder / "results/report.json").read_bytes())

    found = {(finding["kind"], finding["first"]): finding["text"] for finding in report["findings"]}
    table = Table("defect", "slice", "finding")
    for defect, (kind, _) in DEFECTS.items():
        table.row(defect, starts[defect], found.pop((kind, starts[defect]), "missed"))
    for (_, z), text in found.items():
        table.row("none", z, text)

    table = Table("stage", "jobs", "fullest job (MB)", "its request")
    for stage, usage in monitor.stages.items():
        table.row(stage, len(usage.jobs), usage.memory >> 20, usage.requested >> 20)
    if profile == "local":
        for row in report["times"]:
            table.row(row["stage"], row["jobs"], row["memory"])
