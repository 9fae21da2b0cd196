"""An invalid setting or record is refused with its key, and with what was probably meant."""

from pathlib import Path

import pytest
from pydantic import Field

from emdiffuse.config.names import Name, sanitise_name
from emdiffuse.config.settings import Record, Section, optional_keys_config, parse, parse_record
from emdiffuse.runtime.errors import ConfigError, StoreError


class Brush(Section):
    width: int
    colour: str = ""
    hardness_factor: float = 0


class Stroke(Section):
    brush: Brush | None = None
    speed: int = 0


class Frame(Section):
    colour: str = ""
    speed: int = 0


class Picture(Section):
    title: Name = "a"
    strokes: tuple[Stroke, ...] = ()
    frame: Frame | None = None
    frames: dict[str, Frame] = Field(default_factory=dict)


class Note(Record):
    written_as = "watch"
    count: int
    remark: str | None = None


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ([], "mapping.*not list"),
        ({"strokes": [{}, {"brush": {}}]}, "strokes.1.brush.width: .*missing"),
        ({"strokes": None, "frame": 1, "frames": 1}, "strokes: a list .*empty\nit: frame.*\nit: frame"),
        ({"frame": 1}, "frame: a mapping .*it is 1"),
        ({"frame": {"colour": 1}}, "frame.colour: .*string.*it is 1"),
        ({"strokes": [{"speed": -(2**63)}]}, "strokes.0.speed: .*too large"),
        ({"frame": {"qqq": 1}}, "frame.qqq: .*colour, speed"),
        ({"frame": {"title": 1}}, "frame.title: .*at the top"),
        ({"speed": 1}, "speed: .*`frame: {speed: 1}`, or under strokes.N, as `speed: 1`"),
        ({"strokes": [{}, {"colour": 1}]}, "strokes.1.colour: .*under strokes.1, as `brush: {colour: 1}`"),
        ({"frames": {"a": {"widht": 1}}}, "frames.a.widht: .*'width'.*under strokes.N, as `brush: {width"),
        ({"frame": {"clr": 1}}, "frame.clr: .*'colour'"),
        ({"hard": 1}, "hard: .*'hardness_factor'"),
    ],
)
def test_error_names_the_key_and_the_remedy(values, message):
    with pytest.raises(ConfigError, match=f"^it: .*{message}"):
        parse(Picture, values, "it")


@pytest.mark.parametrize("values", [{"colour": "\udcff"}, {"a\0": 1}])
def test_invalid_characters_are_refused(values):
    with pytest.raises(ConfigError, match="invalid characters"):
        parse(Frame, values)


def test_only_the_refused_value_is_respelled():
    picture = parse(Picture, {"title": "A 1 200", "strokes": [{"speed": 2**63 - 1}, {"speed": "1 200"}]})
    assert (picture.title, picture.strokes[1].speed) == ("A 1 200", 1200)


def test_names_are_limited_in_bytes():
    assert parse(Picture, {"title": "ä" * 40}).title == "ä" * 40
    with pytest.raises(ConfigError, match="at most 80"):
        parse(Picture, {"title": "ä" * 40 + "a"})
    assert [sanitise_name(text) for text in ("a" + "ä" * 50, "a" * 90, "?.")] == [
        "a" + "ä" * 34,
        "a" * 70,
        "data",
    ]


def test_keys_that_a_validator_fills_in_are_optional_in_the_schema():
    class Filled(Section):
        model_config = optional_keys_config("a")
        a: int
        b: int

    assert Filled.model_json_schema()["required"] == ["b"]


def test_record_is_written_with_its_version_and_read_strictly():
    assert Note(count=1).as_json() == {"format_version": 1, "count": 1}
    assert parse_record(Note, '{"format_version": 1, "count": 1}', Path("f"), StoreError) == Note(count=1)
    for content, message in [
        ({"count": "1"}, "f: count: .*integer"),
        ("{", "truncated"),
        ("[]", "a mapping"),
    ]:
        with pytest.raises(StoreError, match=message):
            parse_record(Note, content, Path("f"), StoreError)
