"""Open a restored volume, its input and its ground truth together; refuse volumes that do not match.

Conventions
-----------
* Axes are (z, y, x). The output, the input and the truth begin at the same slice. All have the same pixels in
  y and x, except that the input of the super-resolution task (emdiffuse-r) has fewer.
* A displaced truth is shifted onto the input, and all volumes are cropped to the window that it then covers
  (`truth_alignment`).
* The `facts` of a volume are its metadata, and `restoration` gives those of a restored volume.
* Training data are never used for evaluation: they are recognized by the checksums of the raw files.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.tasks import TASKS
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.blocks import OutputGrid
from emdiffuse.evaluation.truth_alignment import TruthAlignment, align_truth, crop_input, shifted_view
from emdiffuse.restoration.output.intervals import uncertainty_floor
from emdiffuse.restoration.plans.grids import slice_grid
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.wording import format_sides
from emdiffuse.stores.array import Box
from emdiffuse.stores.volume import Volume, open_volume


@dataclass(frozen=True)
class EvaluationData:
    """A matching input and ground truth, on which methods are measured.

    * grid: the positions of the output slices relative to those of the input
    * alignment: the shift and the crop that have been applied to `truth` and `input`
    """

    input: Volume
    truth: Volume
    task: str
    grid: OutputGrid
    alignment: TruthAlignment

    @property
    def images(self) -> bool:
        """Whether these are separate images, not slices of a volume."""
        return isinstance(self.grid, ImageStack)

    @property
    def shape(self) -> tuple[int, int, int]:
        """Shape (z, y, x) of the compared volumes."""
        _, height, width = self.truth.array.shape
        return (self.grid.length, height, width)

    @property
    def scale(self) -> int:
        """Pixels of the truth per pixel of the input, along y and x."""
        return self.truth.array.shape[2] // self.input.array.shape[2]

    @property
    def data_range(self) -> float:
        """Range of PSNR and SSIM: 255 for 8-bit data, otherwise that of a typical truth slice."""
        return 255.0 if self.truth.array.dtype == np.uint8 else self.truth.intensity.span

    @property
    def low(self) -> float:
        """Lowest intensity of the range."""
        return 0.0 if self.truth.array.dtype == np.uint8 else self.truth.intensity.low


@dataclass(frozen=True)
class Comparison(EvaluationData):
    """A restored volume with its input and ground truth, and its uncertainty if it has one."""

    restored: Volume
    uncertainty: Volume | None

    def floor(self, box: Box) -> NDArray[np.float32]:
        """Return the lower limit of the uncertainty in each slice of a box, in intensities."""
        return uncertainty_floor(self.restored.intensity.at(range(box[0].start, box[0].stop)))

    def floored_uncertainty(self, box: Box) -> NDArray[np.float32]:
        """Return the uncertainty in a box, raised to its `floor`."""
        assert self.uncertainty
        return np.maximum(read_finite(self.uncertainty, box), self.floor(box))

    def names(self) -> dict[str, str | None]:
        """Return the names of dataset, model and truth."""
        metadata = self.restored.restoration
        return {
            "dataset": metadata.dataset or volume_name(self.input),
            "model": metadata.model,
            "truth": volume_name(self.truth),
        }


def output_grid(source: Volume, task: str) -> OutputGrid:
    """Return the grid of the slices that a task produces from an input."""
    return slice_grid(source) if TASKS[task].volumetric else ImageStack(source.array.shape[0])


def open_evaluation_data(dataset: Path, truth: Path, task: str, move: bool = True) -> EvaluationData:
    """Open a registered input and its ground truth, which must cover the same field and depth.

    With `move`, a displaced truth is shifted onto the input.
    """
    source = open_volume(dataset)
    target = open_volume(truth)
    grid = output_grid(source, task)
    depth, height, width = target.array.shape
    _, rows, columns = source.array.shape
    # For super-resolution, the widths give the factor of enlargement, which is at least 2.
    scale = max(width // columns, 2) if TASKS[task].scale > 1 else 1
    expected_sides = rows * scale, columns * scale
    if (height, width) != expected_sides:
        raise DataError(
            f"{target.path}: its slices have {height} x {width} pixels, but those of "
            f"{source.path} have {format_sides(expected_sides)}; the truth must show the same field"
        )
    if depth < grid.length:
        raise DataError(
            f"{target.path}: it has {depth} slices, but the restored volume has "
            f"{grid.length}; the truth must be at least as deep"
        )
    if target.array.dtype != source.array.dtype:
        raise DataError(
            f"{target.path}: its voxels are {target.array.dtype}, those of {source.path} "
            f"{source.array.dtype}; the truth must have the same intensities"
        )

    alignment = align_truth(source, target, grid, scale, move)
    aligned_truth = shifted_view(target, alignment.window, alignment.shifts)
    cropped_input = crop_input(source, alignment.window, scale)
    return EvaluationData(cropped_input, aligned_truth, task, grid, alignment)


def open_comparison(restored: Path, dataset: Path, truth: Path, move: bool = True) -> Comparison:
    """Open a restored volume, its input and the ground truth; with `move`, a displaced truth is shifted."""
    result = open_volume(restored)
    data = open_evaluation_data(dataset, truth, result.restoration.task or "vemdiffuse-i", move)
    _require_matching(result, data, open_volume(truth).array.shape)
    window = data.alignment.window
    uncertainty = open_uncertainty(restored)
    if uncertainty:
        uncertainty = shifted_view(uncertainty, window)
    return Comparison(**vars(data), restored=shifted_view(result, window), uncertainty=uncertainty)


def open_uncertainty(restored: Path) -> Volume | None:
    """Open the uncertainty of a restored volume, if it has one."""
    store = restored / "uncertainty"
    return open_volume(store) if (store / "zarr.json").exists() else None


def read_finite(volume: Volume, box: Box) -> NDArray[Any]:
    """Read a box; refuse voxels that are not finite."""
    values = volume.array[box]
    if not np.isfinite(values).all():
        raise DataError(
            f"{volume.path}: some voxels are not finite numbers and cannot be evaluated; `crop` them away"
        )
    return values


def _require_matching(restored: Volume, data: EvaluationData, truth_shape: tuple[int, ...]) -> None:
    """Refuse a restored volume that does not match, or whose model was trained on the evaluation data."""
    truth = data.truth
    source = data.input
    shape = (data.grid.length, *truth_shape[1:])
    if restored.array.shape != shape:
        raise DataError(
            f"{restored.path}: it has {format_sides(restored.array.shape)} voxels, but {source.path} "
            f"restored has {format_sides(shape)}; run the stage `restore` again"
        )
    if truth.array.dtype != restored.array.dtype:
        raise DataError(
            f"{truth.path}: its voxels are {truth.array.dtype}, the restored ones {restored.array.dtype}; "
            "the truth must have the same intensities"
        )
    if not np.allclose(truth.voxel_size, restored.voxel_size, rtol=0.01):
        raise DataError(
            f"{truth.path}: its voxel is {format_sides(truth.voxel_size)} nm, but the restored one is "
            f"{format_sides(restored.voxel_size)} nm; the truth must have the same voxel size"
        )
    _refuse_training_data(restored, source, truth)


def _refuse_training_data(restored: Volume, source: Volume, truth: Volume) -> None:
    """Refuse an input or a truth whose files the model was trained on."""
    # A thinned input keeps only every n-th slice of its files (n is `kept_every`). Training on these same
    # slices is allowed, because only the left-out ones are measured.
    kept_every = {file.sha256: file.kept_every for file in source.facts.sources if file.kept_every}
    training_sources = restored.restoration.training_sources
    training_files = [file for file in training_sources if kept_every.get(file.sha256, 0) != file.kept_every]
    # Training on the noisy images is allowed if the model never saw the clean ones. `seen_as` is None for
    # an ordinary training target, and else says that training saw only "noisy" pixels or "degraded" copies.
    seen_clean = [file for file in training_files if file.seen_as != "degraded"]
    seen_as_target = [file for file in training_files if file.seen_as is None]
    for volume, files in ((truth, seen_clean), (source, seen_as_target)):
        evaluated_files = {file.sha256: file for file in volume.facts.sources}
        # Training on other pages or another region of the same file is allowed too.
        if any(
            file.overlaps(evaluated_files[file.sha256]) for file in files if file.sha256 in evaluated_files
        ):
            raise DataError(f"{volume.path}: the model was trained on these files; use others")


def volume_name(volume: Volume) -> str:
    """Return the name of a volume's folder without its suffix.

    A dataset of image pairs is split into two volumes, which both take the name of the dataset.
    """
    is_split_from_pairs = volume.facts.made is not None and volume.facts.made.stage == "split"
    return volume.path.parent.name if is_split_from_pairs else volume.path.name.removesuffix(".ome.zarr")
