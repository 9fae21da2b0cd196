"""The base class of metrics, which accumulate sums over blocks and then score whole planes.

Conventions
-----------
* A *method* is a restoration that is compared with the ground truth. Both volumes are read block by block.
* A *block* is a box of voxels with a margin. Only its *counted* voxels are scored, which excludes the margin
  and the real (acquired) slices. `block.counted` holds their indices along each axis, and `block.own` is the
  box without the margin.
* A metric stores only *sums*: arrays with one entry per plane (or block) along their first axis. Neither the
  order nor the number of blocks then matters, and metrics of different blocks can be added. `block.places`
  holds, for each axis, the indices of the block's counted planes in these arrays.
* An *orientation* is a set of parallel planes: ``xy``, ``xz`` or ``yz``. ``xyz`` denotes the blocks
  themselves.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.blocks import PLANE_NORMAL_AXES, EvaluationBlock

Image = NDArray[Any]
Vector = NDArray[np.float64]
Scores = dict[str, dict[str, Vector]]
"""Values of all planes, by orientation and name; NaN where undefined."""


@dataclass(frozen=True)
class Measure:
    """One column of the tables.

    Attributes
    ----------
    name : str
        Name in files.
    heading : str
        Name in the report, with its unit.
    unit : str
        Unit, in words.
    digits : int
        Decimals in the report.
    better : int
        1 if higher is better, -1 if lower is better, 0 if neither by definition.
    """

    name: str
    heading: str
    unit: str
    digits: int
    better: int


@dataclass(frozen=True)
class Setting:
    """Settings that all blocks of an evaluation share.

    Attributes
    ----------
    data_range, low : float
        Intensity range that metrics refer to, and its lowest intensity.
    whole : bool
        Whether intensities are integers.
    voxel : float
        Side of a voxel, in nm.
    lengths : dict
        Number of planes of each orientation, and of blocks (``xyz``).
    lpips : Path or None
        AlexNet weights, if LPIPS is measured.
    """

    data_range: float
    low: float
    whole: bool
    voxel: float
    lengths: dict[str, int]
    lpips: Path | None = None

    @property
    def images(self) -> bool:
        """Whether these are separate images, not slices of a volume."""
        return "xz" not in self.lengths

    @property
    def orientations(self) -> dict[str, int]:
        """The orientations of the measured planes, each with the axis that is perpendicular to them."""
        return {"xy": 0} if self.images else PLANE_NORMAL_AXES

    @property
    def centre(self) -> float:
        """Middle of the intensity range, an integer if intensities are integers."""
        middle = self.low + self.data_range / 2
        return float(round(middle)) if self.whole else middle


class Piece:
    """A block of the truth or of a method, with cached values that metrics derive from it.

    Parameters
    ----------
    values : ndarray
        The voxels of the block and its margin, (z, y, x).
    block : EvaluationBlock
        Its position, and which of its voxels count.
    setting : Setting
        Settings that all blocks share.
    """

    def __init__(self, values: NDArray[Any], block: EvaluationBlock, setting: Setting) -> None:
        self.values = values
        self.block = block
        self.setting = setting
        self._cache: dict[Callable[[Piece], Any], Any] = {}

    def once[DerivedValue](self, make: Callable[[Piece], DerivedValue]) -> DerivedValue:
        """Return `make(self)`, cached so that values of the truth are computed once for all methods."""
        if make not in self._cache:
            self._cache[make] = make(self)
        value: DerivedValue = self._cache[make]
        return value

    @property
    def centred(self) -> NDArray[np.float32]:
        """All voxels minus the middle of the range, to keep precision in float32."""
        return self.once(_centred_voxels)

    @property
    def planes(self) -> NDArray[np.float32]:
        """Counted planes without margin, minus the middle of the range."""
        return self.once(_counted_planes)

    def plane(self, row: int) -> NDArray[Any]:
        """Return one counted plane with its original intensities."""
        _, y, x = self.block.own
        return self.values[self.block.counted[0][row], y, x]


def _centred_voxels(piece: Piece) -> NDArray[np.float32]:
    centre = piece.setting.centre
    # Values of up to 16 bits are exact in float32. Wider ones are centred before they are converted.
    if piece.values.dtype.itemsize <= 2:
        return piece.values.astype(np.float32) - np.float32(centre)
    return (piece.values - centre).astype(np.float32)


def _counted_planes(piece: Piece) -> NDArray[np.float32]:
    planes: NDArray[np.float32] = piece.centred[np.ix_(*piece.block.counted)]
    return planes


class Metric(ABC):
    """A metric of one method, which sums over blocks and scores planes.

    To add a metric, write a subclass and list it in `emdiffuse.evaluation.metrics.METRICS`.

    Parameters
    ----------
    setting : Setting
        Settings that all blocks share.
    """

    measures: ClassVar[tuple[Measure, ...]]

    def __init__(self, setting: Setting) -> None:
        self.setting = setting
        self.sums: dict[str, Vector] = {}

    def per_plane(self, *names: str, orientation: str = "xy", entries: tuple[int, ...] = ()) -> None:
        """Create named sums that start at zero, with an array of shape `entries` for each plane."""
        for name in names:
            self.sums[name] = np.zeros((self.setting.lengths[orientation], *entries))

    @abstractmethod
    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add a block of a method and of the truth."""

    @abstractmethod
    def score(self) -> Scores:
        """Return the values of all planes, once all blocks are added."""

    def merge(self, other: Metric) -> None:
        """Add the sums of the same metric over other blocks."""
        for name, total in self.sums.items():
            total += other.sums[name]


def safe_divide(numerator: Vector, denominator: Vector) -> Vector:
    """Divide two arrays, with NaN where the denominator is not positive."""
    return np.divide(numerator, denominator, out=np.full(numerator.shape, np.nan), where=denominator > 0)
