"""The dock widget and its form, on Qt's offscreen platform, with stand-ins for the window and the models."""

import locale
import logging
import shutil
import sys
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
from napari.components import Dims, LayerList
from napari.layers import Image, Labels
from qtpy import QtWidgets as qt
from qtpy.QtCore import QEvent, Qt
from qtpy.QtGui import QFocusEvent

from emdiffuse.config import Sampler
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.napari import widget as plugin
from emdiffuse.napari.options import LengthBox
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import logger, progress

DENOISER, UPSAMPLER, GAP_FILLER, LINEAR, OTHER = range(5)
DEFAULTS = {"strength": 1, "instrument": None, "thickness": 0, "align": False, "even": False, "repair": False}


@pytest.fixture(scope="session")
def application():
    language = locale.setlocale(locale.LC_ALL)  # which Qt would change
    application = qt.QApplication.instance() or qt.QApplication(["test", "-platform", "offscreen"])
    locale.setlocale(locale.LC_ALL, language)
    return application


def destroy(widget):
    widget.deleteLater()
    qt.QApplication.sendPostedEvents(None, QEvent.Type.DeferredDelete)


def new_viewer():
    return Mock(layers=LayerList(), dims=Dims(ndim=3))


def add_restored(viewer, layer, restored):
    live = Mock(**{"status.return_value": "2 parts left"})
    result = Image(layer.data, name="result", metadata={"array": Mock(live=live, restored=restored)})
    viewer.layers.append(result)
    return result


@pytest.fixture
def restore_layer(monkeypatch):
    monkeypatch.setattr(plugin, "restore_layer", Mock(return_value=Mock(command="emdiffuse enhance a.tif")))
    return plugin.restore_layer


@pytest.fixture
def widget(application, restore_layer, monkeypatch):
    errors = []
    monkeypatch.setattr(sys, "excepthook", lambda *error: errors.append(error))  # or else Qt aborts
    monkeypatch.setattr(plugin, "add_restored", add_restored)
    monkeypatch.setattr(plugin, "live_array", lambda layer: layer.metadata.get("array"))
    monkeypatch.setattr(plugin, "create_worker", Mock())
    widget = plugin.RestoreWidget(new_viewer())
    yield widget
    destroy(widget)
    assert not errors


def add(widget, name="scan", shape=(2, 5, 6), size=None, **options):
    if size:
        options |= {"scale": size, "units": ("nm",) * len(size)}
    widget.viewer.layers.append(Image(np.zeros(shape, np.uint8), name=name, **options))
    return widget.viewer.layers[name]


def pick(widget, model):
    widget.models.setCurrentIndex(model)
    widget.models.activated.emit(model)


def entries(menu):
    return [menu.itemText(index) for index in range(menu.count())]


def available(widget):
    buttons = [name for name in ("start", "save", "compare") if getattr(widget, name).isEnabled()]
    return buttons + [name for name in ("bar", "cancel", "command") if not getattr(widget, name).isHidden()]


def optional_rows(form):
    rows = ("spacing", "thickness", "align", "even", "repair")
    return [name for name in rows if form.isRowVisible(getattr(form, name))]


def finish_work():
    (run,), options = plugin.create_worker.call_args
    options["_connect"]["returned"](run())


def test_empty_viewer_asks_for_an_image(widget):
    widget.restore()
    widget.write(Path("a.tif"))
    widget.toggle_comparison()
    assert widget.state.text().startswith("Open an image or a volume")
    assert available(widget) == [] and not widget.running


def test_length_keeps_all_its_digits_until_it_is_edited(application):
    box = LengthBox()
    assert (box.length, box.text()) == (None, "unknown")
    box.show_length(4.56789)
    assert (box.length, box.value()) == (4.56789, 4.57)
    box.setValue(5)
    assert box.length == 5
    box.setValue(0)
    assert box.length is None
    box.focusInEvent(QFocusEvent(QEvent.Type.FocusIn, Qt.FocusReason.MouseFocusReason))
    application.processEvents()
    assert box.lineEdit().selectedText() == "unknown"


def test_only_visible_options_take_effect(widget):
    form = widget.options
    form.show_size([30, 4, 5], is_stack=False)
    assert (form.pixel_size.length, form.spacing.length, form.factor) == (4, None, None)
    form.choose(Enhancement(None, Sampler(strength=0.5, even=True), thickness=0.5, align=True, repair=True))
    assert (optional_rows(form), form.settings()) == ([], DEFAULTS | {"strength": 0.5})

    pick(widget, LINEAR)
    form.show_size([30, 4, 5], is_stack=True)
    assert (form.factor, entries(form.choices)) == (7.5, ["Closest to the truth"])
    assert optional_rows(form) == ["spacing", "thickness", "align", "even", "repair"]
    chosen = {"strength": 0.5, "thickness": 0.5, "align": True, "even": True, "repair": True}
    assert form.settings() == DEFAULTS | chosen
    form.choose(Enhancement(None, repair=True, stripes=True))
    assert form.settings()["repair"] == ("slices", "stripes"), "a repair without a control stays"


def test_instrument_sets_the_defaults_of_a_volume(widget):
    form = widget.options
    form.instruments.setCurrentText("Block-face SEM (SBF-SEM)")
    assert (optional_rows(form), form.thickness.value()) == (["spacing", "align", "repair"], 1)
    expected = {"instrument": Instrument.sbf_sem, "thickness": 1, "align": "if-needed"}
    assert form.settings() == DEFAULTS | expected
    widget.choose(Enhancement(model_ref("linear"), instrument=Instrument.fib_sem, model_named=True))
    assert widget.models.currentIndex() == LINEAR and widget.models.count() == 5
    assert form.settings() == DEFAULTS | {"instrument": Instrument.fib_sem}


def test_menu_lists_grey_images_and_follows_the_selection(widget):
    layers = widget.viewer.layers
    first = add(widget, "first", size=(30, 4, 4))
    second = add(widget, "second", size=(50, 5, 5))
    add(widget, "colour", shape=(5, 6, 3), rgb=True)
    layers.append(Labels(np.zeros((2, 2), np.uint8)))
    assert (entries(widget.layers), widget.layer, widget.options.factor) == (["first", "second"], second, 10)

    widget.options.spacing.setValue(40)
    layers.remove("colour")
    assert widget.options.factor == 8, "what was typed stays"
    layers.selection.active = first
    assert (widget.layer, widget.options.factor) == (first, 7.5)
    first.scale = (20, 4, 4)
    assert widget.options.factor == 5
    first.units = ("um",) * 3
    assert widget.options.pixel_size.length == 4000


@pytest.mark.parametrize(
    ("shape", "scale", "model"),
    [((2, 1, 1), (6, 1, 1), GAP_FILLER), ((1, 5, 6), (6, 1, 1), DENOISER), ((5, 6), (6, 1), DENOISER)],
)
def test_model_is_preselected_to_suit_the_layer(widget, shape, scale, model):
    add(widget, shape=shape, scale=scale)
    assert (widget.models.currentIndex(), widget.state.text(), available(widget)) == (model, "", ["start"])
    assert ("spacing" in optional_rows(widget.options)) == (len(shape) == 3)


def test_entered_size_changes_the_model_until_the_user_picks_one(widget):
    add(widget, size=(4, 4, 4))
    assert (widget.models.currentIndex(), widget.state.text()) == (DENOISER, "")
    widget.options.spacing.setValue(24)
    assert widget.models.currentIndex() == GAP_FILLER
    pick(widget, LINEAR)
    widget.options.spacing.setValue(4)
    assert widget.models.currentIndex() == LINEAR
    assert "no gaps" in widget.state.text()
    assert available(widget) == []


def test_unknown_voxel_size_is_asked_for_only_if_it_is_needed(widget):
    add(widget)
    states = [widget.state.text()]
    widget.options.instruments.setCurrentText("FIB-SEM")
    states.append(widget.state.text())
    for model in (LINEAR, DENOISER):
        pick(widget, model)
        states.append(widget.state.text())
    for box in (widget.options.pixel_size, widget.options.spacing):
        box.setValue(8)
        states.append(widget.state.text())
    assert ["pixel size" in state for state in states] == [False, True, True, False, True, False]


def test_gaps_of_a_single_image_cannot_be_filled(widget):
    add(widget, shape=(5, 6))
    pick(widget, LINEAR)
    assert widget.state.text().startswith("This model fills gaps") and available(widget) == []


def test_own_model_is_added_once(widget, tmp_path, monkeypatch):
    folder = tmp_path / "mine" / "best"
    shutil.copytree(model_folder("linear"), folder)
    answers = iter(["", str(tmp_path), str(folder), str(folder)])
    monkeypatch.setattr(qt.QFileDialog, "getExistingDirectory", lambda *_: next(answers))
    add(widget, size=(24, 4, 4))
    pick(widget, OTHER)
    widget.restore()
    assert (available(widget), len(widget.viewer.layers)) == ([], 1)
    pick(widget, OTHER)
    assert widget.models.currentIndex() == DENOISER and "model.json" in widget.state.text()
    for _ in range(2):
        pick(widget, widget.models.count() - 1)
        assert (widget.models.count(), widget.models.currentIndex()) == (6, 0)
    assert widget.models.currentText().startswith("linear: isotropic volumes")
    assert widget.models.currentData() == str(folder)


def test_restoration_is_shown_compared_and_cancelled_with_its_layer(widget, restore_layer):
    layer = add(widget)
    widget.show_message("of an earlier restoration")
    widget.start.click()
    restore_layer.assert_called_once_with(layer, **DEFAULTS)
    assert (widget.state.text(), widget.messages.text()) == ("2 parts left", "")
    assert widget.command.toPlainText() == "emdiffuse enhance a.tif"
    assert (available(widget), entries(widget.layers)) == (["start", "save", "compare", "command"], ["scan"])

    result = widget.viewer.layers["result"]
    live = result.metadata["array"].live
    live.status.return_value = "restored"
    result.events.set_data()
    assert widget.state.text() == "restored"
    for shows_original in (True, False):
        widget.compare.click()
        assert (layer.visible, result.visible) == (shows_original, not shows_original)

    widget.viewer.layers.remove(result)
    live.retain.assert_called_once_with([])
    assert (available(widget), widget.state.text()) == (["start"], "")


def test_entered_size_and_picked_model_reach_the_restoration(widget, restore_layer):
    layer = add(widget)
    widget.options.pixel_size.setValue(4)
    widget.options.spacing.setValue(24)
    pick(widget, LINEAR)
    restore_layer.side_effect = DataError("it is blank")
    widget.restore()
    restore_layer.assert_called_once_with(layer, **DEFAULTS, model=str(model_folder("linear")))
    assert (layer.scale.tolist(), widget.state.text()) == ([24, 4, 4], "it is blank")


def test_alignment_runs_in_the_background(widget, restore_layer):
    add(widget, size=(24, 4, 4))
    widget.options.instruments.setCurrentText("Serial sections")
    widget.restore()
    assert not restore_layer.called
    assert (widget.state.text(), widget.bar.value()) == ("Preparing …", 0)
    assert available(widget) == ["bar", "cancel"]
    finish_work()
    assert "model" not in restore_layer.call_args.kwargs, "the instrument chooses it"
    assert (widget.state.text(), widget.bar.value()) == ("2 parts left", -1)
    assert available(widget) == ["start", "save", "compare", "command"]


@pytest.fixture
def save(widget, restore_layer):
    """The function that saves the restoration which the widget shows."""
    add(widget)
    widget.restore()
    return restore_layer.return_value.save


def test_saving_replaces_only_a_file_that_the_dialog_confirmed(widget, save, tmp_path, monkeypatch):
    path = tmp_path / "a.tif"
    dialog = Mock(return_value=("", ""))
    monkeypatch.setattr(qt.QFileDialog, "getSaveFileName", dialog)
    widget.save.click()
    assert dialog.call_args.args[-1] == "result.ome.zarr" and not widget.running
    dialog.return_value = (str(path), "")
    for exists in (False, True):
        widget.save.click()
        assert available(widget) == ["compare", "bar", "cancel", "command"]
        widget.write(tmp_path / "ignored while it saves.tif")
        finish_work()
        save.assert_called_with(path, overwrite=exists)
        assert widget.state.text() == f"Saved: {path}"
        path.touch()


def test_failure_in_the_background_is_shown(widget, save):
    save.side_effect = DataError("the disk is full")
    widget.write(Path("a.tif"))
    finish_work()
    assert widget.state.text() == "the disk is full"
    widget.write(Path("a.tif"))
    plugin.create_worker.call_args.kwargs["_connect"]["errored"](MemoryError("no memory"))
    assert (widget.state.text(), widget.running) == ("Failed: no memory", False)


def test_side_view_swaps_z_and_y_of_a_volume(widget):
    dims = widget.viewer.dims
    for order, label in [((1, 0, 2), "Top view"), ((0, 1, 2), "Side view")]:
        widget.side_view.click()
        assert (dims.order, widget.side_view.text()) == (order, label)
    dims.ndim = 2
    widget.update_controls()
    assert not widget.side_view.isEnabled()


def test_warnings_are_shown_once_for_as_long_as_the_widget_exists(application):
    handlers = list(logging.getLogger("emdiffuse").handlers)
    widget = plugin.RestoreWidget(new_viewer())
    for text in ("noisy", "tilted", "noisy"):
        logger.warning(text)
    shown = widget.messages.text()
    destroy(widget)
    assert shown == "noisy\n\ntilted"
    assert logging.getLogger("emdiffuse").handlers == handlers


def test_saving_shows_its_progress_until_it_is_cancelled(widget, save):
    shown = []

    def work(path, overwrite):
        for step in progress(range(4), 4, "restoring", "tile"):
            shown.append(widget.bar.value())
            if step == 2:
                widget.cancel.click()

    save.side_effect = work
    widget.write(Path("a.tif"))
    finish_work()
    assert shown == [0, 25, 50] and widget.state.text().startswith("Cancelled")
