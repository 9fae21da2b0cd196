"""The dock widget: choose a layer and a model, view the restoration, compare, and save.

The restored layer appears at once and is computed as it is viewed. Aligning and saving run in a napari
worker; Qt is used only in the main thread.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import napari
from napari.layers import Image
from napari.qt.threading import FunctionWorker, create_worker
from qtpy import QtWidgets as qt
from qtpy.QtCore import Qt, Signal
from superqt.utils import ensure_main_thread

from emdiffuse.config import LARGEST_FACTOR
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import SHIPPED, model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.decision.decision import DENOISER, default_model
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.settings import Enhancement, defaults_of
from emdiffuse.models.description import Description, read_description
from emdiffuse.napari.inputs import calibrate, in_nanometers, restore_layer, spacing_of
from emdiffuse.napari.layers import add_restored, live_of
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.mentions import forwarded, python_wording
from emdiffuse.runtime.progress import Stopped, clock, followed
from emdiffuse.stores.survey import Survey

OTHER = "Another model …"
WIDTH = 420
"""Maximum width of the widget in screen pixels, since model names are long."""
KEY = "B"
"""Key that switches between before and after."""
PURPOSES = {
    "emdiffuse-n": "denoising",
    "emdiffuse-r": "super-resolution (2x)",
    "vemdiffuse": "isotropic volumes",
    "linear": "plain interpolation, for comparison",
}
INSTRUMENTS = {
    "Not stated": None,
    "FIB-SEM": Instrument.fib_sem,
    "Block-face SEM (SBF-SEM)": Instrument.sbf_sem,
    "Serial sections": Instrument.serial_sections,
}

CLOSEST, SHARPER, UNCERTAIN = "Closest to the truth", "Sharper", "With uncertainty"
SAMPLES = 8


class RestoreWidget(qt.QWidget):
    """Restores an image layer; napari injects the viewer by the parameter's name."""

    logged = Signal(str)

    def __init__(self, napari_viewer: napari.Viewer) -> None:
        super().__init__()
        self.viewer = viewer = napari_viewer
        self.description: Description | None = None
        self._pair: tuple[Image, Image] | None = None  # before and after
        self._worker: FunctionWorker[Any] | None = None
        self._cancelled = False
        self._preselected: str | None = str(DENOISER)  # None once the user has chosen a model
        self.layers, self.models, self.options = qt.QComboBox(), qt.QComboBox(), Options()
        self.state, self.bar, self.command = qt.QLabel(), qt.QProgressBar(), qt.QPlainTextEdit()
        self.messages = qt.QLabel()
        self.start, self.compare = qt.QPushButton("Restore"), qt.QPushButton(f"Before / after ({KEY})")
        self.save, self.cancel = qt.QPushButton("Save …"), qt.QPushButton("Cancel")
        self._build_layout()
        for signal, slot in (
            (viewer.layers.events.inserted, self._list_layers),
            (viewer.layers.events.removed, self._list_layers),
            (viewer.layers.selection.events.active, self._follow_selection),
            (self.layers.currentIndexChanged, self._on_layer_changed),
            (self.models.activated, self._on_model_activated),
            (self.models.currentIndexChanged, self._on_model_changed),
            (self.options.factor.valueChanged, self._preselect_model),
            (self.options.factor.valueChanged, self.update_controls),
            (self.options.instruments.currentIndexChanged, self.update_controls),
            (self.start.clicked, self.restore),
            (self.compare.clicked, self.switch),
            (self.save.clicked, self._choose_file),
            (self.cancel.clicked, self.stop),
            (self.logged, self.show_message),
        ):
            signal.connect(slot)
        listening = ExitStack()  # the warnings of the terminal, from any thread, while the widget exists
        listening.enter_context(forwarded(self.logged.emit))
        self.destroyed.connect(lambda: listening.close())
        viewer.bind_key(KEY, self.switch, overwrite=True)
        for name in SHIPPED:
            self.models.addItem(f"{name}: {PURPOSES[name]}", str(model_folder(name)))
        self.models.addItem(OTHER, "")
        self._list_layers()

    def _build_layout(self) -> None:
        self.setMaximumWidth(WIDTH)
        for label in (self.state, self.messages):
            label.setWordWrap(True)
            label.setTextFormat(Qt.TextFormat.PlainText)
        self.command.setReadOnly(True)
        self.command.setMaximumHeight(5 * self.fontMetrics().lineSpacing())
        self.command.setToolTip("This command writes what you see.")
        self.command.setPlaceholderText("No command writes this result, as its input is no file. Use Save.")
        self.models.setSizeAdjustPolicy(qt.QComboBox.SizeAdjustPolicy.AdjustToMinimumContentsLengthWithIcon)
        self.options.insertRow(0, "Layer", self.layers)
        self.options.insertRow(2, "Model", self.models)
        layout = qt.QVBoxLayout(self)
        layout.addLayout(self.options)
        buttons = (self.start, self.compare, self.save, self.cancel)
        for control in (*buttons, self.bar, self.state, self.messages, self.command):
            layout.addWidget(control)
        layout.addStretch()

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
        if settings.model_named:
            self._preselected = None
            self.add_model(settings.model)
        self.options.choose(settings)

    def _on_model_activated(self, index: int) -> None:
        self._preselected = None
        if self.models.itemData(index) == "":
            folder = qt.QFileDialog.getExistingDirectory(self, "Folder of a model (with model.json)")
            if folder:
                self.add_model(Path(folder))

    def _on_model_changed(self, index: int = 0) -> None:
        """Show the options that the model has."""
        folder = self.models.currentData()
        self.description = read_description(folder) if folder else None
        if self.description is not None:
            self.options.offer(self.description)
        self.update_controls()

    def _list_layers(self, event: Any = None) -> None:
        """List the layers that can be restored, and keep the choice if it still exists."""
        chosen = self.layers.currentText()
        layers = self.viewer.layers
        if self._pair is not None and not all(layer in layers for layer in self._pair):
            live_of(self._pair[1]).live.retain([])
            self._pair = None
        scans = [
            layer for layer in layers if isinstance(layer, Image) and not layer.rgb and live_of(layer) is None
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
        """Set the slice spacing from the layer's scale, or from its file."""
        if (layer := self.layer) is not None:
            calibrate(self.viewer, layer)
            layer.events.scale.connect(self._on_scale_changed)
        self._on_scale_changed()

    def _on_scale_changed(self, event: Any = None) -> None:
        if self.layer is not None:
            self.options.factor.setValue(spacing_of(self.layer))
        self._preselect_model()
        self.update_controls()

    def _preselect_model(self, event: Any = None) -> None:
        """Select the shipped model that suits the layer, unless the user has chosen a model."""
        layer = self.layer
        if layer is None or self.models.currentData() != self._preselected:
            return
        stack = layer.ndim > 2 and layer.data.shape[-3] > 1
        spacing = self.options.spacing(spacing_of(layer)) if stack else 1
        self._preselected = str(default_model(Survey(stack, spacing)))
        self.models.setCurrentIndex(self.models.findData(self._preselected))

    @property
    def layer(self) -> Image | None:
        """The layer to restore."""
        name = self.layers.currentText()
        return next((layer for layer in self.viewer.layers if layer.name == name), None)

    @property
    def running(self) -> bool:
        """Whether a restoration is being aligned or saved."""
        return self._worker is not None

    def _lacks_spacing(self, layer: Image) -> bool:
        """Return whether the instrument is to choose the model for a stack of unknown voxel size."""
        chooses = self.options.instrument and self._preselected
        return bool(chooses) and layer.ndim > 2 and not in_nanometers(layer)

    def update_controls(self, event: Any = None) -> None:
        """Enable the applicable controls, and show a hint or the progress."""
        layer, model = self.layer, self.description
        gaps = model is not None and model.fills_gaps
        hint = ""
        if layer is None:
            hint = "Open an image or a volume; there are some in File → Open Sample → emdiffuse."
        elif gaps and layer.ndim < 3:
            hint = "This model fills the gaps between slices: choose a volume, or another model."
        elif self.options.factor.value() == 1 and (gaps or self._lacks_spacing(layer)):
            hint = "How far apart are the slices? Set it in pixels."
        self.start.setEnabled(not hint and model is not None and not self.running)
        self.compare.setEnabled(self._pair is not None)
        self.save.setEnabled(self._pair is not None and not self.running)
        self.cancel.setVisible(self.running)
        self.bar.setVisible(self.running)
        self.command.setVisible(self._pair is not None)
        if not self.running:
            self.state.setText(hint if self._pair is None else live_of(self._pair[1]).live.status())

    def restore(self) -> None:
        """Add a live restoration of the selected layer."""
        layer = self.layer
        model = self.models.currentData()
        if layer is None or not model:
            return
        settings, spacing = self.options.settings(), self.options.spacing(spacing_of(layer))
        default = self._preselected if self.options.instrument else str(DENOISER)
        if model != default:  # an unnamed denoiser may also use neighbouring slices
            settings["model"] = model

        def prepare() -> Restored:
            restored = restore_layer(layer, spacing, **settings)
            with python_wording():
                restored.log_hint()
            return restored

        self.messages.clear()
        if settings["align"]:  # which reads many slices
            self._run(prepare, partial(self.show_restored, layer), "Cancelled.")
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

    def switch(self, event: Any = None) -> None:
        """Toggle between the original and the restored layer."""
        if self._pair is not None:
            before, after = self._pair
            after.visible = not after.visible
            before.visible = not after.visible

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
        restored = live_of(self._pair[1]).restored
        self._run(
            lambda: restored.save(path, overwrite=path.is_file()),  # confirmed in the dialog
            lambda _: self.state.setText(f"Saved: {path}"),
            "Cancelled. Save to the same path to resume.",
        )

    def _run(self, work: Callable[[], Any], finish: Callable[[Any], None], cancelled: str) -> None:
        """Do some work in the background, with a progress bar, and pass its result to `finish`."""
        show = ensure_main_thread(self._show_progress)

        def on_progress(stage: str, fraction: float, seconds_left: float) -> None:
            if self._cancelled:
                raise Stopped
            show(stage, fraction, seconds_left)

        def run() -> Callable[[], None]:
            try:
                with followed(on_progress):
                    return partial(finish, work())
            except Stopped:
                return partial(self.state.setText, cancelled)
            except EmdiffuseError as error:
                return partial(self.state.setText, str(error))

        self._cancelled = False
        callbacks = {
            "returned": self._on_work_finished,
            "errored": lambda error: self._on_work_finished(partial(self.state.setText, f"Failed: {error}")),
        }
        self._worker = create_worker(run, _connect=callbacks)
        self.update_controls()
        self._show_progress("Preparing", 0, 0)

    def _show_progress(self, stage: str, fraction: float, seconds_left: float) -> None:
        if self.running and not self._cancelled:
            self.bar.setValue(round(100 * fraction))
            self.state.setText(f"{stage.capitalize()}{f': {clock(seconds_left)} left' if fraction else ' …'}")

    def stop(self) -> None:
        """Cancel aligning or saving."""
        self._cancelled = True
        self.state.setText("Cancelling …")

    def _on_work_finished(self, report: Callable[[], None]) -> None:
        self._worker = None
        self.bar.reset()
        self.update_controls()
        report()


def choices_of(model: Description) -> dict[str, dict[str, float]]:
    """Return the sampler settings of each result that a model offers, the default first."""
    if model.mean_only:
        return {CLOSEST: {}}
    if model.native:
        uncertain: dict[str, float] = {"uncertainty": True} if model.has_variance else {"samples": SAMPLES}
        return {CLOSEST: {}, SHARPER: {"sharpen": 0.3}, UNCERTAIN: uncertain}
    return {CLOSEST: {"samples": SAMPLES}, SHARPER: {"samples": 1}, UNCERTAIN: {"samples": SAMPLES}}


class Options(qt.QFormLayout):
    """A form that shows only the settings which apply to a model."""

    def __init__(self) -> None:
        super().__init__()
        self._fills_gaps = False
        self.instruments, self.align = qt.QComboBox(), qt.QCheckBox("Align the slices if they need it")
        self.instruments.addItems(list(INSTRUMENTS))
        self.instruments.currentIndexChanged.connect(self._on_instrument_changed)
        self.choices = qt.QComboBox()
        self.strength = qt.QDoubleSpinBox(maximum=1, singleStep=0.1, value=1)
        self.factor = qt.QDoubleSpinBox(minimum=1, maximum=LARGEST_FACTOR, specialValueText="?")
        self.thickness = qt.QDoubleSpinBox(maximum=1, singleStep=0.5)
        self.even = qt.QCheckBox("Give all slices the same texture")
        self.repair = qt.QCheckBox("Fill in folds and debris")
        self.strength.setToolTip("0 leaves the image unchanged, and 1 gives the full restoration.")
        self.thickness.setToolTip("The fraction of the distance between slices that one slice fills.")
        self.even.setToolTip(
            "Restored slices have almost no noise. Give the real ones the same texture, instead of leaving "
            "them as they were measured."
        )
        self.repair.setToolTip("Replace damaged regions by an estimate from the neighbouring slices.")
        self.setRowWrapPolicy(qt.QFormLayout.RowWrapPolicy.WrapAllRows)
        self.addRow("Instrument", self.instruments)
        self.addRow("Result", self.choices)
        self.addRow("Strength", self.strength)
        self.addRow("Distance between slices, in pixels", self.factor)
        self.addRow("Thickness, as a fraction of that distance", self.thickness)
        self.addRow(self.align)
        self.addRow(self.even)
        self.addRow(self.repair)

    def offer(self, model: Description) -> None:
        """Show the results and settings of a model."""
        self._fills_gaps = model.fills_gaps
        self.choices.clear()
        for name, settings in choices_of(model).items():
            self.choices.addItem(name, settings)
        self._show_rows()

    @property
    def instrument(self) -> Instrument | None:
        """The chosen kind of acquisition."""
        return INSTRUMENTS[self.instruments.currentText()]

    @property
    def _is_volume(self) -> bool:
        return self._fills_gaps or self.instrument is not None

    def _on_instrument_changed(self, index: int = 0) -> None:
        defaults = defaults_of(self.instrument)
        self.thickness.setValue(defaults.thickness)
        self.align.setChecked(bool(defaults.align))
        self._show_rows()

    def _show_rows(self) -> None:
        for row in (self.thickness, self.even):
            self.setRowVisible(row, self._fills_gaps)
        for row in (self.factor, self.align, self.repair):
            self.setRowVisible(row, self._is_volume)

    def choose(self, settings: Enhancement) -> None:
        """Set the controls to the settings of a restoration."""
        self.instruments.setCurrentIndex(list(INSTRUMENTS.values()).index(settings.instrument))
        self.align.setChecked(bool(settings.align))
        self.strength.setValue(settings.sampler.strength)
        self.thickness.setValue(settings.thickness)
        self.even.setChecked(settings.sampler.even)
        self.repair.setChecked(settings.repair)

    def spacing(self, stated: float) -> float:
        """Return the distance between slices: the `stated` one, unless the user has typed another."""
        shown = min(max(stated, self.factor.minimum()), self.factor.maximum())
        typed = self._is_volume and abs(self.factor.value() - shown) >= 0.01  # the box has two decimals
        return self.factor.value() if typed else stated

    def settings(self) -> dict[str, Any]:
        """Return the other settings as keywords of `emdiffuse.restore`."""
        gaps = self._fills_gaps
        defaults = defaults_of(self.instrument)
        return self.choices.currentData() | {
            "strength": self.strength.value(),
            "instrument": self.instrument,
            "thickness": self.thickness.value() if gaps else defaults.thickness,
            "align": self._is_volume and self.align.isChecked() and (defaults.align or True),
            "even": gaps and self.even.isChecked(),
            "repair": self._is_volume and self.repair.isChecked(),
        }
