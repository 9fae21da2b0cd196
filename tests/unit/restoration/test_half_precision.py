"""Half precision draws no pattern into faint tissue that lies far from the middle grey."""

import numpy as np
import pytest
import simulated

import emdiffuse

CONTRAST = 300
ENTRANCES = {
    "images": {"model": "emdiffuse-n"},
    "enlarged images": {"model": "emdiffuse-r"},
    "stack": {"voxel_size": (5, 5, 5)},
    "sections": {"instrument": "serial-sections", "factor": 4, "align": False},
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("entrance", "precision"),
    [
        *[(entrance, "float16") for entrance in ENTRANCES],
        *[(entrance, "bfloat16") for entrance in ("images", "enlarged images", "stack")],
    ],
)
def test_faint_tissue_beside_bright_resin_gets_no_checkerboard(entrance, precision):
    tissue = np.float64(simulated.tissue()[:3, :64, :128])
    resin = 30_000 * np.clip((np.arange(128) - 80) / 16, 0, 1)
    clean = 10_000 + CONTRAST * (tissue - tissue.mean()) / tissue.std() + resin
    stack = np.uint16(np.random.default_rng(0).normal(clean, 90))
    full, half = (
        np.float64(emdiffuse.restore(stack, precision=each, **ENTRANCES[entrance]))
        for each in ("float32", precision)
    )
    difference = (half - full)[..., : full.shape[-1] // 2]
    phases = [difference[:, y::2, x::2].mean((1, 2)) for y in (0, 1) for x in (0, 1)]
    assert difference.any()
    assert np.ptp(phases, axis=0).max() < 0.01 * CONTRAST
