"""Option values are parsed like configuration keys, and messages spell settings as the user types them."""

import numpy as np
import pytest
import tifffile
from hypothesis import given, settings
from hypothesis import strategies as st
from typer.main import get_command
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.cli.values import format_option, parse_factor, parse_range
from emdiffuse.config.notation import parse_crop, parse_raw
from emdiffuse.config.reading import Raw
from emdiffuse.runtime.errors import ConfigError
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
