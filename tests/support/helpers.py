"""Helpers of several test files, besides fixtures."""

import hashlib
import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
import pytest
from filelock import FileLock

from emdiffuse.stores.array import create_image_array
from emdiffuse.stores.facts import PairField, PairsMetadata, RestoredMetadata, VolumeMetadata
from emdiffuse.stores.pairs import finish_pairs
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import write_image_metadata

ROOT = Path(__file__).parents[2]
INTENSITY = {"minimum": 0.0, "maximum": 255.0, "low": 20.0, "high": 230.0}


def made_once(factory: pytest.TempPathFactory, name: str, fill: Callable[[Path], object]) -> Path:
    """Return a folder that the processes of pytest-xdist share; the first fills it, and the others wait."""
    base = factory.getbasetemp()
    folder = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / name
    with FileLock(folder.with_suffix(".lock")):
        if not folder.with_suffix(".done").exists():
            folder.mkdir()
            fill(folder)
            folder.with_suffix(".done").touch()
    return folder


def raw_file(name: str) -> dict[str, str]:
    """A raw file, as recorded in a store or model."""
    return {"path": f"{name}.tif", "sha256": hashlib.sha256(name.encode()).hexdigest()}


RESTORED = {"model", "task", "estimator", "sampler", "weights", "calibration", "training_sources"}
RESTORED |= {"real_slices", "reliability"}


def volume_facts(values: np.ndarray, voxel_size: Sequence[float], **facts: object) -> VolumeMetadata:
    """Return the metadata of a volume, or of a restored volume if one of its keys is given."""
    content = hashlib.sha256(values.tobytes()).hexdigest()
    made = stage_provenance(
        "test", "", {"content": content, "voxel_size": list(voxel_size), "facts": repr(facts)}
    )
    if RESTORED & facts.keys():
        return RestoredMetadata.model_validate({"made": made, **facts, "stage": "restored"})
    return VolumeMetadata.model_validate({"stage": "register", "made": made, **facts})


def write_volume(
    path: Path, values: np.ndarray, voxel_size: tuple[float, float, float], **facts: object
) -> Path:
    """Write a registered volume like the pipeline, replacing any existing one."""
    shutil.rmtree(path, ignore_errors=True)
    array = create_image_array(path / "0", values.shape, values.dtype)
    for box in array.boxes():
        array[box] = values[box]
    known = {"dataset": path.name.split(".")[0], "intensity": INTENSITY, **facts}
    write_image_metadata(path, path.name, voxel_size, volume_facts(values, voxel_size, **known))
    return path


def write_pairs(
    path: Path, pairs: list[tuple[np.ndarray, np.ndarray]], scale: int = 1, **facts: object
) -> Path:
    """Write a store of registered image pairs (moving, fixed), one per field, like the pipeline."""
    fields = []
    made = stage_provenance("test", "", {"content": hashlib.sha256(repr(pairs).encode()).hexdigest()})
    for number, pair in enumerate(pairs):
        group = f"{number:04d}"
        for name, image, side in zip(("moving", "fixed"), pair, (5.0 * scale, 5.0), strict=True):
            write_volume(path / group / name, image[None], (side, side, side))
        fields.append(PairField(group=group, name=f"cell_1/noise_level_1/image{number}"))
    name = path.name.split(".")[0]
    known = {"stage": "register", "dataset": name, "made": made, "scale": scale, "fields": tuple(fields)}
    finish_pairs(path, PairsMetadata.model_validate({**known, **facts}))
    return path


def without_bm3d(patch: pytest.MonkeyPatch) -> None:
    """Hide BM3D's library, which takes seconds per image."""
    patch.setattr("emdiffuse.evaluation.methods.find_spec", lambda name: None)


def snapshot(folder):
    """Return the contents of a folder: the bytes of files, and the targets of links."""
    return {
        path.relative_to(folder): path.readlink() if path.is_symlink() else path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if path.is_symlink() or path.is_file()
    }


def list_as_shipped(folder, version=1, retired=()):
    """Write the tables of a folder of models, which all have one `version`; `retired` are rows."""
    files = [
        (
            file.parent.name,
            version,
            f"{file.parent.name}/{file.name}",
            hashlib.sha256(file.read_bytes()).hexdigest(),
        )
        for file in sorted(folder.glob("*/*"))
    ]
    for name, rows in {"models.tsv": files, "retired.tsv": retired}.items():
        lines = ["\t".join(map(str, row)) for row in rows]
        (folder / name).write_text("\n".join(["header", *lines]))
