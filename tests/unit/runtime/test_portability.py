"""Rules that keep the package working on Windows, checked without Wine."""

import ast
import re

from helpers import ROOT

SOURCES = {path: path.read_text(encoding="utf-8") for path in (ROOT / "emdiffuse").rglob("*.py")}


def nodes_of_files_with(pattern):
    """Return the syntax nodes of the files that contain a pattern, with their files."""
    trees = {path: ast.parse(text) for path, text in SOURCES.items() if re.search(pattern, text)}
    return [(path, node) for path, tree in trees.items() for node in ast.walk(tree)]


def opens_text(call):
    """Return whether a call is `Path.read_text`, `Path.write_text`, or `Path.open` in a text mode."""
    method, arguments = getattr(call.func, "attr", None), call.args
    if method == "open" and arguments:
        return getattr(arguments[0], "value", None) in ("r", "w", "a", "x", "r+", "w+", "a+")
    return (method, len(arguments)) in (("read_text", 0), ("write_text", 1), ("open", 0))


def test_text_files_are_opened_with_an_encoding():
    """Ruff checks this only where it can infer that the object is a path."""
    nodes = nodes_of_files_with(r"\.(open\((?!\"[rwax+]*b)|(read|write)_text\((?!encoding))")
    calls = [(path, node) for path, node in nodes if isinstance(node, ast.Call) and opens_text(node)]
    implicit = [
        f"{path}:{call.lineno}" for path, call in calls if "encoding" not in {k.arg for k in call.keywords}
    ]
    assert calls and not implicit


def test_only_the_system_module_imports_modules_of_unix():
    unix = re.compile(r"^ *(import|from) (fcntl|grp|pwd|resource|termios)\b", re.MULTILINE)
    assert [path.name for path, text in SOURCES.items() if unix.search(text)] == ["system.py"]
