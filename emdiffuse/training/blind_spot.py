"""Learn from noisy images alone, by predicting hidden pixels from their surroundings.

Conventions
-----------
* A pixel's signal can be predicted from other pixels, but not its noise: a network that predicts hidden noisy
  pixels learns their mean, the clean image, if the noise has zero mean and is independent beyond the blind
  spot (`core.batch`). The spread of possible clean images is not learned, so the model draws no
  samples.
* The *blind spot* of a pixel is the pixel itself and the neighbours that share its noise. To hide a pixel,
  each pixel of its blind spot takes the value of a random *donor*: a nearby pixel outside the blind spot.
* The image is divided into *cells*, `CELL_SIZE_RATIO` times as high and wide as the blind spot. One random
  pixel, the *centre*, is hidden in each cell, such that blind spots do not overlap.
* The hidden pixels depend only on the given random numbers. The target is NaN except at the centres, so that
  the loss counts only these. Augmentation is applied afterwards (`training.augmentation`).
"""

from collections.abc import Callable
from math import ceil

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.config import Training
from emdiffuse.core.batch import BlindSpotRadii, blind_spot_mask
from emdiffuse.core.devices import to_device
from emdiffuse.patches.correlation import correlation_length
from emdiffuse.patches.cut import PatchStore

CELL_SIZE_RATIO = 4
"""Size of the cells relative to the blind spot; for single pixels, 1/16 of pixels is replaced."""
MIN_DONOR_RADIUS = 4
"""Minimum distance in pixels up to which replacements are drawn; larger for wider blind spots."""


def blind_spot_extent(patches: PatchStore, training: Training) -> BlindSpotRadii | None:
    """Return the extent of the blind spot along y and x, or None if nothing is hidden.

    It is set by the user, or covers the measured noise correlation.
    """
    if patches.facts.noisy != "hidden pixels":
        return None
    if training.blind_spot is not None:
        return training.blind_spot
    noise = patches.facts.noise
    return (0, 0) if noise is None else (correlation_length(noise.y), correlation_length(noise.x))


def self_supervision_summary(patches: PatchStore, training: Training) -> dict[str, str]:
    """Return how a model learns without clean images, for ``metrics.json`` and the report; else empty."""
    if patches.facts.noisy is None:
        return {}
    method = "each of two scans predicts the other (Noise2Noise)"
    spot = blind_spot_extent(patches, training)
    if spot is not None:
        method = _describe_blind_spot(spot, patches, training)
    result = "The model gives the mean of the possible clean images, and draws no samples"
    return {"learned": f"learned from noisy images alone: {method}. {result}"}


def _describe_blind_spot(spot: BlindSpotRadii, patches: PatchStore, training: Training) -> str:
    """Describe the blind spot and the reason for its size."""
    y, x = spot
    name = "single pixels are hidden (Noise2Void)"
    if spot != (0, 0):
        name = f"pixels are hidden with {x} more on each side along x and {y} along y (structured Noise2Void)"
    noise = patches.facts.noise
    if training.blind_spot is not None or noise is None:
        return f"{name}, as set by `training.blind_spot`"
    return (
        f"{name}, because the measured correlation of neighbouring pixels' noise is {noise.x[0]:.2f} "
        f"along x, the fast scan axis, and {noise.y[0]:.2f} along y"
    )


def hide_pixels(
    condition: Tensor, target: Tensor, spot: BlindSpotRadii, uniform: Callable[..., Tensor]
) -> tuple[Tensor, Tensor]:
    """Return the condition with pixels replaced, and the target with NaN wherever nothing is hidden.

    * condition: (N, C, H, W); only its middle channel changes.
    * spot: radius of the blind spot along y and x, in pixels.
    * uniform: ``uniform(*shape)`` returns numbers in [0, 1) of shape (N, *shape).
    """
    _, channels, height, width = condition.shape
    device = condition.device
    middle = channels // 2
    cell = [CELL_SIZE_RATIO * (2 * half_width + 1) for half_width in spot]
    sides, cell_shape, half_widths = to_device(torch.tensor([(height, width), cell, spot]), device)

    # Choose a centre in each cell. Positions are (N, cell, pixel of its blind spot, 2), with y first.
    rows = ceil(height / cell[0])
    columns = ceil(width / cell[1])
    cell_indices = torch.ones(rows, columns).nonzero()  # (cell, 2): the row and column of every cell
    corners = cell_shape * to_device(cell_indices, device)
    fractions = uniform(2, rows, columns).flatten(2).mT  # (N, cell, 2)
    jitter = fractions * (cell_shape - 2 * half_widths)  # leaves room between adjacent blind spots
    centres = (corners + jitter.long())[:, :, None]
    inside = (centres < sides).all(-1)

    # Find the pixels of each blind spot, and draw a donor for each.
    spot_offsets = to_device(_offsets_from_centre(blind_spot_mask(spot, max(spot))), device)
    hidden = centres + spot_offsets
    valid = inside & ((hidden >= 0) & (hidden < sides)).all(-1)
    radius = min(max(MIN_DONOR_RADIUS, 2 * max(spot)), (min(height, width) - 1) // 2)
    donor_offsets = to_device(_offsets_from_centre(~blind_spot_mask(spot, radius)), device)
    donor_choices = (uniform(rows * columns, len(spot_offsets)) * len(donor_offsets)).long()
    donors = centres + donor_offsets[donor_choices]

    # Replace these pixels in the condition, and keep only the centres of the target. Positions that
    # are read wrap around at the edges of the image.
    image = condition[:, middle]
    masked = condition.clone()
    masked[:, middle] = _copy_pixels(image, donors % sides, image, hidden, valid)
    unknown = torch.full_like(target, torch.nan)
    return masked, _copy_pixels(target, centres % sides, unknown, centres, inside)


def _copy_pixels(source: Tensor, origins: Tensor, images: Tensor, positions: Tensor, valid: Tensor) -> Tensor:
    """Return a copy of N `images` with pixels of `source` written into it.

    * origins, positions: (N, ..., 2), the pixels (y, x) to read and to write.
    * valid: (N, ...), which pixels to copy. The others are written to a spare pixel, because selecting by a
      mask would wait for the GPU.
    """

    def indices(points: Tensor) -> Tensor:
        y, x = points.unbind(-1)
        return (y * images.shape[-1] + x).flatten(1)

    pixels = images.flatten(1)
    spare = pixels.shape[1]
    values = source.flatten(1).gather(1, indices(origins))
    destinations = torch.where(valid.flatten(1), indices(positions), spare)
    with_spare = F.pad(pixels, (0, 1))
    return with_spare.scatter(1, destinations, values)[:, :spare].view_as(images)


def _offsets_from_centre(mask: Tensor) -> Tensor:
    """Return the positions (y, x) of a mask relative to its centre, (M, 2)."""
    return mask.nonzero() - mask.shape[0] // 2
