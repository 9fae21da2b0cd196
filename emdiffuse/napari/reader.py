"""The napari reader: every format that emdiffuse knows, read lazily and with its voxel size."""

from collections.abc import Callable
from typing import Any

from emdiffuse.config.reading import Reading
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.readers import open_source
from emdiffuse.readers.listing import source_files
from emdiffuse.runtime.errors import DataError
from emdiffuse.viewing.layers import napari_layers

LayerData = tuple[Any, dict[str, Any], str]


def get_reader(path: str | list[str]) -> Callable[[str | list[str]], list[LayerData]] | None:
    """Return `read`, or None for a folder without images (napari's reader interface)."""
    try:
        for source in [path] if isinstance(path, str) else path:
            source_files(source)
    except DataError, OSError:
        return None
    return read


def read(path: str | list[str]) -> list[LayerData]:
    """Return layers in napari's form: data, arguments and kind. A list of images becomes one stack."""
    paths = [path] if isinstance(path, str) else path
    layers = [layer for source in paths for layer in _channel_layers(source)]
    shapes = {layer["data"][0].shape for layer in layers}  # "data" lists pyramid levels, the finest first
    has_one_layer_per_path = len(layers) == len(paths)
    are_equal_2d_images = len(shapes) == 1 and len(shapes.pop()) == 2
    if len(paths) > 1 and has_one_layer_per_path and are_equal_2d_images:
        layers = [_stack_layers(layers)]
    return [(layer.pop("data"), layer, "image") for layer in layers]


def _channel_layers(source: str) -> list[dict[str, Any]]:
    """Return the layers of a source, one for each channel if it has several."""
    try:
        return napari_layers(source)
    except DataError as error:
        # A source with several channels is refused until one is chosen. If choosing one does not help, the
        # original error stands.
        try:
            channel_count = open_source(source, reading=Reading(channel=0), images=True).channel_count
        except DataError:
            raise error from None
    return [
        layer | {"name": f"{layer['name']} channel {channel}", "visible": channel == 0}
        for channel in range(channel_count)
        for layer in napari_layers(source, Enhancement(None, reading=Reading(channel=channel)))
    ]


def _stack_layers(images: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the layer of a stack of images. Their spacing is unknown, so it is set to the pixel height."""
    import dask.array

    first = images[0]
    return {
        "data": dask.array.stack([image["data"][0] for image in images]),
        "name": first["name"],
        "scale": (first["scale"][0], *first["scale"]),
        "units": first["units"][:1] * 3,
    }
