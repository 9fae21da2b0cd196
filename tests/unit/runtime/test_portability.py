"""Rules that keep the package working on Windows, checked without Wine."""

import ast

import pytest
from helpers import ROOT


@pytest.fixture(scope="module")
def package():
    """All nodes of the package's syntax trees, with their files."""
    files = (ROOT / "emdiffuse").rglob("*.py")
    return [(path, node) for path in files for node in ast.walk(ast.parse(path.read_bytes()))]


def opens_text(call):
    """Return whether a call is `Path.read_text`, `Path.write_text`, or `Path.open` in a text mode."""
    method, arguments = getattr(call.func, "attr", None), call.args
    if method == "open" and arguments:
        return getattr(arguments[0], "value", None) in ("r", "w", "a", "x", "r+", "w+", "a+")
    return (method, len(arguments)) in (("read_text", 0), ("write_text", 1), ("open", 0))


def test_text_files_are_opened_with_an_encoding(package):
    """Ruff checks this only where it can infer that the object is a path."""
    calls = [(path, node) for path, node in package if isinstance(node, ast.Call) and opens_text(node)]
    implicit = [
        f"{path}:{call.lineno}" for path, call in calls if "encoding" not in {k.arg for k in call.keywords}
    ]
    assert calls and not implicit


def test_only_the_system_module_imports_modules_of_unix(package):
    nodes = [node for path, node in package if path.name != "system.py"]
    imported = {name.name for node in nodes if isinstance(node, ast.Import) for name in node.names}
    imported |= {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    assert "os" in imported and not imported & {"fcntl", "grp", "pwd", "resource", "termios"}
