"""The verdicts of `emdiffuse check`, beside the true gains.

    python -m benchmarks checking DATA [--parts gaps denoising sections] [--pictures FOLDER]

DATA is the folder of public files (`config/pretrained/README.md`).

* gaps: an isotropic volume is cut into thin or thick slices, and the check sees only these. The true gains
  are those on the slices in between, over the smoothed interpolation with the smallest error. *Grain* is the
  change of the membrane overlap in the check when noise with sigma = 5 is added to the model's slices.
* denoising: noise is added to a volume. The true gain is that over the best Gaussian, in 2-D or 3-D. The
  volume's own noise counts as truth, so it is also binned 2 x 2 x 2, which removes most of that.
* sections: real serial sections and a real block-face stack, which have no truth.
"""

import logging
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import tifffile
from scipy.ndimage import gaussian_filter
from skimage.measure import block_reduce

import emdiffuse
from benchmarks.support.data import Images, best_interpolation, thick_slices, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.evaluation.metrics.structures import membrane_overlap
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.imaging.specimen import simulate_specimen

FILES = {
    "medulla": "medulla_validation_far_250.tif",
    "hemibrain": "hemibrain_8nm_92x128x128.tif",
    "C. elegans": "celegans_21x256x188.tif",
    "cortex, 30 nm": "mouse_cortex_atum_30nm_63x204.tif",
}
GAPS = (
    *product(["medulla", "simulated"], [(2, False), (6, False), (6, True)]),
    *product(["hemibrain"], [(4, False), (6, True)]),
    *product(["C. elegans", "cortex, 30 nm"], [(3, False)]),
)
"""Volumes, with the anisotropy factor and whether the slices are thick."""
SECTIONS: dict[str, tuple[str, Any, tuple[float, float, float]]] = {
    "mouse cortex": ("mouse_cortex_atum_se_63x480.tif", np.s_[20:44, 112:368, 112:368], (30, 6, 6)),
    "fly nerve cord": ("vnc_sections_20x96x256.tif", np.s_[:], (46, 4.6, 4.6)),
    "brain, SBF-SEM": ("brain_sbfsem_20x640.tif", np.s_[:], (70, 10, 10)),
}
DENOISED = ("medulla", "hemibrain")
DISTURBANCES = Disturbances(noise=0.15, flicker=0.1, warp=0.5)
GRAIN = 5


def main(
    data: Path,
    *,
    parts: Sequence[str] = ("gaps", "denoising", "sections"),
    side: Annotated[int, "height and width that are used, in voxels"] = 112,
    pictures: Annotated[Path | None, "folder for the pictures of the real sections"] = None,
) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    volumes = {name: tifffile.imread(data / "more" / file) for name, file in FILES.items()}
    binned = {f"{name}, binned": block_reduce(volumes[name][:20], 2, np.mean) for name in DENOISED}
    volumes["simulated"] = to_uint8(simulate_specimen((84, side, side)).image)
    volumes = {name: volume[:, -side:, -side:] for name, volume in (volumes | binned).items()}
    if "gaps" in parts:
        table = Table("volume", "slices", "verdict", "PSNR", "true", "membrane overlap", "true", "grain")
        for name, (factor, thick) in GAPS:
            slices = f"{'thick' if thick else 'thin'}, factor {factor}"
            table.row(name, slices, *gaps_row(volumes[name][: 14 * factor], factor, thick))
    if "denoising" in parts:
        table = Table("volume", "sigma", "input", "verdict", "stated gain", "true PSNR")
        for name, sigma, count in product((*DENOISED, *binned), (8, 24), (1, 10)):
            kind = "stack" if count > 1 else "image"
            table.row(name, sigma, kind, *denoising_row(volumes[name][:count], sigma))
    if "sections" in parts:
        table = Table("stack", "options", "verdict", "PSNR", "membrane overlap")
        for (name, (file, box, size)), align in product(SECTIONS.items(), (False, True)):
            stack = tifffile.imread(data / "more" / file)[box]
            options = {"instrument": instrument_of(name)} if align else {"thickness": 1}
            result = emdiffuse.check(stack, "vemdiffuse", voxel_size=size, **options)
            assert isinstance(result, GapCheck)
            typed = " ".join(f"--{key} {value}" for key, value in options.items())
            table.row(name, f"`{typed}`", result.outcome, *map(figures, result.comparisons))
            if pictures:
                result.save(pictures / f"{name}{', aligned' * align}.png")


def gaps_row(truth: Images, factor: int, thick: bool) -> tuple[str, ...]:
    """Return the verdict, both gains as predicted and as they are, and the effect of grain."""
    slices = thick_slices(truth, factor, DISTURBANCES) if thick else truth[::factor]
    restored = emdiffuse.restore(slices, "vemdiffuse", factor=factor, thickness=int(thick))
    result, grid = emdiffuse.check(restored), restored.volume.plan.grid.z
    assert isinstance(result, GapCheck) and isinstance(grid, SliceGrid)
    truth, between = truth[: grid.length], [z for z in range(grid.length) if grid.real(z) is None]
    estimates = (np.asarray(restored), best_interpolation(slices, grid, truth))
    true_psnr, true_overlap = (
        np.mean([score(estimates[0][z], truth[z]) - score(estimates[1][z], truth[z]) for z in between])
        for score in (psnr, membrane_overlap)
    )
    in_psnr, in_overlap = map(figures, result.comparisons)
    true = (f"{true_psnr:+.2f}", f"{100 * true_overlap:+.1f}")
    return result.outcome, in_psnr, true[0], in_overlap, true[1], f"{effect_of_grain(result):+.1f}"


def effect_of_grain(result: GapCheck) -> float:
    """Return by how many points white noise on the model's slices changes their overlap of membranes."""
    random, changes = np.random.default_rng(0), []
    for region in result.compared:
        grainy = region.images["restored"] + random.normal(0, GRAIN, region.measured.shape)
        changes.append(100 * membrane_overlap(grainy, region.measured) - region.overlaps["restored"])
    return float(np.mean(changes))


def denoising_row(truth: Images, sigma: float) -> tuple[str, ...]:
    """Return the verdict, and the gain as it is stated and as it is."""
    scan = to_uint8(truth + np.random.default_rng(0).normal(0, sigma, truth.shape))
    restored = emdiffuse.restore(scan)
    result = emdiffuse.check(restored)
    assert isinstance(result, NoiseCheck)
    widths = product((0, 0.4, 0.6, 0.8, 1.1, 1.5), (0.3, 0.4, 0.5, 0.6, 0.8, 1.1, 1.5, 2))
    best = max(psnr(gaussian_filter(scan.astype(float), (z, xy, xy)), truth) for z, xy in widths)
    stated = "".join(f"{gain.amount} ({gain.interval})" for gain in result.comparisons)
    return result.outcome, stated, f"{psnr(np.asarray(restored), truth) - best:+.2f}"


def psnr(values: Images, truth: Images) -> float:
    return float(10 * np.log10(255**2 / np.mean((values.astype(float) - truth) ** 2)))


def instrument_of(stack: str) -> str:
    return "sbf-sem" if "SBF-SEM" in stack else "serial-sections"


def figures(gain: Gain) -> str:
    return f"{gain.amount.split()[0]} ({gain.interval})"
