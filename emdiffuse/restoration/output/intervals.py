"""Confidence intervals for the restored voxels: their uncertainty, times a scale calibrated on other data."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.config.settings import parse_record
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.stores.facts import CalibrationMetadata
from emdiffuse.stores.intensity import IntensityScaling, cast_to
from emdiffuse.stores.provenance import SourceFile

MIN_UNCERTAINTY = 1 / 255
"""Lower limit of the uncertainty, as a fraction of the range of a slice."""


def interval_bounds(
    restored: NDArray[Any], uncertainty: NDArray[Any], scale: float, floor: NDArray[np.float32]
) -> tuple[NDArray[Any], NDArray[Any]]:
    """Return ``restored -/+ scale * max(uncertainty, floor)``, rounded outwards to the restored dtype."""
    half_width = np.float32(scale) * np.maximum(uncertainty, floor)
    lower = restored - half_width
    upper = restored + half_width
    if restored.dtype.kind != "f":
        lower = np.floor(lower)
        upper = np.ceil(upper)
    return cast_to(lower, restored.dtype), cast_to(upper, restored.dtype)


def uncertainty_floor(scaling: IntensityScaling) -> NDArray[np.float32]:
    """Return the lower limit of the uncertainty of restored slices, in intensities: (z, 1, 1)."""
    return (scaling.span * MIN_UNCERTAINTY).astype(np.float32)


def read_calibration(
    path: Path, weights: str, sampler: Sampler, sources: Sequence[SourceFile]
) -> CalibrationMetadata:
    """Read a calibration, and check that it matches the weights and sampler of a plan.

    * weights: the SHA-256 of the plan's weights.
    * sources: the raw files that are being restored, which must not have served for the calibration.
    """
    try:
        text = path.read_bytes()
    except FileNotFoundError:
        raise StoreError(f"{path}: there is no calibration; run the stage `calibrate`", path) from None
    calibration = parse_record(CalibrationMetadata, text, path, StoreError, "run the stage `calibrate` again")
    same_sampler = calibration.sampler.but(seed=sampler.seed) == sampler
    if calibration.weights != weights or not same_sampler:
        raise StoreError(
            f"{path}: made with other weights or another sampler than this restoration; run the stage "
            "`calibrate` again, with the same sampler",
            path,
        )
    if {file.sha256 for file in calibration.sources} & {file.sha256 for file in sources}:
        raise DataError(f"{path}: computed on the data being restored; calibrate on other data", path)
    return calibration
