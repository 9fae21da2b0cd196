"""Read transforms from our own files, and from those of IMOD, Fiji, TrakEM2 and SOFIMA.

* IMOD has a line ``A11 A12 A21 A22 DX DY`` for each slice, as `newstack -xform` applies it. It maps the slice
  to the aligned stack about the centre of the image, and y points up.
* Fiji's Register Virtual Stack Slices writes an XML file for each slice. Its transforms apply in their order,
  and map the slice to the aligned stack, with the origin at the first pixel.
* A TrakEM2 project must have at most one patch per layer and only affine transforms. Its matrices map the
  slice to a canvas, with the origin at the upper left corner of a pixel.
* A SOFIMA map is an ``.npy`` array (2, z, rows, columns) of displacements (x, y) in pixels on a regular grid.
* Our own files state the size of the slices. The transforms of other programs are assumed to refer to whole,
  uncropped slices at the pyramid level that is read.

The *placement* of a source lists the steps, such as cropping or binning, that lead from the *raw* stack on
disk to the voxels that are read. A source is *upright* if its first row is the top one.
"""

import gzip
import json
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.text import decode_text
from emdiffuse.imaging.warping import Matrix, homography_about_centre
from emdiffuse.readers.base import Source
from emdiffuse.readers.reasons import read_errors, warn_once
from emdiffuse.registration.provenance import XML_GLOB
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.wording import natural_key, plural
from emdiffuse.stores.placement import CoordinateMap, Placement, nearest_voxel
from emdiffuse.stores.transforms import SliceTransforms, interpolate_mesh, parse_transforms

MAX_BYTES = 2**28
"""Size limit for the file of another program."""
SUPPORTED_FORMATS = (
    "a file of emdiffuse (.json), IMOD (.xf, .xg), TrakEM2 (.xml) or SOFIMA (.npy), or Fiji's folder"
)
FOREIGN_SUFFIXES = (".xf", ".xg", ".prexg", ".xml", ".xml.gz", ".npy")
_FIJI_TRANSFORM = re.compile(r"<i?ict_transform\s([^<>]*)>")
_ATTRIBUTE = re.compile(r'\b(class|data)="([^"]*)"')
_LAYER = re.compile(r"<t2_layer\b(.*?)</t2_layer>", re.S)
_PATCH = re.compile(r"<t2_patch\b([^>]*)>", re.S)
_MATRIX = re.compile(r'transform="matrix\(([^)"]*)\)"')


def transforms_for(path: Path, source: Source) -> SliceTransforms:
    """Read the transforms for a source, which may be a crop of what another program has aligned."""
    placement = source.placement
    if not (_is_foreign(path) and placement.steps):
        return read_transforms(path, source.shape, source.upright)
    depth = source.shape[0]
    # Find the index in the raw stack of each slice that is read.
    raw_slices = nearest_voxel(CoordinateMap.backwards(placement.steps)(np.arange(depth), 0, 0)[0])
    try:
        whole = read_transforms(path, placement.raw.shape, source.upright)
    except DataError:  # the file may list only the slices that are read
        whole = read_transforms(path, (depth, *placement.raw.shape[1:]), source.upright)
        raw_slices = np.arange(depth)
    if source.upright:
        return _crop_transforms(whole, raw_slices, placement)
    return _crop_transforms(whole.flipped(), raw_slices, placement).flipped()


def warn_of_level(path: Path, level: int) -> None:
    """Say how the transforms of another program are applied to a coarser level of a pyramid."""
    if level and _is_foreign(path):
        warn_once(
            "%s: these transforms do not state their pixel size, so their shifts count in pixels of level "
            "%d; if they were made for the finest level, remove `level`",
            path,
            level,
        )


def _is_foreign(path: Path) -> bool:
    return path.is_dir() or path.name.lower().endswith(FOREIGN_SUFFIXES)


def _crop_transforms(whole: SliceTransforms, zs: NDArray[np.intp], placement: Placement) -> SliceTransforms:
    """Return the transforms of the raw slices `zs`, in the pixels of a volume that was cut from them."""
    _, height, width = placement.shape
    # The raw positions of the first two rows and columns give the offset and the scale of the crop.
    _, (top, second_row), (left, second_column) = CoordinateMap.backwards(placement.steps)(
        0, np.arange(2), np.arange(2)
    )
    scale = np.array([second_row - top, second_column - left])
    to_raw = np.array([[scale[1], 0, left], [0, scale[0], top], [0, 0, 1]])  # acts on (x, y, 1)
    matrices = np.linalg.inv(to_raw) @ whole.matrices[zs] @ to_raw

    # Resample the elastic meshes (bends), with as many nodes across the crop as they had across the slice.
    rows = np.linspace(0, height - 1, whole.bends.shape[2])
    columns = np.linspace(0, width - 1, whole.bends.shape[3])
    nodes = np.stack(np.meshgrid(top + scale[0] * rows, left + scale[1] * columns, indexing="ij"))
    bends = np.stack([interpolate_mesh(whole.bends[z], whole.size, nodes) for z in zs]) / scale[:, None, None]
    return SliceTransforms((height, width), matrices, bends.astype(np.float32), tuple(range(len(zs))))


def read_transforms(path: Path, shape: tuple[int, int, int], upright: bool = True) -> SliceTransforms:
    """Read the transforms for a stack of a shape, which is `upright` if its first row is the top one."""
    if path.is_dir():
        return _read_fiji(path, shape)
    if not path.is_file():
        raise DataError(f"{path}: there is no such file of transforms")
    suffix = path.suffix.lower()
    if suffix in (".xf", ".xg", ".prexg"):
        transforms = _read_imod(path, shape)
        return transforms.flipped() if upright else transforms
    if path.name.lower().endswith((".xml", ".xml.gz")):
        return _read_trakem2(path, shape)
    if suffix == ".npy":
        return _read_sofima(_require_small(path), shape)
    try:
        content = json.loads(decode_text(path.read_bytes()))
    except ValueError, RecursionError:
        raise DataError(f"{path}: not readable as JSON; give {SUPPORTED_FORMATS}") from None
    return parse_transforms(path, content, shape)


def _require_small(path: Path) -> Path:
    """Return the path, or refuse a file that is too large to hold transforms."""
    if path.stat().st_size > MAX_BYTES:
        raise DataError(f"{path}: too large for a file of transforms")
    return path


def _read_text(path: Path) -> str:
    open_file = gzip.open if path.suffix.lower() == ".gz" else open
    with read_errors(str(path), "file of transforms"), open_file(_require_small(path), "rb") as file:
        return decode_text(file.read(MAX_BYTES))


def _parse_numbers(text: str) -> list[float]:
    """Return the numbers of a text; none if it has anything else."""
    try:
        numbers = [float(word) for word in text.replace(",", " ").split()]
    except ValueError:
        return []
    return numbers if all(abs(number) < 1e9 for number in numbers) else []


def _from_forward_matrices(path: Path, forward: list[Matrix], shape: tuple[int, int, int]) -> SliceTransforms:
    """Return the transforms for matrices that map each slice to the aligned stack."""
    if len(forward) != shape[0]:
        raise DataError(
            f"{path}: has {plural(len(forward), 'transform')}; give one for each of the {shape[0]} slices"
        )
    for z, matrix in enumerate(forward):
        if not 1e-6 < abs(np.linalg.det(matrix)) < 1e6:
            raise DataError(f"{path}: the transform of slice {z} cannot be inverted; correct it")
    return replace(
        SliceTransforms.unmoved(shape[0], shape[1:]), matrices=np.linalg.inv(forward).astype(np.float64)
    )


def _read_imod(path: Path, shape: tuple[int, int, int]) -> SliceTransforms:
    lines = [line for line in _read_text(path).splitlines() if line.strip()]
    forward = []
    for z, line in enumerate(lines):
        numbers = _parse_numbers(line)
        if len(numbers) != 6:
            raise DataError(f"{path}: slice {z} needs six numbers; apply IMOD's warping files with newstack")
        forward.append(homography_about_centre(shape[1:], np.reshape(numbers[:4], (2, 2)), numbers[4:]))
    return _from_forward_matrices(path, forward, shape)


def _read_fiji(folder: Path, shape: tuple[int, int, int]) -> SliceTransforms:
    forward = []
    for file in sorted(folder.glob(f"[!.]{XML_GLOB}"), key=lambda file: natural_key(file.name)):
        entries = [dict(_ATTRIBUTE.findall(entry)) for entry in _FIJI_TRANSFORM.findall(_read_text(file))]
        matrix = np.eye(3)
        for entry in entries or [{}]:
            matrix = _fiji_matrix(file, entry) @ matrix
        forward.append(matrix)
    return _from_forward_matrices(folder, forward, shape)


def _fiji_matrix(file: Path, entry: dict[str, str]) -> Matrix:
    match entry.get("class", "").split(".")[-1], _parse_numbers(entry.get("data", "")):
        case "TranslationModel2D", [x, y]:
            a, b, c, d = 1.0, 0.0, 0.0, 1.0
        case "RigidModel2D", [angle, x, y]:
            a, b, c, d = np.cos(angle), np.sin(angle), -np.sin(angle), np.cos(angle)
        case "SimilarityModel2D", [a, b, x, y]:
            c, d = -b, a
        case "AffineModel2D", [a, b, c, d, x, y]:
            pass
        case _:
            raise DataError(
                f"{file}: this is no valid affine transform; use the images that Fiji has aligned"
            )
    return np.array([[a, c, x], [b, d, y], [0, 0, 1]])


def _read_trakem2(path: Path, shape: tuple[int, int, int]) -> SliceTransforms:
    text = _read_text(path)
    has_models = _FIJI_TRANSFORM.search(text)  # a project also declares this element in its document type
    if has_models and "<t2_layer" not in text:
        raise DataError(f"{path}: this is Fiji's transform of one slice; give the folder of all of them")
    if has_models:
        raise DataError(f"{path}: has nonlinear transforms; export the aligned images from TrakEM2 instead")
    layers = [patches for layer in _LAYER.findall(text) if (patches := _PATCH.findall(layer))]
    if len(layers) != shape[0] or any(len(patches) != 1 for patches in layers):
        raise DataError(f"{path}: expected {shape[0]} layers with one image each; assemble mosaics first")
    corner = np.array([[1, 0, 0.5], [0, 1, 0.5], [0, 0, 1]])  # from pixel centres to their corners
    forward = np.empty((shape[0], 3, 3))
    for z, (patch,) in enumerate(layers):
        match _parse_numbers(" ".join(_MATRIX.findall(patch))):
            case [a, b, c, d, x, y]:
                forward[z] = np.linalg.inv(corner) @ [[a, c, x], [b, d, y], [0, 0, 1]] @ corner
            case _:
                raise DataError(f"{path}: the image of layer {z} has no valid matrix")

    # The output is only as large as a slice. If the images lie elsewhere on a large canvas (by more than a
    # quarter of a side), their median offset is removed, so that they stay in view.
    centre = np.array([shape[2] / 2, shape[1] / 2, 1])
    offset = np.median(forward @ centre - centre, axis=0)
    if (np.abs(offset) > centre / 2).any():
        forward[:, :, 2] -= offset.round()
    return _from_forward_matrices(path, list(forward), shape)


def _read_sofima(path: Path, shape: tuple[int, int, int]) -> SliceTransforms:
    try:
        values = np.load(path, allow_pickle=False)
    except ValueError, EOFError:
        raise DataError(f"{path}: not an array that numpy can read") from None
    if values.ndim != 4 or values.shape[:2] != (2, shape[0]) or min(values.shape[2:]) < 2:
        raise DataError(
            f"{path}: expected a coordinate map (2, {shape[0]}, rows, columns), not {values.shape}"
        )
    if not np.isfinite(values).all():
        raise DataError(f"{path}: has grid points without a position (NaN); fill them with SOFIMA first")
    # Reorder the components from (x, y) to (y, x), and the axes to (z, 2, rows, columns).
    bends = values[::-1].transpose(1, 0, 2, 3).astype(np.float32, "C")
    return replace(SliceTransforms.unmoved(shape[0], shape[1:]), bends=bends)
