"""Option values are parsed like configuration keys, and messages spell settings as the user types them."""

from fractions import Fraction
from pathlib import Path

import numpy as np
import pytest
import tifffile
from hypothesis import given, settings
from hypothesis import strategies as st
from typer.main import get_command
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.cli.values import (
    format_option,
    join_lists,
    parse_batch,
    parse_factor,
    parse_range,
    parse_roles,
    parse_worker_slot,
)
from emdiffuse.config.notation import parse_crop, parse_raw
from emdiffuse.config.reading import Raw
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.mentions import SettingMention, python_wording, respell_settings

COUNTS = st.integers(1, 10**6)


@pytest.mark.parametrize(
    ("message", "option", "keyword"),
    [
        ("`nan: mask`", "`--nan mask`", "`nan='mask'`"),
        ("`nan='mask'`", "`--nan mask`", "`nan='mask'`"),
        ("`repair: true` of the dataset", "`--repair`", "`repair=True`"),
        ("`--samples 4`", "`--samples 4`", "`samples=4`"),
        ("`slice_thickness`", "`--thickness`", "`thickness`"),
        ("`crop: {z: [0, 5]}`", "`--crop z=0:5`", "`crop={'z': [0, 5]}`"),
        ("a--nan.tif: run `emdiffuse verify a --repair` or `git lfs pull`; see `init_from`",) * 3,
    ],
)
def test_messages_spell_settings_for_each_interface(message, option, keyword):
    available = {"nan", "repair", "samples", "thickness", "crop"}
    assert respell_settings(message, lambda mention: format_option(mention, available)) == option
    with pytest.raises(ConfigError) as caught, python_wording():
        raise ConfigError(message)
    assert str(caught.value) == keyword


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--voxel-size 0.06,0.01,0.01", "60,10,10"),
        ("--voxel-size 10,10,60", "60,10,10"),
        ("--missing-chunks maybe", "--missing-chunks: "),
        ("--without 9-3", "--without: "),
        ("--axes cyx", "`--channel`"),
    ],
)
def test_error_names_the_option(options, message, tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", np.zeros((2, 40, 40), np.uint8))
    result = CliRunner().invoke(app, ["enhance", str(tmp_path / "a.tif"), *options.split()])
    assert message in str(result.exception)


def test_export_errors_name_only_its_own_options(tmp_path, specimen):
    tifffile.imwrite(tmp_path / "a.tif", specimen[:2], imagej=True, metadata={"axes": "CYX"})
    command = ["export", str(tmp_path / "a.tif"), str(tmp_path / "b.tif")]
    assert "`--channel`" in str(CliRunner().invoke(app, command).exception)
    CliRunner().invoke(app, [*command, "--channel", "1"], catch_exceptions=False)
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "b.tif"), specimen[1])


@pytest.mark.slow
@settings(max_examples=20)
@given(st.dictionaries(st.sampled_from("zyx"), st.tuples(COUNTS, COUNTS), min_size=1))
def test_suggested_crop_is_valid_input(crop):
    assert parse_crop(format_option(SettingMention("crop", crop), {"crop"}).removeprefix("--crop ")) == crop


@pytest.mark.parametrize(
    ("shape", "dtype", "offset"), [([768, 1024], "uint16,big", 512), ([100, 768, 1024], ">u2", 1)]
)
def test_raw_takes_a_byte_order_and_an_offset(shape, dtype, offset):
    parsed = Raw(**parse_raw(",".join(map(str, [*shape, dtype, offset]))))
    assert parsed == Raw(shape=shape, dtype="uint16", byte_order="big", offset=offset)


@given(st.text("0159,.:/=-ezyx>u "), st.sampled_from([parse_crop, parse_factor, parse_range, parse_raw]))
def test_option_values_are_parsed_or_refused(text, parse):
    try:
        parse(text)
    except ConfigError as error:
        assert str(error).startswith("--")


@pytest.mark.parametrize("words", [["--steps", "1 000"], ["--steps=1\N{NO-BREAK SPACE}000"]])
def test_spaces_between_thousands_are_dropped_only_from_numbers(words):
    command = get_command(app).commands["enhance"]
    values = command.make_context("enhance", ["1 000", *words]).params
    assert (values["source"], values["steps"]) == ("1 000", 1000)


@pytest.mark.parametrize(
    ("parse", "text", "value"),
    [
        (parse_factor, "1/2", Fraction(1, 2)),
        (parse_roles, "fast/, slow", ("fast", "slow")),
        (parse_worker_slot, "1-of-1", (1, 1)),
        (parse_range, "-5,5", (-5, 5)),
        (parse_batch, "1", 1),
        (parse_batch, "auto", None),
    ],
)
def test_value_is_parsed(parse, text, value):
    assert parse(text) == value


@pytest.mark.parametrize(
    ("parse", "texts"),
    [
        (parse_factor, ["0", "1e3", "1/0"]),
        (parse_roles, ["fast", "fast,fast"]),
        (parse_worker_slot, ["0-of-2", "3-of-2", "1-of-x"]),
        (parse_batch, ["0", "x"]),
        (parse_range, ["5,5", "5"]),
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


@pytest.mark.parametrize(
    ("typed", "value", "rest"),
    [
        ("--voxel-size 70 10 10 out", "70 10 10", ["out"]),
        ("--voxel-size 70, 10, 10 2024", "70, 10, 10", ["2024"]),
        ("--voxel-size 70 x 4.5 x 4.5 nm -y", "70 x 4.5 x 4.5 nm", ["-y"]),
        ("--voxel-size z=70 y=10 x=10", "z=70 y=10 x=10", []),
        ("--voxel-size 70,10,10 2024", "70,10,10", ["2024"]),
        ("--without 3, 5 7-9 2026-03-14", "3,5,7-9", ["2026-03-14"]),
        ("--without 3 12", "3", ["12"]),
        ("--crop z=0:8 y=0:64 x", "z=0:8,y=0:64", ["x"]),
    ],
)
def test_list_may_be_typed_with_spaces(typed, value, rest, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("12").mkdir()
    assert join_lists(typed.split())[1:] == [value, *rest]


@pytest.mark.parametrize(
    ("words", "problem", "absent"),
    [
        ("export mixed b.tif", "not numbered alike", "images: true"),
        ("align mixed b.tif", "not numbered alike", "images: true"),
        ("enhance a.tif b.tif --model linear --factor 8", "states a voxel", "--voxel-size"),
        ("init run --raw a.tif --factor 8", "states a voxel", "--voxel-size"),
    ],
)
def test_error_names_no_setting_that_the_user_has_not_given_or_cannot_give(
    words, problem, absent, specimen, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    size = {"resolution": (100, 100), "metadata": {"axes": "ZYX", "spacing": 0.04, "unit": "um"}}
    tifffile.imwrite("a.tif", specimen[:5, :32, :32], imagej=True, **size)
    Path("mixed").mkdir()
    for name in ("liver", "brain"):
        tifffile.imwrite(f"mixed/{name}.tif", specimen[0])
    with pytest.raises(DataError, match=problem) as refusal:
        CliRunner().invoke(app, words.split(), catch_exceptions=False)
    assert absent not in str(refusal.value)
