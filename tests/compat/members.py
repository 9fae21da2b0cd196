"""The public members of the promised classes, and of the objects that promised functions return.

`python tests/compat/members.py` adds those of a release to ``members.json``. None is ever removed from it: a
member that is renamed keeps its old name as a `FormerName`.
"""

import ast
import inspect
import json
import pkgutil
from functools import cache
from pathlib import Path

RECORDED = Path(__file__).with_name("members.json")
PROMISED = Path(__file__).with_name("promised.txt")


def members(cls):
    """Return the public fields, properties and methods that a class has from emdiffuse."""
    names = set()
    for base in (base for base in cls.__mro__ if base.__module__.startswith("emdiffuse.")):
        names |= {*vars(base), *inspect.get_annotations(base), *assigned_attributes(base)}
    return {name for name in names if not name.startswith("_")}


@cache
def assigned_attributes(cls):
    """Return the attributes that the methods of a class assign to `self`."""
    nodes = [node for node in ast.walk(ast.parse(inspect.getsource(cls))) if isinstance(node, ast.Attribute)]
    return {
        node.attr for node in nodes if isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"
    }


def promised_classes():
    return [name for name in PROMISED.read_text().split() if inspect.isclass(pkgutil.resolve_name(name))]


if __name__ == "__main__":
    recorded = json.loads(RECORDED.read_text())
    for name in {*recorded, *promised_classes()}:
        recorded[name] = sorted({*recorded.get(name, ()), *members(pkgutil.resolve_name(name))})
    lines = [f" {json.dumps(name)}: {json.dumps(recorded[name])}" for name in sorted(recorded)]
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
