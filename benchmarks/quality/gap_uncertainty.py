"""What the uncertainty map of a volume shows, beside the plain difference between neighbouring slices.

    python -m benchmarks gap_uncertainty raw/held_out [--model vemdiffuse] [--samples 4]

The first table gives the rank correlation of each map with the local error, in the middle of the gaps. Maps
and errors are root mean squares under a Gaussian of 8 pixels, like the map that emdiffuse writes. Its last
column gives the share of the voxels within intervals that were scaled to cover 90 % in the first row.

The second table takes every 10th slice of the simulated specimen, and the vesicles that touch none of these.
It gives the probability that the unsmoothed map is higher on such a vesicle than in the cytoplasm of the same
slice, which is 0.5 by chance.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import tifffile
from scipy import ndimage, stats

import emdiffuse
from benchmarks.quality.thick_slices import CONDITIONS, VOLUMES
from benchmarks.support.data import Images, thick_slices, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.imaging.specimen import Structure, simulate_specimen
from emdiffuse.restoration.corrections.reach import UNCERTAINTY_SIGMA

FACTOR, WIDE_GAP = 6, 10
LARGEST = np.s_[:25, :128, :128]


def main(
    held_out: Path,
    *,
    model: Annotated[str, "a shipped model or a folder"] = "vemdiffuse",
    volumes: Sequence[str] = VOLUMES,
    samples: int = 4,
) -> None:
    options: dict[str, Any] = {"model": model, "samples": samples, "smooth_uncertainty": False}
    table, scale = Table("volume", "slices", "uncertainty", "difference", "covered"), None
    for name in volumes:
        truth = tifffile.imread(held_out / f"{name}.tif")[LARGEST]
        thick = thick_slices(truth, FACTOR, CONDITIONS["the same, and warp 0.6"])
        for kind, slices, thickness in (("thin", truth[::FACTOR], 0), ("thick, disturbed", thick, 1)):
            restored = emdiffuse.restore(slices, factor=FACTOR, thickness=thickness, **options)
            middles = np.s_[FACTOR if thickness else FACTOR // 2 : len(restored) : FACTOR]
            error = np.asarray(restored, float)[middles] - truth[middles]
            maps = [nearby(np.asarray(restored.uncertainty)[middles]), nearby(differences(slices))]
            scale = scale or np.quantile(np.abs(error) / maps[0], 0.9)
            correlations = (stats.spearmanr(each, nearby(error), axis=None).statistic for each in maps)
            table.row(name, kind, *correlations, f"{np.mean(np.abs(error) <= scale * maps[0]):.0%}")
    Table("hidden vesicles", "uncertainty", "difference").row(*hidden_vesicles(options))


def differences(slices: Images) -> Images:
    return np.abs(np.diff(slices.astype(float), axis=0))


def nearby(images: Images) -> Images:
    return np.sqrt(ndimage.gaussian_filter(images**2, (0, UNCERTAINTY_SIGMA, UNCERTAINTY_SIGMA)))


def hidden_vesicles(options: dict[str, Any]) -> tuple[int, float, float]:
    """Return the number of vesicles inside gaps, and how well each map tells them from cytoplasm."""
    specimen = simulate_specimen((3 * WIDE_GAP + 1, 160, 160))
    vesicles, _ = ndimage.label(specimen.structures == Structure.VESICLE)
    hidden = (vesicles > 0) & ~np.isin(vesicles, vesicles[::WIDE_GAP])
    kept = specimen.image[::WIDE_GAP]
    slices = to_uint8(kept + np.random.default_rng(0).normal(0, 4, kept.shape))
    middles = np.s_[WIDE_GAP // 2 :: WIDE_GAP]
    uncertainty = np.asarray(emdiffuse.restore(slices, factor=WIDE_GAP, **options).uncertainty)[middles]
    inside, outside = hidden[middles], specimen.structures[middles] == Structure.CYTOPLASM
    first, second = (
        stats.mannwhitneyu(each[inside], each[outside]).statistic / (inside.sum() * outside.sum())
        for each in (uncertainty, differences(slices))
    )
    return len(np.unique(vesicles[middles][inside])), first, second
