"""The settings that a conversion records, and those that the workflow expects of it."""

import numpy as np
import pytest

from emdiffuse.acquisition.conversion import provenance
from emdiffuse.acquisition.conversion.provenance import ConversionSettings, conversion_provenance
from emdiffuse.acquisition.conversion.surveying import inspect_dataset
from emdiffuse.config import Dataset, Degrade
from emdiffuse.config.datasets import Disturbances
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.survey import InputSurvey

ORIGIN = stage_provenance("acquire", "a", {})
SIZE = {"z": 30, "y": 5, "x": 5}


def dataset(**keys):
    return Dataset.model_validate({"source": "a.h5:/raw"} | keys)


def expected_settings(chosen, **recorded):
    return conversion_provenance(chosen, stage_provenance("acquire", "a", recorded)).settings


def test_settings_name_newer_options_only_if_they_are_used():
    plain = ConversionSettings.of(dataset()).settings()
    assert not {"float32", "brightness", "aligned_by"} & plain.keys(), "these would change earlier hashes"
    assert (plain["within"], plain["voxel_size"], plain["kind"]) == (":/raw", [], "volume")
    assert ConversionSettings.of(dataset(crop={"x": (1, 9)})).settings()["reading"]["crop"]["x"] == [1, 9]
    aligned = ConversionSettings.of(dataset(images=True, instrument="fib-sem", float32=True))
    changes = {"within": "", "kind": "images", "float32": True, "aligned_by": "if-needed"}
    assert aligned.settings() == plain | changes and not aligned.is_aligned_later
    assert ConversionSettings.of(dataset(instrument="fib-sem")).is_aligned_later
    assert ConversionSettings.of(dataset(voxel_size=SIZE | {"override": True})).override


@pytest.mark.parametrize(
    ("keys", "size", "float32"),
    [
        ({"float32": False}, [60, 4, 4], None),
        ({"voxel_size": {"z": 30}}, [30, 4, 4], True),
        ({"voxel_size": SIZE, "square_pixels": True, "float32": True}, [60, 4, 4], True),
    ],
)
def test_what_was_found_in_the_files_is_taken_from_the_earlier_conversion(keys, size, float32):
    settings = expected_settings(
        dataset(**keys), voxel_size=[60, 4, 4], float32=True, turned=True, invert=True
    )
    assert (settings["voxel_size"], settings.get("float32")) == (size, float32)
    assert settings["turned"] and not settings["invert"]


@pytest.mark.parametrize(
    ("pairs", "changes"),
    [
        ({"scale": 2, "roles": ["p", "q"]}, {"scale": 2, "roles": ["p", "q"]}),
        ({"scans": ["p", "q"], "only": ["1"]}, {"scale": 1, "scans": ["p", "q"], "only": ["1"]}),
    ],
)
def test_settings_of_pairs(pairs, changes):
    usual = {"kind": "pairs", "pattern": None, "voxel_size": [30, 5, 5], "keep_going": False, "invert": False}
    chosen = dataset(source=None, pairs={"folder": "raw"} | pairs, voxel_size=SIZE)
    assert expected_settings(chosen) == usual | changes
    assert expected_settings(chosen.but(channel=1))["reading"]["channel"] == 1


def test_derived_dataset_does_not_depend_on_the_name_of_its_origin():
    first, second = (
        provenance.degradation_provenance("b", Degrade(dataset=name), True, ORIGIN) for name in "xy"
    )
    assert first == second and first.settings["kind"] == "images"
    assert provenance.thinning_provenance("b", 3, 0.5, ORIGIN).settings == {"factor": 3, "thickness": 0.5}
    disturbed = provenance.thinning_provenance("b", 3, 0.5, ORIGIN, Disturbances(noise=0.1))
    assert disturbed.settings["disturbances"]["noise"] == 0.1


@pytest.mark.parametrize(
    ("keys", "with_survey", "expected"),
    [
        ({}, True, (InputSurvey(True, 7.5, pixel_size=4, has_spacing=True), True)),
        ({"positions": [0, 10, 40]}, True, (InputSurvey(True, 5, pixel_size=4, has_spacing=True), True)),
        ({"images": True}, False, (None, True)),
        ({"float32": False}, False, (None, False)),
    ],
)
def test_inspection_finds_the_factor_and_few_counts(keys, with_survey, expected):
    source = ArraySource(np.arange(75, dtype=np.uint8).reshape(3, 5, 5) % 3)
    source.voxel_size = (30, 6, 4)
    assert inspect_dataset(dataset(square_pixels=True, **keys), with_survey, lambda: source) == expected
