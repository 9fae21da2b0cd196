"""What `view` and `view_in_napari` print and hand to their viewers, for which stand-ins are used."""

import sys
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from emdiffuse import viewing
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.progress import logger

ADDRESS = "Open this address to look at a.tif (stop with Ctrl-C):\nADDRESS\n"


@pytest.fixture
def show(monkeypatch):
    monkeypatch.setattr("emdiffuse.viewing.browser.browser", lambda *address: nullcontext((None, "ADDRESS")))
    monkeypatch.setattr("emdiffuse.viewing.browser.wait", Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr("emdiffuse.viewing.browser.show", show := Mock(return_value=None))
    return show


@pytest.mark.parametrize(("host", "warnings"), [("localhost", 0), ("my-workstation", 1)])
def test_only_a_host_that_others_can_reach_gets_a_warning(show, capsys, caplog, host, warnings):
    viewing.view("a.tif", host)
    assert capsys.readouterr().out == ADDRESS + "\n"
    assert caplog.text.count("anyone who can reach my-workstation") == len(caplog.records) == warnings


@pytest.mark.parametrize("command", [None, "emdiffuse enhance a.tif"])
def test_address_and_command_are_printed_before_the_slow_hint(show, monkeypatch, command):
    show.return_value = restored = Mock(command=command)
    monkeypatch.setattr(sys, "stdout", restored.stdout)
    viewing.view("a.tif")
    calls = [call.args[0] if call[0] == "stdout.write" else f"<{call[0]}>" for call in restored.method_calls]
    advice = f"To write what you see:\n{command}\n<stdout.flush>" if command else ""
    assert "".join(calls) == f"{ADDRESS}<stdout.flush>{advice}<log_hint>\n"


@pytest.fixture
def napari(monkeypatch):
    napari = Mock(**{"Viewer.return_value.add_image": lambda name: f"layer {name}"})
    monkeypatch.setitem(sys.modules, "napari", napari)
    monkeypatch.setattr(viewing, "napari_layers", Mock(return_value=[{"name": "scan"}, {"name": "raw"}]))
    return napari


@pytest.mark.parametrize("settings", [None, Enhancement(None)])
def test_napari_shows_a_scan_without_the_widget(napari, settings):
    viewing.view_in_napari("a.tif", settings)
    viewing.napari_layers.assert_called_once_with("a.tif", settings, with_raw=True)
    assert napari.mock_calls == [("Viewer", (), {"title": "a.tif"}), ("run", (), {})]


def test_napari_shows_a_restoration_in_the_widget_with_its_hint(napari, monkeypatch):
    settings = Enhancement(model_ref("linear"))
    restored = Mock(log_hint=lambda: logger.warning("a hint"))
    monkeypatch.setattr(viewing, "Restored", lambda source, how: restored)
    napari.Viewer.return_value.window.add_plugin_dock_widget.return_value = (None, widget := Mock())
    viewing.view_in_napari("a.tif", settings)
    viewing.napari_layers.assert_called_once_with(restored.measured, settings, with_raw=True)
    assert widget.method_calls == [
        ("choose", (restored.decision.request,), {}),
        ("show_restored", ("layer scan", restored), {}),
        ("show_message", ("a hint",), {}),
    ]
