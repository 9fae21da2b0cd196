"""What the scripted napari sessions share."""

import time

import napari
from qtpy.QtWidgets import QApplication


def open_window():
    """Return a viewer on the screen, and the plugin's widget in it."""
    viewer = napari.Viewer(show=False)
    _, widget = viewer.window.add_plugin_dock_widget("emdiffuse", "Restore")
    viewer.window.resize(1300, 850)
    viewer.show()
    return viewer, widget


def wait(widget, until, seconds=300):
    end = time.monotonic() + seconds
    while not until():
        assert time.monotonic() < end, f"napari did not come to that: {widget.state.text()}"
        QApplication.processEvents()
        time.sleep(0.1)  # each round may redraw the window, on the CPU
