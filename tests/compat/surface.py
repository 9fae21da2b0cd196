"""The public interface that users' programs rely on, and a comparison between two versions of it.

Commands with their arguments, options and defaults; configuration keys; Python names; and rules of the
workflow, which profiles name. Additions are fine.
"""

from __future__ import annotations

import importlib
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer
from pydantic import BaseModel

from emdiffuse.cli import app
from emdiffuse.config import json_schema
from emdiffuse.project.workflow import snakefile

PROMISED = Path(__file__).with_name("promised.txt")
"""The Python names that keep working, one a line."""


def surface() -> dict[str, dict[str, Any]]:
    """Return the public names with the properties that must not change."""
    return {
        "command": dict(_commands(typer.main.get_command(app), "emdiffuse")),
        "key": dict(_keys(json_schema())),
        "python": {name: _signature(name) for name in PROMISED.read_text().split()},
        "rule": dict.fromkeys(
            name
            for file in Path(snakefile()).resolve().parent.rglob("*.smk")
            for name in re.findall(r"(?m)^rule (\w+):", file.read_text())
        ),
    }


def missing(old: dict[str, dict[str, Any]], new: dict[str, dict[str, Any]]) -> Iterator[str]:
    """Yield a sentence for everything of `old` that is gone, or changed, in `new`."""
    for kind, names in old.items():
        for name, facts in names.items():
            if name not in new[kind]:
                yield f"the {kind} {name} is gone"
            elif kind == "python" and facts is not None:
                now = new[kind][name] or {}
                if lost := [
                    parameter
                    for parameter in facts
                    if parameter not in now or now[parameter] != facts[parameter]
                ]:
                    yield f"{name} no longer takes {', '.join(lost)} as before"
                if more := [
                    parameter for parameter in now if parameter not in facts and now[parameter] == "required"
                ]:
                    yield f"{name} now needs {', '.join(more)}"
            elif kind == "command" and isinstance(facts, list):
                if new[kind][name][: len(facts)] != facts:  # optional arguments may follow
                    yield f"{name} takes the arguments {new[kind][name]}, not {facts}"
            elif kind == "key" and facts == "required":
                continue  # every old configuration sets it, so a default changes nothing
            elif new[kind][name] != facts:
                yield f"the {kind} {name} is {new[kind][name]}, not {facts}"


def _commands(command: Any, name: str) -> Iterator[tuple[str, Any]]:
    """Yield the commands, each with its arguments, and their options, each with its default."""
    yield name, [parameter.name for parameter in command.params if parameter.param_type_name == "argument"]
    for parameter in command.params:
        if parameter.param_type_name == "option":
            default = (
                None
                if callable(parameter.default)
                else getattr(parameter.default, "value", parameter.default)
            )
            yield from (
                (f"{name} {spelling}", str(default))
                for spelling in (*parameter.opts, *parameter.secondary_opts)
            )
    for child, inner in getattr(command, "commands", {}).items():
        yield from _commands(inner, f"{name} {child}")


def _keys(schema: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the configuration keys, by section, each with its default."""
    for title, section in {"": schema, **schema["$defs"]}.items():
        for key, facts in section.get("properties", {}).items():
            required = key in section.get("required", ())
            yield f"{title}.{key}", "required" if required else facts.get("default")


def _default_of(parameter: inspect.Parameter) -> str:
    """Describe the default of a parameter; a section of settings may get further keys."""
    default = parameter.default
    if default is parameter.empty:
        return "required"
    if isinstance(default, BaseModel):
        return f"{type(default).__name__} with {default.model_dump_json(exclude_defaults=True)}"
    return re.sub(r" at 0x\w+", "", repr(default))


def _signature(name: str) -> dict[str, str] | None:
    """Return the parameters of a function or class with their defaults; None for another value."""
    module, _, attribute = name.rpartition(".")
    value = getattr(importlib.import_module(module), attribute)
    if not (inspect.isfunction(value) or inspect.isclass(value)):
        return None
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:
        return None
    return {
        parameter.name: _default_of(parameter)
        for parameter in parameters
        if parameter.kind not in (parameter.VAR_KEYWORD, parameter.VAR_POSITIONAL)
    }
