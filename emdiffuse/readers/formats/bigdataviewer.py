"""Metadata in the XML file that accompanies a BigDataViewer HDF5 or N5 dataset.

A *view setup* is BigDataViewer's term for one image of a dataset, such as a channel or a tile.
"""

from pathlib import Path
from xml.etree import ElementTree

from emdiffuse.readers.contents import Axis


def read_view_setups(file: Path) -> dict[int, tuple[str, list[Axis]]]:
    """Return name and axes (z, y, x) of the view setups, by number, from the XML file beside a dataset."""
    xml_file = file.with_suffix(".xml")
    if not xml_file.is_file():
        return {}
    views = {}
    for setup in ElementTree.parse(xml_file).getroot().iter("ViewSetup"):
        size = (setup.findtext("voxelSize/size") or "").split()
        unit = setup.findtext("voxelSize/unit") or ""
        steps = [float(side) for side in size] if len(size) == 3 else [None] * 3
        axes = [Axis(letter, step, unit) for letter, step in zip("xyz", steps, strict=True)]
        views[int(setup.findtext("id") or 0)] = setup.findtext("name") or "", axes[::-1]
    return views
