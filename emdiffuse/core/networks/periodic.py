"""Find periodic structure in what a denoiser removed, so that it can be put back.

A network cannot tell a faint lattice from noise within its field of view, and one that is trained to try
starts to see fringes in noise. In a local power spectrum, however, a lattice is a narrow peak far above the
smooth spectrum of the noise. The filter here passes such peaks and nothing else. It only scales Fourier
coefficients of its input by factors from 0 to 1, so it cannot add a pattern that was not measured.

Windows lie on a grid of `WINDOW_STEP` pixels, as tiles do, and the result at a pixel depends on at most 3
`WINDOW_STEP` pixels around it.
"""

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.networks.layers import is_cpu_inference

WINDOW_STEP = 16
"""Distance between windows, in pixels. They are twice as wide."""
PEAK_RATIO_RANGE = (5.0, 8.0)
"""Power, relative to the background, from which a peak starts to pass, and from which it passes in full."""
SHORTEST_PERIOD = 2.2
"""Shortest period that passes along either axis, in pixels. Alternating lines or columns come from the
instrument, not the specimen."""


def periodic_part(images: Tensor, guides: Tensor | None = None) -> Tensor:
    """Return the part of images (N, 1, H, W) that forms significant peaks in their local spectra.

    `guides` are images that show the same structure with less noise. If given, the peaks are located in them.
    """
    height, width = images.shape[2:]

    # Compute the power spectra of overlapping, tapered windows.
    pixel_centres = torch.arange(2 * WINDOW_STEP, device=images.device) + 0.5
    taper = torch.sin(torch.pi * pixel_centres / (2 * WINDOW_STEP))
    taper = taper[:, None] * taper  # its squares add up to one where windows overlap
    windows = _sliding_windows(images)
    guide_spectra = torch.fft.rfft2(_sliding_windows(images if guides is None else guides) * taper)
    real, imaginary = torch.view_as_real(guide_spectra).detach().unbind(-1)
    power = _average_adjacent_windows(torch.addcmul(real * real, imaginary, imaginary))

    def filter_windows(chosen: Tensor | slice) -> Tensor:
        spectra = guide_spectra[chosen] if guides is None else torch.fft.rfft2(windows[chosen] * taper)
        filtered: Tensor = torch.fft.irfft2(_peak_gains(power[chosen]) * spectra)
        return filtered * taper

    # Keep only the peaks of each window.
    if is_cpu_inference(images):  # few windows have a peak
        peaks = windows.new_zeros(windows.shape)
        candidates = _may_have_peak(power)
        if candidates.any():
            peaks[candidates] = filter_windows(candidates)
    else:
        peaks = filter_windows(slice(None))
    # Add up the four windows that cover each square of the grid, and join the squares (N, row, column, y, x).
    rows = peaks[:, :-1, :, WINDOW_STEP:] + peaks[:, 1:, :, :WINDOW_STEP]
    squares = rows[:, :, :-1, :, WINDOW_STEP:] + rows[:, :, 1:, :, :WINDOW_STEP]
    return squares.transpose(2, 3).flatten(3).flatten(1, 2)[:, None, :height, :width]


def _sliding_windows(images: Tensor) -> Tensor:
    """Return the overlapping windows (N, row, column, y, x) of images (N, 1, H, W)."""
    height, width = images.shape[2:]
    right = WINDOW_STEP + -width % WINDOW_STEP  # one step, and the rest of an incomplete one
    bottom = WINDOW_STEP + -height % WINDOW_STEP
    padded = F.pad(images.float(), (WINDOW_STEP, right, WINDOW_STEP, bottom))
    return padded[:, 0].unfold(1, 2 * WINDOW_STEP, WINDOW_STEP).unfold(2, 2 * WINDOW_STEP, WINDOW_STEP)


def _average_adjacent_windows(power: Tensor) -> Tensor:
    """Average power spectra (N, row, column, fy, fx) over 3 x 3 windows."""
    pooled = F.avg_pool2d(power.flatten(3).contiguous().permute(0, 3, 1, 2), 3, stride=1, padding=1)
    return pooled.permute(0, 2, 3, 1).reshape(power.shape)


def _may_have_peak(power: Tensor) -> Tensor:
    """Return which power spectra (..., fy, fx) pass a quick test for peaks, which looks only along fy."""
    # As a matrix along fy: the power minus the lowest peak ratio times the mean of its six neighbours.
    identity = torch.eye(2 * WINDOW_STEP, device=power.device)
    excess_filter = identity - PEAK_RATIO_RANGE[0] / 6 * _sums_along_y(identity)
    with torch.autocast("cpu", enabled=False):
        excess = excess_filter @ power  # twice as fast as the sums of all spectra
    return excess.flatten(-2).amax(-1) > 0


def _peak_gains(power: Tensor) -> Tensor:
    """Map power spectra (..., fy, fx >= 0) to Wiener gains around their peaks, and to zero elsewhere."""
    ratio = power / (_background_power(power) + 1e-20)
    indices = torch.arange(2 * WINDOW_STEP, device=power.device)
    cycles = torch.minimum(indices, 2 * WINDOW_STEP - indices)  # per window; ONNX has no `fftfreq`
    is_resolved = cycles < 2 * WINDOW_STEP / SHORTEST_PERIOD
    low, high = PEAK_RATIO_RANGE
    may_pass = is_resolved[:, None] & is_resolved[: WINDOW_STEP + 1]  # (fy, fx)
    peaks = (ratio.clamp(low, high) - low) * (may_pass / (high - low))
    # Dilate the peaks by one frequency along both axes, as the taper spreads a peak over its neighbours.
    peaks = F.pad(peaks.maximum(peaks.roll(1, -2)).maximum(peaks.roll(-1, -2)), (1, 1))
    peaks = peaks[..., :-2].maximum(peaks[..., 1:-1]).maximum(peaks[..., 2:])
    return peaks - peaks / ratio.clamp(min=1)


def _background_power(power: Tensor) -> Tensor:
    """Return the mean power 2 to 4 frequencies away on both sides, along the axis where it is larger.

    Streaks and curtaining are ridges along an axis of the spectrum, and so count as background.
    """
    # Extend fx by 4 on each side, using power(fy, -fx) = power(-fy, fx); flipping and rolling negates fy.
    below = power[..., 1:5].flip(-2, -1).roll(1, -2)
    above = power[..., -5:-1].flip(-2, -1).roll(1, -2)
    wide = torch.cat([below, power, above], -1)
    wide = wide[..., :-2] + wide[..., 1:-1] + wide[..., 2:]  # sums of three; those at fx - 3 and fx + 3 count
    return torch.maximum(wide[..., :-6] + wide[..., 6:], _sums_along_y(power)) / 6


def _sums_along_y(power: Tensor) -> Tensor:
    """Return the sums of the six powers that are 2 to 4 frequencies away along fy."""
    tall = torch.cat([power[..., -4:, :], power, power[..., :4, :]], -2)  # the spectrum is periodic
    tall = tall[..., :-2, :] + tall[..., 1:-1, :] + tall[..., 2:, :]  # sums of three adjacent frequencies
    return tall[..., :-6, :] + tall[..., 6:, :]  # those centred on fy - 3 and fy + 3
