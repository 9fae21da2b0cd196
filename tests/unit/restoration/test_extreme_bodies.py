"""Bodies at the ends of the grey range, such as myelin, lipid, gold or a hole, are shown where measured."""

import numpy as np
import pytest
import tifffile
from scipy.ndimage import binary_erosion, distance_transform_edt, gaussian_filter

import emdiffuse

FACTOR = 4
SLICES = 7
SIDE = 192
ENTRANCES = {
    "images": {"model": "emdiffuse-n"},
    "enlarged images": {"model": "emdiffuse-r"},
    "stack": {"instrument": "fib-sem", "factor": 1, "align": False},
    "fib-sem": {"instrument": "fib-sem", "factor": FACTOR, "align": False},
    "sbf-sem": {"instrument": "sbf-sem", "factor": FACTOR, "align": False},
    "serial-sections": {"instrument": "serial-sections", "factor": FACTOR, "align": False},
}
GREY_LEVELS = {np.uint8: (128, 30), np.uint16: (30_000, 1_500)}
"""The mean and the contrast of the tissue. It fills much of 8 bits, and little of 16."""
CENTRES = [(0, 0), (0, 96), (0, 191), (96, 0), (64, 64), (64, 128), (128, 64), (128, 128), (191, 96)]


def measured_slices(tissue, entrance):
    if entrance in ("sbf-sem", "serial-sections"):
        return tissue.reshape(SLICES, FACTOR, SIDE, SIDE).mean(1)
    return tissue[:SLICES] if entrance == "stack" else tissue[::FACTOR]


def at_measured_slices(restored, entrance):
    if entrance == "enlarged images":
        return restored.reshape(SLICES, SIDE, 2, SIDE, 2).mean((2, 4))
    return restored[::FACTOR] if entrance == "fib-sem" else restored.reshape(SLICES, -1, SIDE, SIDE).mean(1)


def random_bodies(rng):
    """Return masks (z, y, x) of discs of 8 to 44 pixels, which lie in one slice or in four."""
    z, y, x = np.ogrid[:SLICES, :SIDE, :SIDE]
    radii = rng.permutation(np.linspace(4, 22, len(CENTRES)))
    bodies = []
    for (row, column), radius in zip(CENTRES, radii, strict=True):
        depth = rng.choice([1, 4])
        first = rng.integers(SLICES - depth + 1)
        bodies.append((z >= first) & (z < first + depth) & (np.hypot(y - row, x - column) < radius))
    return bodies


@pytest.mark.slow
@pytest.mark.parametrize("noise", [0.1, 0.6], ids=["clean", "noisy"])
@pytest.mark.parametrize("dtype", GREY_LEVELS)
@pytest.mark.parametrize("entrance", ENTRANCES)
def test_black_and_white_bodies_stay_as_they_were_measured(real_data, entrance, dtype, noise):
    rng = np.random.default_rng([list(ENTRANCES).index(entrance), np.dtype(dtype).itemsize, noise > 0.5])
    volume = tifffile.imread(real_data / "more/medulla_validation_far_250.tif")
    tissue = measured_slices(np.float64(volume[: SLICES * FACTOR, :SIDE, :SIDE]), entrance)
    mean, contrast = GREY_LEVELS[dtype]
    clean = mean + contrast * (tissue - tissue.mean()) / tissue.std()
    stack = rng.normal(clean, noise * contrast)
    white = np.iinfo(dtype).max
    bodies = [(body, rng.choice([0, white])) for body in random_bodies(rng)]
    for body, value in bodies:
        softness = rng.choice([0, 1])  # of its edge
        inside = gaussian_filter(np.float64(body), (0, softness, softness))
        stack += inside * 3 * (value - mean)
    stack = stack.round().clip(0, white).astype(dtype)

    restored = np.asarray(emdiffuse.restore(stack, **ENTRANCES[entrance]), float)
    result = at_measured_slices(restored, entrance)

    for body, value in bodies:
        core = binary_erosion(body, np.ones((1, 3, 3)), border_value=1)
        shown = (result[core] - mean) / (value - mean)
        assert np.percentile(shown, 2) > 0.6, "a body has become grey"
    everywhere = np.any([body for body, _ in bodies], axis=0)
    distance = np.array([distance_transform_edt(~each) if each.any() else each + SIDE for each in everywhere])
    beside = (distance > 5) & (distance < 12)
    assert np.std((result - clean)[beside]) < 0.7 * contrast, "a body casts a halo"


@pytest.mark.parametrize("factor", [2, 3, 4])
@pytest.mark.parametrize("z", range(4))
def test_evening_keeps_a_particle_in_its_own_slice(specimen, factor, z):
    tissue = specimen[: 4 * factor : factor]
    stack = np.uint16(30_000 + 1_000 * (tissue - tissue.mean()) / tissue.std())
    stack[z, 30:32, 30:32] = 65_535
    restored = emdiffuse.restore(stack, "linear", factor=factor, even=True)
    column = np.asarray(restored)[::factor, 31, 31].astype(float)
    assert column[z] == 65_535
    assert np.abs(np.delete(column, z) - 30_000).max() < 10_000
