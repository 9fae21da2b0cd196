"""Folders that have the metadata of Zarr stores, but no voxels."""

import json
from collections.abc import Sequence
from pathlib import Path

from emdiffuse.runtime.files.additions import ImageGrid
from emdiffuse.stores.pyramid import Pyramid

GRID = ImageGrid((4, 6, 8), (40, 10, 20), (80, 30, 100))


def save(name, content=""):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(json.dumps(content), encoding="utf-8")


def load(name):
    return json.loads(Path(name).read_bytes())


def node(path, kind="group", **attributes):
    save(f"{path}/zarr.json", {"node_type": kind, "attributes": attributes})


def multiscales(grid=GRID):
    transforms = [
        {"type": "scale", "scale": grid.size},
        {"type": "translation", "translation": grid.position},
    ]
    return {"multiscales": [{"datasets": [{"path": "0", "coordinateTransformations": transforms}]}]}


def image(path, grid=GRID, **attributes):
    node(path, ome=multiscales(grid), **attributes)
    save(f"{path}/0/zarr.json", {"node_type": "array", "shape": grid.shape})


def files(folder):
    return sorted(path.relative_to(folder).as_posix() for path in Path(folder).rglob("*") if path.is_file())


def build_pyramid(image: Path, voxel_size: Sequence[float]) -> list[tuple[int, int, int]]:
    """Add the coarser levels beside level ``0`` of an image; return the downsampling of every level."""
    pyramid = Pyramid(image, voxel_size)
    pyramid.complete()
    return pyramid.scales
