"""Adapt a denoiser to a noisy volume, using its neighbouring slices instead of clean images.

Conventions
-----------
* The training target of a slice is that slice, denoised with its neighbours (`neighbours.fusion`). Given the
  noisy slice, this target has the same expected value as the clean slice, so the network learns what clean
  targets would teach it.
* Each target is paired with both inputs that the network later gets: the slice, and the average along z.
* A *window* is a small region of a slice. Its *stack* (n, y, x) is that region, followed by the same region
  of the neighbouring slices.
* The last slices are held out. On them the errors of both models are estimated (`neighbours.risk`), and the
  starting weights are kept unless the new ones are clearly better on the volume.
"""

from collections.abc import Sequence
from math import ceil, inf
from pathlib import Path

import numpy as np

from emdiffuse.evaluation.checks.stack_denoising import model_errors
from emdiffuse.models.description import model_provenance
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.neighbours.covariance import EPSILON
from emdiffuse.models.neighbours.risk import error_estimator
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.models.retired import retired_model_of
from emdiffuse.patches.origins import tissue_range
from emdiffuse.restoration.corrections.denoising import fuse_array, posterior_mean
from emdiffuse.restoration.planning.probes import probe_stacks
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import atomic_folder
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.array import write_plane
from emdiffuse.stores.facts import PairField, PairsMetadata, VolumeMetadata
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.pairs import finish_pairs
from emdiffuse.stores.provenance import ESTIMATED_TARGETS, read_provenance, stage_provenance
from emdiffuse.stores.tissue import masked_provenance
from emdiffuse.stores.volume import Volume, write_image_metadata
from emdiffuse.training.choice import Improvement, Measurement

TRAINING_WINDOWS = 48
"""Number of windows of a volume from which training pairs are made."""
TEST_WINDOWS = 8
"""Number of held-out windows on which the models are compared."""
HELD_OUT_FRACTION = 0.25
"""Fraction of the slices that is held out."""
MIN_SLICES = 8
"""Smallest number of slices that allows this split."""


def write_pairs(volume: Volume, start: RestorationModel, out: Path) -> Path:
    """Write a store of training pairs from windows of a volume, and return its path."""
    source = masked_provenance(volume.made, volume.tissue_provenance)
    if is_finished(out):
        stored_source, estimator = read_provenance(out).inputs
        # A stopped training needs the same pairs, and a retired model cannot make them again.
        if stored_source.hash == source.hash and retired_model_of(estimator):
            return out

    # Denoise each window with its neighbours. The `share` of a result is the weight that they were given.
    training_slices, _ = _split_slices(volume)
    stacks = probe_stacks(volume, TRAINING_WINDOWS, training_slices)
    windows = progress(stacks, len(stacks), "comparing slices", "window")
    fusions = [fuse_array(start, stack) for stack in windows]
    if not fusions or np.median([fusion.share for fusion in fusions]) == 0:
        raise DataError(
            f"{volume.path}: a denoiser learns from neighbouring slices, but these differ by much more than "
            "their noise; to fill the gaps between them, add `--model vemdiffuse` and `--voxel-size`"
        )
    pairs = [
        (image, fusion.denoised)
        for stack, fusion in zip(stacks, fusions, strict=True)
        for image in (stack[0], fusion.average)
    ]

    # Write each pair as a group, in which "moving" is the input and "fixed" is the target.
    fields = tuple(PairField(group=f"{number:04d}") for number in range(len(pairs)))
    image_metadata = VolumeMetadata(stage="acquire", kind="images", intensity=Intensity(low=-1, high=1))
    provenance = stage_provenance("acquire", ESTIMATED_TARGETS, {}, source, model_provenance(start.directory))
    with atomic_folder(out, [volume.path]) as store:
        for field, images in zip(fields, pairs, strict=True):
            for role, image in zip(("moving", "fixed"), images, strict=True):
                group = store / field.group / role
                write_plane(group / "0", image.astype(np.float32))
                write_image_metadata(group, role, volume.voxel_size, image_metadata)
        pairs_metadata = PairsMetadata(
            stage="acquire",
            dataset="volume",
            made=provenance,
            scale=1,
            sources=volume.facts.sources,
            fields=fields,
        )
        finish_pairs(store, pairs_metadata)
    return out


def estimate_gain(volumes: Sequence[Volume], start: RestorationModel, folder: Path) -> Measurement:
    """Compare the trained model in a folder with the starting one, on the held-out slices."""
    trained = RestorationModel.load(folder, str(start.device))
    count = ceil(TEST_WINDOWS / len(volumes))
    stacks = []
    for volume in volumes:
        _, held_out_slices = _split_slices(volume)
        stacks.extend(probe_stacks(volume, count, held_out_slices))

    # The error estimates need the noise spectrum, and favour the model that helped to measure it. To be
    # cautious, measure it as the starting model does.
    estimators = []
    for stack in stacks:
        denoised = None if start.description.student else posterior_mean(start, stack[0])
        estimators.append(error_estimator(stack, WienerFilter(stack, denoised)))
    # Each model has two errors: when it denoises with the neighbours, and when it denoises single slices.
    start_errors, trained_errors = np.maximum(
        [model_errors(estimators, model) for model in (start, trained)], EPSILON
    )
    volume_gain, slice_gain = 10 * np.log10(start_errors / trained_errors)
    data = f"held-out slices with their neighbours, and {slice_gain:+.2f} dB on single slices"
    return Measurement(Improvement(float(volume_gain), inf), "estimated", data)


def _split_slices(volume: Volume) -> tuple[range, range]:
    """Return the slices to train on, and the held-out ones."""
    first, last = tissue_range(volume, 0)  # along z
    end = first + round((last - first) * (1 - HELD_OUT_FRACTION))
    return range(first, end), range(end, last)
