"""A scripted napari session: `test_napari` starts it on a virtual screen.

Arguments: a folder with ``thick.ome.zarr`` and ``scan.tif``, and the folder of a model.
"""

import sys
from functools import partial
from pathlib import Path

import napari
import numpy as np
import tifffile
from napari_window import open_window, wait

import emdiffuse
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.readers.ome_images import find_images
from emdiffuse.viewing import view_in_napari

FOLDER, MODEL = Path(sys.argv[1]), Path(sys.argv[2])
viewer, widget = open_window()
wait = partial(wait, widget)


def said(words):
    return words in widget.state.text()


assert said("Open an image") and not widget.start.isEnabled()

# samples: an image, and a volume whose slices are far apart
(brain,) = viewer.open_sample("emdiffuse", "brain")
assert brain.data.shape == (256, 384) and widget.start.isEnabled()
viewer.layers.clear()
(medulla,) = viewer.open_sample("emdiffuse", "medulla")
assert medulla.data.shape == (11, 184, 184) and widget.options.factor == 6
assert widget.models.currentText().startswith("vemdiffuse"), "preselected, as the slices are far apart"
stack = medulla.data[:3, :64, :64]
viewer.layers.clear()

# the denoiser gives what Python gives by default, shows what it removed, and points to the gaps
viewer.add_image(stack, name="stack", scale=(6, 1, 1))
widget.models.setCurrentIndex(0)
widget.restore()
expected = np.asarray(emdiffuse.restore(stack, factor=6))
np.testing.assert_array_equal(viewer.layers["stack restored"].data, expected)
np.testing.assert_array_equal(viewer.layers["stack removed"].data, stack.astype(float) - expected)
assert "6 pixels apart, but the gaps" in widget.messages.text()
viewer.layers.clear()

# our reader opens the volume, lazily and with its voxel size
(layer,) = viewer.open(str(FOLDER / "thick.ome.zarr"), plugin="emdiffuse")
assert layer.multiscale and tuple(layer.scale) == (60, 10, 10)
layer.translate, layer.rotate, layer.colormap = (500, 30, 20), 30, "gray_r"

# a folder without a model gives one sentence; one with a model is chosen
widget.add_model(FOLDER)
assert said("model.json")
widget.add_model(MODEL)
assert "isotropic volumes" in widget.models.currentText()
widget.options.choices.setCurrentText("With uncertainty")

# the restored layer lies on its source at once, and is restored where one looks
widget.restore()
restored, uncertainty = viewer.layers[f"{layer.name} restored"], viewer.layers[f"{layer.name} uncertainty"]
assert restored.data.shape == (25, 100, 84) and restored.visible and not uncertainty.visible
assert restored.colormap.name == "gray_r" and f"{restored.units[0]}" == "nanometer"
np.testing.assert_allclose(restored.data_to_world((12, 5, 7)), layer.data_to_world((2, 5, 7)))
viewer.dims.set_point(0, 590)
wait(lambda: said("What you see is restored"))
seen = np.asarray(restored.data[9])
np.testing.assert_array_equal(seen, restored.data.restored[9])
tifffile.imwrite(FOLDER / "screenshot.tif", viewer.screenshot(canvas_only=False, flash=False))

# a key shows it as it was, and again restored
for before in (True, False):
    widget.toggle_comparison(viewer)
    assert layer.visible == before and restored.visible != before

# saving computes the rest; cancelled, it writes nothing
widget.write(FOLDER / "cancelled.tif")
widget.stop()
wait(lambda: not widget.running)
assert said("Cancelled") and not (FOLDER / "cancelled.tif").exists(), widget.state.text()
progress = []
widget.bar.valueChanged.connect(progress.append)
widget.write(FOLDER / "saved.tif")
wait(lambda: not widget.running)
assert said("Saved") and max(progress) == 100, widget.state.text()
np.testing.assert_array_equal(tifffile.imread(FOLDER / "saved.tif")[9], seen)
widget.write(FOLDER / "saved.ome.zarr")
wait(lambda: not widget.running)

# it lies where its source does
(placed,) = find_images(FOLDER / "saved.ome.zarr")[:1]
assert placed.scale == (10, 10, 10) and placed.translation == (500, 30, 20)

# what cannot be restored is said in a sentence, and what is unknown is asked for
viewer.add_image(np.zeros((4, 64, 64), np.uint8), name="plain")
widget.layers.setCurrentText("plain")
assert not widget.start.isEnabled()
widget.options.spacing.setValue(30)
assert not widget.start.isEnabled() and said("Enter the pixel size")
widget.options.pixel_size.setValue(10)
assert widget.start.isEnabled()
widget.restore()
wait(lambda: said("slices without an image"))
viewer.close()

# `emdiffuse view --napari` opens a scan beside its restoration, and leaves the rest to the widget
napari.run = lambda: None
view_in_napari(FOLDER / "scan.tif", Enhancement(MODEL, voxel_size=(60, 10, 10), thickness=1))
viewer = napari.current_viewer()
(widget,) = viewer.window.dock_widgets.values()
assert widget.options.thickness.value() == 1
assert widget.command.toPlainText().endswith("--voxel-size 60,10,10nm --thickness 1")
assert [(layer.name, tuple(layer.scale)) for layer in viewer.layers] == [
    ("scan", (60, 10, 10)),
    ("scan restored", (10, 10, 10)),
]
viewer.close()
