"""Decode text, and parse configuration files.

Conventions
-----------
* All text that other programs or people have written is decoded here.
* A file whose name ends in ``.json`` is JSON, and any other is YAML.
* A *section* is a pydantic model of a part of the configuration. Its JSON schema guides the parser.
* Where a section expects text, a value is taken as typed: a dataset may be named ``2026-03-14``, ``012`` or
  ``no``, which YAML alone reads as a date, the number 10 and false. Keys are always text.
* Deep nesting and YAML aliases (``*name``) cannot exhaust the machine: a file that exceeds the limits below
  is refused before its values are built.
"""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import yaml
from pydantic import BaseModel

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.disks import read_regular_file

MAX_FILE_BYTES = 32 * 2**20
"""Maximum size of a file, which is enough for 300,000 datasets."""
MAX_NESTING_DEPTH = 50
"""Maximum depth of lists and mappings; the configuration itself uses 7."""
MAX_VALUE_COUNT = 3_000_000
"""Maximum number of values, those of aliases counted each time."""
MAX_SEARCH_DEPTH = 4
"""Depth to which sections are searched for a misplaced key; a schema may be recursive."""
ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "cp1252"]
"""The encodings of editors, spreadsheets and microscopes. Among more of them, a lone µ or ß is misread."""
OTHER_SCRIPT = re.compile(rb"[\x80-\xff]{4}")
"""A word in a code page for Cyrillic, Greek or an Asian script, which Windows-1252 would garble."""
PASTED_MARKS = {
    re.compile(r"^```", re.MULTILINE): "a code fence (```) was pasted with the text; remove it",
    re.compile(r"^[ -]*(\xa0|[\w.-]+(:\xa0|\xa0:))|\{[^{}\n]*\w:\xa0", re.MULTILINE): (
        "there is a no-break space beside a key, as in text from a web page; type an ordinary space"
    ),
}
"""What text from a web page or a chat brings along, and the message for it."""
LIST_ITEM = re.compile(r"[\d.]|[zyx]=|(u?int|float)\d|(big|little)$")
"""How an item begins in values such as ``70,10,10``, ``z=0:8,y=0:64`` or ``8,64,64,uint16,big``."""
TEXT_TAG = "tag:yaml.org,2002:str"

Loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""Parser of libyaml, if PyYAML was built with it."""


def decode_text(content: bytes) -> str:
    """Decode text in one of the `ENCODINGS`. Binary data keep their bytes, so that keys are found in them."""
    import chardet

    encoding = chardet.detect(content, include_encodings=ENCODINGS, max_bytes=MAX_FILE_BYTES)["encoding"]
    return content.decode(encoding or "latin-1", errors="replace")


def read_text_file(path: Path) -> str:
    """Read a file that a user has saved with an editor or a spreadsheet."""
    try:
        content = read_regular_file(path, MAX_FILE_BYTES)
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read ({error.strerror}); check the path") from None
    if content.startswith(b"PK\3\4"):  # the signature of ZIP files, which include .xlsx
        raise ConfigError(f"{path}: this is a workbook or an archive; save the sheet as text (tab delimited)")
    text = decode_text(content)
    has_one_byte_per_letter = len(text) == len(content)
    is_garbled = has_one_byte_per_letter and OTHER_SCRIPT.search(content)
    if is_garbled or "\0" in text:
        raise ConfigError(f"{path}: the encoding is unknown; save the file as UTF-8")
    return text


def read_mapping(path: Path, section: type[BaseModel]) -> dict[str, Any]:
    """Read the keys and values of a section from a file, without validating them."""
    text = read_text_file(path)
    is_json = path.suffix.lower() == ".json"
    values = parse_json(text, str(path)) if is_json and text.strip() else parse_yaml(text, str(path), section)
    if values is None:
        raise ConfigError(f"{path}: the file is empty; see config/README.md for the keys to write")
    if not isinstance(values, dict):
        raise ConfigError(f"{path}: expected a mapping of keys to values; see config/README.md")
    return values


def parse_json(text: str, where: str) -> Any:
    """Parse JSON; invalid syntax or a repeated key raises a `ConfigError` that begins with `where`."""
    try:
        return json.loads(text, object_pairs_hook=_unique_keys)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None
    except RecursionError:
        raise ConfigError(f"{where}: nested too deeply; check the brackets") from None
    except ValueError as error:
        raise ConfigError(f"{where}: not valid JSON: {error}") from None


def parse_yaml(text: str, where: str, section: type[BaseModel] | None = None) -> Any:
    """Parse YAML; the schema of `section` decides which scalars stay text.

    Invalid syntax, a repeated key or an exceeded limit raises a `ConfigError` that begins with `where`.
    """
    for pattern, problem in PASTED_MARKS.items():
        if mark := pattern.search(text):
            line = text.count("\n", 0, mark.start()) + 1
            raise ConfigError(f"{where}: line {line}: {problem}")
    try:
        _require_within_limits(yaml.parse(text, Loader))
        document = yaml.compose(text, Loader)
        if document is None:
            return None
        return _build_value(document, SchemaNode.of(section), built={})
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None
    except (yaml.YAMLError, ValueError) as error:
        hint = "; indent with spaces, not tabs" if re.search(r"^ *\t", text, re.MULTILINE) else ""
        raise ConfigError(f"{where}: not valid YAML: {' '.join(str(error).split())}{hint}") from None


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    mapping: dict[str, Any] = {}
    for key, value in pairs:
        if key in mapping:
            raise ConfigError(f"the key '{key}' appears twice in a mapping; keep one")
        mapping[key] = value
    return mapping


class SchemaNode:
    """A node of a JSON schema, whose children are resolved on demand.

    `text` is true if the scalars at this node are always strings.
    """

    def __init__(self, node: dict[str, Any], definitions: dict[str, Any]) -> None:
        self._definitions = definitions
        self._options = list(self._alternatives(node))  # one schema for each type that the node allows
        self._keys = dict.fromkeys(key for option in self._options for key in option.get("properties", ()))
        # For a tagged union, the reference to the schema of each member, by its tag.
        self._union_members = node.get("discriminator", {}).get("mapping", {})
        self._children: dict[str, SchemaNode] = {}
        types = {option.get("type", "any") for option in self._options} - {"null", "array", "object"}
        self.text = types == {"string"}

    @staticmethod
    @cache
    def of(section: type[BaseModel] | None) -> SchemaNode:
        """Return the root node of a section's schema."""
        schema = {} if section is None else section.model_json_schema()
        return SchemaNode(schema, schema.get("$defs", {}))

    def _alternatives(self, node: dict[str, Any]) -> Iterable[dict[str, Any]]:
        """Yield the alternatives of a node, following references and flattening unions."""
        if "$ref" in node:
            node = self._definitions[node["$ref"].rsplit("/", 1)[1]]
        alternatives = [*node.get("anyOf", ()), *node.get("oneOf", ())]
        for option in alternatives:
            yield from self._alternatives(option)
        if not alternatives:
            yield node

    def inside(self, key: str | None) -> SchemaNode:
        """Return the node for a key of a mapping, or for the items of a list if the key is None."""
        # Children are cached under their key, under "" for list items, and under "*" for undeclared keys.
        name = ""
        if key is not None:
            name = key if key in self._keys else "*"
        if name not in self._children:
            # Take the child's schema from the first alternative that has one.
            expected: Any = None
            for option in self._options:
                # The schemas for keys that the user chooses, such as the names of datasets.
                wildcards = [
                    *option.get("patternProperties", {}).values(),
                    option.get("additionalProperties"),
                ]
                properties = option.get("properties", {})
                expected = expected or (
                    option.get("items") if key is None else properties.get(key, wildcards[0])
                )
            self._children[name] = SchemaNode(
                expected if isinstance(expected, dict) else {}, self._definitions
            )
        return self._children[name]

    @property
    def keys(self) -> list[str]:
        """The keys that a mapping may have."""
        return list(self._keys)

    @property
    def required(self) -> list[str]:
        """The keys that a mapping must have."""
        return [key for option in self._options for key in option.get("required", ())]

    def sections(self, depth: int = MAX_SEARCH_DEPTH) -> Iterator[tuple[tuple[str, ...], list[str]]]:
        """Yield the path and the keys of this mapping and of those within it.

        In a path, ``N`` means an item of a list, and ``NAME`` an entry that the user names.
        """
        if self._keys:
            yield (), self.keys
        children = {key: self.inside(key) for key in self._keys}
        if any("items" in option for option in self._options):
            children["N"] = self.inside(None)
        if not self._keys and any(option.get("type") == "object" for option in self._options):
            children["NAME"] = self.inside("*")
        if not depth:
            return
        for name, child in children.items():
            yield from (((name, *path), keys) for path, keys in child.sections(depth - 1))

    def at(self, location: Sequence[int | str]) -> SchemaNode:
        """Return the node at the location of one of pydantic's errors."""
        if not location:
            return self
        part, *rest = location
        if part in self._union_members:  # a member of a union
            return SchemaNode({"$ref": self._union_members[part]}, self._definitions).at(rest)
        return self.inside(None if isinstance(part, int) else part).at(rest)


def _require_within_limits(events: Iterable[yaml.Event]) -> None:
    """Refuse YAML that is too deep or too large, or that is not one document without cycles."""
    open_anchors: list[str | None] = []  # of the lists and mappings that are open
    start_counts: list[int] = []  # the number of values before each of them
    anchor_sizes: dict[str | None, int] = {}  # the number of values under each anchor
    count = 0
    for event in events:
        if isinstance(event, yaml.DocumentStartEvent) and count:
            raise _error_at(event, "another document begins (`---`); keep one")
        if isinstance(event, yaml.CollectionStartEvent):
            open_anchors.append(event.anchor)
            start_counts.append(count)
            count += 1
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor_sizes[open_anchors.pop()] = count - start_counts.pop()
        elif isinstance(event, yaml.ScalarEvent):
            anchor_sizes[event.anchor] = 1
            count = count + 1
        elif isinstance(event, yaml.AliasEvent):
            if event.anchor not in anchor_sizes:
                raise _error_at(event, f"no value is marked `&{event.anchor}` before this")
            count += anchor_sizes[event.anchor]
        if len(open_anchors) > MAX_NESTING_DEPTH:
            raise _error_at(event, f"nested more than {MAX_NESTING_DEPTH} levels deep; check the brackets")
        if count > MAX_VALUE_COUNT:
            raise _error_at(event, f"more than {MAX_VALUE_COUNT:,} values, counting aliases each time")


def _build_value(node: yaml.Node, expected: SchemaNode, built: dict[yaml.Node, Any]) -> Any:
    """Return the value of a YAML node. `built` caches the values, so that an alias reuses its anchor's."""
    if node in built:
        return built[node]
    if isinstance(node, yaml.ScalarNode):
        value = _build_scalar(node.value, node.tag)
        built[node] = node.value if expected.text and value is not None else value
    elif not node.tag.endswith((":map", ":seq")):
        raise _error_at(node, f"the tag {node.tag} is not supported; remove it")
    elif isinstance(node, yaml.SequenceNode):
        built[node] = [_build_value(item, expected.inside(None), built) for item in node.value]
    elif isinstance(node, yaml.MappingNode):
        built[node] = _build_mapping(node, expected, built)
    return built[node]


def _build_mapping(
    node: yaml.MappingNode, expected: SchemaNode, built: dict[yaml.Node, Any]
) -> dict[str, Any]:
    """Return a mapping, whose own keys override those merged with ``<<``."""
    entries: dict[str, Any] = {}
    merged: dict[str, Any] = {}
    for key, value_node in _rejoin_lists(node):
        if not isinstance(key, yaml.ScalarNode):
            raise _error_at(key, "a key must be text, not a list or a mapping")
        if key.value in entries:
            raise _error_at(key, f"the key '{key.value}' appears twice in a mapping; keep one")
        if not key.tag.endswith(":merge"):  # in quotes, `<<` is a key like any other
            entries[key.value] = _build_value(value_node, expected.inside(key.value), built)
            continue
        others = _build_value(value_node, expected, built)
        for other in others if isinstance(others, list) else [others]:
            if not isinstance(other, dict):
                raise _error_at(key, "`<<` merges only mappings")
            merged = other | merged  # earlier mappings take precedence
    return merged | entries


def _rejoin_lists(mapping: yaml.MappingNode) -> list[tuple[yaml.Node, yaml.Node]]:
    """Return the entries of a mapping, with the lists restored that braces have split at their commas.

    YAML reads ``{voxel_size: 70,10,10}`` as the value 70, followed by two keys without a value.
    """
    entries: list[tuple[yaml.Node, yaml.Node]] = []
    for key, value in mapping.value:
        is_bare_word = isinstance(key, yaml.ScalarNode) and value.value == "" and value.tag.endswith(":null")
        if mapping.flow_style and entries and is_bare_word and LIST_ITEM.match(key.value):
            name, start = entries[-1]
            if isinstance(start, yaml.ScalarNode) and start.value:
                entries[-1] = name, yaml.ScalarNode(TEXT_TAG, f"{start.value},{key.value}")
                continue
        entries.append((key, value))
    return entries


@cache
def _build_scalar(text: str, tag: str) -> Any:
    """Convert a scalar to its YAML type. Dates, and octal (012) or base-60 (1:30) numbers, stay text."""
    octal_or_sexagesimal = tag.endswith((":int", ":float")) and re.match(r"[-+]?0\d|.*:", text)
    if octal_or_sexagesimal or tag.endswith((":str", ":timestamp", ":merge", ":value")):
        return text
    return yaml.SafeLoader("").construct_object(yaml.ScalarNode(tag, text))


def _error_at(element: yaml.Event | yaml.Node, problem: str) -> ConfigError:
    return ConfigError(f"line {element.start_mark.line + 1}: {problem}" if element.start_mark else problem)
