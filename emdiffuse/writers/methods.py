"""Continue the methods paragraph of an input, so that an output describes every step since the measurement.

A paragraph is ASCII without semicolons or double quotes, as it is written into file headers.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import parse_source
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.wording import join_with_and
from emdiffuse.version import __version__
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import methods_entry, split_methods

UNRECORDED_STEPS = "The data had already been processed by emdiffuse, in steps that are not described here."


def earlier_methods(source: Path | str, files: Sequence[Path]) -> str:
    """Return the paragraph on what emdiffuse has done to a source with these files; empty for raw data."""
    parsed = parse_source(str(source))
    if parsed.remote:
        return ""
    path = Path(parsed.path)
    stores = [folder for folder in (path, *path.parents) if folder.suffix == ".zarr"]
    if stores:  # only the root of a store has the paragraph of its images
        return _methods_of(path) or _methods_of(stores[0])
    if files[1:] and (paragraph := Manifest(files[0].parent).methods):  # a folder of slices that we wrote
        return paragraph
    paragraphs = {_methods_of(file) for file in {*files[:1], *files[-1:]} or [path]}
    return paragraphs.pop() if len(paragraphs) == 1 else UNRECORDED_STEPS


def _methods_of(output: Path) -> str:
    manifest = Manifest(output)
    return manifest.methods or (UNRECORDED_STEPS if manifest.kind in ("result", "alignment") else "")


def continue_methods(earlier: str, paragraph: str) -> str:
    """Return the paragraph on a further step after the `earlier` one, which may be empty."""
    return f"{earlier} In a further step, {paragraph[:1].lower()}{paragraph[1:]}" if earlier else paragraph


def with_methods(image: OutputImage, earlier: str, steps: Sequence[str]) -> OutputImage:
    """Return an image whose history has the `earlier` paragraph, and the `steps`, such as "cropped"."""
    paragraph = earlier
    if steps:
        sentence = f"The data were {join_with_and(steps)}, using emdiffuse {__version__}."
        paragraph = continue_methods(earlier, sentence)
    history, _ = split_methods(image.history)
    return replace(image, history=history + methods_entry(paragraph)) if paragraph else image


def reading_steps(reading: Reading, image: OutputImage) -> list[str]:
    """Return the steps by which the options for reading have changed the voxels of an image."""
    steps = []
    if reading.level:
        steps.append(f"taken from a coarser level of their pyramid ({describe_grid(image)})")
    if reading.crop:
        steps.append("cropped")
    return steps


def describe_grid(image: OutputImage) -> str:
    """Return the voxel size of an image in words, or its shape if that size is unknown."""
    z, y, x = image.voxel_size
    if not (y and x):
        _, height, width = image.voxels.shape
        return f"a field of {width} x {height} pixels"
    if z and image.volume:
        return f"{x:.4g} x {y:.4g} x {z:.4g} nm voxels"
    return f"{x:.4g} nm pixels" if x == y else f"{x:.4g} x {y:.4g} nm pixels"
