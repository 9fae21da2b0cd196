"""The names that the manual offers: commands, options, configuration keys, Python names and workflow rules.

`python tests/compat/manual.py` records those of a release in ``manual.txt``, one on each line.
"""

import inspect
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer
from pydantic import BaseModel

from emdiffuse.cli import app
from emdiffuse.config import json_schema
from emdiffuse.project.workflow import snakefile

RECORDED = Path(__file__).with_name("manual.txt")
PROMISED = Path(__file__).with_name("promised.txt")
"""The Python names of the reference, one on each line."""


def offered_names() -> list[str]:
    """Return all names, each after those of its owners."""
    commands = _commands(typer.main.get_command(app), "emdiffuse")
    return sorted({*commands, *_keys(), *_python_names(), *_rules()})


def _commands(command: Any, name: str) -> Iterator[str]:
    yield name
    for parameter in command.params:
        if parameter.param_type_name == "option" and not parameter.hidden:
            yield from (f"{name} {spelling}" for spelling in (*parameter.opts, *parameter.secondary_opts))
    for child, inner in getattr(command, "commands", {}).items():
        yield from _commands(inner, f"{name} {child}")


def _keys() -> Iterator[str]:
    schema = json_schema()
    for title, section in {"Config": schema, **schema["$defs"]}.items():
        yield from (f"key {title} {key}" for key in section.get("properties", ()))


def _python_names() -> Iterator[str]:
    """Yield the promised names, and their parameters; those of a section are its keys."""
    for name in PROMISED.read_text().split():
        yield f"python {name}"
        value = pkgutil.resolve_name(name)
        is_plain_class = inspect.isclass(value) and not issubclass(value, BaseModel | Exception)
        if inspect.isfunction(value) or is_plain_class:
            yield from (f"python {name} {parameter}" for parameter in inspect.signature(value).parameters)


def _rules() -> Iterator[str]:
    for file in Path(snakefile()).resolve().parent.rglob("*.smk"):
        yield from re.findall(r"(?m)^rule \w+", file.read_text(encoding="utf-8"))


if __name__ == "__main__":
    RECORDED.write_text("".join(f"{name}\n" for name in offered_names()))
