"""Image-quality metrics against ground truth, each with its definition, unit and source.

Conventions
-----------
* Functions take planes (rows, columns) of any real dtype, or boxes (z, y, x) where stated.
* `data_range` is the intensity range that a metric refers to, in the unit of the intensities: 255 for
  8-bit data, otherwise the range that the data occupy. It is never guessed.
* The truth is the second argument; only NRMSE and the power ratio depend on which of the two it is.
* A *metric* is an object with `add` (a block) and `score` (all planes). Each module contains one, with the
  functions that define it. `METRICS` lists them all.
* MS-SSIM and FSIM match piq to 2e-5 and 2e-4; piq itself would load torch: 2 s and 500 MB per job.
"""

from emdiffuse.evaluation.metrics.base import Measure, Metric, Piece, Scores, Setting, Vector
from emdiffuse.evaluation.metrics.continuity import SliceContinuity
from emdiffuse.evaluation.metrics.features import (
    FeatureSimilarity,
    fsim,
    fsim_features,
    fsim_pool,
    phase_congruency,
)
from emdiffuse.evaluation.metrics.fidelity import Fidelity, nrmse, psnr, psnr_of
from emdiffuse.evaluation.metrics.perceptual import PerceptualDistance
from emdiffuse.evaluation.metrics.similarity import StructuralSimilarity, ms_ssim, ssim, ssim_map
from emdiffuse.evaluation.metrics.spectral import (
    RINGS,
    FourierResolution,
    correlation_resolution,
    decorrelation_resolution,
    high_frequency_power,
    ring_sums,
    spectrum,
)
from emdiffuse.evaluation.metrics.structures import StructureOverlap

METRICS: tuple[type[Metric], ...] = (
    Fidelity,
    StructuralSimilarity,
    FeatureSimilarity,
    FourierResolution,
    PerceptualDistance,
    StructureOverlap,
    SliceContinuity,
)
RELATIVE = Measure(
    "frc_ratio",
    "Ring correlation (input = 1)",
    "the resolution by ring correlation, relative to that of the input, or of its nearest slice",
    digits=2,
    better=-1,
)
"""A column that also needs the scores of the unprocessed input."""
MEASURES = {measure.name: measure for metric in METRICS for measure in metric.measures} | {
    RELATIVE.name: RELATIVE
}
"""All columns, by name."""

__all__ = [
    "MEASURES",
    "METRICS",
    "RELATIVE",
    "RINGS",
    "Measure",
    "Metric",
    "Piece",
    "Scores",
    "Setting",
    "Vector",
    "correlation_resolution",
    "decorrelation_resolution",
    "fsim",
    "fsim_features",
    "fsim_pool",
    "high_frequency_power",
    "ms_ssim",
    "nrmse",
    "phase_congruency",
    "psnr",
    "psnr_of",
    "ring_sums",
    "spectrum",
    "ssim",
    "ssim_map",
]
