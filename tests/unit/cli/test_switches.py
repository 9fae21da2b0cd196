"""A switch takes the values of its key, or refuses them; it never takes one for a path."""

import shlex
from pathlib import Path

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter1d
from typer.main import get_command
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.cli.app import STAGES_PANEL
from emdiffuse.config import read_config
from emdiffuse.runtime.errors import ConfigError

COMMANDS = get_command(app).commands
REQUIRED = {"init": "--raw a", "watch": "--out b", "adapt": "--out b", "import-weights": "--task t --out b"}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def parsed(line):
    name, *words = shlex.split(line)
    return COMMANDS[name].make_context(name, words).params


def run(line):
    return CliRunner().invoke(app, line.split(), catch_exceptions=False).output


@pytest.mark.parametrize(
    "name", [name for name in COMMANDS if COMMANDS[name].rich_help_panel != STAGES_PANEL]
)
def test_every_switch_takes_true_and_false_in_any_position(name):
    parameters = COMMANDS[name].params
    paths = " ".join("./a" for each in parameters if each.param_type_name == "argument" and each.required)
    rest = f"{paths} {REQUIRED.get(name, '')}"
    for option in (each for each in parameters if getattr(each, "is_flag", False)):
        switch = option.opts[0]
        bare = parsed(f"{name} {switch} {rest}")
        assert bare[option.name] is True
        assert parsed(f"{name} {switch} True {rest}") == parsed(f"{name} {rest} {switch}=yes") == bare
        assert parsed(f"{name} {rest} {switch} false") == bare | {option.name: False}
        for word in ("stripe", "2", "0.5"):
            for line in (f"{name} {rest} {switch} {word}", f"{name} {switch} {word} {rest}"):
                with pytest.raises(ConfigError, match=f"^{switch}: '{word}' is not one of"):
                    parsed(line)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("a --repair stripes", {"repair": ("stripes",), "output": None}),
        ("--repair Stripes a.tif b", {"repair": ("stripes",), "source": "a.tif", "output": "b"}),
        ("a --repair=stripes,brightness", {"repair": ("stripes", "brightness")}),
        ("a --repair [stripes, brightness] b.h5", {"repair": ("stripes", "brightness"), "output": "b.h5"}),
        ("a --repair --repair stripes", {"repair": ("slices", "stripes")}),
        ("a --align if-needed", {"align": "if-needed", "output": None}),
        ("a --align elastic", {"align": True, "output": None}),
        ("a --no-align false", {"align": True}),
        ("a cleaned --repair", {"repair": True, "output": "cleaned"}),
        ("a --repair stripes.tif", {"repair": True, "output": "stripes.tif"}),
        ("a --align rigid/", {"align": True}),
        ("a --align ./2024", {"align": True}),
        ("a --repair -- stripes", {"repair": True, "output": "stripes"}),
        ("a --series --repair stripes", {"repair": False, "output": "stripes"}),
    ],
)
def test_word_after_a_switch_is_its_value_or_an_ordinary_path(words, expected):
    assert parsed(f"enhance {words}").items() >= expected.items()


@pytest.mark.parametrize(
    "words",
    ["--align rigid", "--align '{method: shift}'", "--repair stripes,x", "--repair=x", "--repair stripes x"],
)
def test_value_that_a_switch_cannot_take_is_refused(words):
    with pytest.raises(ConfigError, match=f"^{words.replace('=', ' ').split()[0]}: .* is not one of true"):
        parsed(f"enhance a {words}")


def test_folder_with_the_name_of_a_value_stays_the_input_and_never_becomes_the_output():
    Path("slices").mkdir()
    assert parsed("enhance --repair slices b").items() >= {"source": "slices", "repair": True}.items()
    with pytest.raises(ConfigError, match="write --repair=slices"):
        parsed("enhance a --repair slices")


@pytest.mark.parametrize("source", ["scans", "scan*"])
def test_existing_input_may_follow_a_switch_but_no_existing_output(source):
    Path("scans").mkdir()
    Path("scan_1.tif").touch()
    assert parsed(f"enhance --overwrite {source} b")["source"] == source
    with pytest.raises(ConfigError, match="is not one of"):
        parsed(f"enhance a --overwrite {source}")


@pytest.mark.parametrize(("value", "has_map"), [("true", True), ("false", False)])
def test_uncertainty_takes_the_values_of_its_key_besides_a_file(value, has_map, specimen):
    tifffile.imwrite("a.tif", specimen[0, :48, :48])
    run(f"enhance a.tif --uncertainty {value}")
    assert Path("a_restored.uncertainty.tif").exists() is has_map and not Path(value).exists()


@pytest.fixture
def curtains(specimen):
    """Write slices with stripes of 14 grey levels, and return them without."""
    truth = specimen[:4, :128, :128] * 0.7 + 40
    stripes = gaussian_filter1d(np.random.default_rng(0).normal(size=(4, 1, 128)), 1)
    tifffile.imwrite(
        "a.tif", (truth + 14 * stripes / stripes.std()).astype(np.uint8), photometric="minisblack"
    )
    return truth


@pytest.mark.slow
@pytest.mark.parametrize("align", [False, True])
def test_advised_repair_removes_stripes_by_every_entrance(align, curtains):
    command = f"enhance a.tif b.tif --model linear --factor 2 --align {align}"
    assert "`--repair stripes`" in run(command)
    assert "WARNING a.tif: vertical" not in run(f"{command} --repair stripes")
    assert "Stripes were removed." in run("provenance b.tif")

    written = tifffile.imread("b.tif")
    assert (written[::2] - curtains).mean(axis=1).std() < 14 / 2
    lazy = emdiffuse.restore("a.tif", "linear", factor=2, align=align, repair=["stripes"])
    np.testing.assert_array_equal(lazy, written)
    assert "--repair stripes" in lazy.command


def test_repair_evens_the_brightness_and_reaches_a_project(specimen):
    offsets = np.array([0, 30, 0, 30])[:, None, None]
    tifffile.imwrite(
        "a.tif", (specimen[:4, :64, :64] // 2 + offsets).astype(np.uint8), photometric="minisblack"
    )
    run("enhance a.tif b.tif --model linear --factor 2 --repair brightness")
    assert np.ptp(tifffile.imread("b.tif").mean(axis=(1, 2))) < 30 / 5

    run("init run --yes --raw a.tif --voxel-size 20,10,10 --repair stripes,brightness")
    assert read_config("run/config.yaml").datasets["a"].repair == ("stripes", "brightness")


@pytest.mark.slow
def test_only_the_repair_that_separate_images_lack_is_said_to_have_no_effect(curtains):
    assert "no effect" not in run("enhance a.tif b.tif --repair stripes")
    assert "`--repair brightness` has no effect" in run("enhance a.tif c.tif --repair stripes,brightness")
    written = tifffile.imread("c.tif")
    assert (written - curtains).mean(axis=1).std() < 14 / 2
    np.testing.assert_array_equal(written, tifffile.imread("b.tif"))
