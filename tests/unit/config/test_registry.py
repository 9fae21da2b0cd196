"""The registry of networks and losses, and the import of plug-in files."""

import json
import os
import sys
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

from emdiffuse.config import registry
from emdiffuse.config.registry import (
    PLUGINS_VARIABLE,
    Registry,
    announce_plugins,
    import_plugins,
    plugin_files,
)
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture
def losses(monkeypatch):
    installed = {"installed": "json:loads", "broken": "absent.child:loss", "built-in": "os:getcwd"}
    entries = [EntryPoint(name, value, "group") for name, value in installed.items()]
    monkeypatch.setattr("importlib.metadata.entry_points", lambda group: entries)
    monkeypatch.setattr(registry, "LOSSES", Registry("loss", "group", {"built-in": "json:dumps"}))
    monkeypatch.setenv(PLUGINS_VARIABLE, "")
    modules = set(sys.modules)
    yield registry.LOSSES
    for name in set(sys.modules) - modules:
        if name.startswith(registry.PLUGIN_MODULE_PREFIX):
            del sys.modules[name]


def test_name_is_built_in_registered_or_installed(losses):
    assert losses.register("mine")(Path) is Path
    names = ("built-in", "mine", "installed")
    assert [losses.load(name) for name in names] == [json.dumps, Path, json.loads]
    assert all(map(losses.is_available, names)) and not losses.is_available("other")
    assert [losses.tracked_file(name) for name in (*names, "broken")] == [
        None,
        None,
        Path(json.__file__),
        None,
    ]
    for name, message in [("other", "known: built-in, mine, installed, broken"), ("broken", "reinstall")]:
        with pytest.raises(ConfigError, match=message):
            losses.load(name)


def test_name_cannot_be_taken_twice(losses):
    losses.register("mine")(json.loads)
    losses.register("mine")(json.dumps)
    for name, message in [("mine", "two plug-ins"), ("built-in", "of its own"), (Path, "of its own")]:
        with pytest.raises(ConfigError, match=message):
            losses.register(name)(Path)


def test_announced_file_is_imported_once_when_its_loss_is_needed(losses, tmp_path, capsys):
    file = tmp_path / "mine.py"
    file.write_text(
        "from emdiffuse.config.registry import LOSSES\nprint('ran')\n"
        "@LOSSES.register('mine')\ndef loss(error: int): ..."
    )
    announce_plugins([file, file])
    assert plugin_files() == [os.path.realpath(file)]
    losses.load("built-in")
    assert capsys.readouterr().out == ""
    assert losses.load("mine").__annotations__ == {"error": int}
    assert losses.tracked_file("mine") == file.resolve()
    with pytest.raises(ConfigError, match="no such Python file"):
        import_plugins([file, tmp_path / "gone.py"])
    assert capsys.readouterr().out == "ran\n"


def test_error_in_a_plug_in_names_its_last_line_each_time(losses, tmp_path):
    (tmp_path / "mine.py").write_text("def fail():\n    1 / 0\nfail()")
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"mine\.py, line 2: ZeroDivisionError"):
            import_plugins([tmp_path / "mine.py"])
