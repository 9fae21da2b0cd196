"""Keywords become settings, and settings become the command or the call that repeats them."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import DEFAULT_MODEL
from emdiffuse.enhance.command import command_line, enhance_command, python_call
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.remedies import Export, Remedy

PLAIN = Enhancement(None)


@pytest.mark.parametrize(
    ("before", "keywords", "after"),
    [
        ({}, {"drift": "remove"}, {"drift": "remove", "align": True}),
        ({}, {"drift": "keep"}, {}),
        ({"align": "if-needed"}, {"drift": "remove"}, {"drift": "remove", "align": "if-needed"}),
        ({"voxel_size": (8, 4, 4)}, {"factor": "5/2"}, {"factor": 2.5}),
        ({"factor": 2}, {"voxel_size": (8, 4, 4)}, {"voxel_size": (8, 4, 4)}),
        ({"thickness": 1}, {"thickness": 0}, {}),
        ({}, {"thickness": "1"}, {"thickness": 1}),
    ],
)
def test_keyword_sets_its_field_and_those_that_it_implies(before, keywords, after):
    assert with_settings(replace(PLAIN, **before), keywords) == replace(PLAIN, **after)


@pytest.mark.parametrize(
    ("keywords", "message"),
    [
        ({"stepz": 1}, "there is no setting `stepz`; did you mean `step`?"),
        ({"thickness": 1.5}, "`thickness` is 1.5, but must be a fraction of the slice spacing, 0 to 1"),
        ({"factor": (1, 2)}, "`factor` is (1, 2), but needs a number"),
        ({"place": (1, np.inf)}, "`place` is (1, inf), but needs 3 numbers (z, y, x)"),
        ({"tissue_mask": 3}, "`tissue_mask` is a int, but needs a path or an array"),
    ],
)
def test_invalid_keyword_is_explained(keywords, message):
    with pytest.raises(ConfigError) as caught:
        with_settings(PLAIN, keywords)
    assert str(caught.value) == message


@pytest.mark.parametrize(("is_named", "model"), [(True, model_ref("linear")), (False, None)])
def test_instrument_chooses_the_model_unless_one_is_named(is_named, model):
    settings = with_settings(
        Enhancement(model_ref("linear"), model_named=is_named), {"instrument": "SBF-SEM"}
    )
    assert (settings.model, settings.instrument, settings.thickness) == (model, Instrument.sbf_sem, 1)


@pytest.mark.parametrize(
    ("name", "keywords", "options"),
    [
        ("enhance", {"uncertainty": True}, " --uncertainty a.uncertainty.tif"),
        ("check", {"uncertainty": True}, ""),
        ("check", {"tile": 128, "crop": {"y": (2, 9)}}, " --crop y=2:9 --tile 128"),
        (
            "check",
            {"repair": True, "neighbours": False, "thickness": 1.0},
            " --thickness 1 --repair --no-neighbours",
        ),
    ],
)
def test_command_line_has_an_option_for_each_changed_setting(name, keywords, options):
    command = command_line(name, ["a.tif", "-b.tif"], with_settings(PLAIN, keywords))
    assert command == f"emdiffuse {name} a.tif ./-b.tif{options}"


def test_command_line_cannot_express_arrays():
    assert command_line("check", ["a.tif", np.ones(2)], PLAIN) is None
    assert command_line("check", ["a.tif"], with_settings(PLAIN, {"tissue_mask": np.ones((2, 2))})) is None


def test_python_call_is_repeated_with_a_remedy():
    keywords = {"tissue_mask": np.ones((2, 2)), "place": np.ones(1), "factor": 2, "axes": None}
    call = python_call("check", np.ones((2, 2)), DEFAULT_MODEL, keywords)
    expected = "emdiffuse.check(data, tissue_mask=tissue_mask, place=array([1.]), nan='mask')"
    assert call.corrected(Remedy({"factor": None, "nan": "mask"})) == expected and not call.wants_volume


def test_python_call_reads_an_exported_copy_unless_it_selects_a_part():
    remedy = Remedy({}, export=Export("a.tif", "b.tif"))
    corrected = python_call("restore", Path("a.tif"), "linear", {}).corrected(remedy)
    assert (
        corrected
        == "emdiffuse export a.tif b.tif` in a shell, and then `emdiffuse.restore('b.tif', 'linear')"
    )
    assert python_call("restore", "a.tif", "linear", {"channel": 0}).corrected(remedy) is None


@pytest.mark.parametrize(
    ("source", "dtype", "paths"),
    [("a.png", "f4", "a.png a_restored.tif"), ("a.png", "u1", "a.png"), ("a.mrc", "f4", "a.mrc")],
)
def test_command_names_a_tiff_if_a_png_would_round_the_result(source, dtype, paths):
    assert enhance_command(source, PLAIN, np.dtype(dtype)) == f"emdiffuse enhance {paths}"
