"""Descriptions of raw data as `init` makes them, for shapes that would be too large to write."""

from emdiffuse.project.creation.survey import RawData


def data(name="a", kind="volume", shape=(200, 256, 256), size=(10, 10, 10), **fields):
    return RawData(f"{name}.tif", None, name, kind, shape, "uint8", size, **fields)
