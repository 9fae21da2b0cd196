"""The keys of a section become options with its types and defaults, and reach a command as one object."""

from inspect import Parameter, signature
from typing import Literal, get_args

import pytest
from pydantic import Field

from emdiffuse.cli.groups import KeyOption, section_options, with_options
from emdiffuse.config.reading import Reading
from emdiffuse.config.settings import Section
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.errors import SettingError


class Knobs(Section):
    mode: Literal["fast", "slow"] = Field("slow", description="The mode.")
    count: int | None = Field(3, ge=0, description="The count.")
    dry_run: bool = Field(False, description="The flag.")
    rows: tuple[str, ...] = Field((), description="The rows.")
    label: str = Field("none", description="The label.")


def declared(key, section=Knobs):
    """Return the type, the default and Typer's declaration of the option for a key."""
    (parameter,) = signature(section_options(section, [key], "Panel")).parameters.values()
    kind, option = get_args(parameter.annotation)
    return kind, parameter.default, option


@pytest.mark.parametrize(
    ("name", "kind", "default", "metavar", "flag"),
    [
        ("mode", str, "slow", "fast|slow", ...),
        ("count", int | None, 3, "N", ...),
        ("dry_run", bool, False, "N", "--dry-run"),
        ("rows", str | None, None, "N", ...),
        ("label", str | None, "none", "N", ...),
    ],
)
def test_option_has_the_type_and_default_of_its_key(name, kind, default, metavar, flag):
    actual_kind, actual_default, option = declared(KeyOption(name, "N"))
    assert (actual_kind, actual_default, option.metavar, option.default) == (kind, default, metavar, flag)
    assert (option.help, option.parser) == (Knobs.model_fields[name].description, None)


def test_option_may_have_its_own_help_and_parses_a_path():
    _, _, option = declared(KeyOption("damage_mask", help="Own.", hidden=True), Reading)
    assert (option.help, option.hidden, option.rich_help_panel, option.parser) == (
        "Own.",
        True,
        "Panel",
        source_text,
    )


def test_command_gets_the_options_of_a_group_as_one_section():
    group = section_options(Knobs, [KeyOption("count"), KeyOption("label", parser=str.upper)], "Panel")
    command = with_options(knobs=group)(lambda first, knobs: (first, knobs))
    kinds = {name: parameter.kind for name, parameter in signature(command).parameters.items()}
    assert kinds == dict.fromkeys(("first", "count", "label"), Parameter.KEYWORD_ONLY)
    assert command(first=1, count=None, label="a") == (1, Knobs(label="A"))
    with pytest.raises(SettingError, match=r"^--count: "):
        command(first=1, count=-1, label=None)
