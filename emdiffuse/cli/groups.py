"""Groups of options that a command receives as one record.

Typer reads options from a command's signature. A group is a function whose parameters are options and whose
result is the record; `with_options` splices these parameters into the signature.
"""

import functools
from collections.abc import Callable, Iterable, Sequence
from inspect import Parameter, Signature, signature
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin

import typer
from pydantic.fields import FieldInfo

from emdiffuse.cli.values import as_option, option_name
from emdiffuse.config.settings import Section, parse, path_keys
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.errors import SettingError
from emdiffuse.runtime.mentions import respell, rewritten, warn_no_effect

Function = Callable[..., Any]


class Key(NamedTuple):
    """A configuration key offered as an option. `help` replaces its description; `parser` reads its text."""

    name: str
    metavar: str | None = None
    help: str | None = None
    parser: Callable[[str], Any] | None = None
    hidden: bool = False


def with_options(**groups: Function) -> Callable[[Function], Function]:
    """Replace the named parameters of a command, or of another group, by groups of options.

    While the command runs, its messages spell settings as these options.
    """

    def decorate(command: Function) -> Function:
        parameters: list[Parameter] = []
        for parameter in signature(command).parameters.values():
            group = groups.get(parameter.name)
            parameters += [parameter] if group is None else signature(group).parameters.values()
        spell = functools.partial(as_option, available={parameter.name for parameter in parameters})

        @functools.wraps(command)
        def run(**values: Any) -> Any:
            with rewritten(lambda message: respell(message, spell)):
                for name, group in groups.items():
                    values[name] = group(**{key: values.pop(key) for key in signature(group).parameters})
                return command(**values)

        return _with_signature(run, parameters)

    return decorate


def section_options(section: type[Section], keys: Sequence[Key], panel: str) -> Function:
    """Return a group whose types, defaults, help and validation come from a configuration section."""
    parsers = {key.name: key.parser for key in keys if key.parser}

    def build(**values: Any) -> Section:
        values = {name: value for name, value in values.items() if value is not None}
        parsed = {name: parsers[name](values[name]) for name in values if name in parsers}
        return parse_options(section, values | parsed)

    fields = section.model_fields
    paths = path_keys(section)
    return _with_signature(
        build, [_parameter(key, fields[key.name], panel, key.name in paths) for key in keys]
    )


def parse_options(section: type[Section], values: dict[str, Any]) -> Any:
    """Validate option values against a section; an error names the option."""
    try:
        return parse(section, values, "options")
    except SettingError as error:
        subject = option_name(str(error.keys[0])) if error.keys else "options"
        error.args = (f"{subject}: {error.problem}",)
        raise


def was_given(context: typer.Context, option: str) -> bool:
    """Return whether the user typed an option, even with its default value."""
    source = context.get_parameter_source(option)
    return source is not None and not source.name.startswith("DEFAULT")


def warn_if_given(context: typer.Context, options: Iterable[str], reason: str) -> None:
    """Warn that those of some options that the user typed have no effect, because of `reason`."""
    names = {parameter.name: parameter.opts[0].removeprefix("--") for parameter in context.command.params}
    warn_no_effect([names[option] for option in options if was_given(context, option)], reason)


def _parameter(key: Key, field: FieldInfo, panel: str, is_path: bool) -> Parameter:
    kind: Any = field.annotation
    metavar, default = key.metavar, field.default
    if get_origin(kind) is Literal:
        kind, metavar = type(default), "|".join(map(str, get_args(kind)))
    elif not set(get_args(kind) or [kind]) <= {bool, int, float, type(None)}:
        kind = str | None
        default = default or None
    names = [option_name(key.name)] if default is False else []  # a plain flag, without a --no- form
    parser = source_text if is_path else None
    option = typer.Option(
        *names,
        help=key.help or field.description,
        metavar=metavar,
        parser=parser,
        rich_help_panel=panel,
        hidden=key.hidden,
    )
    return Parameter(key.name, Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[kind, option])


def _with_signature(function: Function, parameters: Sequence[Parameter]) -> Function:
    keywords = [parameter.replace(kind=Parameter.KEYWORD_ONLY) for parameter in parameters]
    function.__signature__ = Signature(keywords)  # type: ignore[attr-defined]
    function.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return function
