"""The keys of a section become options with its types and defaults, and reach a command as one object."""

from typing import Annotated, Literal

import pytest
import typer
from pydantic import Field
from typer.testing import CliRunner

from emdiffuse.cli.groups import KeyOption, section_options, with_options
from emdiffuse.config.settings import Section
from emdiffuse.runtime.errors import SettingError


class Knobs(Section):
    mode: Literal["fast", "slow"] = Field("slow", description="How quickly it works.")
    count: int | None = Field(3, ge=0, description="The count.")
    dry_run: bool = Field(False, description="The flag.")
    label: str = Field("none", description="The label.")


def turn(words):
    """Run a command that has an option for each knob, and prints the section that it gets."""
    keys = [KeyOption("mode"), KeyOption("count"), KeyOption("dry_run"), KeyOption("label", parser=str.upper)]
    app = typer.Typer(rich_markup_mode=None)

    @app.command()
    @with_options(knobs=section_options(Knobs, keys, "Panel"))
    def show(knobs: Knobs) -> None:
        print(repr(knobs))

    return CliRunner().invoke(app, words.split(), catch_exceptions=False).output.strip()


def test_options_become_the_keys_of_a_section():
    assert turn("--label none") == repr(Knobs(label="NONE"))
    expected = Knobs(mode="fast", count=0, dry_run=True, label="A")
    assert turn("--mode fast --count 0 --dry-run --label a") == repr(expected)


def test_section_supplies_the_help_and_the_limits():
    assert all(text in turn("--help") for text in ("fast|slow", "How quickly it works."))
    with pytest.raises(SettingError, match=r"^--count: "):
        turn("--count -1")


def test_option_group_reaches_a_command_as_one_record():
    def size(height: Annotated[int, typer.Option(min=1)] = 2, width: int = 3) -> str:
        return f"{height} x {width}"

    @with_options(size=size)
    def picture(size: str, name: str = "it") -> str:
        return f"{name}: {size}"

    app, heard = typer.Typer(), []

    @app.command()
    @with_options(text=picture)
    def speak(text: str, loud: bool = False) -> None:
        heard.append((text, loud))

    assert CliRunner().invoke(app, ["--height", "4", "--name", "a", "--loud"]).exit_code == 0
    assert heard == [("a: 4 x 3", True)]
    assert CliRunner().invoke(app, ["--height", "0"]).exit_code == 2
