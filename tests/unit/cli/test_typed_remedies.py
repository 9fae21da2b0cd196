"""A remedy changes only its own words in the command that the user has typed."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import typer.main

from emdiffuse.cli import app
from emdiffuse.cli.correction import typed_call
from emdiffuse.runtime.remedies import Export, Remedy

EXPORT = Remedy({}, export=Export("a.tif", "copy.tif"))
OTHER_OUTPUT = Remedy({}, outputs=(Path("b.tif"), Path("c.tif")))


@pytest.mark.parametrize(
    ("typed", "remedy", "expected"),
    [
        ("enhance a.tif --factor=2 --repair b", Remedy({"factor": 6}), "enhance a.tif --repair b --factor 6"),
        (
            "enhance --factor 2 -- a.tif",
            Remedy({"factor": None, "repair": True}),
            "enhance --repair -- a.tif",
        ),
        ("enhance a.tif b.tif", OTHER_OUTPUT, "enhance a.tif c.tif"),
        ("enhance a.tif --out b.tif", OTHER_OUTPUT, "enhance a.tif --out c.tif"),
        ("enhance a.tif --uncertainty b.tif", OTHER_OUTPUT, "enhance a.tif --uncertainty b.tif --out c.tif"),
        (
            "enhance a.tif --channel 1 --seed 3",
            EXPORT,
            "export a.tif copy.tif --channel 1 && emdiffuse enhance copy.tif --seed 3",
        ),
        ("init run --raw a.tif", EXPORT, "export a.tif copy.tif && emdiffuse init run --raw copy.tif"),
        ("init run --raw a.tif --raw b.tif", Remedy({"repair": True}), None),
        ("enhance other.tif", EXPORT, None),
        ("enhance a.tif", Remedy({"unknown": 1}), None),
    ],
)
def test_command_is_corrected_if_it_can_express_the_remedy(typed, remedy, expected):
    name, *words = typed.split()
    command = typer.main.get_command(app).commands[name]
    context = SimpleNamespace(command=command, params={parameter.name: None for parameter in command.params})
    assert typed_call(context, words).corrected(remedy) == (expected and f"emdiffuse {expected}")
