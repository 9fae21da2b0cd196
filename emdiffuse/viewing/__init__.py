"""View a volume in Neuroglancer or napari, optionally restoring the visible region on demand."""

from functools import partial
from importlib.util import find_spec
from pathlib import Path

from emdiffuse.config.sources import source_text
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.extras import install_advice
from emdiffuse.runtime.mentions import forward_messages
from emdiffuse.runtime.progress import echo, logger
from emdiffuse.viewing.layers import napari_layers

LOOPBACK = "127.0.0.1"


def view(store: Path | str, host: str = LOOPBACK, port: int = 0, how: Enhancement | None = None) -> None:
    """Show a volume in Neuroglancer until Ctrl-C, at the address that is printed.

    Parameters
    ----------
    store : Path or str
        An OME-Zarr store, or anything else that ``emdiffuse enhance`` takes.
    host : str
        Address to listen on.
    port : int
        Port; 0 for a free one.
    how : Enhancement, optional
        How to read it, and the model that restores the visible region, if any.

    Raises
    ------
    StoreError
        If there is no image.
    DataError
        If the volume cannot be read, or the address or port is not available.
    """
    store = source_text(store)
    if find_spec("neuroglancer") is None:
        raise DataError(
            "neuroglancer is not installed; it has no build for Linux on ARM. Use `--napari`, or compile it: "
            "pip install neuroglancer"
        )
    from emdiffuse.viewing.browser import browser, show, show_message, wait

    if host not in (LOOPBACK, "localhost", "::1"):
        logger.warning("anyone who can reach %s and knows the address can look at %s", host, store)
    with browser(host, port) as (viewer, address), forward_messages(partial(show_message, viewer)):
        restored = show(viewer, store, how)
        try:
            echo(f"Open this address to look at {store} (stop with Ctrl-C):\n{address}")
            if restored is not None and restored.command:
                echo(f"To write what you see:\n{restored.command}")
            if restored is not None:
                restored.log_hint()  # slow, so it runs last
            wait()
        except KeyboardInterrupt:
            print()


def view_in_napari(store: Path | str, how: Enhancement | None = None) -> None:
    """Show a volume in napari until its window is closed.

    Parameters
    ----------
    store : Path or str
        An OME-Zarr store, or anything else that ``emdiffuse enhance`` takes.
    how : Enhancement, optional
        How to read it, and the model that the plugin restores it with, if any.

    Raises
    ------
    DataError
        If napari is not installed, or the volume cannot be read.
    StoreError
        If a store contains no image.
    """
    store = source_text(store)
    try:
        import napari
    except ImportError:
        raise DataError(
            f"napari is not installed; {install_advice('napari')}, or omit --napari to use a browser"
        ) from None

    messages: list[str] = []
    with forward_messages(messages.append):
        restored = Restored(str(store), how) if how is not None and how.restores else None
        if restored is not None:
            restored.log_hint()
    layers = napari_layers(store if restored is None else restored.measured, how, with_raw=True)
    viewer = napari.Viewer(title=str(store))
    napari_images = [viewer.add_image(**layer) for layer in layers]
    if restored is not None:
        _, widget = viewer.window.add_plugin_dock_widget("emdiffuse", "Restore")
        widget.choose(restored.decision.request)
        widget.show_restored(napari_images[0], restored)
        for message in messages:
            widget.show_message(message)
    napari.run()
