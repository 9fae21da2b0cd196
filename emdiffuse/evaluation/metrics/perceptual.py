"""LPIPS: distance of two planes in the features of a network trained to classify photographs.

Conventions
-----------
* The backbone is AlexNet. The user supplies its weights, or torchvision downloads them. If that fails, LPIPS
  is NaN, and the report says why.
* A volume is scored block by block, and a *tile* is the part of a plane in one block. LPIPS is slow, so it is
  measured only on the slices listed in `block.costly`.
* The backbone was trained on photographs, so the distance ranks methods but guarantees nothing about tissue.
* Torch is imported only if LPIPS is requested.
"""

import socket
from functools import lru_cache
from http.client import HTTPException
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.paths import ALEXNET_URL, TORCHVISION_WEIGHTS, require_lpips
from emdiffuse.evaluation.blocks import EvaluationBlock
from emdiffuse.evaluation.metrics.base import Measure, Metric, Piece, Scores, Setting, safe_divide
from emdiffuse.runtime.extras import require_torchvision
from emdiffuse.runtime.progress import logger

MIN_PLANE_SIDE = 31
"""Side in pixels of the smallest plane that has features at every stage of AlexNet."""
DOWNLOAD_TIMEOUT_SECONDS = 35
"""Seconds without an answer after which the download is given up; a firewall may never refuse it."""
LPIPS_SKIPPED_MESSAGE = (
    "LPIPS is left out, because its weights could not be downloaded. To measure it without internet access, "
    f"copy {ALEXNET_URL} to this machine, and give its path as `lpips`."
)


class DownloadError(Exception):
    """The weights of the backbone cannot be fetched."""


class Lpips:
    """Learned perceptual image patch similarity (Zhang et al. 2018, arXiv 1801.03924, version 0.1).

    `backbone` is a file with torchvision's AlexNet weights, or `TORCHVISION_WEIGHTS`.
    """

    def __init__(self, backbone: Path) -> None:
        require_lpips(backbone, "LPIPS")
        require_torchvision("LPIPS")
        from emdiffuse.evaluation.metrics.lpips_network import LpipsNetwork

        self.network = LpipsNetwork(_fetch_backbone() if backbone == TORCHVISION_WEIGHTS else backbone)

    def distance(self, image: NDArray[Any], truth: NDArray[Any], low: float, data_range: float) -> float:
        """Return the distance of two planes, clipped to the intensity range; NaN if they are too small."""
        import torch

        if min(truth.shape) < MIN_PLANE_SIDE:
            return float("nan")
        planes = np.stack([image, truth]).astype(np.float32)
        scaled = np.clip((planes - low) * (2 / data_range) - 1, -1, 1)
        return self.network(torch.from_numpy(scaled)[:, None])


def _fetch_backbone() -> Path:
    """Return the file of AlexNet's weights in PyTorch's cache, after downloading it if necessary."""
    import torch
    from torchvision.models import AlexNet_Weights

    timeout = socket.getdefaulttimeout()
    socket.setdefaulttimeout(DOWNLOAD_TIMEOUT_SECONDS)  # torchvision has no argument for it
    try:
        AlexNet_Weights.IMAGENET1K_V1.get_state_dict(progress=False, check_hash=True, weights_only=True)
    except (OSError, HTTPException, RuntimeError) as error:  # RuntimeError: a proxy sent its own page
        raise DownloadError(error) from error
    finally:
        socket.setdefaulttimeout(timeout)
    return Path(torch.hub.get_dir()) / "checkpoints" / Path(ALEXNET_URL).name


@lru_cache(maxsize=1)
def _load_lpips(backbone: Path) -> Lpips | None:
    try:
        return Lpips(backbone)
    except DownloadError as error:
        logger.warning("%s The download failed with: %s", LPIPS_SKIPPED_MESSAGE, error)
        return None


def lpips_note(backbone: Path | None) -> str | None:
    """Return a sentence for the report if LPIPS is requested, but cannot be measured."""
    return LPIPS_SKIPPED_MESSAGE if backbone and _load_lpips(backbone) is None else None


class PerceptualDistance(Metric):
    """LPIPS of tiles in xy, if requested; a costly metric."""

    measures = (
        Measure(
            "lpips",
            "LPIPS",
            "no unit, 0: equal features in AlexNet, which learned from photographs",
            digits=3,
            better=-1,
        ),
    )

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        self.network = _load_lpips(setting.lpips) if setting.lpips else None
        self.per_plane("lpips", entries=(2,))  # each plane's weighted distances and weights, in `self.sums`

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add the distance of every tile, weighted by its size."""
        if self.network is None:
            return
        intensity_range = (self.setting.low, self.setting.data_range)
        for row in block.costly:
            index = block.places[0][row]
            size = ours.planes[row].size
            distance = self.network.distance(ours.plane(row), truth.plane(row), *intensity_range)
            self.sums["lpips"][index] += distance * size, size

    def score(self) -> Scores:
        """Return LPIPS in xy, if measured."""
        if self.setting.lpips is None:
            return {}
        return {"xy": {"lpips": safe_divide(*self.sums["lpips"].T)}}
