"""Coverage of uncertainty intervals that are calibrated by a second noisy scan.

    python -m benchmarks intervals DATA

The real pairs of `self_supervised` are restored by the shipped model, with its map. Intervals are calibrated
on half of the fields, by a simulated second scan or by the clean image, and tested on the other half.
"""

from pathlib import Path

import numpy as np

from benchmarks.quality.self_supervised import fields, second_scan
from benchmarks.support.data import (
    acquired,
    restore_store,
    temporary_folder,
)
from benchmarks.support.tables import Table
from emdiffuse.config import Calibration
from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.calibration import calibrate
from emdiffuse.restoration.output.intervals import uncertainty_floor
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import open_volume


def main(data: Path) -> None:
    table = Table("pairs", "calibrated by", "scale", "clean voxels inside")
    for name, noisy, clean, _ in fields(data):
        noisy, clean = (images[:6, :256, :256] for images in (noisy, clean))
        second, half = second_scan(noisy, clean), len(noisy) // 2
        parts = {"first": noisy[:half], "second": second[:half], "clean": clean[:half], "rest": noisy[half:]}
        with temporary_folder() as folder:
            stores = {
                part: acquired(images, folder / f"{part}.ome.zarr", (4, 4, 4), images=True)
                for part, images in parts.items()
            }
            first, rest = (
                restore_store(
                    stores[part], model_folder("emdiffuse-n"), folder / part, sampler={"uncertainty": True}
                ).restored
                for part in ("first", "rest")
            )
            restored, deviation = (
                Array(rest / output / "0")[:, :, :].astype(float) for output in ("restored", "uncertainty")
            )
            reach = np.maximum(
                deviation, uncertainty_floor(open_volume(rest).intensity.at(range(len(restored))))
            )
            for by in ("second", "clean"):
                settings, out = Calibration(dataset="a", block=32), folder / f"{by}.json"
                scale = calibrate(
                    first, stores["first"], stores[by], out, settings, second_scan=by == "second"
                ).scale
                table.row(name, by, scale, f"{np.mean(np.abs(restored - clean[half:]) <= scale * reach):.1%}")
