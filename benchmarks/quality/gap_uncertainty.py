"""Whether the one-pass map of a volume holds the true error, what it costs, and what it shows.

    python -m benchmarks gap_uncertainty raw/held_out [--model vemdiffuse]

Held-out volumes get thin or thick slices at factor 6, with noise relative to their contrast; the noisiest
thick slices also flicker and are warped. Each cell of the first table gives the share of the new voxels
inside the nominal 90 % interval, without any calibration, and how many dB a sample lies below the mean.

The last column is the mean rank correlation of the map with the local error in the middle of the gaps, and in
brackets that of the plain difference between neighbouring slices. All three are root mean squares under a
Gaussian of 8 pixels.

The second table takes every 10th slice of the simulated specimen, and the vesicles that touch none of these.
It gives the probability that the map is higher on such a vesicle than in the cytoplasm of the same slice,
which is 0.5 by chance.
"""

from collections.abc import Sequence
from functools import partial
from itertools import product
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile
from scipy import ndimage, stats

import emdiffuse
from benchmarks.quality.faithfulness import white
from benchmarks.quality.uncertainty import HALF_WIDTH, cost_of_map
from benchmarks.support.data import HELD_OUT_VOLUMES, Images, thick_slices, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import Disturbances
from emdiffuse.imaging.specimen import Structure, simulate_specimen
from emdiffuse.restoration.corrections.reach import UNCERTAINTY_SIGMA

FACTOR, WIDE_GAP = 6, 10
LARGEST = np.s_[:25, :96, :96]
LEVELS = (Disturbances(), Disturbances(noise=0.3), Disturbances(noise=0.6, flicker=0.15, warp=0.6))


def main(
    held_out: Path,
    *,
    model: Annotated[str, "a shipped model or a folder"] = "vemdiffuse",
    volumes: Sequence[str] = HELD_OUT_VOLUMES,
) -> None:
    truths = [tifffile.imread(held_out / f"{name}.tif")[LARGEST] for name in volumes]
    table = Table("slices", *volumes, "rank correlation")
    for thick, level in product((False, True), LEVELS):
        results = np.array([measure(truth, thick, level, model) for truth in truths])
        cells = (f"{100 * covered:.0f} %, {loss:.1f} dB" for covered, loss in results[:, :2])
        name = f"{'thick' if thick else 'thin'}, noise {level.noise:g}"
        table.row(name, *cells, "{:.2f} ({:.2f})".format(*results[:, 2:].mean(0)))
    Table("hidden vesicles", "uncertainty", "difference").row(*hidden_vesicles(model))
    cost = cost_of_map(model, (4, 256, 256), factor=FACTOR, instrument="sbf-sem", align=False)
    print(f"\nWith a map, a restoration takes {cost:.2f} times as long.")


def recorded(truth: Images, thick: bool, level: Disturbances) -> Images:
    """Return the slices that a microscope would record of a volume."""
    thin = truth[::FACTOR] + level.noise * truth.std() * white(truth[::FACTOR].shape)
    return thick_slices(truth, FACTOR, level) if thick else to_uint8(thin)


def measure(truth: Images, thick: bool, level: Disturbances, model: str) -> list[float]:
    """Return the coverage, the loss of a sample, and the correlations of the map and of the difference."""
    slices, instrument = recorded(truth, thick, level), "sbf-sem" if thick else "fib-sem"
    restore = partial(emdiffuse.restore, slices, model, instrument=instrument, factor=FACTOR, align=False)
    mean = restore(uncertainty=True)
    error, drawn = (np.asarray(each, float) - truth[: len(mean)] for each in (mean, restore(texture=1)))
    spread, new = np.asarray(mean.uncertainty), [z for z in range(len(mean)) if thick or z % FACTOR]
    middles = np.s_[FACTOR if thick else FACTOR // 2 :: FACTOR]
    maps, local_error = (nearby(spread[middles]), nearby(differences(slices))), nearby(error[middles])
    return [
        np.mean(np.abs(error[new]) <= HALF_WIDTH * spread[new]),
        10 * np.log10(np.mean(drawn[new] ** 2) / np.mean(error[new] ** 2)),
        *(stats.spearmanr(each, local_error, axis=None).statistic for each in maps),
    ]


def differences(slices: Images) -> Images:
    return np.abs(np.diff(slices.astype(float), axis=0))


def nearby(images: Images) -> Images:
    return np.sqrt(ndimage.gaussian_filter(images**2, (0, UNCERTAINTY_SIGMA, UNCERTAINTY_SIGMA)))


def hidden_vesicles(model: str) -> tuple[int, float, float]:
    """Return the number of vesicles inside gaps, and how well each map tells them from cytoplasm."""
    specimen = simulate_specimen((3 * WIDE_GAP + 1, 160, 160))
    vesicles, _ = ndimage.label(specimen.structures == Structure.VESICLE)
    hidden = (vesicles > 0) & ~np.isin(vesicles, vesicles[::WIDE_GAP])
    kept = specimen.image[::WIDE_GAP]
    slices = to_uint8(kept + np.random.default_rng(0).normal(0, 4, kept.shape))
    middles = np.s_[WIDE_GAP // 2 :: WIDE_GAP]
    restored = emdiffuse.restore(slices, model, factor=WIDE_GAP, uncertainty=True, align=False)
    uncertainty = np.asarray(restored.uncertainty)[middles]
    inside, outside = hidden[middles], specimen.structures[middles] == Structure.CYTOPLASM
    first, second = (
        stats.mannwhitneyu(each[inside], each[outside]).statistic / (inside.sum() * outside.sum())
        for each in (uncertainty, differences(slices))
    )
    return len(np.unique(vesicles[middles][inside])), first, second
