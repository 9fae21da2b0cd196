"""Make the kit of a release: small files of every kind that users keep, as this version writes them.

    PYTHONPATH=tests/support python tests/compat/make.py NAME

writes ``NAME.tar.xz`` beside this file, from simulated tissue. `replay.py` opens, resumes and runs them
again with every later version. Its ``record.json`` holds the commands, checksums and hashes.

Make one only for a new stored form. Commit it, remove it in the next commit, and list the hash that
``git hash-object`` gives for it in `stored_releases.py`.
"""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import tifffile
import torch
from simulated import tissue, with_noise

from emdiffuse.cli import app
from emdiffuse.config import Model, read_config
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.training.train import train

HERE = Path(__file__).parent
AGES = 100_000
"""Seconds that the saved states claim to have trained for, which shows whether they are resumed."""

CONFIGURATION = """
datasets:
  iso: {source: raw/iso.tif, voxel_size: {z: 10, y: 10, x: 10}}
  test: {source: raw/test.tif, voxel_size: {z: 10, y: 10, x: 10}}
  thin: {keep_every: {dataset: test, factor: 2}}
  pairs: {pairs: {folder: raw/pairs}, voxel_size: {z: 50, y: 3.3, x: 3.3}}
sheet: more.tsv
models:
  gap2:
    task: vemdiffuse-i
    datasets: [iso]
    factor: 2
    patches: &patches {size: 16, validation: 0.3, limit: 30}
    network: &network {channels: 8, multipliers: [1], blocks: 1}
    training: &training {steps: 4, batch: 4, warmup: 2, ema: 0.9, validate_every: 4}
  denoise: {task: emdiffuse-n, datasets: [pairs], patches: *patches, network: *network, training: *training}
restorations:
  - dataset: thin
    model: gap2
    sampler: &sampler {steps: 2, samples: 2}
    tiling: &tiling {tile: 64, halo: 8, blend: 8, block: [2, 1, 1]}
  - {dataset: noisy, truth: clean, model: denoise, sampler: *sampler, tiling: *tiling,
     calibration: {dataset: held_noisy, block: 16}}
  - {dataset: held_noisy, truth: held_clean, model: denoise, sampler: *sampler, tiling: *tiling}
title: What an earlier version wrote
"""
SHEET = "name\tsource\timages\tz\ty\tx\n" + "".join(
    f"{name}\traw/{name}.tif\ttrue\t50\t3.3\t3.3\n" for name in ("noisy", "clean", "held_noisy", "held_clean")
)


def write_raw(raw: Path) -> None:
    """Write two volumes, two fields and four pairs of the simulated specimen."""
    pairs = raw / "pairs/cell_1/noise_level_1"
    pairs.mkdir(parents=True)
    # The result of `test` has four shards, so that one of two workers finishes some of them.
    files = {raw / "iso.tif": tissue((16, 48, 48), 1), raw / "test.tif": tissue((199, 32, 32), 2)}
    for seed, prefix in enumerate(("", "held_"), 3):
        clean = tissue((1, 128, 128), seed)[0]
        files |= {raw / f"{prefix}clean.tif": clean, raw / f"{prefix}noisy.tif": with_noise(clean, 10, seed)}
    for number in range(1, 5):
        field = tissue((1, 66, 66), 10 + number)[0]  # the scans are displaced, so that they get masks
        files[pairs / f"gt_image{number}.tif"] = field[:64, :64]
        files[pairs / f"wf_image{number}.tif"] = with_noise(field[1:-1, 2:], 10, number)
    for path, values in files.items():
        tifffile.imwrite(path, values, compression="zlib")


def commands() -> list[list[str]]:
    """Return the commands of a whole run, stage by stage, with the settings that the workflow passes."""
    config = read_config(Path("config.yaml"))
    acquired, registered = "results/acquired/{}.ome.zarr", "results/registered/{}.ome.zarr"
    lines = []
    for name, dataset in config.datasets.items():
        if dataset.keep_every:
            origin = acquired.format(dataset.keep_every.dataset)
            lines.append(["keep-every", origin, str(dataset.keep_every.factor), name, acquired.format(name)])
        else:
            options = dataset.canonical(
                set(type(dataset).model_fields) - {"alignment", "degrade", "keep_every"}
            )
            lines.append(["acquire", name, acquired.format(name), "--settings", options])
    for name, dataset in config.datasets.items():
        reports = [f"results/registered/{name}.quality.{kind}" for kind in ("json", "png")]
        options = ["--settings", dataset.alignment.canonical()]
        lines.append(["register", acquired.format(name), registered.format(name), *reports, *options])
    for name, model in config.models.items():
        store, options = f"results/patches/{name}.zarr", ["--settings", model.canonical()]
        lines.append(["patches", registered.format(model.datasets[0]), "--out", store, *options])
        lines.append(["train", store, name, f"experiments/{name}", "--device", "cpu", *options])
    for item in reversed(config.restorations):  # the one that others are calibrated on is last
        place, truth = f"results/restored/{item.dataset}/{item.model}", config.truth(item)
        stores = [f"{place}/restored.ome.zarr", *(registered.format(name) for name in (item.dataset, truth))]
        options = ["--settings", item.canonical()]
        if item.calibration:
            calibration = f"results/calibration/{item.dataset}.json"
            held = config.calibrated_on(item)
            known = [f"results/restored/{held.dataset}/{held.model}/restored.ome.zarr"]
            known += [registered.format(name) for name in (held.dataset, held.truth)]
            lines.append(["calibrate", *known, calibration, "--settings", item.calibration.canonical()])
            options += ["--calibration", calibration]
        model = f"experiments/{item.model}/best"
        lines.append(["plan", registered.format(item.dataset), model, f"{place}/plan.json", *options])
        for stage in ("restore", "stitch"):
            lines.append([stage, f"{place}/plan.json", "--done", f"{place}/{stage}.done"])
        lines.append(["pyramid", f"{place}/plan.json"])
        lines.append(["evaluate", *stores, f"results/evaluation/{item.dataset}/{item.model}.json"])
    lines.append(
        ["report", "results", "experiments", "results/report.html", "--settings", config.canonical()]
    )
    return lines


AFTERWARDS = (
    ["enhance", "raw/noisy.tif", "restored.tif", "--model", "experiments/denoise/best", "--steps", "2"],
    [
        "watch",
        "incoming",
        "--out",
        "cleaned",
        "--model",
        "experiments/denoise/best",
        "--once",
        "--settle",
        "0",
    ],
)
ADAPT = ["adapt", "raw/iso.tif", "--model", "experiments/gap2/best", "--voxel-size", "20,10,10"]
ADAPT += ["--minutes", "0.5", "--out", "adapted"]


def run(*arguments: str) -> None:
    """Run a command of emdiffuse in this process."""
    app(list(arguments), standalone_mode=False)


class Soon:
    """A signal that arrives after a number of steps; see `runtime.interruption.StopRequest`."""

    def __init__(self, steps: int) -> None:
        self.left = steps

    @property
    def number(self) -> int:
        """Return the number of the signal, or 0."""
        self.left -= 1
        return 0 if self.left >= 0 else signal.SIGTERM


def interrupt(training: list[str]) -> None:
    """Leave a training, a restoration and an adaptation half done."""
    model = Model.model_validate_json(training[training.index("--settings") + 1])
    shutil.rmtree("experiments/gap2/run")
    try:
        train(Path(training[1]), model, "gap2", Path("interrupted"), "cpu", Soon(2))
    except EmdiffuseError:
        grow_old(Path("interrupted/run/state.pt"))
    whole, half = Path("results/restored/thin/gap2"), Path("half")
    plan = next(line for line in commands() if line[0] == "plan" and line[3].startswith(str(whole)))
    run(*plan[:3], "half/plan.json", *plan[4:])
    run("restore", "half/plan.json", "--worker", "1-of-2", "--done", "half/restored-1-of-2.done")
    assert len(list(half.rglob("c/*"))) > 0
    work = Path(".adapted.adapting/model/run")
    adapting = subprocess.Popen([sys.executable, "-m", "emdiffuse.cli", *ADAPT])
    while not (work / "tensorboard").exists() and adapting.poll() is None:
        time.sleep(0.1)
    time.sleep(2)
    adapting.send_signal(signal.SIGTERM)
    adapting.wait()
    grow_old(work / "state.pt")


def grow_old(state: Path) -> None:
    """Add time to a saved training."""
    content = torch.load(state, weights_only=True)
    torch.save({**content, "seconds": content["seconds"] + AGES}, state)


def checksum(path: str) -> str:
    """Return the checksum of the pixels of an image, as emdiffuse reads it."""
    source = open_source(path, images=True)
    return hashlib.sha256(source.read(0, source.shape[0]).tobytes()).hexdigest()


def make(out: Path) -> None:
    """Run everything in a temporary folder, and pack it."""
    home = Path.cwd()
    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        write_raw(Path("raw"))
        Path("config.yaml").write_text(CONFIGURATION, encoding="utf-8")
        Path("more.tsv").write_text(SHEET, encoding="utf-8")
        Path("incoming").mkdir()
        shutil.copy("raw/noisy.tif", "incoming/a.tif")
        lines = commands()
        for line in [*lines, *AFTERWARDS]:
            run(*line)
        interrupt(next(line for line in lines if line[:3:2] == ["train", "gap2"]))
        stores = sorted(str(path.parent) for path in Path("results").rglob("*.ome.zarr/zarr.json"))
        images = [path for path in stores if not path.endswith(("pairs.ome.zarr", "restored.ome.zarr"))]
        images += [
            str(path)
            for path in Path("results/restored").glob("*/*/restored.ome.zarr/[!.]*")
            if path.is_dir()
        ]
        known = [*stores, "results/patches/gap2.zarr", "experiments/gap2/best"]
        record = {
            "commands": [*lines, *AFTERWARDS],
            "adapt": ADAPT,
            "pixels": {path: checksum(path) for path in images},
            "provenance": {path: read_provenance(Path(path)).hash for path in known},
        }
        Path("record.json").write_text(json.dumps(record), encoding="utf-8")
        for folder in [*Path().rglob("tensorboard"), *Path().glob("experiments/*/run")]:
            shutil.rmtree(folder)
        for file in Path("results").glob("report.*"):  # large, and always written again
            file.unlink()
        with tarfile.open(out, "w:xz") as packed:
            packed.add(".")
        os.chdir(home)


if __name__ == "__main__":
    make(HERE / f"{sys.argv[1]}.tar.xz")
