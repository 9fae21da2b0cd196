"""Register the image pairs of a store, and exclude from training those that fail.

* The clean image is warped onto the noisy or coarse one, which stays as it was measured. Interpolation would
  weaken and correlate its noise, and a model would be trained and scored on images that it never sees in use.
* If the input has larger pixels (`scale` above 1), the clean image is binned for the comparison.
* All lengths are in pixels of the input.
* A field whose images cannot be registered, or still disagree, is excluded with the reason, and copied
  unchanged.

A *field* is one field of view with its two images. The store calls the noisy or coarse input "moving" and the
clean image "fixed", although it is the clean one that is warped here. The `facts` of a store are its
metadata, and ``but(...)`` returns a copy of such a record with some values changed.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Alignment
from emdiffuse.imaging.resampling import block_means
from emdiffuse.imaging.warping import warp
from emdiffuse.registration.figures import RgbImage, draw_gallery, draw_pair_registration, overlay
from emdiffuse.registration.pairs.pair import (
    RegisteredPair,
    RegistrationError,
    RegistrationLimits,
    check_pair,
    register_pair,
)
from emdiffuse.registration.provenance import weights_provenance
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import atomic_folder, write_json
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.stores.array import link_array, write_plane
from emdiffuse.stores.facts import PairField, VolumeMetadata, require_provenance
from emdiffuse.stores.intensity import cast_to, to_network_units
from emdiffuse.stores.pairs import PairStore, finish_pairs, open_pairs
from emdiffuse.stores.provenance import Provenance, stage_provenance
from emdiffuse.stores.volume import write_image_metadata

PREVIEW_PAIRS = 4
"""Number of pairs in the figure of a dataset."""
RegistrationMethod = Callable[[NDArray[Any], NDArray[Any]], RegisteredPair]


def register_pairs(store: Path, alignment: Alignment, out: Path, quality: Path, figure: Path) -> None:
    """Register every pair of a store, excluding those that fail; at least one must remain.

    * out: the store of registered pairs to write.
    * quality: the JSON report to write.
    * figure: the picture of the fields that moved most; a folder of the same name receives one for each
      field.
    """
    pairs = open_pairs(store)
    register = registration_method(alignment)
    provenance = _provenance(pairs, alignment)
    figures = {field.group: figure.with_suffix("") / f"{field.group}.png" for field in pairs.fields}
    for path in figures.values():
        require_replaceable_file(path)
    fields: list[PairField] = []
    # Each preview holds the displacement of a pair (infinite if it failed), and its titled overlays.
    previews: list[tuple[float, list[tuple[str, RgbImage]]]] = []
    with atomic_folder(out, [store]) as temporary:
        # Register, write and draw each pair.
        for field in progress(pairs.fields, len(pairs.fields), "registration", "pair"):
            scan, clean = (pairs.image(field, role).array[:, :, :][0] for role in ("moving", "fixed"))
            target = bin_image(clean, pairs.scale)
            result = None
            try:
                result = register(scan, target)
                entry = field.but(quality=result.quality)
                if alignment.equal_brightness:
                    entry = entry.but(likeness=result.intensity_fit_to(scan))
            except RegistrationError as error:
                entry = field.but(excluded=str(error))
                logger.warning("%s: %s: %s; excluded from training", store, field.name, error)
            _write_field(temporary / field.group, pairs, entry, result)
            fields.append(entry)
            pictures = _draw_overlays(pairs, entry, target, scan, result, figures[field.group])
            previews.append((result.quality["displacement"]["percentile_95"] if result else np.inf, pictures))

        # Write the gallery and the report, even if no pair could be registered.
        previews.sort(key=lambda item: -item[0])
        draw_gallery(
            [picture for _, pair_pictures in previews[:PREVIEW_PAIRS] for picture in pair_pictures], figure
        )
        used = [entry for entry in fields if not entry.excluded]
        skipped = pairs.facts.skipped.items()  # the pairs that were already left out at acquisition
        all_fields = [*fields, *(PairField(group="", name=name, excluded=reason) for name, reason in skipped)]
        report = {
            "program": PROGRAM,
            "dataset": pairs.facts.dataset,
            "conclusion": _conclusion(all_fields, used),
            "weights": alignment.weights,
            "fields": [
                entry.model_dump(mode="json", exclude={"group"}, exclude_none=True) for entry in all_fields
            ],
        }
        write_json(quality, report)
        if not used:
            raise DataError(
                f"{store}: no pair can be registered: {fields[0].name}: {fields[0].excluded}; are "
                "these images really of the same fields?"
            )
        logger.info("%s: %s", report["dataset"], report["conclusion"])
        finish_pairs(temporary, pairs.facts.but(stage="register", made=provenance, fields=tuple(fields)))


def registration_method(alignment: Alignment) -> RegistrationMethod:
    """Return the function that registers or checks a pair."""
    if alignment.method == "check":
        return lambda fixed, moving: check_pair(
            fixed, moving, alignment.tolerance, alignment.least_correlation
        )
    from emdiffuse.registration.pairs.raft import OpticalFlow  # imports torch, which checking does not need

    flow = OpticalFlow(alignment.weights)
    limits = RegistrationLimits(alignment.least_correlation)
    return lambda fixed, moving: register_pair(fixed, moving, flow, limits)


def _provenance(pairs: PairStore, alignment: Alignment) -> Provenance:
    """Return the provenance of registered pairs: how they are warped, and which are excluded."""
    settings = {"kind": "pairs", "least_correlation": alignment.least_correlation}
    if alignment.equal_brightness:
        settings["equal_brightness"] = True
    name = pairs.facts.dataset or ""
    input_provenance = require_provenance(pairs.facts, pairs.path)
    if alignment.method == "check":
        return stage_provenance(
            "register", name, {**settings, "tolerance": alignment.tolerance}, input_provenance
        )
    return stage_provenance(
        "register", name, settings, input_provenance, weights_provenance(alignment.weights)
    )


def bin_image(image: NDArray[Any], scale: int) -> NDArray[Any]:
    """Bin an image (y, x) to pixels `scale` times as large; a remainder at the end is dropped."""
    return image if scale == 1 else block_means(image.astype(np.float32), scale)


def _write_field(group: Path, pairs: PairStore, field: PairField, result: RegisteredPair | None) -> None:
    """Write the two images of a field, and a mask if one was warped. Unchanged images are hard-linked."""
    moved = result if result is not None and result.quality["changed"] else None
    for role in ("moving", "fixed"):
        image = pairs.image(field, role)
        if moved and role == "fixed":
            clean = image.array[:, :, :][0]
            write_plane(group / role / "0", cast_to(warp(clean, moved.positions(pairs.scale)), clean.dtype))
        else:
            link_array(image.array.path, group / role / "0")
        metadata = image.facts.but(stage="register")
        write_image_metadata(group / role, field.name, image.voxel_size, metadata, image.translation)
    if moved:
        fixed = pairs.image(field, "fixed")
        mask = moved.mask.repeat(pairs.scale, 0).repeat(pairs.scale, 1).astype(np.uint8)
        write_plane(group / "mask" / "0", mask)
        metadata = VolumeMetadata(stage="register", kind="images", dataset=pairs.facts.dataset)
        write_image_metadata(group / "mask", field.name, fixed.voxel_size, metadata, fixed.translation)


def _draw_overlays(
    pairs: PairStore,
    field: PairField,
    clean: NDArray[Any],
    scan: NDArray[Any],
    result: RegisteredPair | None,
    path: Path,
) -> list[tuple[str, RgbImage]]:
    """Draw a field, and return its overlays with titles."""
    ranges = {role: pairs.image(field, role).intensity.at(0) for role in ("moving", "fixed")}
    source = to_network_units(scan, ranges["moving"])
    before = overlay(source, to_network_units(clean, ranges["fixed"]))
    if result is None:
        return [(f"{field.name}: excluded", before)] * 2
    ncc = result.quality["ncc"]
    after = overlay(source, to_network_units(result.moving, ranges["fixed"]))
    after[~result.mask] = 1  # masked pixels are white
    draw_pair_registration(field.name, ncc, before, after, result.displacement, path)
    return [
        (f"{field.name}: before ({ncc['before']:.3f})", before),
        (f"after ({ncc['after']:.3f})", after),
    ]


def _conclusion(fields: list[PairField], used: list[PairField]) -> str:
    """Return the conclusion in words."""
    qualities: list[Any] = [entry.quality for entry in used]
    moved = [quality for quality in qualities if quality["changed"]]
    text = f"{len(used)} of {len(fields)} pairs are aligned"
    if moved:
        before, after = (np.median([quality["ncc"][key] for quality in moved]) for key in ("before", "after"))
        distance = np.median([quality["displacement"]["median"] for quality in moved])
        text += (
            f", {len(moved)} of them after registration. The median displacement was {distance:.2f} pixels, "
            f"and the median correlation went from {before:.3f} to {after:.3f}"
        )
    excluded = [f"{entry.name}: {entry.excluded}" for entry in fields if entry.excluded]
    return text + (f". Excluded from training: {'; '.join(excluded)}" if excluded else "") + "."
