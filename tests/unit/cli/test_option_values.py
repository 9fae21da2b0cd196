"""Option values are parsed up to their limits, and settings are written back as options."""

from fractions import Fraction

import pytest

from emdiffuse.cli.values import format_option, parse_batch, parse_factor, parse_roles, parse_worker_slot
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.mentions import SettingMention


@pytest.mark.parametrize(
    ("parse", "text", "value"),
    [
        (parse_factor, "1/2", Fraction(1, 2)),
        (parse_factor, "999999", 999_999),
        (parse_roles, "fast/, slow", ("fast", "slow")),
        (parse_worker_slot, "1-of-1", (1, 1)),
        (parse_batch, "1", 1),
        (parse_batch, "auto", None),
    ],
)
def test_value_is_parsed(parse, text, value):
    assert parse(text) == value


@pytest.mark.parametrize(
    ("parse", "texts"),
    [
        (parse_factor, ["0", "1000000", "1e3", "1/0"]),
        (parse_roles, ["fast", "fast,fast"]),
        (parse_worker_slot, ["0-of-2", "3-of-2", "1-of-x"]),
        (parse_batch, ["0", "x"]),
    ],
)
def test_value_beyond_the_limits_is_refused(parse, texts):
    for text in texts:
        with pytest.raises(ConfigError, match=text):
            parse(text)


@pytest.mark.parametrize(
    ("key", "value", "available", "expected"),
    [
        ("byte_order", "big", ["raw"], "Z,Y,X,TYPE,big"),
        ("byte_order", "big", [], None),
        ("images", True, ["model"], "--model emdiffuse-n"),
        ("images", True, ["model", "images"], "--images"),
        ("images", True, [], None),
        ("align", False, ["align", "raw_layout"], "--no-align"),
        ("voxel_size", {"z": 24, "y": 5, "x": 4}, ["voxel_size"], "--voxel-size 24,5,4"),
        ("voxel_size", {"z": 24}, ["voxel_size", "raw_layout"], "--voxel-size z=24"),
        ("raw", {"shape": ["y", 4], "dtype": "uint8"}, ["raw"], "--raw Y,4,uint8"),
        ("raw", None, ["raw", "raw_layout"], "--raw-layout"),
    ],
)
def test_setting_is_written_as_the_option_that_the_command_has(key, value, available, expected):
    assert format_option(SettingMention(key, value), available) == expected
