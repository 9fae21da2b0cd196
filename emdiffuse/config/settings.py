"""Sections of settings and records of results, with strict keys and one-sentence errors.

Conventions
-----------
* Unknown keys are errors (``extra="forbid"``); values are frozen.
* A user writes a `Section`; a stage writes a `Record` that another stage reads. Records have strict types and
  finite numbers.
* A user's mistake raises `ConfigError`, whose text is one sentence that names the key.
* `Section.but` makes a changed copy, and refuses a misspelt key.
* A new key of a section or record is declared with `added_field`: until it is used, it is neither written
  nor hashed, so that everything made before it is still recognized.
"""

import functools
import json
import os
from collections.abc import Mapping
from inspect import Signature
from pathlib import Path
from typing import Annotated, Any, ClassVar, Self, get_args

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, TypeAdapter, ValidationError

from emdiffuse.config.migrations import migrate, with_format_version
from emdiffuse.config.tables import without_digit_groups
from emdiffuse.config.text import SchemaNode, parse_json, parse_yaml
from emdiffuse.config.unknown_keys import unknown_key_advice
from emdiffuse.runtime.errors import (
    ConfigError,
    EmdiffuseError,
    SettingError,
    error_sentences,
    printable,
    with_others,
)


class _DeferredSignature:
    """A descriptor that builds the signature of a section when it is first needed.

    Pydantic sets the signature only when it builds the validator, which `Section` defers.
    """

    def __get__(self, instance: object, section: type[BaseModel]) -> Signature:
        section.model_rebuild(force=True)  # replaces this descriptor with the real signature
        return section.__signature__


class Section(BaseModel):
    """A section of the configuration: frozen, and strict about unknown keys."""

    # Building the validators of all sections at import would take 0.4 s, and a command needs few of them.
    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False, defer_build=True)

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        cls.__signature__ = _DeferredSignature()  # type: ignore[assignment]

    def but(self, **values: Any) -> Self:
        """Return a copy with some values changed.

        This is the only way in which the package changes a section, because pydantic's `model_copy` accepts
        any key and any value. The values are kept as they are given, so that the check changes no hash.
        """
        for key, value in values.items():
            if key not in type(self).model_fields:
                raise TypeError(f"{type(self).__name__} has no key {key}")
            self._check_value(key, value)
        return self.model_copy(update=values)

    def _check_value(self, key: str, value: Any) -> None:
        """Refuse a value of the wrong type, or one outside the range of its key."""
        if _consists_of_sections(value):
            return  # they were checked when they were made
        try:
            _key_validator(type(self), key).validate_python(value)
        except ValidationError as error:
            raise _setting_errors(key, type(self), value, error)[0] from None

    def canonical(self, only: set[str] | None = None) -> str:
        """Return the section, or only some of its keys, as JSON with sorted keys.

        Stages receive this text and hash it; sorting makes it independent of the order of declaration.
        """
        return json.dumps(self.model_dump(mode="json", include=only), sort_keys=True)


def _consists_of_sections(value: Any) -> bool:
    """Return whether a value is a section, or a collection of sections."""
    if isinstance(value, dict):
        value = tuple(value.values())
    if isinstance(value, tuple):
        return all(isinstance(member, Section) for member in value)
    return isinstance(value, Section)


@functools.cache
def _key_validator(section: type[Section], key: str) -> TypeAdapter[Any]:
    """Return the validator of one key's type and range, without the rules that involve other keys."""
    field = section.model_fields[key]
    annotation: Any = field.annotation
    if field.metadata:
        annotation = Annotated[annotation, *field.metadata]
    return TypeAdapter(annotation)


class Record(Section):
    """A file, or part of one, that one stage writes and another reads.

    `written_as` is the name of the file's format in `config.migrations.MIGRATIONS`, or None for a part of a
    file.
    """

    written_as: ClassVar[str | None] = None

    def _check_value(self, key: str, value: Any) -> None:
        """Accept any value, because those of a record can be long, and `parse_record` checks them later."""

    def as_json(self) -> dict[str, Any]:
        """Return the content of the file as JSON data, leaving out values that are None."""
        content = self.model_dump(mode="json", exclude_none=True)
        return content if self.written_as is None else with_format_version(self.written_as, content)


def added_field(default: Any, **options: Any) -> Any:
    """Declare a key that is written and hashed only if it is not the default, so that stored hashes stay.

    `options` go to `pydantic.Field`.
    """
    return Field(default, exclude_if=lambda value: bool(value == default), **options)


def optional_keys_config(*keys: str) -> ConfigDict:
    """Return the `model_config` of a section whose validator fills in keys that have no default."""

    def make_optional(schema: dict[str, Any]) -> None:
        for key in keys:
            schema["required"].remove(key)

    return ConfigDict(json_schema_extra=make_optional)


_PATH_AS_TEXT = BeforeValidator(lambda value: os.fspath(value) if isinstance(value, os.PathLike) else value)
PathText = Annotated[str, _PATH_AS_TEXT]
"""The type of a key that names a file or a folder; `config.paths` finds it."""


def path_keys(section: type[Section]) -> list[str]:
    """Return the keys of a section that name one path or several."""
    return [
        key
        for key, field in section.model_fields.items()
        if _PATH_AS_TEXT in field.metadata or PathText in get_args(field.annotation)
    ]


INT64_LIMIT = 2**63
"""Upper bound of seeds, counts and sizes: files and random generators store int64."""


def parse[SectionType: Section](
    section: type[SectionType], values: Any, where: str = "config", context: Any = None
) -> SectionType:
    """Validate a mapping, or its JSON or YAML text, against a section.

    * where: the name of the input. A `ConfigError` begins with it, and names the first invalid key. Its
      notes name the others.
    * context: passed to pydantic's validators.
    """
    if isinstance(values, str):
        is_from_workflow = values.startswith('{"')  # see `Section.canonical`; YAML takes 1e-05 for text
        values = parse_json(values, where) if is_from_workflow else parse_yaml(values, where, section)
    if not isinstance(values, dict):
        raise ConfigError(f"{where}: expected a mapping of keys to values, not {type(values).__name__}")
    try:
        _require_storable(values, where)
    except RecursionError:
        raise ConfigError(f"{where}: nested too deeply; check the brackets") from None
    try:
        return section.model_validate(values, context=context)
    except ValidationError as error:
        # Try again if the only fault may be letter case, or spaces in a number.
        respelled = values
        for problem in error.errors():
            respelled = _normalise_spelling(respelled, _key_path(values, problem["loc"]), problem["type"])
        if respelled != values:
            return parse(section, respelled, where, context)
        raise with_others(_setting_errors(where, section, values, error)) from None


def _normalise_spelling(values: Any, keys: list[int | str], error_type: str) -> Any:
    """Return a copy with one refused value normalised: a choice in lower case, a number without spaces.

    * keys: the path to that value.
    * error_type: the type of pydantic's error for it.
    """
    # Descend along the keys, copying each container. A list is treated as a mapping from its indices.
    if keys and isinstance(values, list | tuple):
        return type(values)(_normalise_spelling(dict(enumerate(values)), keys, error_type).values())
    if keys and keys[0] in values:
        return {**values, keys[0]: _normalise_spelling(values[keys[0]], keys[1:], error_type)}

    # This is the refused value itself.
    if not isinstance(values, str):
        return values
    is_choice = error_type in ("literal_error", "enum", "string_pattern_mismatch")
    is_number = error_type.startswith(("int_", "float_"))
    if is_choice:
        return values.lower()
    return without_digit_groups(values) if is_number else values


def _require_storable(values: Any, where: str) -> None:
    """Refuse numbers too large for any stage, and text that is not valid Unicode."""
    if isinstance(values, dict):
        for key, value in values.items():
            _require_storable(key, where)
            # The location grows as in "config: datasets.name.key".
            _require_storable(value, f"{where}: {key}" if where.count(":") == 0 else f"{where}.{key}")
    elif isinstance(values, list | tuple):
        for index, value in enumerate(values):
            _require_storable(value, f"{where}.{index}")
    elif isinstance(values, int) and abs(values) >= INT64_LIMIT:
        raise ConfigError(f"{where}: this number is too large; the largest is {INT64_LIMIT - 1}")
    elif isinstance(values, str) and ("\0" in values or has_surrogates(values)):
        raise ConfigError(f"{where}: {printable(values)!r} contains invalid characters; type it again")


def has_surrogates(text: str) -> bool:
    """Return whether a text has surrogate code points, the only ones that UTF-8 cannot encode."""
    return text.encode("utf-8", "replace") != text.encode("utf-8", "surrogatepass")


def parse_record[RecordType: Record](
    record: type[RecordType],
    content: bytes | str | dict[str, Any],
    path: Path,
    error_type: type[EmdiffuseError],
    remedy: str = "it was edited, or written by another version; create it again",
) -> RecordType:
    """Parse and migrate a JSON record strictly, without type coercion or unknown keys.

    * record: the class of the record.
    * content: its JSON text, or the parsed mapping.
    * path: the file, for error messages.
    * error_type: raised for invalid content, with a message that names the file, the key and the remedy.
    """
    try:
        values = content if isinstance(content, dict) else json.loads(content)
        if record.written_as is not None and isinstance(values, dict):
            values = migrate(record.written_as, values, path, error_type)
        return record.model_validate_json(json.dumps(values), strict=True)
    except EmdiffuseError:
        raise
    except ValidationError as error:
        invalid = _setting_errors(str(path), record, values, error)[0]
        raise error_type(f"{invalid} ({remedy})", path) from None
    except ValueError, RecursionError:
        raise error_type(f"{path}: not valid JSON, perhaps truncated ({remedy})", path) from None
    except (TypeError, ArithmeticError) as error:  # raised by pydantic for an invalid fraction
        raise error_type(f"{path}: it contains an invalid number: {error} ({remedy})", path) from None


_TYPE_DESCRIPTIONS = {
    "model_type": "a mapping of keys to values",
    "dict_type": "a mapping of names to values",
    "tuple_type": "a list",
    "list_type": "a list",
}
"""Plain descriptions of the types in pydantic's errors."""


def _describe_value(value: Any) -> str:
    """Describe a value that was given where a mapping or a list is expected."""
    if isinstance(value, dict):
        return "a mapping"
    if isinstance(value, list | tuple):
        return "a list"
    return "empty" if value is None else repr(value)


def _setting_errors(
    where: str, section: type[Section], values: Any, error: ValidationError
) -> list[SettingError]:
    """Return pydantic's errors in plain words, one for each invalid value."""
    errors = []
    explained: set[tuple[int | str, ...]] = set()
    for details in error.errors():
        keys = tuple(_key_path(values, details["loc"]))
        if keys in explained:  # each type of a union fails, and so does a list that has lost its items
            continue
        explained.update(keys[:depth] for depth in range(len(keys) + 1))
        _, *others = error_sentences(details.get("ctx", {}).get("error"))
        problems = [_describe_problem(section, values, details), *others]
        errors += [SettingError(where, keys, problem) for problem in problems]
    return errors


def _describe_problem(section: type[Section], values: Any, details: Mapping[str, Any]) -> str:
    """Return one of pydantic's errors in plain words."""
    location = details["loc"]
    value = details["input"]
    if details["type"] == "extra_forbidden":
        schema = SchemaNode.of(section)
        known_keys = schema.at(location[:-1]).keys
        advice = unknown_key_advice(_key_path(values, location), value, known_keys, schema, values)
        return f"unknown key; {advice}" if advice else f"unknown key; known keys: {', '.join(known_keys)}"
    if details["type"] == "missing":
        return "this key is missing"
    if details["type"] in _TYPE_DESCRIPTIONS:
        message = f"{_TYPE_DESCRIPTIONS[details['type']]} is expected, but it is {_describe_value(value)}"
        required = SchemaNode.of(section).at(location).required
        if required and details["type"] == "model_type":
            entries = ", ".join(f"{key}: ..." for key in required)
            message += f"; write {{{entries}}}"
        return message
    message = details["msg"].removeprefix("Value error, ")
    if isinstance(value, dict | list | tuple | BaseModel):
        return message
    return f"{message[0].lower()}{message[1:]}, but it is {value!r}"


def _key_path(values: Any, location: tuple[int | str, ...]) -> list[int | str]:
    """Return the keys that lead to a value, without the tags that pydantic adds for union types."""
    keys = []
    node = values
    for depth, part in enumerate(location, 1):
        if part == "[key]":  # marks an error in the key itself, which precedes it
            continue
        # A part that is not in the values is a tag, unless it is the last one: that may be a missing key.
        if isinstance(node, dict) and (part in node or depth == len(location)):
            keys.append(part)
            node = node.get(part)
        elif isinstance(node, list | tuple) and isinstance(part, int) and part < len(node):
            keys.append(part)
            node = node[part]
    return keys
