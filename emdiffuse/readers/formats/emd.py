"""EMD, the HDF5 files of Velox (Thermo Fisher) and of Berkeley (NCEM, py4DSTEM).

Conventions
-----------
* Velox: an image is ``Data/Image/ID/Data`` with axes (rows, columns, frames); ``Metadata`` has a JSON text
  for each frame. An image is named as Velox displays it, or else after its detector. Element maps and other
  computed images have no ``DetectorIndex``.
* Berkeley: a group with the attribute ``emd_group_type`` has an array and a vector for each axis, ``dim1``
  (or ``dim0``) and so on, with its name and units. Without names, x is the first axis.
"""

import json
import re
from collections.abc import Callable
from typing import Any

import numpy as np

from emdiffuse.config.text import decode_text
from emdiffuse.readers.contents import Axis

VELOX_IMAGE_PATH = re.compile(r"/Data/Image/[^/]+/Data")
NAME_GROUPS = (
    "Displays/ImageDisplay", "Presentation/Displays/ImageDisplay",  # since version 11, and before
    "Operations/StemInputOperation", "Operations/CameraInputOperation",
)  # fmt: skip
"""Groups with the names that Velox shows for its images, the most specific first."""


def has_velox_spectra(file: Any) -> bool:
    """Return whether a file has Velox spectra."""
    return "Version" in file and any(f"Data/{kind}" in file for kind in ("Spectrum", "SpectrumImage"))


def emd_axes(node: Any) -> list[Axis] | None:
    """Return the axes of an array, or None if it belongs to neither dialect."""
    # Velox
    if VELOX_IMAGE_PATH.fullmatch(node.name) and node.ndim == 3:
        metadata = _velox_metadata(node)
        result = metadata.get("BinaryResult", {})
        size = result.get("PixelSize", {})
        corner = result.get("Offset", {})
        unit = str(result.get("PixelUnitX", "m"))
        y = Axis("y", size.get("height"), unit, corner.get("y", 0))
        frame = Axis("t", metadata.get("Scan", {}).get("FrameTime"), "s")
        x = Axis("x", size.get("width"), unit, corner.get("x", 0))
        return [y, x, frame]
    # Berkeley
    if not node.parent.attrs.get("emd_group_type"):
        return None
    first_dim = 0 if "dim0" in node.parent else 1
    axes = [axis_from_positions(node.parent.get(f"dim{i + first_dim}")) for i in range(node.ndim)]
    if any(axis.name for axis in axes) or first_dim == 0:
        return axes
    letters = "xyz"[: node.ndim] if node.ndim <= 3 else ""
    return [axis._replace(name=letter) for axis, letter in zip(axes, letters, strict=False)] or None


def display_names(file: Any) -> dict[str, str]:
    """Return the names under which Velox displays its images, by the path of their arrays."""
    names: dict[str, str] = {}
    groups = (file[name] for name in NAME_GROUPS if name in file and hasattr(file[name], "values"))
    for entry in (_read_json(dataset) for group in groups for dataset in group.values()):
        # An entry gives the path of its image either directly, or through another dataset that it refers to.
        path = entry.get("dataPath")
        reference = entry.get("data")
        if path is None and isinstance(reference, str) and reference in file:
            path = _read_json(file[reference]).get("dataPath")
        # The name is the first of these fields that is not empty.
        fields = {**entry, **(entry.get("display") or {})}
        keys = (key for key in ("label", "id", "detector", "cameraName") if fields.get(key))
        name = fields.get(next(keys, ""))
        if path and name:
            names.setdefault(f"{path}/Data", str(name))
    return names


def detector_name(node: Any) -> str:
    """Return the detector name of a Velox image; empty if unknown."""
    if not VELOX_IMAGE_PATH.fullmatch(node.name):
        return ""
    metadata = _velox_metadata(node)
    result = metadata.get("BinaryResult", {})
    # If the image states neither the index nor the name of a detector, take the first detector.
    number = result.get("DetectorIndex", None if "Detector" in result else 0)
    name = metadata.get("Detectors", {}).get(f"Detector-{number}", {}).get("DetectorName")
    return str(name or result.get("Detector") or "")


def _velox_metadata(node: Any) -> dict[str, Any]:
    """Return the Velox metadata of the first frame; empty if it cannot be parsed."""
    stored = node.parent.get("Metadata")
    return _parse_json(lambda: bytes(np.asarray(stored[:, 0], np.uint8)).rstrip(b"\0"))


def _read_json(dataset: Any) -> dict[str, Any]:
    return _parse_json(lambda: np.asarray(dataset).ravel()[0])


def _parse_json(read: Callable[[], Any]) -> dict[str, Any]:
    """Return the JSON object in the text that a function reads; empty if there is none."""
    try:
        parsed = json.loads(read())
    except TypeError, ValueError, IndexError:
        return {}
    return parsed if isinstance(parsed, dict) else {}


def axis_from_positions(dim: Any) -> Axis:
    """Return an axis from its vector of positions, as in Berkeley's dialect and HDF5's dimension scales."""
    if dim is None:
        return Axis()
    name, units = (attribute_text(dim.attrs.get(key)) for key in ("name", "units"))
    positions = np.asarray(dim[:2], float) if dim.dtype.kind in "iuf" else np.zeros(0)
    step = float(positions[1] - positions[0]) if len(positions) > 1 else None
    # Units may be written with brackets and underscores, as in "[n_m]".
    unit = {"A": "angstrom"}.get(units, re.sub(r"[\[\]_]", "", units))
    return Axis(name or None, step, unit, float(positions[0]) if len(positions) else 0)


def attribute_text(value: Any) -> str:
    """Return an attribute as text; Imaris stores an array of characters."""
    array = np.asarray("" if value is None else value)
    return decode_text(b"".join(array.ravel().tolist())) if array.dtype.kind == "S" else str(array)
