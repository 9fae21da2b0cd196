"""The dock widget: choose a layer and a model, view the restoration, compare, and save.

The restored layer appears at once and is computed as it is viewed. Aligning and saving run in a napari
worker; Qt is used only in the main thread.
"""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from math import isfinite
from pathlib import Path
from typing import Any

import napari
import numpy as np
from napari.layers import Image
from napari.qt.threading import FunctionWorker, create_worker
from qtpy import QtWidgets as qt
from qtpy.QtCore import Qt, Signal
from superqt.utils import ensure_main_thread

from emdiffuse.config.shipped import SHIPPED_TASKS, model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.decision.decision import SHIPPED_DENOISER, default_model
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.napari.inputs import (
    adopt_file_voxel_size,
    geometry_in_nanometers,
    layer_anisotropy,
    restore_layer,
    set_voxel_size,
)
from emdiffuse.napari.layers import add_restored, live_array
from emdiffuse.napari.options import OptionsForm
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.mentions import forward_messages, python_wording
from emdiffuse.runtime.progress import WorkCancelled, format_clock, observe_progress
from emdiffuse.stores.survey import InputSurvey

OTHER_MODEL_LABEL = "Another model …"
MAX_WIDGET_WIDTH = 420
"""Maximum width of the widget in screen pixels, since model names are long."""
MODEL_MENU_CHARACTERS = 24
"""Width of the menu of models, in characters."""
COMPARE_KEY = "B"
"""Key that switches between before and after."""
MODEL_PURPOSES = {
    "emdiffuse-n": "denoising",
    "emdiffuse-r": "super-resolution (2x)",
    "vemdiffuse": "isotropic volumes",
    "linear": "plain interpolation, for comparison",
}
SIDE_VIEW_LABEL = "Side view"
TOP_VIEW_LABEL = "Top view"


class RestoreWidget(qt.QWidget):
    """Restores an image layer; napari injects the viewer by the parameter's name."""

    logged = Signal(str)

    def __init__(self, napari_viewer: napari.Viewer) -> None:
        super().__init__()
        self.viewer = napari_viewer
        self.description: ModelDescription | None = None
        self._pair: tuple[Image, Image] | None = None  # the original layer and the restored one
        self._worker: FunctionWorker[Any] | None = None
        self._cancelled = False
        # The folder of the model that the widget chose by itself; None once the user has chosen one.
        self._preselected_model: str | None = str(SHIPPED_DENOISER.folder)

        self.layers = qt.QComboBox()
        self.models = qt.QComboBox()
        self.options = OptionsForm()
        self.start = qt.QPushButton("Restore")
        self.save = qt.QPushButton("Save …")
        self.compare = qt.QPushButton(f"Before / after ({COMPARE_KEY})")
        self.side_view = qt.QPushButton(SIDE_VIEW_LABEL)
        self.bar = qt.QProgressBar()
        self.cancel = qt.QPushButton("Cancel")
        self.state = qt.QLabel()
        self.messages = qt.QLabel()
        self.command = qt.QPlainTextEdit()
        self._build_layout()
        self._connect_signals()

        for name in SHIPPED_TASKS:
            self.models.addItem(f"{name}: {MODEL_PURPOSES[name]}", str(model_folder(name)))
        self.models.addItem(OTHER_MODEL_LABEL, "")
        self._list_layers()

    def _build_layout(self) -> None:
        self.setMaximumWidth(MAX_WIDGET_WIDTH)
        for label in (self.state, self.messages):
            label.setWordWrap(True)
            label.setTextFormat(Qt.TextFormat.PlainText)
        self.command.setReadOnly(True)
        self.command.setFixedHeight(4 * self.fontMetrics().lineSpacing())
        self.command.setToolTip("This command writes what you see.")
        self.command.setPlaceholderText("No command writes this result. Use Save.")
        for menu in (self.layers, self.models):  # long entries must not widen the widget
            menu.setSizeAdjustPolicy(qt.QComboBox.SizeAdjustPolicy.AdjustToMinimumContentsLengthWithIcon)
        self.models.setMinimumContentsLength(MODEL_MENU_CHARACTERS)
        self.options.insertRow(0, "Layer", self.layers)
        self.options.insertRow(2, "Model", self.models)

        buttons = qt.QGridLayout()
        rows = [(self.start, self.save), (self.compare, self.side_view), (self.bar, self.cancel)]
        for row, (left, right) in enumerate(rows):
            buttons.addWidget(left, row, 0)
            buttons.addWidget(right, row, 1)

        # The messages scroll, so that they never take the room of the controls.
        self.messages.setAlignment(Qt.AlignmentFlag.AlignTop)
        self.messages.setTextInteractionFlags(Qt.TextInteractionFlag.TextSelectableByMouse)
        scrolling = qt.QScrollArea(widgetResizable=True)
        scrolling.setFrameShape(qt.QFrame.Shape.NoFrame)
        scrolling.setWidget(self.messages)

        layout = qt.QVBoxLayout(self)
        layout.addLayout(self.options)
        layout.addLayout(buttons)
        layout.addWidget(self.state)
        layout.addWidget(scrolling, stretch=1)
        layout.addWidget(self.command)

    def _connect_signals(self) -> None:
        viewer = self.viewer
        for signal, slot in (
            (viewer.layers.events.inserted, self._list_layers),
            (viewer.layers.events.removed, self._list_layers),
            (viewer.layers.selection.events.active, self._follow_selection),
            (viewer.dims.events.order, self.update_controls),
            (self.layers.currentIndexChanged, self._on_layer_changed),
            (self.models.activated, self._on_model_activated),
            (self.models.currentIndexChanged, self._on_model_changed),
            (self.options.pixel_size.valueChanged, self._on_size_changed),
            (self.options.spacing.valueChanged, self._on_size_changed),
            (self.options.instruments.currentIndexChanged, self.update_controls),
            (self.start.clicked, self.restore),
            (self.compare.clicked, self.toggle_comparison),
            (self.side_view.clicked, self.toggle_side_view),
            (self.save.clicked, self._choose_file),
            (self.cancel.clicked, self.stop),
            (self.logged, self.show_message),
        ):
            signal.connect(slot)
        viewer.bind_key(COMPARE_KEY, self.toggle_comparison, overwrite=True)

        # Show the warnings of the terminal, from any thread, for as long as the widget exists.
        log_forwarding = ExitStack()
        log_forwarding.enter_context(forward_messages(self.logged.emit))
        self.destroyed.connect(lambda: log_forwarding.close())

    def add_model(self, folder: Path) -> None:
        """Add a model folder to the list and choose it, or show why it is not a model."""
        try:
            description = read_description(folder)
        except EmdiffuseError as error:
            self.models.setCurrentIndex(0)
            self.state.setText(str(error))
            return
        if self.models.findData(str(folder)) < 0:
            name = description.name or folder.parent.name
            self.models.insertItem(0, f"{name}: {TASKS[description.task].title}", str(folder))
        self.models.setCurrentIndex(self.models.findData(str(folder)))

    def choose(self, settings: Enhancement) -> None:
        """Set the model and the options to those of a restoration."""
        if settings.named_model:
            self._preselected_model = None
            self.add_model(settings.named_model.folder)
        self.options.choose(settings)

    def _on_model_activated(self, index: int) -> None:
        self._preselected_model = None
        if self.models.itemData(index) == "":  # the entry `OTHER_MODEL_LABEL`
            folder = qt.QFileDialog.getExistingDirectory(self, "Folder of a model (with model.json)")
            if folder:
                self.add_model(Path(folder))

    def _on_model_changed(self, index: int = 0) -> None:
        """Show the options that the model has."""
        folder = self.models.currentData()
        self.description = read_description(folder) if folder else None
        if self.description is not None:
            self.options.show_model_options(self.description)
        self.update_controls()

    def _list_layers(self, event: Any = None) -> None:
        """List the layers that can be restored, and keep the choice if it still exists."""
        chosen = self.layers.currentText()
        layers = self.viewer.layers
        if self._pair is not None and not all(layer in layers for layer in self._pair):
            # One of the two layers was removed, so cancel the background work on the restored one.
            live_array(self._pair[1]).live.retain([])
            self._pair = None
        scans = [
            layer
            for layer in layers
            if isinstance(layer, Image) and not layer.rgb and live_array(layer) is None
        ]
        self.layers.blockSignals(True)
        self.layers.clear()
        self.layers.addItems([layer.name for layer in scans])
        self.layers.setCurrentIndex(max(self.layers.findText(chosen), 0))
        self.layers.blockSignals(False)
        if self.layers.currentText() != chosen:
            self._on_layer_changed()
        self.update_controls()

    def _follow_selection(self, event: Any = None) -> None:
        active = self.viewer.layers.selection.active
        if active is not None and self.layers.findText(active.name) >= 0:
            self.layers.setCurrentText(active.name)

    def _on_layer_changed(self, index: int = 0) -> None:
        """Take the voxel size from the layer's scale, or from its file."""
        layer = self.layer
        if layer is not None:
            adopt_file_voxel_size(self.viewer, layer)
            layer.events.scale.connect(self._show_size)
            layer.events.units.connect(self._show_size)
        self._show_size()

    def _show_size(self, event: Any = None) -> None:
        layer = self.layer
        if layer is not None:
            size, _ = geometry_in_nanometers(layer) or (None, None)
            self.options.show_size(size, is_stack=layer.ndim > 2)
        self._on_size_changed()

    def _on_size_changed(self, length: float = 0) -> None:
        self._preselect_model()
        self.update_controls()

    def _preselect_model(self) -> None:
        """Select the shipped model that suits the layer, unless the user has chosen a model."""
        layer = self.layer
        if layer is None or self.models.currentData() != self._preselected_model:
            return
        is_stack = layer.ndim > 2 and layer.data.shape[-3] > 1
        factor = self.options.factor or layer_anisotropy(layer)
        self._preselected_model = str(default_model(InputSurvey(is_stack, factor)).folder)
        self.models.setCurrentIndex(self.models.findData(self._preselected_model))

    @property
    def layer(self) -> Image | None:
        """The layer to restore."""
        name = self.layers.currentText()
        return next((layer for layer in self.viewer.layers if layer.name == name), None)

    @property
    def running(self) -> bool:
        """Whether a restoration is being aligned or saved."""
        return self._worker is not None

    def _required_action(self) -> str:
        """Return what the user must do before the layer can be restored; empty if nothing."""
        layer = self.layer
        if layer is None:
            return "Open an image or a volume; there are examples in File → Open Sample → emdiffuse."
        fills_gaps = self.description is not None and self.description.fills_gaps
        if layer.ndim < 3:
            if fills_gaps:
                return "This model fills gaps between slices: choose a volume, or another model."
            return ""

        # A volume may need its anisotropy factor, the ratio of the slice spacing to the pixel size.
        options = self.options
        if options.factor is not None:
            is_cubic = np.isclose(options.factor, 1)
            return "The voxels are cubic, so there are no gaps to fill." if is_cubic and fills_gaps else ""
        is_half_entered = bool(options.pixel_size.length or options.spacing.length)
        instrument_chooses_model = bool(options.instrument and self._preselected_model)
        # a scale without a unit still tells the ratio
        lacks_ratio = layer_anisotropy(layer) == 1
        needs_ratio = fills_gaps or instrument_chooses_model
        if is_half_entered or (needs_ratio and lacks_ratio):
            return "Enter the pixel size and the slice spacing."
        return ""

    def update_controls(self, event: Any = None) -> None:
        """Enable the applicable controls, and show a hint or the progress."""
        required_action = self._required_action()
        self.start.setEnabled(not required_action and self.description is not None and not self.running)
        self.compare.setEnabled(self._pair is not None)
        self.side_view.setEnabled(self.viewer.dims.ndim > 2)
        self.side_view.setText(SIDE_VIEW_LABEL if self._is_top_view else TOP_VIEW_LABEL)
        self.save.setEnabled(self._pair is not None and not self.running)
        self.cancel.setVisible(self.running)
        self.bar.setVisible(self.running)
        self.command.setVisible(self._pair is not None)
        if self.running:
            return
        if required_action or self._pair is None:
            self.state.setText(required_action)
        else:
            self.state.setText(live_array(self._pair[1]).live.status())

    def restore(self) -> None:
        """Add a live restoration of the selected layer."""
        layer = self.layer
        model = self.models.currentData()
        if layer is None or not model:
            return
        settings = self.options.settings()
        # The default model is not named in the settings, because only then may a denoiser also use the
        # neighbouring slices.
        default = self._preselected_model if self.options.instrument else str(SHIPPED_DENOISER.folder)
        if model != default:
            settings["model"] = model
        set_voxel_size(self.viewer, layer, self.options.pixel_size.length, self.options.spacing.length)

        def prepare() -> Restored:
            restored = restore_layer(layer, **settings)
            with python_wording():
                restored.log_hint()
            return restored

        self.messages.clear()
        if settings["align"]:  # aligning reads many slices, which would freeze the window
            self._run_in_background(prepare, partial(self.show_restored, layer), "Cancelled.")
            return
        try:
            self.show_restored(layer, prepare())
        except EmdiffuseError as error:
            self.state.setText(str(error))

    def show_restored(self, layer: Image, restored: Restored) -> None:
        """Show the restoration of a layer."""
        self._pair = layer, add_restored(self.viewer, layer, restored)
        self._pair[1].events.set_data.connect(self.update_controls)
        self.command.setPlainText(restored.command or "")
        self.update_controls()

    def show_message(self, text: str) -> None:
        """Add a warning or a hint to those about the current restoration."""
        if text not in self.messages.text():
            self.messages.setText(f"{self.messages.text()}\n\n{text}".strip())

    def toggle_comparison(self, event: Any = None) -> None:
        """Toggle between the original and the restored layer."""
        if self._pair is not None:
            before, after = self._pair
            after.visible = not after.visible
            before.visible = not after.visible

    @property
    def _is_top_view(self) -> bool:
        """Whether the two displayed axes, which come last in napari's order, are y and x."""
        order = self.viewer.dims.order
        return set(order[-2:]) == {len(order) - 2, len(order) - 1}

    def toggle_side_view(self, event: Any = None) -> None:
        """Toggle between the xy plane and the xz plane."""
        dims = self.viewer.dims
        *others, z, y, x = range(dims.ndim)
        dims.order = (*others, y, z, x) if self._is_top_view else (*others, z, y, x)
        self.viewer.reset_view()

    def _choose_file(self) -> None:
        if self._pair is not None:
            name = f"{self._pair[1].name}.ome.zarr"
            path, _ = qt.QFileDialog.getSaveFileName(self, "Save as .ome.zarr, .tif, .mrc or .h5", name)
            if path:
                self.write(Path(path))

    def write(self, path: Path) -> None:
        """Finish the restoration and save it in the background; saving to the same path again resumes."""
        if self._pair is None or self.running:
            return
        restored = live_array(self._pair[1]).restored
        self._run_in_background(
            lambda: restored.save(path, overwrite=path.is_file()),  # confirmed in the dialog
            lambda _: self.state.setText(f"Saved: {path}"),
            "Cancelled. Save to the same path to resume.",
        )

    def _run_in_background(
        self, work: Callable[[], Any], finish: Callable[[Any], None], cancel_message: str
    ) -> None:
        """Run a task in a worker, with a progress bar.

        * finish: called in the main thread with the result of the task.
        * cancel_message: the message to show if the user cancels.
        """
        show = ensure_main_thread(self._show_progress)

        def on_progress(stage: str, fraction: float, seconds_left: float) -> None:
            if self._cancelled:
                raise WorkCancelled
            show(stage, fraction, seconds_left)

        def run() -> Callable[[], None]:
            """Do the work, and return a function that shows its outcome, for the main thread to call."""
            try:
                with observe_progress(on_progress):
                    return partial(finish, work())
            except WorkCancelled:
                return partial(self.state.setText, cancel_message)
            except EmdiffuseError as error:
                return partial(self.state.setText, str(error))

        self._cancelled = False
        callbacks = {
            "returned": self._on_work_finished,
            "errored": lambda error: self._on_work_finished(partial(self.state.setText, f"Failed: {error}")),
        }
        self._worker = create_worker(run, _connect=callbacks)
        self.update_controls()
        self._show_progress("Preparing", fraction=0, seconds_left=0)

    def _show_progress(self, stage: str, fraction: float, seconds_left: float) -> None:
        if self.running and not self._cancelled:
            self.bar.setValue(round(100 * fraction))
            remaining = (
                f": {format_clock(seconds_left)} left" if fraction and isfinite(seconds_left) else " …"
            )
            self.state.setText(f"{stage.capitalize()}{remaining}")

    def stop(self) -> None:
        """Cancel aligning or saving."""
        self._cancelled = True
        self.state.setText("Cancelling …")

    def _on_work_finished(self, report: Callable[[], None]) -> None:
        self._worker = None
        self.bar.reset()
        self.update_controls()
        report()
