"""Noise that depends only on global voxel positions, so that overlapping tiles start from the same noise.

* Axes are (z, y, x). Noise is a function of (seed, sample, step, global position), drawn by the counter-based
  generator Philox 4x64-10 (Salmon et al. 2011, doi 10.1145/2063384.2063405) in cells of 1 x 64 x 64 voxels.
* The bits of every value are fixed, on any device: uniform words become normal values (Box & Muller 1958, doi
  10.1214/aoms/1177706645) using only additions, multiplications and square roots, which IEEE 754 rounds the
  same way everywhere. Library logarithms and cosines differ in the last bit between CPU and GPU.

On a GPU, `device_noise` draws the same bits:

* 64-bit words are stored as int64, whose sums and products wrap around like unsigned ones; only shifts and
  the high half of a product must take care of the sign.
* Each operation is a separate kernel: compiled together, a multiplication and an addition could be fused and
  rounded only once, and the bits would differ from the CPU's. All tiles of a batch share the launches.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.boxes import intersect, overlapping_cells, relative_to
from emdiffuse.models.devices import upload

NOISE_CELL_SIZE = 64
"""Side in pixels of the square cells that are each drawn from one counter."""
WORDS_PER_CELL = NOISE_CELL_SIZE**2 // 2
"""Number of 64-bit words of a cell; each gives two values."""
POSITION_OFFSET = 2**31
"""Offset added to positions, which may be negative (padding)."""

# single-precision polynomials of Cephes, highest power first, accurate to one unit in the last place
_LOG_COEFFICIENTS = (
    *(7.0376836292e-2, -1.1514610310e-1, 1.1676998740e-1, -1.2420140846e-1, 1.4249322787e-1),
    *(-1.6668057665e-1, 2.0000714765e-1, -2.4999993993e-1, 3.3333331174e-1),
)
_SINE_COEFFICIENTS = (-1.9515295891e-4, 8.3321608736e-3, -1.6666654611e-1)
_COSINE_COEFFICIENTS = (2.443315711809948e-5, -1.388731625493765e-3, 4.166664568298827e-2)
LOG_2 = (0.693359375, -2.12194440e-4)
"""Logarithm of 2, split into a float32 whose product with an exponent is exact, and the remainder."""
SQRT_HALF = 0.70710678118654752


_LOW_32_BITS = 2**32 - 1
# The constants of Philox 4x64: its multipliers, and the increments of its key in each round.
_MULTIPLIERS = (0xD2E7470EE14C6C93, 0xCA5A826395121157)
_WEYL = (0x9E3779B97F4A7C15, 0xBB67AE8584CAA73B)
PHILOX_ROUNDS = 10


def tile_noise(
    seed: int, origins: list[tuple[int, int, int]], shape: tuple[int, int, int], device: torch.device
) -> Callable[[int, int], Tensor]:
    """Return a function that cuts the noise (N, D, H, W) of tiles from the field of a sample and step.

    `origins` holds the global position (z, y, x) of each tile, and `shape` is their common shape.
    """

    def white_noise(sample: int, step: int) -> Tensor:
        if device.type == "cuda":
            return device_noise(seed, sample, step, origins, shape, device)
        fields = [noise_field(seed, sample, step, origin, shape) for origin in origins]
        return upload(np.stack(fields), device)

    return white_noise


def noise_field(
    seed: int, sample: int, step: int, origin: tuple[int, int, int], shape: tuple[int, int, int]
) -> NDArray[np.float32]:
    """Return standard normal noise that depends only on seed, sample, step and global position.

    `origin` and `shape` are (z, y, x); the origin may be negative. `sample` and `step` must be below 2**32.
    """
    field = np.empty(shape, np.float32)
    zs, ys, xs = (slice(start, start + n) for start, n in zip(origin, shape, strict=True))
    for (cell_y, cell_x), cell in overlapping_cells(
        (ys, xs), (NOISE_CELL_SIZE, NOISE_CELL_SIZE), (ys.stop, xs.stop)
    ):
        cells = _noise_cells(seed, sample, step, range(zs.start, zs.stop), cell_y, cell_x)
        part = intersect(cell, (ys, xs))
        field[:, *relative_to(part, (ys, xs))] = cells[:, *relative_to(part, cell)]
    return field


def _noise_cells(
    seed: int, sample: int, step: int, zs: range, cell_y: int, cell_x: int
) -> NDArray[np.float32]:
    """Return the cells of a column of slices, (len(zs), 64, 64)."""
    words = np.empty((len(zs), WORDS_PER_CELL), np.uint64)
    for row, z in zip(words, zs, strict=True):
        # The first word counts within the cell. The others identify the cell, the sample and the step.
        counter = [
            0,
            z + POSITION_OFFSET,
            (cell_y + POSITION_OFFSET) << 32 | (cell_x + POSITION_OFFSET),
            sample << 32 | step,
        ]
        row[:] = np.random.Philox(key=seed, counter=np.array(counter, np.uint64)).random_raw(WORDS_PER_CELL)

    # Box-Muller transform: one half of the words gives the radius, and the other the angle.
    first, second = np.moveaxis(words.view("<u4").reshape(len(zs), 2, -1), 1, 0)
    mantissa, exponent = np.frexp((first.astype(np.float32) + 1) * np.float32(2**-32))
    radius = np.sqrt(-2 * logarithm(mantissa, exponent.astype(np.float32), np.where))
    # A full turn is 2**32. Adding an eighth of a turn (with wraparound) makes the top two bits the nearest
    # quarter turn. The other 30 bits, minus that eighth, are the remaining angle, within +-pi / 4.
    second = second + np.uint32(2**29)
    angle = ((second & (2**30 - 1)).astype(np.int32) - 2**29).astype(np.float32)
    quarter = second >> np.uint32(30)
    cosine, sine = rotate_quarters(*cos_sin(angle * np.float32(np.pi * 2**-31)), quarter, np.where)
    return np.concatenate([radius * cosine, radius * sine], 1).reshape(
        len(zs), NOISE_CELL_SIZE, NOISE_CELL_SIZE
    )


def polynomial[Values: (NDArray[np.float32], Any)](x: Values, coefficients: tuple[float, ...]) -> Values:
    """Return a polynomial by Horner's scheme, highest power first; each operation is rounded separately."""
    value = x * coefficients[0] + coefficients[1]
    for coefficient in coefficients[2:]:
        value = value * x + coefficient
    return value


def logarithm[Values: (NDArray[np.float32], Any)](mantissa: Values, exponent: Values, where: Any) -> Values:
    """Return the natural logarithm of ``mantissa * 2**exponent``, the mantissa in [1/2, 1).

    The inputs are float32, as returned by `frexp`; `where` is ``numpy.where`` or ``torch.where``.
    """
    # Bring the mantissa into [sqrt(1/2), sqrt(2)), and evaluate the series of log(1 + x) around 1.
    low = mantissa < SQRT_HALF
    x = where(low, mantissa + mantissa, mantissa) - 1
    exponent = where(low, exponent - 1, exponent)
    square = x * x
    value = polynomial(x, _LOG_COEFFICIENTS) * x * square + exponent * LOG_2[1] - square * 0.5
    return x + value + exponent * LOG_2[0]


def cos_sin[Values: (NDArray[np.float32], Any)](angle: Values) -> tuple[Values, Values]:
    """Return cosine and sine of angles in [-pi / 4, pi / 4]."""
    square = angle * angle
    cosine = polynomial(square, _COSINE_COEFFICIENTS) * square * square - square * 0.5 + 1
    return cosine, polynomial(square, _SINE_COEFFICIENTS) * square * angle + angle


def rotate_quarters[Values: (NDArray[np.float32], Any)](
    cosine: Values, sine: Values, quarter: Any, where: Any
) -> tuple[Values, Values]:
    """Rotate points on a circle by 0 to 3 quarter turns, which is exact."""
    odd = (quarter == 1) | (quarter == 3)
    x = where(odd, -sine, cosine)
    y = where(odd, cosine, sine)
    opposite = quarter >= 2
    return where(opposite, -x, x), where(opposite, -y, y)


def device_noise(
    seed: int,
    sample: int,
    step: int,
    origins: list[tuple[int, int, int]],
    shape: tuple[int, int, int],
    device: torch.device | str,
) -> Tensor:
    """Return `noise_field` for N boxes of one shape as a float32 tensor (N, z, y, x) on a device."""
    depth, height, width = shape

    # Build the counters of all cells that the boxes may overlap.
    rows, columns = (
        max(-(-(origin[axis] % NOISE_CELL_SIZE + shape[axis]) // NOISE_CELL_SIZE) for origin in origins)
        for axis in (1, 2)
    )
    device = torch.device(device)
    corners = upload(np.array(origins, np.int64) // [1, NOISE_CELL_SIZE, NOISE_CELL_SIZE], device)
    first_z, first_y, first_x = corners.T[..., None, None, None, None] + POSITION_OFFSET
    # The four parts of the counters have the shape (box, z, row, column, draw); a draw gives four words.
    # Draws are numbered from 1, because NumPy increments its counter before it draws.
    zs, cell_y, cell_x = (torch.arange(n, device=device) for n in (depth, rows, columns))
    counters = torch.broadcast_tensors(
        torch.arange(1, WORDS_PER_CELL // 4 + 1, device=device),
        first_z + zs[:, None, None, None],
        (first_y + cell_y[:, None, None]) << 32 | (first_x + cell_x[:, None]),
        torch.full((), _signed(sample << 32 | step), device=device),
    )

    # Turn their words into normal values.
    words = philox(counters, (seed & (2**64 - 1), seed >> 64)).flatten(-2)
    halves = torch.stack([words & _LOW_32_BITS, words >> 32 & _LOW_32_BITS], -1).flatten(-2)  # 32 bits each
    first, second = halves.unflatten(-1, (2, -1)).unbind(-2)
    cells = _box_muller(first, second).unflatten(-1, (NOISE_CELL_SIZE, NOISE_CELL_SIZE))

    # Join the cells (box, z, row, column, y, x) of each box, and crop them to it.
    fields = cells.transpose(3, 4).reshape(
        len(origins), depth, rows * NOISE_CELL_SIZE, columns * NOISE_CELL_SIZE
    )
    cropped = (
        field[:, y % NOISE_CELL_SIZE :, x % NOISE_CELL_SIZE :]
        for field, (_, y, x) in zip(fields, origins, strict=True)
    )
    return torch.stack([field[:, :height, :width] for field in cropped])


def _box_muller(first: Tensor, second: Tensor) -> Tensor:
    """Return normal values from pairs of 32-bit words (..., n), cosines before sines."""
    mantissa, exponent = torch.frexp((first.float() + 1) * 2.0**-32)
    # the float32 square root of MKL may be off by one bit; the rounded float64 root is exact
    radius = torch.sqrt(-2 * logarithm(mantissa, exponent.float(), torch.where).double()).float()
    # Split the angle into quarter turns and a remainder, as `_noise_cells` does.
    second = (second + 2**29) & _LOW_32_BITS
    angle = ((second & (2**30 - 1)) - 2**29).float()
    scale = float(np.float32(np.pi * 2**-31))  # the float32 that NumPy multiplies by
    cosine, sine = rotate_quarters(*cos_sin(angle * scale), second >> 30, torch.where)
    return torch.cat([radius * cosine, radius * sine], -1)


def philox(counters: tuple[Tensor, ...], key: tuple[int, int]) -> Tensor:
    """Return the int64 words (..., 4) of Philox 4x64-10 for counters of four words each, lowest first."""
    # A round multiplies words 0 and 2 (`even`) and swaps the products. Both are computed at once.
    even = torch.stack(counters[::2])
    odd = torch.stack(counters[1::2])
    rounds = [
        [_signed(k + n * weyl) for k, weyl in zip(key, _WEYL, strict=True)] for n in range(PHILOX_ROUNDS)
    ]
    multipliers = [_signed(factor) for factor in _MULTIPLIERS[::-1]]
    # Upload the multipliers and the keys of all rounds together, and shape each pair to broadcast over
    # `even`.
    constants = upload(np.array([multipliers, *rounds], np.int64), even.device)
    factors, *keys = constants.reshape(-1, 2, *[1] * counters[0].ndim)
    parts = factors, factors & _LOW_32_BITS, factors >> 32 & _LOW_32_BITS
    for round_key in keys:
        high, low = _wide_product(even.flip(0), *parts)
        even = high ^ odd ^ round_key
        odd = low
    return torch.stack([even[0], odd[0], even[1], odd[1]], -1)


def _wide_product(x: Tensor, factor: Tensor, f0: Tensor, f1: Tensor) -> tuple[Tensor, Tensor]:
    """Return the high and low word of an unsigned 64-bit product; f0 and f1 are the factor's halves."""
    # Long multiplication with 32-bit digits. Masking after a shift removes the sign extension of int64.
    x0 = x & _LOW_32_BITS
    x1 = x >> 32 & _LOW_32_BITS
    first = x1 * f0 + (x0 * f0 >> 32 & _LOW_32_BITS)
    second = x0 * f1 + (first & _LOW_32_BITS)
    return x1 * f1 + (first >> 32 & _LOW_32_BITS) + (second >> 32 & _LOW_32_BITS), x * factor


def _signed(word: int) -> int:
    """Return the int64 with the bits of an unsigned word."""
    word &= 2**64 - 1
    return word - 2**64 if word >= 2**63 else word
