"""The provenance of the results of the register stage, including the weights of the optical flow.

A *provenance* records the settings and the inputs of a result. Its hash decides whether a stored result is
still up to date. `warp` and `elastic` are values of the setting `alignment.method`.
"""

from pathlib import Path

from emdiffuse.config import Alignment
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import require_provenance
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.provenance import Provenance, digest, raw_file_provenance, stage_provenance
from emdiffuse.stores.volume import open_volume

SHIPPED_WEIGHTS = Path(__file__).parent / "weights" / "raft_small_em.safetensors"
MAX_FLOW_SPACING = 2.0
"""Largest slice spacing, in pixels, at which earlier versions used optical flow for the method `warp`.

It must not change, because the hashes of stored results depend on it.
"""

XML_GLOB = "*.[xX][mM][lL]"
"""Matches the XML files, in any letter case, in which Fiji saves the transform of each slice."""


def weights_file(weights: str) -> Path:
    """Return the existing file for `weights`, which is "shipped" or a path."""
    path = SHIPPED_WEIGHTS if weights == "shipped" else Path(weights)
    if not path.is_file():
        raise DataError(f"{path}: no such weights; give 'shipped', 'torchvision' or a path")
    return path


def weights_provenance(weights: str) -> Provenance:
    """Return the provenance of "shipped", "torchvision", or a weights file."""
    if weights == "torchvision":
        return stage_provenance("raw", "raft_small of torchvision", {})
    return raw_file_provenance(weights_file(weights))


def transforms_provenance(path: Path) -> Provenance:
    """Return the provenance of a file of transforms, or of Fiji's folder of them."""
    if not path.is_dir():
        return raw_file_provenance(path)
    return stage_provenance(
        "raw",
        path.name,
        {"files": digest([raw_file_provenance(file).hash for file in sorted(path.glob(XML_GLOB))])},
    )


def is_widely_spaced(store: Path) -> bool:
    """Return whether the slices are so far apart that the provenance records `warp` as `elastic`."""
    spacing, _, pixel = open_volume(store).voxel_size
    return spacing > MAX_FLOW_SPACING * pixel


def registration_provenance(kind: str, store: Path, alignment: Alignment) -> Provenance:
    """Return the provenance of the alignment of a store."""
    metadata = open_pairs(store).facts if kind == "pairs" else open_volume(store).facts
    widely_spaced = alignment.method == "warp" and kind == "volume" and is_widely_spaced(store)
    return alignment_provenance(
        kind, metadata.dataset or "", alignment, require_provenance(metadata, store), widely_spaced
    )


def alignment_provenance(
    kind: str, name: str, alignment: Alignment, source: Provenance, widely_spaced: bool
) -> Provenance:
    """Return the provenance of an alignment.

    * kind: the kind of the store, such as "volume" or "pairs"
    * name: the name of the dataset
    * source: the provenance of the input
    * widely_spaced: the result of `is_widely_spaced` for the input
    """
    files = []
    if alignment.method == "warp" or (kind == "pairs" and alignment.method != "check"):
        files.append(weights_provenance(alignment.weights))
    if alignment.transforms is not None and kind == "volume":
        files.append(transforms_provenance(Path(alignment.transforms)))
    settings = alignment.model_dump(mode="json", exclude={"weights", "transforms"})
    if alignment.method == "warp" and widely_spaced:
        settings["method"] = "elastic"  # earlier versions used the flow, with other results
    return stage_provenance("alignment", name, settings, source, *files)


def split_provenance(name: str, alignment: Alignment, pairs: Provenance) -> tuple[Provenance, Provenance]:
    """Return the provenance of the inputs and of the ground truths of held-out pairs."""
    registration = alignment_provenance("pairs", name, alignment, pairs, widely_spaced=False)
    inputs, truths = (
        stage_provenance("split", name, {**registration.settings, "role": role}, *registration.inputs)
        for role in ("input", "truth")
    )
    return inputs, truths
