"""The provenance of the results of the register stage, including the weights of the optical flow."""

from __future__ import annotations

from pathlib import Path

from emdiffuse.config import Alignment
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import require_made
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.provenance import Link, digest, made_by, raw_file
from emdiffuse.stores.volume import open_volume

SHIPPED = Path(__file__).parent / "weights" / "raft_small_em.safetensors"
MAX_FLOW_SPACING = 2.0
"""Slice spacing in pixels up to which `warp` used optical flow; stored hashes depend on it."""

XML_FILES = "*.[xX][mM][lL]"


def file_of_weights(weights: str) -> Path:
    """Return the existing file for `weights`, which is "shipped" or a path."""
    path = SHIPPED if weights == "shipped" else Path(weights)
    if not path.is_file():
        raise DataError(f"{path}: no such weights; give 'shipped', 'torchvision' or a path")
    return path


def link_of_weights(weights: str) -> Link:
    """Return the provenance of "shipped", "torchvision", or a weights file."""
    if weights == "torchvision":
        return made_by("raw", "raft_small of torchvision", {})
    return raw_file(file_of_weights(weights))


def link_of_transforms(path: Path) -> Link:
    """Return the provenance of a file of transforms, or of Fiji's folder of them."""
    if not path.is_dir():
        return raw_file(path)
    return made_by(
        "raw", path.name, {"files": digest([raw_file(file).hash for file in sorted(path.glob(XML_FILES))])}
    )


def is_widely_spaced(store: Path) -> bool:
    """Return whether the slices are so far apart that the provenance records `warp` as `elastic`."""
    spacing, _, pixel = open_volume(store).voxel_size
    return spacing > MAX_FLOW_SPACING * pixel


def registration_link(kind: str, store: Path, alignment: Alignment) -> Link:
    """Return the provenance of the alignment of a store."""
    metadata = open_pairs(store).facts if kind == "pairs" else open_volume(store).facts
    widely_spaced = alignment.method == "warp" and kind == "volume" and is_widely_spaced(store)
    return alignment_link(
        kind, metadata.dataset or "", alignment, require_made(metadata, store), widely_spaced
    )


def alignment_link(kind: str, name: str, alignment: Alignment, source: Link, widely_spaced: bool) -> Link:
    """Return the provenance of an alignment.

    * kind: the kind of the store, such as "volume" or "pairs"
    * name: the name of the dataset
    * source: the provenance of the input
    * widely_spaced: the result of `is_widely_spaced` for the input
    """
    files = []
    if alignment.method == "warp" or (kind == "pairs" and alignment.method != "check"):
        files.append(link_of_weights(alignment.weights))
    if alignment.transforms is not None and kind == "volume":
        files.append(link_of_transforms(Path(alignment.transforms)))
    settings = alignment.model_dump(mode="json", exclude={"weights", "transforms"})
    if alignment.method == "warp" and widely_spaced:
        settings["method"] = "elastic"  # earlier versions used the flow, with other results
    return made_by("alignment", name, settings, source, *files)


def split_links(name: str, alignment: Alignment, pairs: Link) -> tuple[Link, Link]:
    """Return the provenance of the inputs and of the ground truths of held-out pairs."""
    registration = alignment_link("pairs", name, alignment, pairs, widely_spaced=False)
    inputs, truths = (
        made_by("split", name, {**registration.settings, "role": role}, *registration.inputs)
        for role in ("input", "truth")
    )
    return inputs, truths
