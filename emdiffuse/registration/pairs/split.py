"""Split held-out image pairs into a stack of inputs to restore and a stack of ground truths.

* The clean image is registered onto the other one, as for training, so that the input keeps its
  pixels and its noise.
* A stack has one size, so larger images are cut to the size of the smallest.
* The truth records its `overlap`: the rectangle in which it covers the input in every pair.
* A pair that cannot be registered is left out, with a warning.
* In a store of pairs, the input has the role "moving" and the clean image the role "fixed". The `scale` is
  the number of clean pixels per input pixel along an axis.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.config import Alignment
from emdiffuse.imaging.fill import inner_rectangle
from emdiffuse.imaging.warping import is_inside, resample
from emdiffuse.registration.pairs.pair import RegistrationError
from emdiffuse.registration.pairs.register_pairs import bin_image, registration_method
from emdiffuse.registration.provenance import split_provenance
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import atomic_folder
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.stores.array import create_image_array
from emdiffuse.stores.facts import VolumeMetadata, require_provenance
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.pairs import PairStore, open_pairs
from emdiffuse.stores.provenance import reuse_if_current
from emdiffuse.stores.volume import Volume, write_image_metadata


def split_pairs(store: Path, alignment: Alignment, inputs: Path, truths: Path) -> None:
    """Write the inputs of an acquired store of pairs, and their registered clean images, as two stacks."""
    pairs = open_pairs(store)
    name = pairs.facts.dataset or ""
    input_provenance, truth_provenance = split_provenance(
        name, alignment, require_provenance(pairs.facts, store)
    )
    if reuse_if_current(inputs, lambda: input_provenance) and reuse_if_current(
        truths, lambda: truth_provenance
    ):
        return
    with (
        atomic_folder(inputs, [store]) as new_inputs,
        atomic_folder(truths, [store]) as new_truths,
        TemporaryDirectory(dir=new_truths) as scratch,
    ):
        # Register each pair, and keep its images on disk.
        names = []
        distances = []
        covered = np.ones((1, 1), np.bool_)  # broadcasts to the shape of the first mask
        for number, (field_name, image, truth, mask, distance) in enumerate(
            _registered_pairs(pairs, alignment)
        ):
            np.save(Path(scratch, f"moving{number}.npy"), image)
            np.save(Path(scratch, f"fixed{number}.npy"), truth)
            names.append(field_name)
            distances.append(distance)
            covered = covered & mask
        # The overlap consists of whole pixels of a coarser input.
        (top, bottom), (left, right) = inner_rectangle(covered, tolerance=0, step=max(pairs.scale, 2))
        overlap = (top, bottom, left, right)
        if not names or top == bottom or left == right:
            raise DataError(
                f"{store}: these pairs cannot be registered, or have no region in common; check that the two "
                "images of each pair show the same field"
            )

        # Write the two stacks.
        conclusion = _conclusion(len(names), len(pairs.fields), distances, overlap, alignment)
        logger.info("%s: %s", name, conclusion)
        common: dict[str, Any] = {"stage": "register", "kind": "images", "dataset": name}
        common |= {"sources": pairs.facts.sources, "alignment": {"conclusion": conclusion, "pairs": names}}
        for role, out, metadata in (
            ("moving", new_inputs, VolumeMetadata(**common, made=input_provenance)),
            ("fixed", new_truths, VolumeMetadata(**common, made=truth_provenance, overlap=overlap)),
        ):
            files = [Path(scratch, f"{role}{number}.npy") for number in range(len(names))]
            _write_stack(out, files, pairs.image(pairs.fields[0], role), metadata)


def _registered_pairs(
    pairs: PairStore, alignment: Alignment
) -> Iterator[tuple[str, NDArray[Any], NDArray[Any], NDArray[np.bool_], float]]:
    """Yield each pair's name, input and registered truth, where the truth is valid, and how far it moved."""
    register = registration_method(alignment)
    scale = pairs.scale
    height, width = np.min([pairs.image(field, "moving").array.shape[1:] for field in pairs.fields], axis=0)
    for field in progress(pairs.fields, len(pairs.fields), "registration", "pair"):
        image, clean = (pairs.image(field, role).array[:, :, :][0] for role in ("moving", "fixed"))
        try:
            result = register(image, bin_image(clean, scale))
        except RegistrationError as error:
            logger.warning("%s: %s: %s; it is neither restored nor scored", pairs.path, field.name, error)
            continue
        positions = result.positions(scale)[:, : height * scale, : width * scale]
        truth = resample(clean, positions)
        if alignment.equal_brightness:
            gain, offset = result.intensity_fit_to(image)
            truth = gain * truth + np.float32(offset)
        distance = float(np.median(np.hypot(*result.displacement))) * scale
        mask = is_inside(positions, clean.shape)
        yield field.name, image[:height, :width], cast_to(truth, clean.dtype), mask, distance


def _conclusion(
    count: int, total: int, distances: list[float], overlap: Sequence[int], alignment: Alignment
) -> str:
    top, bottom, left, right = overlap
    brightness = ", and given its brightness and contrast" if alignment.equal_brightness else ""
    return (
        f"In {count} of {total} pairs, the ground truth was registered onto the input (median displacement "
        f"{np.median(distances):.1f} pixels){brightness}. The {bottom - top} x {right - left} pixels that it "
        "covers in all of them are scored."
    )


def _write_stack(out: Path, files: list[Path], template: Volume, metadata: VolumeMetadata) -> None:
    """Write saved images as one stack, with the voxel size and contrast of one of them."""
    statistics = StackStatistics(template.array.dtype)
    for file in files:
        image = np.load(file)
        statistics.add_image(image)
    array = create_image_array(out / "0", (len(files), *image.shape), image.dtype)
    for box in array.boxes():
        # A box is (z, y, x): its first range selects the files, and the others a region of each.
        array[box] = np.stack([np.array(np.load(file, mmap_mode="r")[box[1:]]) for file in files[box[0]]])
    name = metadata.dataset or ""
    intensity = statistics.intensity(name, images=True, invert=template.intensity.invert)
    write_image_metadata(out, name, template.voxel_size, metadata.but(intensity=intensity))
