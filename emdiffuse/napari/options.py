"""The form of the dock widget: the voxel size, and the settings that apply to the chosen model.

A model either restores single images, or *fills gaps*: it generates slices between those of a volume.
"""

from typing import Any

from qtpy import QtWidgets as qt
from qtpy.QtCore import QTimer

from emdiffuse.config.datasets import repair_kinds
from emdiffuse.config.instruments import Instrument
from emdiffuse.enhance.settings import Enhancement, instrument_defaults
from emdiffuse.models.description import ModelDescription

INSTRUMENTS = {
    "Not stated": None,
    "FIB-SEM": Instrument.fib_sem,
    "Block-face SEM (SBF-SEM)": Instrument.sbf_sem,
    "Serial sections": Instrument.serial_sections,
}
CLOSEST_LABEL = "Closest to the truth"
SHARPER_LABEL = "Sharper"
UNCERTAINTY_LABEL = "With uncertainty"
ENSEMBLE_SAMPLES = 8
MAX_LENGTH_NM = 100_000
"""Largest side of a voxel that can be typed, in nanometers."""


def sampler_presets(model: ModelDescription) -> dict[str, dict[str, float]]:
    """Return the sampler settings of each result that a model offers, the default first."""
    if model.mean_only:
        return {CLOSEST_LABEL: {}}
    if model.native:  # emdiffuse's own network, which predicts the mean without averaging samples
        uncertain: dict[str, float] = (
            {"uncertainty": True} if model.has_variance else {"samples": ENSEMBLE_SAMPLES}
        )
        return {CLOSEST_LABEL: {}, SHARPER_LABEL: {"sharpen": 0.3}, UNCERTAINTY_LABEL: uncertain}
    return {
        CLOSEST_LABEL: {"samples": ENSEMBLE_SAMPLES},
        SHARPER_LABEL: {"samples": 1},
        UNCERTAINTY_LABEL: {"samples": ENSEMBLE_SAMPLES},
    }


class LengthBox(qt.QDoubleSpinBox):
    """A length in nanometers, which may be unknown."""

    def __init__(self) -> None:
        super().__init__(maximum=MAX_LENGTH_NM, suffix=" nm", specialValueText="unknown")
        # The box rounds what it shows, so the unrounded length is kept for as long as it is not edited.
        self._exact_length: float | None = None
        self._displayed_length = 0.0

    def show_length(self, length: float | None) -> None:
        """Show the length that a layer states."""
        self._exact_length = length
        self.setValue(length or 0)
        self._displayed_length = self.value()

    @property
    def length(self) -> float | None:
        """The length that the user has typed, or else the stated one with all its digits."""
        if self.value() == self._displayed_length:
            return self._exact_length
        return self.value() or None

    def focusInEvent(self, event: Any) -> None:
        """Select the text, so that typing replaces the word "unknown"."""
        super().focusInEvent(event)
        QTimer.singleShot(0, self.selectAll)  # after the click, which would clear the selection


class OptionsForm(qt.QFormLayout):
    """A form that shows only the settings which apply to a layer and a model."""

    def __init__(self) -> None:
        super().__init__()
        self._fills_gaps = False
        self._other_repairs: tuple[str, ...] = ()  # those of `emdiffuse view`, which have no control
        self.instruments = qt.QComboBox()
        self.instruments.addItems(list(INSTRUMENTS))
        self.instruments.currentIndexChanged.connect(self._on_instrument_changed)
        self.pixel_size = LengthBox()
        self.spacing = LengthBox()
        self.spacing.setToolTip("The distance from one slice to the next.")
        self.thickness = qt.QDoubleSpinBox(maximum=1, singleStep=0.5, suffix=" of the spacing")
        self.thickness.setToolTip("0 for thin slices, as in FIB-SEM, and 1 if they fill the whole spacing.")
        self.choices = qt.QComboBox()  # the kinds of result; see `sampler_presets`
        self.strength = qt.QDoubleSpinBox(maximum=1, singleStep=0.1, value=1)
        self.strength.setToolTip("0 leaves the noise in the image, and 1 gives the full denoising.")
        self.align = qt.QCheckBox("Align the slices if they need it")
        self.align.setChecked(True)
        self._alignment: bool | str | None = None  # that of a chosen restoration, if it has no instrument
        self.even = qt.QCheckBox("Give all slices the same texture")
        self.even.setToolTip(
            "New slices have almost no noise. Give the measured ones the same texture, instead of leaving "
            "them as they are."
        )
        self.repair = qt.QCheckBox("Fill in folds and debris")
        self.repair.setToolTip("Replace damaged regions by an estimate from the adjacent slices.")

        self.setFieldGrowthPolicy(qt.QFormLayout.FieldGrowthPolicy.AllNonFixedFieldsGrow)
        self.addRow("Instrument", self.instruments)
        self.addRow("Pixel size", self.pixel_size)
        self.addRow("Slice spacing", self.spacing)
        self.addRow("Slice thickness", self.thickness)
        self.addRow("Result", self.choices)
        self.addRow("Strength", self.strength)
        self.addRow(self.align)
        self.addRow(self.even)
        self.addRow(self.repair)

    def show_model_options(self, model: ModelDescription) -> None:
        """Show the results and settings of a model."""
        self._fills_gaps = model.fills_gaps
        self.choices.clear()
        for name, settings in sampler_presets(model).items():
            self.choices.addItem(name, settings)
        self._show_rows()

    def show_size(self, size: list[float] | None, is_stack: bool) -> None:
        """Show the voxel size of a layer in nanometers, or that it is unknown."""
        self.pixel_size.show_length(size[-2] if size else None)
        self.spacing.show_length(size[-3] if size and is_stack else None)
        self.setRowVisible(self.spacing, is_stack)

    @property
    def instrument(self) -> Instrument | None:
        """The chosen kind of acquisition."""
        return INSTRUMENTS[self.instruments.currentText()]

    @property
    def factor(self) -> float | None:
        """The slice spacing over the pixel size, if both are known."""
        spacing = self.spacing.length
        pixel_size = self.pixel_size.length
        return spacing / pixel_size if spacing and pixel_size else None

    @property
    def _is_volume(self) -> bool:
        return self._fills_gaps or self.instrument is not None

    def _on_instrument_changed(self, index: int = 0) -> None:
        defaults = instrument_defaults(self.instrument)
        self.thickness.setValue(defaults.thickness)
        self.align.setChecked(True)
        self._show_rows()

    def _show_rows(self) -> None:
        for row in (self.thickness, self.even):
            self.setRowVisible(row, self._fills_gaps)
        for row in (self.align, self.repair):
            self.setRowVisible(row, self._is_volume)

    def choose(self, settings: Enhancement) -> None:
        """Set the controls to the settings of a restoration."""
        self.instruments.setCurrentIndex(list(INSTRUMENTS.values()).index(settings.instrument))
        self.align.setChecked(settings.align is not False)
        self._alignment = settings.align or None
        self.strength.setValue(settings.sampler.strength)
        self.thickness.setValue(settings.thickness)
        self.even.setChecked(settings.sampler.even)
        self.repair.setChecked(settings.repair)
        self._other_repairs = tuple(kind for kind in settings.repairs if kind != "slices")

    def settings(self) -> dict[str, Any]:
        """Return the settings other than the voxel size, as keywords of `emdiffuse.restore`."""
        defaults = instrument_defaults(self.instrument)
        align = (defaults.align or self._alignment) if self.align.isChecked() else False
        repairs = repair_kinds(self._is_volume and self.repair.isChecked()) + self._other_repairs
        return self.choices.currentData() | {
            "strength": self.strength.value(),
            "instrument": self.instrument,
            "thickness": self.thickness.value() if self._fills_gaps else defaults.thickness,
            "align": align if self._is_volume else None,
            "even": self._fills_gaps and self.even.isChecked(),
            "repair": repairs if self._other_repairs else bool(repairs),
        }
