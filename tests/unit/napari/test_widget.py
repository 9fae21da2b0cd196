"""The dock widget and its form, on Qt's offscreen platform, without a window."""

import locale
import logging
import shutil
import sys
import threading
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from made_up_plans import tissue
from napari.components import Dims, LayerList
from napari.layers import Image, Labels
from qtpy import QtWidgets as qt
from qtpy.QtCore import QEvent, Qt
from qtpy.QtGui import QFocusEvent
from torch.nn.modules.module import register_module_forward_hook

from emdiffuse.config import Sampler
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.napari import widget as plugin
from emdiffuse.napari.layers import live_array
from emdiffuse.napari.options import LengthBox
from emdiffuse.napari.reader import get_reader
from emdiffuse.runtime.progress import logger
from emdiffuse.viewing.live import close_all_views
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage

DENOISER, UPSAMPLER, GAP_FILLER, LINEAR, OTHER = range(5)
DEFAULTS = {"strength": 1, "instrument": None, "thickness": 0, "align": None, "even": False, "repair": False}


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
    def add_image(data, **options):
        layers.append(Image(data, **options))
        return layers[-1]

    layers = LayerList()
    return Mock(layers=layers, dims=Dims(ndim=3), add_image=add_image)


@pytest.fixture
def jobs(monkeypatch):
    """Stand in for napari's worker threads; `finish` does the work that they were given."""
    jobs = []
    monkeypatch.setattr(plugin, "create_worker", lambda run, _connect: jobs.append((run, _connect)) or jobs)
    return jobs


def finish(jobs):
    ((run, callbacks),) = jobs
    jobs.clear()
    callbacks["returned"](run())


@pytest.fixture
def widget(application, jobs, monkeypatch):
    errors = []
    monkeypatch.setattr(sys, "excepthook", lambda *error: errors.append(error))  # or else Qt aborts
    monkeypatch.setattr("emdiffuse.viewing.live.REDRAW_SECONDS", 0.01)
    widget = plugin.RestoreWidget(new_viewer())
    yield widget
    close_all_views()
    application.processEvents()
    destroy(widget)
    assert not errors


def add(widget, name="scan", shape=(2, 5, 6), size=None, **options):
    if size:
        options |= {"scale": size, "units": ("nm",) * len(size)}
    return widget.viewer.add_image(tissue(*shape), name=name, **options)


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


def shown_restoration(widget):
    return live_array(widget.viewer.layers[-1]).restored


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
    assert form.settings() == DEFAULTS | {"instrument": Instrument.fib_sem, "align": "if-needed"}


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


def test_restoration_is_shown_compared_and_cancelled_with_its_layer(widget, tmp_path):
    def wait_for_the_test(*_):
        network_may_run.wait(60)

    write(tmp_path / "a.tif", OutputImage(tissue(2, 16, 16), (12, 4, 4)))
    ((data, options, _),) = get_reader(str(tmp_path / "a.tif"))(str(tmp_path / "a.tif"))
    layer = widget.viewer.add_image(data, **options)
    pick(widget, LINEAR)
    widget.show_message("of an earlier restoration")
    network_may_run = threading.Event()
    with register_module_forward_hook(wait_for_the_test):
        widget.start.click()
        result = widget.viewer.layers[-1]
        assert "earlier" not in widget.messages.text() and "enhance" in widget.command.toPlainText()
        assert available(widget) == ["start", "save", "compare", "command"]
        assert entries(widget.layers) == [layer.name]

        live_array(result)[1]  # as if the user moved into the gap
        result.events.set_data()
        assert "1 part left" in widget.state.text()
        for shows_original in (True, False):
            widget.compare.click()
            assert (layer.visible, result.visible) == (shows_original, not shows_original)

        widget.viewer.layers.remove(result)
        assert "left" not in live_array(result).live.status()
        network_may_run.set()
    assert (available(widget), widget.state.text()) == (["start"], "")


def test_entered_size_and_picked_model_reach_the_restoration(widget):
    layer = add(widget)
    widget.options.pixel_size.setValue(4)
    widget.options.spacing.setValue(12)
    pick(widget, LINEAR)
    widget.restore()
    assert layer.scale.tolist() == [12, 4, 4]
    np.testing.assert_allclose(shown_restoration(widget), np.linspace(*layer.data, 4), atol=0.5)


def test_layer_that_cannot_be_restored_is_refused_with_the_reason(widget):
    widget.viewer.add_image(np.zeros((2, 2, 5, 6), np.uint8))
    widget.restore()
    assert "axes" in widget.state.text() and len(widget.viewer.layers) == 1


def test_alignment_runs_in_the_background(widget, jobs):
    add(widget, shape=(2, 32, 32), size=(12, 4, 4))
    widget.options.instruments.setCurrentText("Serial sections")
    widget.restore()
    assert (widget.state.text(), widget.bar.value()) == ("Preparing …", 0)
    assert available(widget) == ["bar", "cancel"] and len(widget.viewer.layers) == 1
    finish(jobs)
    assert not shown_restoration(widget).settings.named_model, "the instrument chooses it"
    assert available(widget) == ["start", "save", "compare", "command"] and widget.bar.value() == -1


@pytest.fixture
def restored(widget):
    """The restoration that the widget shows."""
    add(widget, size=(12, 4, 4))
    pick(widget, LINEAR)
    widget.restore()
    return shown_restoration(widget)


def test_saving_replaces_a_file_that_the_dialog_confirmed(widget, restored, jobs, tmp_path, monkeypatch):
    path = tmp_path / "a.tif"
    path.write_text("earlier")
    dialog = Mock(side_effect=[("", ""), (str(path), "")])
    monkeypatch.setattr(qt.QFileDialog, "getSaveFileName", dialog)
    widget.save.click()
    assert dialog.call_args.args[-1] == "scan restored.ome.zarr" and not widget.running
    widget.save.click()
    assert available(widget) == ["compare", "bar", "cancel", "command"]
    widget.write(tmp_path / "ignored while it saves.tif")
    shown = []
    widget.bar.valueChanged.connect(shown.append)
    finish(jobs)
    assert widget.state.text() == f"Saved: {path}" and max(shown) == 100
    np.testing.assert_array_equal(tifffile.imread(path), restored)


def test_saving_that_fails_or_is_cancelled_says_so(widget, restored, jobs, tmp_path):
    theirs = tmp_path / "theirs.ome.zarr"
    write_volume(theirs, tissue(1, 4, 4), (4, 4, 4))
    widget.write(theirs)  # the dialog confirms only that a file is replaced, and never a folder
    finish(jobs)
    assert theirs.name in widget.state.text() and "Saved" not in widget.state.text()

    widget.write(tmp_path / "a.tif")
    widget.cancel.click()
    finish(jobs)
    assert widget.state.text().startswith("Cancelled") and not (tmp_path / "a.tif").exists()

    widget.write(tmp_path / "a.tif")
    ((_, callbacks),) = jobs
    callbacks["errored"](MemoryError("no memory"))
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
