"""Groups of options that a command receives as one object.

Typer reads options from a command's signature. A group is a function that takes options as parameters and
returns that object; `with_options` inserts these parameters into the command's signature.

A *section* is a pydantic model of one part of the configuration, and a *key* is one of its fields.
"""

import functools
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping, Sequence
from inspect import Parameter, Signature, signature
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin

import typer
from pydantic.fields import FieldInfo

from emdiffuse.cli.values import with_option_names
from emdiffuse.config.notation import option_name
from emdiffuse.config.settings import Section, parse, path_keys
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.errors import SettingError
from emdiffuse.runtime.mentions import rewrite_messages, warn_no_effect

Function = Callable[..., Any]


class KeyOption(NamedTuple):
    """A configuration key that is offered as a command-line option.

    * metavar: the placeholder for its value in the help.
    * help: replaces the key's description.
    * parser: converts the option's text to the key's value.
    """

    name: str
    metavar: str | None = None
    help: str | None = None
    parser: Callable[[str], Any] | None = None


def with_options(**groups: Function) -> Callable[[Function], Function]:
    """Replace the named parameters of a command, or of another group, by groups of options.

    While the command runs, its messages refer to settings by the names of these options.
    """

    def decorate(command: Function) -> Function:
        parameters: list[Parameter] = []
        for parameter in parameters_of(command).values():
            group = groups.get(parameter.name)
            if group is None:
                parameters.append(parameter)
            else:
                parameters.extend(parameters_of(group).values())
        available = {parameter.name for parameter in parameters}

        @functools.wraps(command)
        def run(**values: Any) -> Any:
            with rewrite_messages(lambda message: with_option_names(message, available)):
                # Replace the values of each group's options by the object that the group builds from them.
                for name, group in groups.items():
                    values[name] = group(**{key: values.pop(key) for key in parameters_of(group)})
                return command(**values)

        return _with_signature(run, parameters)

    return decorate


def parameters_of(function: Function) -> Mapping[str, Parameter]:
    """Return the parameters of a command or a group, whose result may have a type that is not imported."""
    return signature(function, annotation_format=Format.FORWARDREF).parameters


def section_options(section: type[Section], keys: Sequence[KeyOption], panel: str) -> Function:
    """Return a group of options whose types, defaults, help and validation come from a section.

    `panel` is the heading under which the help lists them.
    """
    parsers = {key.name: key.parser for key in keys if key.parser}

    def build(**values: Any) -> Section:
        values = {name: value for name, value in values.items() if value is not None}
        parsed = {name: parsers[name](values[name]) for name in values if name in parsers}
        return parse_options(section, values | parsed)

    fields = section.model_fields
    paths = path_keys(section)
    return _with_signature(
        build, [_option_parameter(key, fields[key.name], panel, is_path=key.name in paths) for key in keys]
    )


def parse_options(section: type[Section], values: dict[str, Any]) -> Any:
    """Validate option values against a section; an error names the option."""
    try:
        return parse(section, values, "options")
    except SettingError as error:
        subject = option_name(str(error.keys[0])) if error.keys else "options"
        error.args = (f"{subject}: {error.problem}",)
        error.__notes__ = []  # they name keys, and not options
        raise


def was_given(context: typer.Context, option: str) -> bool:
    """Return whether the user typed an option, even with its default value."""
    source = context.get_parameter_source(option)
    return source is not None and not source.name.startswith("DEFAULT")


def warn_if_given(context: typer.Context, options: Iterable[str], reason: str) -> None:
    """Warn that these options have no effect, for each one that the user typed."""
    names = {parameter.name: parameter.opts[0].removeprefix("--") for parameter in context.command.params}
    warn_no_effect([names[option] for option in options if was_given(context, option)], reason)


def _option_parameter(key: KeyOption, field: FieldInfo, panel: str, is_path: bool) -> Parameter:
    """Return the function parameter from which Typer builds the option for a key."""
    option_type: Any = field.annotation
    metavar = key.metavar
    default = field.default
    # Choices and compound values are passed on as they are typed; the section validates them.
    if get_origin(option_type) is Literal:
        metavar = "|".join(map(str, get_args(option_type)))
        option_type = type(default)
    elif not set(get_args(option_type) or [option_type]) <= {bool, int, float, type(None)}:
        option_type = str | None
        default = default or None
    names = [option_name(key.name)] if default is False else []  # a plain flag, without a --no- form
    parser = source_text if is_path else None
    option = typer.Option(
        *names,
        help=key.help or field.description,
        metavar=metavar,
        parser=parser,
        rich_help_panel=panel,
    )
    return Parameter(
        key.name, Parameter.KEYWORD_ONLY, default=default, annotation=Annotated[option_type, option]
    )


def _with_signature(function: Function, parameters: Sequence[Parameter]) -> Function:
    """Give a function a signature with these parameters, all keyword-only."""
    keywords = [parameter.replace(kind=Parameter.KEYWORD_ONLY) for parameter in parameters]
    function.__signature__ = Signature(keywords)  # type: ignore[attr-defined]
    function.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return function
