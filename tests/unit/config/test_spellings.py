"""Neither the letter case of a choice nor a space between the thousands of a number matters."""

from itertools import accumulate

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import validate
from emdiffuse.config.shipped import model_ref
from emdiffuse.config.slice_positions import parse_positions
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.runtime.errors import ConfigError


def configuration(spell, number):
    dataset = {
        "source": "Stack",
        "voxel_size": {"z": number, "y": 100, "x": 100},
        "instrument": spell("sbf-sem"),
        "repair": [spell("slices"), spell("stripes")],
        "channel": spell("all"),
        "axes": spell("zcyx"),
        "crop": spell(f"z=0:{number}"),
        "without": 1200,
        "alignment": {"method": spell("rigid")},
    }
    model = {
        "task": spell("vemdiffuse-a"),
        "datasets": ["TIFF"],
        "factor": 4,
        "network": {"architecture": spell("native")},
        "training": {"steps": number},
    }
    restoration = {"dataset": "TIFF", "model": "M", "sampler": {"name": spell("ddim")}}
    values = {"datasets": {"TIFF": dataset}, "models": {"M": model}, "restorations": [restoration]}
    return validate(values | {"export": spell("tiff")}, require_raw=False)


def test_configuration_is_the_same_in_any_spelling():
    assert configuration(str.upper, "1 200") == configuration(str.lower, 1200)
    with pytest.raises(ConfigError, match="export"):
        validate({"export": "TIFFS"})


def test_options_and_shipped_models_take_any_letter_case(tmp_path):
    assert model_ref("vEMDiffuse") == model_ref("vemdiffuse")
    done = CliRunner().invoke(app, ["align", str(tmp_path / "gone.tif"), "out.tif", "--method", "RIGID"])
    assert "no such file" in str(done.exception)


@pytest.mark.parametrize("size", ["1 200,100,100", "1\N{NO-BREAK SPACE}200; 100; 100", "z=1 200 y=100 x=100"])
def test_voxel_size_may_have_a_space_between_thousands(size):
    assert parse_voxel_size(size) == (1200, 100, 100)


@settings(derandomize=True, max_examples=25, deadline=None)
@given(
    st.lists(st.integers(1, 900_000), min_size=2, max_size=6, unique=True),
    st.sampled_from(" \N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}"),
    st.sampled_from(["{}", "z\n{}", "name;z\na;{}"]),
)
def test_positions_may_have_a_space_between_thousands(tmp_path_factory, numbers, space, layout):
    positions = (0, 500, *(1000 + number for number in sorted(numbers)))
    header, _, line = layout.rpartition("\n")
    lines = [line.format(f"{position:,}".replace(",", space)) for position in positions]
    file = tmp_path_factory.mktemp("positions") / "z.txt"
    file.write_text("\n".join([header, *lines]), encoding="utf-8")
    assert parse_positions(file) == positions


@pytest.mark.parametrize("without", ["3 100", ["3 100"], "1,3 100", "3 100-200 300"])
def test_space_in_a_list_of_slices_never_separates_thousands(without):
    with pytest.raises(ConfigError, match=r"without.*one number or several"):
        validate({"datasets": {"a": {"source": "a.tif", "without": without}}}, require_raw=False)


@settings(derandomize=True, max_examples=25, deadline=None)
@given(
    st.lists(st.integers(100, 999), min_size=2, max_size=6),
    st.sampled_from(
        [
            ("z thickness", "{z} {thickness}", 1),
            ("thickness z", "{thickness} {z}", 1),
            ("Z position (um) thickness (nm)", "{z} {thickness}", 1000),
            ("height section thickness", "{z} {thickness}", 1),
            ("z position in nm", "{grouped}", 1),
            ("section depth [nm]", "{grouped}", 1),
        ]
    ),
)
def test_header_tells_whether_spaces_separate_columns(tmp_path_factory, thicknesses, layout):
    header, line, unit = layout
    positions = list(accumulate(thicknesses))
    lines = [
        line.format(z=z, thickness=thickness, grouped=f"{z:,}".replace(",", " "))
        for z, thickness in zip(positions, thicknesses, strict=True)
    ]
    file = tmp_path_factory.mktemp("positions") / "z.txt"
    file.write_text("\n".join([header, *lines]), encoding="utf-8")
    assert parse_positions(file) == tuple(unit * z for z in positions)


def test_two_columns_without_a_header_are_not_taken_for_thousands(tmp_path):
    (tmp_path / "z.txt").write_text("100 100\n200 110\n310 100\n", encoding="utf-8")
    with pytest.raises(ValueError, match="name the columns"):
        parse_positions(tmp_path / "z.txt")
