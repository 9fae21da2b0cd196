"""A scripted napari session with ordinary volumes, from opening the file to saving; see `test_napari`.

Argument: a folder with the same volume as ``stack.mrc``, ``calibrated.tif`` and ``plain.tif``.
"""

import logging
import shlex
import sys
from pathlib import Path
from unittest.mock import patch

import numpy as np
from napari_window import open_window, wait
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app

FOLDER = Path(sys.argv[1])
viewer, widget = open_window()
options = widget.options


def restore(layer):
    """Restore a layer, and check that the result lies on it, with cubic voxels."""
    widget.restore()
    restored = viewer.layers[-1]
    assert restored.name == f"{layer.name} restored", widget.state.text()
    np.testing.assert_allclose(restored.scale, layer.scale[-1])
    np.testing.assert_allclose(restored.extent.world.mean(0), layer.extent.world.mean(0), atol=1e-6)
    return restored


def save(restored, name):
    """Save a result, and check that the command on display writes the same voxels."""
    widget.write(FOLDER / name)
    wait(widget, lambda: not widget.running)
    by = str(FOLDER / f"by_{name}.tif")
    with patch.object(logging.getLogger("emdiffuse"), "handlers", []):  # a command replaces the widget's
        result = CliRunner().invoke(app, [*shlex.split(widget.command.toPlainText())[1:], by])
    assert result.exit_code == 0, result.output
    for path in (FOLDER / name, by):
        np.testing.assert_array_equal(emdiffuse.open(path), np.asarray(restored.data))
    return emdiffuse.open(FOLDER / name)


# an MRC file opens with its voxel size; thick slices are chosen, and the result is seen from the side
(layer,) = viewer.open(str(FOLDER / "stack.mrc"), plugin=None)
assert tuple(layer.scale) == (60, 10, 10) and widget.models.currentText().startswith("vemdiffuse")
options.thickness.setValue(1)
restored = restore(layer)
assert widget.command.toPlainText().endswith("stack.mrc --model vemdiffuse --thickness 1")
widget.side_view.click()
assert viewer.dims.displayed == (0, 2) and widget.side_view.text() == "Top view"
wait(widget, lambda: widget.state.text() == "What you see is restored.")
assert save(restored, "saved.mrc").voxel_size == (10, 10, 10)
widget.side_view.click()
assert viewer.dims.displayed == (1, 2)
viewer.layers.clear()
options.thickness.setValue(0)

# the instrument sets the thickness, and aligns the slices in the background
(layer,) = viewer.open(str(FOLDER / "stack.mrc"), plugin=None)
options.instruments.setCurrentText("Serial sections")
assert options.thickness.value() == 1 and options.align.isChecked()
widget.restore()
wait(widget, lambda: not widget.running)
assert widget.command.toPlainText().endswith("stack.mrc --instrument serial-sections"), widget.state.text()
assert "align the slices" in widget.messages.text()

# however long the messages are, the controls keep their size on a laptop's screen
widget.show_message("A long warning. " * 200)
wait(widget, lambda: widget.messages.height() > widget.height())
assert widget.window().height() <= 850
assert widget.models.height() >= widget.models.minimumSizeHint().height()
save(viewer.layers[-1], "sections.mrc")
viewer.layers.clear()
options.instruments.setCurrentIndex(0)

# napari's own reader drops the voxel size of a TIFF, which the widget takes from the file
(layer,) = viewer.open(str(FOLDER / "calibrated.tif"), plugin="napari")
np.testing.assert_allclose(layer.scale, (60, 10, 10))
assert widget.models.currentText().startswith("vemdiffuse")
restored = restore(layer)
assert "thin slices are assumed" in widget.messages.text() and not restored.data.restored.settings.repair
np.testing.assert_allclose(save(restored, "saved.tif").voxel_size, 10)

# a layer that was edited is restored as it is on the screen
viewer.layers.remove(restored)
layer.data[0, :9, :9] = 77
assert (np.asarray(restore(layer).data)[0, :9, :9] == 77).all() and not widget.command.toPlainText()
viewer.layers.clear()

# a voxel size that is typed in stretches the input and its labels too
(layer,) = viewer.open(str(FOLDER / "plain.tif"), plugin="napari")
labels = viewer.add_labels(np.zeros(layer.data.shape, np.uint8))
widget.models.setCurrentText("linear: plain interpolation, for comparison")
options.pixel_size.setValue(5)
options.spacing.setValue(50)
options.even.setChecked(True)
options.repair.setChecked(True)
restored = restore(layer)
assert tuple(layer.scale) == tuple(labels.scale) == (50, 5, 5)
assert widget.command.toPlainText() == ""  # the command line has no option for `even`
widget.write(FOLDER / "typed.tif")
wait(widget, lambda: not widget.running)
assert emdiffuse.open(FOLDER / "typed.tif").voxel_size == (5, 5, 5)
viewer.layers.remove(restored)

# a denoiser has a strength, and ignores the options for gaps
widget.models.setCurrentIndex(0)
options.strength.setValue(0.5)
widget.restore()
assert widget.command.toPlainText().endswith("plain.tif --voxel-size 50,5,5nm --strength 0.5")
save(viewer.layers["plain restored"], "denoised.tif")
viewer.close()
