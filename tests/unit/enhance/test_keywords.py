"""Keywords become settings."""

from dataclasses import replace

import numpy as np
import pytest

from emdiffuse.config.instruments import Instrument
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.runtime.errors import ConfigError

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
        ({}, {"place": (20, 30)}, {"place": (0, 20, 30)}),
        ({"repair": True}, {"repair": "stripes"}, {"stripes": True}),
        (
            {},
            {"instrument": "sbf-sem", "align": False},
            {"instrument": "sbf-sem", "thickness": 1, "align": False},
        ),
    ],
)
def test_keyword_sets_its_field_and_those_that_it_implies(before, keywords, after):
    assert with_settings(replace(PLAIN, **before), keywords) == replace(PLAIN, **after)


@pytest.mark.parametrize(
    ("keywords", "message"),
    [
        ({"stepz": 1}, "`stepz`.*`steps?`"),
        ({"thickness": 1.5}, "`thickness` is 1.5.*0 to 1"),
        ({"factor": (1, 2)}, "`factor`.*a number"),
        ({"place": (1, np.inf)}, "`place`.*3 numbers"),
        ({"tissue_mask": 3}, "`tissue_mask`.*int"),
    ],
)
def test_invalid_keyword_is_explained(keywords, message):
    with pytest.raises(ConfigError, match=message):
        with_settings(PLAIN, keywords)


@pytest.mark.parametrize(("is_named", "model"), [(True, model_ref("linear")), (False, None)])
def test_instrument_chooses_the_model_unless_one_is_named(is_named, model):
    settings = with_settings(
        Enhancement(model_ref("linear"), model_named=is_named), {"instrument": "SBF-SEM"}
    )
    assert (settings.model, settings.instrument, settings.thickness) == (model, Instrument.sbf_sem, 1)
