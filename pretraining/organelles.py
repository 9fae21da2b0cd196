"""Stain real tissue with simulated vesicles, dense particles, tubules and double membranes.

The public isotropic volumes are too coarse to resolve these. A network that has never seen them takes them
for noise, because each lies in one section. Lengths are in voxels of 4 to 8 nm, and a density is about 1 in a
membrane.
"""

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage
from scipy.spatial.transform import Rotation

RADIUS = (2.5, 5.2)
"""Range of the radius of the vesicles of a block."""
CUBE = 64
"""Side of the cubes within which the organelles are of one kind."""
SOLID, ELONGATED = 0.15, 0.15
"""Fractions of the organelles that are solid particles, and that are tubules or cisterns."""
CLEARANCE = 1.5
"""Smallest distance of an organelle from its neighbours' membranes."""

Volume = NDArray[np.float32]


def stained_block(tissue: NDArray[np.uint8], random: np.random.Generator) -> NDArray[np.uint8]:
    """Return a block of 4 x 2 x 2 cubes of enlarged tissue, whose bright parts hold organelles."""
    shape = (4 * CUBE, 2 * CUBE, 2 * CUBE)
    block = _enlarged(tissue, shape, random)
    low, high = np.percentile(block[::3, ::3, ::3], (0.5, 99.5))
    block = (block - low) / (high - low)
    block += random.random() * max(0.7 - block.mean(), 0)

    # Stain absorbs, so an organelle is faint where the tissue is dark already.
    density = _organelles(shape, random)
    contrast = 0.65 + 0.12 * _smooth_noise(shape, CUBE / 3, random)
    block *= 1 - contrast * density
    return np.rint(20 + 180 * block).clip(0, 255).astype(np.uint8)


def _enlarged(tissue: NDArray[np.uint8], shape: tuple[int, ...], random: np.random.Generator) -> Volume:
    """Return a part of a volume with smaller voxels; a volume that is too small is mirrored."""
    step = random.uniform(0.55, 1)
    room = [max(side - n * step, 1) for side, n in zip(tissue.shape, shape, strict=True)]
    corner = random.uniform(0, room)
    return np.asarray(ndimage.affine_transform(tissue, [step] * 3, corner, shape, np.float32, 2, "mirror"))


def _smooth_noise(shape: tuple[int, ...], sigma: float, random: np.random.Generator) -> Volume:
    spectrum = np.fft.rfftn(random.standard_normal(shape, np.float32))
    noise = np.fft.irfftn(ndimage.fourier_gaussian(spectrum, sigma, shape[-1]))
    return np.asarray(noise / noise.std(), np.float32)


def _membrane(distance: Volume, wall: float) -> Volume:
    """Return the density at a signed distance from the middle of a membrane."""
    return np.asarray(np.exp(-0.5 * (distance.clip(-8, 8) / wall) ** 2))


def _organelles(shape: tuple[int, ...], random: np.random.Generator) -> Volume:
    """Return the density of stain."""
    # Double membranes follow the zeros of a smooth field, and their cleft opens and closes.
    field = _smooth_noise(shape, random.uniform(11, 18), random)
    half_cleft = (1.2 + _smooth_noise(shape, 20, random)).clip(0, 3)
    distance = abs(field) / np.linalg.norm(np.gradient(field), axis=0) - half_cleft
    density = _membrane(distance, random.uniform(0.7, 1.1))
    is_free = distance > CLEARANCE

    for cube in np.ndindex(*np.floor_divide(shape, CUBE)):
        radius = random.uniform(*RADIUS)
        wall = random.uniform(0.7, 0.8 + 0.1 * radius)
        filling = random.uniform(0, 0.35)
        count = int(random.uniform(0.1, 1.6) * (CUBE / (2 * radius)) ** 3)
        for centre in CUBE * (cube + random.random((count, 3))):
            if is_free[tuple(centre.astype(int))]:
                _add_organelle(density, is_free, centre, radius, wall, filling, random)

    # Stain is uneven, and cytoplasm has a texture of its own.
    density *= 1 + 0.2 * _smooth_noise(shape, 1.3, random)
    return density + random.uniform(0.03, 0.2) * _smooth_noise(shape, 1.1, random)


def _add_organelle(
    density: Volume,
    is_free: NDArray[np.bool_],
    centre: NDArray[np.float64],
    radius: float,
    wall: float,
    filling: float,
    random: np.random.Generator,
) -> None:
    """Add an ellipsoid in place, unless it overlaps another organelle."""
    radii = radius * np.exp(random.normal(0, 0.1) + random.normal(0, 0.08, 3))
    kind = random.random()
    if kind < SOLID:  # from a ribosome to a vesicle's size, so that the size does not give a lumen away
        radii *= random.uniform(0.3, 1)
        filling = 1
    elif kind < SOLID + ELONGATED:
        radii *= random.uniform((0.6, 0.7, 1.3), (1.1, 1.8, 3.5))

    # The level is 1 on the ellipsoid.
    reach = radii.max() + 2 * wall + 1
    ends = zip(centre, density.shape, strict=True)
    box = tuple(slice(max(int(middle - reach), 0), min(int(middle + reach) + 1, n)) for middle, n in ends)
    axes = Rotation.random(rng=random).as_matrix() / radii[:, None]
    middle = centre.reshape(3, 1, 1, 1)
    offsets = np.mgrid[box] - middle
    scaled = np.tensordot(axes, offsets, 1)
    level = np.linalg.norm(scaled, axis=0)
    is_inside = level < 1
    if (~is_free[box][is_inside]).sum() > 0.05 * is_inside.sum():
        return

    # The level over its gradient is the distance from the surface, to first order.
    distance = (level - 1) * level / np.linalg.norm(scaled / radii[:, None, None, None], axis=0)
    shell = _membrane(distance, wall)
    shell += filling * (1 - shell) * is_inside
    stain = random.uniform(0.7, 1.1) * shell
    density[box] = np.maximum(density[box], stain)
    is_free[box] &= distance > CLEARANCE
