"""Generate the reference pages of the configuration, the commands and the Python interface from the code.

    python docs/generate.py

Each page keeps its introduction, up to `MARK`. A test checks that the committed pages are current.
"""

import inspect
import pkgutil
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import docstring_parser
import typer

from emdiffuse.cli import app
from emdiffuse.cli.app import STAGES_PANEL
from emdiffuse.config import json_schema
from emdiffuse.config.defaults import fine_tuning_defaults
from emdiffuse.config.reading import Reading

DOCS = Path(__file__).resolve().parent
PROMISED = DOCS.parent / "tests/compat/promised.txt"
"""The stable Python names, one per line."""
UNDOCUMENTED = {
    "emdiffuse.__version__": "The version, as text.",
    "emdiffuse.cli.app": "The command line, as a Typer application.",
}
"""Descriptions of those that cannot have a docstring."""
SECTIONS_FOR_DEVELOPERS = (
    "disturbances",
    "noise",
    "patches",
    "augmentation",
    "scan_noise",
    "network",
    "mean",
    "tiling",
)
"""Sections whose keys are only listed; `emdiffuse schema` explains them."""
PROJECT_DEFAULTS = {"float32": "`auto`", "equal_brightness": "`true`", "optimizer": "`muon`"}
"""Defaults that a project gives in place of those of the schema."""
MARK = "<!-- The rest of this page is written by `python docs/generate.py`. -->\n"


def pages() -> dict[Path, str]:
    """Return the current text of each generated page."""
    texts = {DOCS / f"reference/{page.__name__}.md": page() for page in (configuration, commands, api)}
    return {path: path.read_text("utf-8").partition(MARK)[0] + MARK + text for path, text in texts.items()}


def configuration() -> str:
    """Return the tables of the keys, in the order in which they are nested in the file."""
    schema = json_schema()
    paths = {"": ""}
    _locate_sections(schema, schema["$defs"], "", paths)
    lines = []
    for name, path in paths.items():
        section = schema["$defs"].get(name, schema)
        level = "###" if "." in path.replace(".NAME", "") else "##"
        lines += ["", f"{level} `{path}`" if path else "## Top level", ""]
        if path.rpartition(".")[2] in SECTIONS_FOR_DEVELOPERS:
            lines.append(", ".join(f"`{key}`" for key in section["properties"]))
        else:
            lines += _table_of_keys(name, section, paths)
    return "\n".join(lines) + "\n"


def _table_of_keys(name: str, section: dict[str, Any], paths: dict[str, str]) -> Iterator[str]:
    """Yield the rows of a section, with the defaults that a project gives."""
    yield from ("| key | type | default | meaning |", "| --- | --- | --- | --- |")
    fine_tuning = fine_tuning_defaults("emdiffuse-n").get(name.lower(), {})
    inherited = Reading.model_fields if name == "Dataset" else ()  # less important than `source`
    for key, value in sorted(section["properties"].items(), key=lambda item: item[0] in inherited):
        default = "required" if key in section.get("required", ()) else _default(value)
        tuned = _default({"default": fine_tuning.get(key)})
        if key in PROJECT_DEFAULTS:
            default = PROJECT_DEFAULTS[key]
        elif tuned not in ("", default):
            default = f"{tuned}; from scratch {default}"
        meaning = _table_text(value.get("description", ""))
        yield f"| `{key}` | {_type(value, paths)} | {default} | {meaning} |"


def _locate_sections(schema: Any, definitions: dict[str, Any], path: str, paths: dict[str, str]) -> None:
    """Record in `paths` the first key under which each section occurs, depth first."""
    if not isinstance(schema, dict):
        return
    if (name := schema.get("$ref", "").rpartition("/")[2]) and name not in paths:
        if "properties" in definitions[name]:
            paths[name] = path
        _locate_sections(definitions[name], definitions, path, paths)
    for key, value in schema.get("properties", {}).items():
        _locate_sections(value, definitions, f"{path}.{key}".lstrip("."), paths)
    for value in (schema.get("additionalProperties"), *schema.get("patternProperties", {}).values()):
        _locate_sections(value, definitions, f"{path}.NAME", paths)
    for value in (schema.get("items"), *schema.get("anyOf", ()), *schema.get("oneOf", ())):
        _locate_sections(value, definitions, path, paths)


def _type(schema: dict[str, Any], paths: dict[str, str]) -> str:
    """Return the type of a key in words; a section links to its table."""
    if "$ref" in schema:
        name = schema["$ref"].rsplit("/", 1)[1]
        anchor = re.sub(r"\W", "", paths[name]).lower()
        return f"[section](#{anchor})"
    if "anyOf" in schema or "oneOf" in schema:
        kinds = [
            _type(option, paths)
            for option in schema.get("anyOf") or schema["oneOf"]
            if option.get("type") != "null"
        ]
        return " or ".join(dict.fromkeys(kinds))
    if "enum" in schema:
        return ", ".join(f"`{value}`" for value in schema["enum"])
    if "const" in schema:
        return f"`{schema['const']}`"
    if "prefixItems" in schema:
        return f"{len(schema['prefixItems'])} values"
    if schema.get("type") == "array":
        return f"list of {_type(schema['items'], paths)}"
    if schema.get("type") == "object" and isinstance(schema.get("additionalProperties"), dict):
        return f"{_type(schema['additionalProperties'], paths)} by name"
    if schema.get("type") == "object" and "patternProperties" in schema:
        return f"{_type(next(iter(schema['patternProperties'].values())), paths)} by name"
    words = {"integer": "integer", "number": "number", "string": "text", "boolean": "boolean"}
    return words.get(schema.get("type", ""), "any")


def _default(schema: dict[str, Any]) -> str:
    default = schema.get("default")
    if default is None or isinstance(default, dict):
        return ""
    return f"`{str(default).lower() if isinstance(default, bool) else default}`"


def _table_text(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def commands() -> str:
    """Return the help of the users' commands, then their advanced options, then the workflow's stages."""
    leaves = dict(_leaves("", typer.main.get_command(app)))
    stages = [name for name, command in leaves.items() if command.rich_help_panel == STAGES_PANEL]
    lines = ["", "## Commands for users"]
    explained: dict[str, str] = {}
    panels: dict[str, dict[str, Any]] = {}
    listed_by: dict[str, tuple[str, list[Any]]] = {}
    for name, command in leaves.items():
        if name in stages:
            continue
        parameters = _documented(command)
        help_text = "\n\n".join(filter(None, [command.help, command.epilog]))
        lines += ["", f"### {name}", "", *_paragraphs(help_text), f"`emdiffuse {_usage(name, command)}`"]
        lines += _basic_options(name, [p for p in parameters if not p.rich_help_panel], explained)
        for panel in dict.fromkeys(p.rich_help_panel for p in parameters if p.rich_help_panel):
            members = [p for p in parameters if p.rich_help_panel == panel]
            first, listed = listed_by.setdefault(panel, (name, members))
            names = _names(members) if first == name else _compared(members, listed, first)
            lines += ["", f"[{panel}](#{panel.lower().replace(' ', '-')}): {names}."]
            for parameter in members:
                panels.setdefault(panel, {}).setdefault(parameter.name, parameter)
    for panel, options in panels.items():
        lines += ["", f"## {panel}", *_advanced_options(list(options.values()))]
    return "\n".join([*lines, *_stages(stages)]) + "\n"


def _basic_options(name: str, parameters: list[Any], explained: dict[str, str]) -> list[str]:
    """Return the table of a command's options, and links for those that an earlier command `explained`."""
    by_command: dict[str, list[Any]] = {}
    for parameter in parameters:
        is_option = parameter.param_type_name == "option"
        first = explained.setdefault(_option_row(parameter), name) if is_option else name
        by_command.setdefault(first, []).append(parameter)
    lines = _options_table(map(_option_row, by_command.pop(name, [])))
    for first, shared in by_command.items():
        lines += ["", f"As for [{first}](#{first}): {_names(shared)}."]
    return lines


def _compared(options: list[Any], listed: list[Any], command: str) -> str:
    """Name some options, or how they differ from those `listed` for another command if that is shorter."""
    missing = [p for p in listed if p.opts[0] not in {option.opts[0] for option in options}]
    if len(missing) >= len(options) or len(options) + len(missing) != len(listed):
        return _names(options)
    return f"as for [{command}](#{command})" + (f", except {_names(missing)}" if missing else "")


def _advanced_options(options: list[Any]) -> list[str]:
    """Return a table of options, and a link for those that the keys of a dataset explain already."""
    descriptions = {field.description for field in Reading.model_fields.values()}
    keys = [option for option in options if option.help in descriptions]
    lines = _options_table(_option_row(option) for option in options if option not in keys)
    if keys:
        lines += [
            "",
            f"These work like the [keys of a dataset](configuration.md#datasetsname): {_names(keys)}.",
        ]
    return lines


def _stages(names: Iterable[str]) -> list[str]:
    """Return the names of the stages."""
    listed = ", ".join(f"`{name}`" for name in names)
    text = f"Snakemake runs these commands for you, and `--help` explains each: {listed}."
    return ["", "## Stages of the workflow", "", text]


def _documented(command: Any) -> list[Any]:
    return [p for p in command.params if getattr(p, "help", None) and not p.hidden]


def _names(options: Iterable[Any]) -> str:
    return ", ".join(f"`{option.opts[0]}`" for option in options)


def _paragraphs(text: str) -> Iterator[str]:
    """Yield the paragraphs of a help text; one that starts with a backspace is preformatted, as in Click."""
    for paragraph in inspect.cleandoc(text).split("\n\n"):
        yield f"```text{paragraph[1:].rstrip()}\n```" if paragraph.startswith("\b") else paragraph
        yield ""


def _usage(name: str, command: Any) -> str:
    return " ".join([name, *command.collect_usage_pieces(typer.Context(command))])


def _options_table(rows: Iterable[str]) -> list[str]:
    lines = list(rows)
    return ["", "| option | meaning |", "| --- | --- |", *lines] if lines else []


def _option_row(parameter: Any) -> str:
    default = _option_default(parameter)
    meaning = f"{parameter.help} Default: {default}." if default else parameter.help
    return f"| {_table_text(_parameter(parameter))} | {_table_text(meaning)} |"


def _leaves(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    """Yield all executable commands, with their full names."""
    children = getattr(command, "commands", {})
    if path and (not children or getattr(command, "invoke_without_command", False)):
        yield path, command
    for name in command.list_commands(None) if children else ():
        if not children[name].hidden:
            yield from _leaves(f"{path} {name}".strip(), children[name])


def _parameter(parameter: Any) -> str:
    if parameter.param_type_name == "argument":
        return f"`{parameter.metavar or parameter.name.upper()}`"
    return ", ".join(f"`{name}`" for name in (*parameter.opts, *parameter.secondary_opts))


def _option_default(parameter: Any) -> str:
    default = None if parameter.show_default is False else parameter.default
    if default is None or callable(default) or default is False or str(default).startswith("Sentinel"):
        return ""
    return f"`{default}`"


def api() -> str:
    """Return the documentation of the main functions, and a list of the other stable names."""
    main = [f"emdiffuse.{name}" for name in ("open", "restore", "check")]
    lines = [line for name in main for line in _function(name)]
    lines += ["", "## Other stable names", "", "`help` shows their parameters.", ""]
    names = PROMISED.read_text(encoding="utf-8").split()
    lines += [f"- `{name}`: {_summary(name)}" for name in names if name not in main]
    return "\n".join(lines) + "\n"


def _summary(name: str) -> str:
    """Return the first line of the documentation of a name."""
    return UNDOCUMENTED.get(name) or inspect.getdoc(pkgutil.resolve_name(name)).splitlines()[0]


def _function(name: str) -> Iterator[str]:
    """Yield the signature and the numpydoc docstring of a function as Markdown."""
    function = pkgutil.resolve_name(name)
    signature = inspect.signature(function)
    plain = [parameter.replace(annotation=parameter.empty) for parameter in signature.parameters.values()]
    docstring = docstring_parser.parse(inspect.getdoc(function) or "", docstring_parser.Style.NUMPYDOC)
    yield from ("", f"## `{name}`", "", "```text", f"{name}{inspect.Signature(plain)}", "```", "")
    yield from (docstring.short_description or "", "", docstring.long_description or "", "")
    yield from ("| parameter | type | meaning |", "| --- | --- | --- |")
    for parameter in docstring.params:
        cells = (f"`{parameter.arg_name}`", parameter.type_name or "", parameter.description or "")
        yield f"| {' | '.join(map(_table_text, cells))} |"
    if docstring.returns:
        yield from ("", f"**Returns** `{docstring.returns.type_name}`. {docstring.returns.description or ''}")
    examples = [
        text for example in docstring.examples for text in (example.snippet, example.description) if text
    ]
    if examples:
        yield from ("", "```pycon", *examples, "```")


if __name__ == "__main__":
    for file, content in pages().items():
        file.write_text(content, encoding="utf-8")
