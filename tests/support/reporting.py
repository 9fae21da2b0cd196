"""Results of the stages on disk, and two finished reports that the tests share."""

import base64
import json
import math
import re
import shutil
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import imagecodecs
import numpy as np
import pytest
from helpers import INTENSITY, made_once, volume_facts, without_bm3d, write_volume

from emdiffuse.config import Config, layout
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.evaluation.report.handing_over import Delivery, folder_contents
from emdiffuse.evaluation.report.write import write_report
from emdiffuse.stores.array import create_image_array
from emdiffuse.stores.volume import open_volume, write_image_metadata
from emdiffuse.writers.export_record import Export, planned_path

CONFIG = {
    "datasets": {
        "train": {"source": "a.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
        "whole": {"source": "b.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
        "thin": {"keep_every": {"dataset": "whole", "factor": 4}},
    },
    "models": {"net": {"task": "vemdiffuse-i", "datasets": ["train"], "factor": 4}},
    "restorations": [{"dataset": "thin", "model": "net"}],
    "title": "Ramps & <steps>",
}
SIZE = {"z": 50, "y": 5, "x": 5}
SAMPLER = {"steps": 4, "samples": 4}
CALIBRATED = {
    "datasets": {
        "pairs": {"pairs": {"folder": "p"}, "voxel_size": SIZE},
        **{
            name: {"source": f"{name}.tif", "images": True, "voxel_size": SIZE}
            for name in ("noisy", "clean", "held", "held_clean")
        },
    },
    "models": {"net": {"task": "emdiffuse-n", "datasets": ["pairs"]}},
    "restorations": [
        {
            "dataset": "noisy",
            "model": "net",
            "truth": "clean",
            "sampler": SAMPLER,
            "calibration": {"dataset": "held"},
        },
        {"dataset": "held", "model": "net", "truth": "held_clean", "sampler": SAMPLER},
    ],
}
CALIBRATION = {
    "dataset": "held",
    "scale": 1.6449,
    "alpha": 0.1,
    "delta": 0.1,
    "units": 40,
    "unit": "block of 64 x 64 pixels",
    "sampler": SAMPLER,
    "weights": "0" * 64,
    "levels": [{"alpha": a, "scale": s} for a, s in ((0.5, 0.7), (0.2, 1.35), (0.1, 1.6449), (0.05, None))],
}


@contextmanager
def whole_range():
    """Let panels show the smallest value as black and the largest as white."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("emdiffuse.imaging.figures.DISPLAY_PERCENTILES", (0, 100))
        yield


def write(
    path: Path, values: np.ndarray, voxel_size: tuple[float, ...] = (10, 10, 10), **facts: object
) -> None:
    shutil.rmtree(path, ignore_errors=True)
    array = create_image_array(path / "0", values.shape, values.dtype)
    array[:, :, :] = values
    write_image_metadata(path, path.name, voxel_size, volume_facts(values, voxel_size, **facts))


def run(folder: Path, restored: np.ndarray, truth: np.ndarray) -> None:
    """Write the outputs of the stages before the report, except training and registration."""
    results = folder / "results"
    write(results / "registered/whole.ome.zarr", truth)
    write(results / "registered/thin.ome.zarr", truth[::4], (40, 10, 10))
    facts = {"dataset": "thin", "model": "net", "estimator": "mean of 4 samples of 4 network evaluations"}
    write(results / "restored/thin/net/restored.ome.zarr", restored, **facts)


def measured(results: Path, name: str, seconds: float, memory: float | str) -> Path:
    """Write what Snakemake measures of a job."""
    path = results / "benchmarks" / f"{name}.tsv"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"s\th:m:s\tmax_rss\tmean_load\n{seconds}\t0:00:01\t{memory}\t98.0\n")
    return path


def measure(folder: Path) -> dict:
    results = folder / "results"
    paths = ("restored/thin/net/restored.ome.zarr", "registered/thin.ome.zarr", "registered/whole.ome.zarr")
    return evaluate(*(results / path for path in paths), results / "evaluation/thin/net.json")


def report(folder: Path, config: dict = CONFIG) -> str:
    """Write the report, and with `export` the pages, as if the results had been exported."""
    parsed, results = parse(Config, config), folder / "results"
    deliveries = []
    for item in parsed.exported_restorations:
        made = open_volume(layout.restored_store(results, item.dataset, item.label)).facts.made
        export = Export(made.hash if made else "", parsed.export, planned_path(parsed, results, item))
        export.write(layout.export_marker(results, item.dataset, item.label))
        deliveries.append(Delivery(item, export))
    write_report(parsed, results, folder / "experiments", folder / "report.html")
    for name, source in folder_contents(parsed, results, "", deliveries).items():
        if isinstance(source, str):
            layout.delivery_folder(results).mkdir(exist_ok=True)
            (layout.delivery_folder(results) / name).write_text(source, encoding="utf-8")
    return (folder / "report.html").read_text()


def embedded_pictures(text: str) -> list[np.ndarray]:
    """Return the grey values of every picture in a page, also of those that only its scripts draw."""
    encoded = re.findall(r"data:image/\w+;base64,([\w+/=]+)", text)
    return [np.atleast_3d(imagecodecs.imread(base64.b64decode(data)))[..., 0] for data in encoded]


def write_specimens(folder: Path, volumes: dict[str, np.ndarray], **keys: object) -> dict:
    """Write results of which every fourth slice was measured, and return their configuration."""
    results = folder / "results"
    for name, volume in volumes.items():
        write(results / f"registered/{name}.ome.zarr", volume[::4], (40, 10, 10))
        facts = {"dataset": name, "model": "vemdiffuse", "estimator": "posterior mean"}
        write(results / f"restored/{name}/restorer/restored.ome.zarr", volume, **facts)
    size = {"z": 40, "y": 10, "x": 10}
    return {
        "datasets": {name: {"source": f"{name}.tif", "voxel_size": size} for name in volumes},
        "models": {"restorer": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}},
        "restorations": [{"dataset": name, "model": "restorer"} for name in volumes],
        **keys,
    }


def restored_of(truth: np.ndarray) -> np.ndarray:
    restored = truth.copy()
    restored[1::4] += 1
    return restored


def report_on_ramps(factory: pytest.TempPathFactory) -> tuple[Path, np.ndarray, str]:
    """Return the folder, truth and report of a run: a ramp along x and z with a bright corner."""
    z, y, x = np.mgrid[:21, :48, :64]
    truth = (x + 2 * z + 100 * ((y < 8) & (x < 8)) + 5 * (np.sin(z) > 0)).astype(np.uint8)
    folder = made_once(factory, "ramps", partial(_run_on_ramps, truth))
    return folder, truth, (folder / "report.html").read_text()


def _run_on_ramps(truth: np.ndarray, folder: Path) -> None:
    run(folder, restored_of(truth), truth)
    measure(folder)
    history = [
        {"step": s, "loss": 1 / (s + 1) if s else math.nan, "validation_psnr": 20 + s / 10}
        for s in (0, 50, 100)
    ]
    best = folder / "experiments/net/best"
    best.mkdir(parents=True)
    message = {"sentences": ["all 100 steps were completed", "more steps would help"]}
    facts = {"history": history, "steps": 100, "device": "cpu", "outlook": message}
    (best / "metrics.json").write_text(json.dumps(facts))
    quality = {"conclusion": "The slices are aligned.", "aligned": True, "drift": {"largest": 0.25}}
    (folder / "results/registered/thin.quality.json").write_text(json.dumps(quality))
    measured(folder / "results", "restore/thin-net-1-of-1", 61, 250)
    with whole_range():
        report(folder)


def report_with_calibration(factory: pytest.TempPathFactory, specimen: np.ndarray) -> tuple[Path, str]:
    """Return the folder and report of two images whose errors are twice the stated ones in the right half."""
    folder = made_once(factory, "calibrated", partial(_run_with_calibration, specimen))
    return folder, (folder / "report.html").read_text()


def _run_with_calibration(specimen: np.ndarray, folder: Path) -> None:
    results = folder / "results"
    rng = np.random.default_rng(0)
    truth = specimen[:4:2, :128, :128]
    deviation = np.where(np.arange(128) < 64, 3.0, 8.0) * np.ones(truth.shape)
    error = rng.normal(size=truth.shape) * deviation * np.where(np.arange(128) < 64, 1, 2)
    restored = np.clip(np.rint(truth + error), 0, 255).astype(np.uint8)
    scores = {"scores": [0.05, 0.2], "threshold": 0.12, "slices": [0, 1], "reliable": 1}
    for name, calibration in (("noisy", CALIBRATION), ("held", None)):
        selected = results / f"restored/{name}/net/restored.ome.zarr"
        facts = {"task": "emdiffuse-n", "model": "net", "calibration": calibration, "reliability": scores}
        write_volume(selected, restored, (50, 5, 5), **facts, dataset=name)
        write_volume(selected / "uncertainty", deviation.astype(np.float32), (50, 5, 5), intensity=INTENSITY)
        clean = {"noisy": "clean", "held": "held_clean"}[name]
        given = write_volume(results / f"registered/{name}.ome.zarr", truth[:, ::-1].copy(), (50, 5, 5))
        wanted = write_volume(results / f"registered/{clean}.ome.zarr", truth, (50, 5, 5))
        with pytest.MonkeyPatch.context() as patch:
            without_bm3d(patch)
            evaluate(selected, given, wanted, results / f"evaluation/{name}/net.json")
    report(folder, CALIBRATED)
