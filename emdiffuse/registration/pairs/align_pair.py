"""Register one pair of image files, without a workflow.

The *moving* image is warped onto the *fixed* one and saved as ``OUT.tif``. Four sidecar files are written
beside it:

* ``OUT.flow.tif``: float32 (2, y, x), the displacement (y, x) from each pixel of the result to its origin, in
  pixels of the moving image.
* ``OUT.mask.tif``: uint8, 255 where both images show the field.
* ``OUT.json``: the quality of the registration.
* ``OUT.png``: a figure.
"""

from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray

from emdiffuse.config.units import NANOMETERS_BY_SPELLING
from emdiffuse.imaging.warping import normalise_contrast
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.readers.sizes import Size
from emdiffuse.registration.figures import draw_pair_registration, overlay
from emdiffuse.registration.pairs.pair import RegistrationError, register_pair
from emdiffuse.registration.pairs.raft import OpticalFlow
from emdiffuse.registration.pairs.register_pairs import bin_image
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.atomic import scratch_folder, write_json
from emdiffuse.runtime.files.embedded import IMAGE_HISTORY_TAG, PROGRAM
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, write_checksums
from emdiffuse.runtime.files.moving import move
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.files.permissions import copy_permissions
from emdiffuse.runtime.files.replacing import prepare_replacement
from emdiffuse.runtime.progress import logger
from emdiffuse.writers.same_input import replacement_by
from emdiffuse.writers.stamps import make_stamp

SIDECAR_SUFFIXES = ("flow.tif", "mask.tif", "json", "png")
"""Suffixes of the files written beside the warped image."""


def align(
    moving: Path,
    fixed: Path,
    out: Path,
    scale: int = 1,
    weights: str = "shipped",
    voxel_size: Size | None = None,
) -> None:
    """Register one image to another, and write the warped TIFF and its sidecar files.

    Nothing is written if the registration fails.

    * scale: the moving image's pixel size, in pixels of the fixed image.
    * weights: the weights of RAFT: "shipped", "torchvision" or a path.
    * voxel_size: replaces the voxel size of the moving image.
    """
    if out.suffix.lower() not in (".tif", ".tiff"):
        raise ConfigError(f"{out}: the aligned image is written as TIFF; choose a name that ends in .tif")
    sidecars = [f"{out.stem}.{ending}" for ending in SIDECAR_SUFFIXES]
    flow_name, mask_name, report_name, figure_name = sidecars
    # The report comes first, since it identifies the input if the image is gone.
    side_files = [out.with_name(name) for name in (report_name, flow_name, mask_name, figure_name)]
    input_stamp = make_stamp(moving, out, kind="alignment")
    for file in (out, *side_files):
        require_replaceable_file(file, [moving, fixed], input_stamp)

    # Register the images.
    source, _ = _read_image(moving)
    reference, reference_size = _read_image(fixed)
    target = bin_image(reference, scale)
    try:
        result = register_pair(target, source, OpticalFlow(weights))
    except RegistrationError as error:
        raise DataError(f"{moving}: cannot be aligned to {fixed}: {error}") from None
    displacement = result.quality["displacement"]
    ncc = result.quality["ncc"]

    # Write all files in a scratch folder, and then move them to their final paths.
    with scratch_folder(out) as folder:
        tiff_options: dict[str, Any] = {
            "compression": "zlib",
            "software": PROGRAM,
            # (code, type 2 for ASCII, count, value, write once); the checksum is filled in below.
            "extratags": [(IMAGE_HISTORY_TAG, 2, None, CHECKSUM_PLACEHOLDER, True)],
            **(
                _resolution_options(voxel_size, scale=1)
                if voxel_size
                else _resolution_options(reference_size, scale)
            ),
        }
        tifffile.imwrite(folder / out.name, result.moving, **tiff_options)
        tifffile.imwrite(folder / flow_name, result.displacement, **tiff_options)
        tifffile.imwrite(folder / mask_name, result.mask.astype(np.uint8) * 255, **tiff_options)
        for file in folder.iterdir():
            write_checksums(file)
        report = {
            "program": PROGRAM,
            "stamp": str(input_stamp),
            "moving": moving.name,
            "fixed": fixed.name,
            "weights": Path(weights).name,
            **result.quality,
        }
        write_json(folder / report_name, report)
        before, after = (
            overlay(normalise_contrast(image), normalise_contrast(target))
            for image in (source, result.moving)
        )
        draw_pair_registration(moving.name, ncc, before, after, result.displacement, folder / figure_name)
        for file in filter(Path.exists, side_files):
            copy_permissions(file, folder / file.name)
        prepare_replacement(out, replacement_by(folder / out.name, side_files=side_files))
        for path in sorted(folder.iterdir(), key=lambda path: path.name == out.name):  # image last
            move(path, out.with_name(path.name))
    logger.info(
        "%s: %s; displaced by %.2f pixels (median), correlation %.3f before and %.3f after",
        out,
        "warped" if result.quality["changed"] else "already aligned, left unchanged",
        displacement["median"],
        ncc["before"],
        ncc["after"],
    )
    logger.info("written beside it: %s", ", ".join(sidecars))


def _resolution_options(size: Size | None, scale: int) -> dict[str, Any]:
    """Return the pixel size of the result, that of the fixed image, as options of tifffile."""
    _, height, width = size or (None, None, None)
    if height is None or width is None:
        return {}
    per_centimeter = tuple(NANOMETERS_BY_SPELLING["cm"] / (side * scale) for side in (width, height))
    return {"resolution": per_centimeter, "resolutionunit": "CENTIMETER"}


def _read_image(path: Path) -> tuple[NDArray[Any], Size | None]:
    """Read one image (y, x), and its voxel size."""
    source = as_upright(open_source(str(path)))
    if source.shape[0] != 1:
        raise DataError(f"{path}: expected one image, but the file contains {source.shape[0]}")
    return source.read(0, 1)[0], source.voxel_size
