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
from emdiffuse.config import Sampler, json_schema
from emdiffuse.config.defaults import fine_tuning_defaults
from emdiffuse.config.reading import Reading

DOCS = Path(__file__).resolve().parent
PROMISED = DOCS.parent / "tests/compat/promised.txt"
"""The stable Python names, one per line."""
ADVANCED_SECTIONS = {
    "raw",
    "keep_every",
    "degrade",
    "patches",
    "augmentation",
    "network",
    "training",
    "tiling",
    "calibration",
}
"""Sections whose keys, and those of their subsections, are only listed; `emdiffuse schema` explains them."""
NEEDED_KEYS = {
    "models.NAME.training": ("steps", "minutes", "patience", "batch", "learning_rate", "init_from")
}
"""The keys of advanced sections that get a table all the same."""
ADVANCED_KEYS = {
    "": ("format_version",),
    "datasets.NAME.alignment": ("equal_brightness", "weights", "least_correlation"),
    "models.NAME": ("patches", "augmentation", "network", "plugins"),
    "restorations": ("tiling", "reliable", "second_scan"),
    "restorations.sampler": ("name", "even", "smooth_uncertainty"),
}
"""The keys of other sections that are only listed."""
ADVANCED_HEADING = "Advanced keys"
ADVANCED_INTRODUCTION = (
    "Few projects need these keys, which `emdiffuse schema` explains. A project replaces some of their "
    "defaults: it sets `fit: true`, `equal_brightness: true` and `optimizer: muon`, and fine-tunes on "
    "smaller patches."
)
PROJECT_DEFAULTS = {"float32": "`auto`"}
"""Defaults that a project gives in place of those of the schema."""
MAIN_COMMANDS = ("enhance", "check", "init")
"""The commands whose options are explained; the others get one line each."""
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
    lines, advanced = [], []
    for name, path in paths.items():
        section = schema["$defs"].get(name, schema)
        keys = _explained_keys(path, section["properties"])
        if keys:
            level = "###" if "." in path.replace(".NAME", "") else "##"
            lines += ["", f"{level} `{path}`" if path else "## Top level", ""]
            lines += _table_of_keys(name, section, keys, paths)
        if others := [f"`{key}`" for key in section["properties"] if key not in keys]:
            owner = f"`{path}`" if path else "top level"
            advanced.append(f"- {owner}: {', '.join(others)}")
    return "\n".join([*lines, "", f"## {ADVANCED_HEADING}", "", ADVANCED_INTRODUCTION, "", *advanced]) + "\n"


def _is_advanced(path: str) -> bool:
    return not ADVANCED_SECTIONS.isdisjoint(path.split("."))


def _explained_keys(path: str, keys: Iterable[str]) -> list[str]:
    """Return the keys of a section that get a row in its table."""
    if _is_advanced(path):
        return list(NEEDED_KEYS.get(path, ()))
    return [key for key in keys if key not in ADVANCED_KEYS.get(path, ())]


def _table_of_keys(
    name: str, section: dict[str, Any], keys: Iterable[str], paths: dict[str, str]
) -> Iterator[str]:
    """Yield the rows for some keys of a section, with the defaults that a project gives."""
    yield from ("| key | type | default | meaning |", "| --- | --- | --- | --- |")
    fine_tuning = fine_tuning_defaults("emdiffuse-n").get(name.lower(), {})
    inherited = Reading.model_fields if name == "Dataset" else ()  # less important than `source`
    for key in sorted(keys, key=lambda key: key in inherited):
        value = section["properties"][key]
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
        path = paths[schema["$ref"].rsplit("/", 1)[1]]
        has_table = not _is_advanced(path) or path in NEEDED_KEYS
        return f"[section](#{_anchor(path if has_table else ADVANCED_HEADING)})"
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


def _anchor(heading: str) -> str:
    return re.sub(r"[^\w ]", "", heading).lower().replace(" ", "-")


def _default(schema: dict[str, Any]) -> str:
    default = schema.get("default")
    if default is None or isinstance(default, dict):
        return ""
    return f"`{str(default).lower() if isinstance(default, bool) else default}`"


def _table_text(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def commands() -> str:
    """Return the help of the main commands, their advanced options, and a list of the other commands."""
    leaves = dict(_leaves("", typer.main.get_command(app)))
    lines = []
    explained: set[str] = set()
    panels: dict[str, dict[str, Any]] = {}
    for name in MAIN_COMMANDS:
        command = leaves.pop(name)
        help_text = "\n\n".join(filter(None, [command.help, command.epilog]))
        lines += ["", f"## {name}", "", *_paragraphs(help_text), f"`emdiffuse {_usage(name, command)}`"]
        parameters = _documented(command)
        basic = [p for p in parameters if not p.rich_help_panel]
        shared = [p for p in basic if _option_row(p) in explained]
        lines += _options_table(_option_row(p) for p in basic if p not in shared)
        if shared:
            lines += ["", f"It also takes {_names(shared)}."]
        explained |= set(map(_option_row, basic))
        for parameter in parameters:
            if parameter.rich_help_panel:
                panels.setdefault(parameter.rich_help_panel, {}).setdefault(parameter.name, parameter)
    for panel, options in panels.items():
        lines += ["", f"## {panel}", *_advanced_options(list(options.values()))]
    return "\n".join([*lines, *_other_commands(leaves)]) + "\n"


def _advanced_options(options: list[Any]) -> list[str]:
    """Return a table of options, and a link for those that the configuration's keys explain already."""
    descriptions = {field.description for field in Reading.model_fields.values()}
    links = {
        "[keys of a dataset](configuration.md#datasetsname)": [p for p in options if p.help in descriptions],
        "[keys of the sampler](configuration.md#restorationssampler)": [
            p
            for p in options
            if p.name in Sampler.model_fields and p.name != "uncertainty"  # names a file
        ],
    }
    linked = [option for keys in links.values() for option in keys]
    lines = _options_table(_option_row(option) for option in options if option not in linked)
    for link, keys in links.items():
        if keys:
            lines += ["", f"These work like the {link}: {_names(keys)}."]
    return lines


def _other_commands(leaves: dict[str, Any]) -> list[str]:
    """Return the first paragraph of each command's help, and only the names of the workflow's stages."""
    stages = [name for name, command in leaves.items() if command.rich_help_panel == STAGES_PANEL]
    lines = ["", "## Other commands", ""]
    for name, command in leaves.items():
        if name not in stages:
            lines.append(f"- `{name}`: {_table_text(next(_paragraphs(command.help)))}")
    listed = ", ".join(f"`{name}`" for name in stages)
    return [*lines, "", f"Snakemake runs the stages of the workflow for you: {listed}."]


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
    lines += ["", "## Other stable names", "", "Python's `help` explains them.", ""]
    names = PROMISED.read_text(encoding="utf-8").split()
    lines += _names_by_module(name for name in names if name not in main)
    return "\n".join(lines) + "\n"


def _names_by_module(names: Iterable[str]) -> list[str]:
    """Return a line for each module, which lists its members."""
    members: dict[str, list[str]] = {}
    for name in names:
        module, _, member = name.rpartition(".")
        members.setdefault(module, []).append(f"`{member}`")
    return [f"- `{module}`: {', '.join(listed)}" for module, listed in sorted(members.items())]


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


if __name__ == "__main__":
    for file, content in pages().items():
        file.write_text(content, encoding="utf-8")
