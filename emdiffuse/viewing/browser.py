"""Neuroglancer in the user's browser, served from this machine: nothing is fetched from elsewhere.

* The server listens on the loopback address unless the user chooses another. Its address contains a secret
  token, new at each start.
* Neuroglancer's axes are x, y, z, in this order, so that x points to the right and y down.
* A *scan* is the input of a restoration. A *live* restoration is computed as it is viewed (`viewing.live`).
* The *plan* of a restoration describes its output grid. A *gap* is the space between two measured slices.
* The *removed* output of a denoiser is the scan minus the result.
"""

import ipaddress
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import neuroglancer
import neuroglancer.server as web
import numpy as np

from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.enhance.lazy import Restored, Scan
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.measured import UncorrectedSource
from emdiffuse.restoration.plans.plan import (
    REMOVED_OUTPUT,
    is_denoising,
    restored_origin,
    restored_voxel_size,
)
from emdiffuse.runtime.errors import DataError
from emdiffuse.viewing.layers import layers_with_raw
from emdiffuse.viewing.levels import LiveVolume, PyramidVolume, reload_buffers
from emdiffuse.viewing.live import REMOVED_DISPLAY_FRACTION, LiveView, close_all_views

PANEL_AREA_SHAPE = (700, 1360)
"""Height and width available to the panels in a typical browser window, in pixels."""
STATUS_LINE_HEIGHT = 22
"""Height of a status line, in pixels; scale bars are drawn above these lines."""
STATUS_LINE_LENGTH = 160
"""Typical number of characters in a status line."""


@contextmanager
def browser(host: str, port: int) -> Iterator[tuple[neuroglancer.Viewer, str]]:
    """Yield a viewer and its address; its server ends with the context."""
    _require_local_host(host)
    if not 0 <= port < 2**16:
        raise DataError(f"--port: there is no port {port}; choose one up to 65535, or 0 for a free one")
    neuroglancer.set_server_bind_address(host, port)
    try:
        viewer = neuroglancer.Viewer(allow_credentials=False)
    except (OSError, OverflowError, TypeError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or error
        raise DataError(f"{host}:{port} cannot be listened on ({reason}); choose another") from None
    try:
        name = f"[{host}]" if ":" in host else host
        yield viewer, f"http://{name}:{web.global_server.port}/v/{viewer.token}/"
    finally:
        close_all_views()
        neuroglancer.stop()


def _require_local_host(host: str) -> None:
    """Accept only an IP address or this machine's name, without a DNS lookup."""
    if host in ("localhost", socket.gethostname()):
        return
    try:
        ipaddress.ip_address(host)
    except ValueError:
        raise DataError(
            f"--host: '{host}' is neither an address nor the name of this machine; leave it out for this one"
        ) from None


def wait() -> None:
    """Wait for Ctrl-C."""
    while True:  # on Windows, Ctrl-C does not end the wait for an event
        time.sleep(1)


def show(
    viewer: neuroglancer.Viewer, source: Path | str, settings: Enhancement | None = None
) -> Restored | None:
    """Show a store or a scan; if `settings` name a model, also show its restoration, and return that."""
    if settings is not None and settings.restores:
        restored = Restored(str(source), settings).for_viewing()
        show_restored(viewer, restored)
        return restored
    layers = layers_with_raw(source, settings)
    with viewer.txn() as state:
        for number, layer in enumerate(layers):
            units = ["nm" if unit == "nanometer" else "" for unit in layer["units"]]
            names = "tczyx"[-len(units) :]  # the trailing axes, such as "zyx"
            on_error = partial(_set_status, viewer, "reading")
            volume = PyramidVolume(layer["data"], layer["scale"], units, names, layer["translate"], on_error)
            if number == 0:
                state.dimensions = _view_axes(volume)
            contrast = layer["contrast_limits"] or volume.contrast()
            _add_layer(state, layer["name"], contrast, [volume], visible=layer["visible"])
        # side views of a plain file would read every slice
        finest_level = layers[0]["data"][0]
        is_plain_file = isinstance(finest_level, Scan) and bool(finest_level.source.files)
        state.layout = "xy" if is_plain_file else "4panel"
    return None


def show_restored(viewer: neuroglancer.Viewer, restored: Restored) -> None:
    """Show a scan beside its live restoration, with a side view of a volume or the noise removed."""
    volume = restored.volume
    plan = volume.plan
    shape = plan.shape

    # Centre the view on a generated slice in the middle of the volume.
    gap = plan.grid.z.gaps // 2
    generated = plan.grid.z.restored(gap)  # between two measured slices
    centre = ((generated.start + generated.stop) // 2, shape[1] // 2, shape[2] // 2)

    # Find the grid of the result, from the metadata of the scan around that slice.
    scan = volume.source.measured_around(gap, gap)
    voxel_size = restored_voxel_size(plan, scan)
    origin = restored_origin(plan, scan)
    units = ["nm" if restored.voxel_size else ""] * 3
    origin_in_voxels = np.divide(origin, voxel_size)

    # The raw layer has the measured values, without any correction.
    assert isinstance(volume.source, SourceVolume)
    uncorrected = UncorrectedSource(volume.source.source, restored.measured.source)
    raw_array = SourceVolume(uncorrected, scan.voxel_size, scan.made, images=True).header.array
    raw = PyramidVolume(
        [raw_array],
        scan.voxel_size,
        units,
        position=scan.translation,
        on_error=partial(_set_status, viewer, "reading"),
    )
    if restored.command:
        _set_status(viewer, "command", f"To write what you see: {restored.command}")

    # Add the layers, with one column of panels for each, and one row for each plane.
    buffers = _live_levels(viewer, LiveView(volume), voxel_size, units, origin)
    extra_outputs = [REMOVED_OUTPUT] if is_denoising(plan) else []
    extra_outputs += plan.quantities[1:]  # the uncertainty, if there is one
    names = ["raw", "restored", *extra_outputs]
    contrast = (scan.intensity.low, scan.intensity.high)
    planes = ["xy"] if restored.ndim == 2 or plan.images else ["xy", "xz"]
    with viewer.txn() as state:
        state.dimensions = _view_axes(buffers[0])
        state.position = np.add(centre, origin_in_voxels)[::-1]  # (x, y, z)
        shown_shape = shape[-1 - len(planes) :]  # (y, x), or (z, y, x) with a side view
        state.cross_section_scale = _fit_zoom(shown_shape, rows=len(planes), columns=len(names))
        state.title = "emdiffuse"
        state.show_axis_lines = False
        state.show_default_annotations = False
        _add_layer(state, "raw", contrast, [raw])
        # The scan lies beneath the restoration, and shows through while that loads.
        background = [raw] if plan.images else _inner_slices(raw)
        _add_layer(state, "restored", contrast, [*background, *buffers])
        for name in extra_outputs:
            limit = REMOVED_DISPLAY_FRACTION * scan.intensity.span
            levels = _live_levels(viewer, LiveView(volume, name), voxel_size, units, origin)
            _add_layer(state, name, (-limit, limit) if name == REMOVED_OUTPUT else (0, limit / 2), levels)
        state.layout = neuroglancer.column_layout([_side_by_side(names, plane) for plane in planes])


def _inner_slices(raw: PyramidVolume) -> list[PyramidVolume]:
    """Return a scan without its first and last slice, whose thick voxels would protrude from the result."""
    array = raw.levels[0]
    z, y, x = raw.position
    if array.shape[0] < 3:
        return []
    inner = LazyVoxels(
        (array.shape[0] - 2, *array.shape[1:]),
        array.dtype,
        lambda box: array[(slice(box[0].start + 1, box[0].stop + 1), *box[1:])],
    )
    units = ["nm" if unit else "" for unit in raw.dimensions.units]
    return [PyramidVolume([inner], raw.voxel_size, units, position=(z + raw.voxel_size[0], y, x))]


def _live_levels(
    viewer: neuroglancer.Viewer,
    live: LiveView,
    voxel_size: Sequence[float],
    units: Sequence[str],
    origin: Sequence[float],
) -> list[LiveVolume]:
    """Connect a live view to the viewer, and return its two buffers; see `levels.reload_buffers`."""
    buffers = [LiveVolume(live, voxel_size, units, origin) for _ in range(2)]

    def update() -> None:
        if live.output == "restored":
            _set_status(viewer, "restoring", live.status())
        reload_buffers(buffers)

    # Convert the viewer's position (x, y, z) to indices (z, y, x) of the restored array.
    live.centre = lambda: np.subtract(viewer.state.position[::-1], np.divide(origin, voxel_size)).tolist()
    live.on_change = update
    return buffers


def _side_by_side(names: Sequence[str], plane: str) -> neuroglancer.StackLayout:
    """Return a row of panels that show the same plane, one per layer."""
    return neuroglancer.row_layout(
        [neuroglancer.LayerGroupViewer(layers=[name], layout=plane) for name in names]
    )


def _fit_zoom(shape: Sequence[int], rows: int, columns: int) -> float:
    """Return the voxels per screen pixel at which a volume fits its panels, but at most 1."""
    *heights, width = shape
    return min(1.0, max(width * columns / PANEL_AREA_SHAPE[1], max(heights) * rows / PANEL_AREA_SHAPE[0]))


def show_message(viewer: neuroglancer.Viewer, text: str) -> None:
    """Show a message of the terminal below the panels, once."""
    _set_status(viewer, text, text)


def _set_status(viewer: neuroglancer.Viewer, subject: str, text: str) -> None:
    """Show a text below the panels, in place of an earlier one on the same subject."""
    with viewer.config_state.txn() as config:
        # a new map, because Neuroglancer turns an entry that is replaced and then read into "None"
        messages = {**config.status_messages, subject: text}
        config.status_messages = messages
        lines = sum(1 + len(message) // STATUS_LINE_LENGTH for message in messages.values())
        config.scale_bar_options.bottom_pixel_offset = STATUS_LINE_HEIGHT * max(lines, 3)


def _add_layer(
    state: neuroglancer.ViewerState,
    name: str,
    contrast: tuple[float, float] | None,
    volumes: Sequence[PyramidVolume],
    visible: bool = True,
) -> None:
    """Add a layer of superimposed volumes, the last on top."""
    sources = []
    for volume in volumes:
        # Our position is the centre of the first voxel, but Neuroglancer counts from its edge.
        shift = np.divide(volume.position, volume.voxel_size) - 0.5
        transform = neuroglancer.CoordinateSpaceTransform(
            output_dimensions=volume.dimensions, matrix=np.column_stack([np.eye(len(shift)), shift])
        )
        sources.append(neuroglancer.LayerDataSource(url=volume, transform=transform))
    controls = {"normalized": {"range": list(contrast)}} if contrast else {}
    layer = neuroglancer.ImageLayer(source=sources, opacity=1, shader_controls=controls)
    state.layers.append(name=name, layer=layer, visible=visible)


def _view_axes(volume: PyramidVolume) -> neuroglancer.CoordinateSpace:
    """Return the axes of the view, which are those of the array in reverse order."""
    return neuroglancer.CoordinateSpace(dict(reversed(volume.dimensions.to_json().items())))
