"""How `init` opens a source, and checks its voxel size and its geometry."""

from dataclasses import replace
from fractions import Fraction
from pathlib import Path

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.discovery import InputDataset
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.project.creation import geometry
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.survey import describe_dataset
from emdiffuse.runtime.errors import ConfigError, DataError


@pytest.fixture(autouse=True)
def _stack():
    values = np.arange(5 * 6 * 7, dtype=np.uint8).reshape(5, 6, 7)
    tifffile.imwrite("a.tif", values, imagej=True, metadata={"axes": "ZYX"})
    tifffile.imwrite("sized.tif", values, resolution=(2e6, 1e6), resolutionunit="centimeter")


def size_of(name, is_volume=True, **options):
    opening = SourceOptions(**options)
    return opening.size_of(opening.open(name), is_volume)


def described(**options):
    return describe_dataset(InputDataset.from_source("a.tif"), SourceOptions(**options))[0]


def test_factor_multiplies_the_shorter_side_of_a_pixel():
    assert size_of("sized.tif", factor=Fraction(3)) == pytest.approx((15, 10, 5))
    assert size_of("sized.tif", is_volume=False, factor=Fraction(3)) == (None, 10, 5)
    with pytest.raises(DataError, match="does not state its pixel size"):
        size_of("a.tif", factor=Fraction(3))
    with pytest.raises(ConfigError, match="not both"):
        size_of("a.tif", factor=Fraction(3), voxel_size=(4, 4, 4))


def test_spacing_follows_from_positions_unless_it_is_given():
    reading = Reading(positions=(0, 10, 30, 50, 80))
    assert size_of("a.tif", reading=reading) == (20, None, None)
    assert size_of("a.tif", reading=reading, voxel_size=(7, 2, 2)) == (7, 2, 2)


def test_options_become_the_keys_of_a_dataset():
    opening = SourceOptions(reading=Reading(crop=Crop(y=(1, 5))), repair=True, tissue_mask="m.tif")
    assert opening.dataset_keys(is_volume=False) == {"crop": {"y": [1, 5]}, "tissue_mask": "m.tif"}
    assert opening.dataset_keys(is_volume=True)["repair"] is True
    cleaning = SourceOptions(stripes=True, brightness=True)
    assert cleaning.dataset_keys(is_volume=True) == {"repair": ["stripes", "brightness"]}
    assert cleaning.dataset_keys(is_volume=False) == {"repair": ["stripes"]}


def test_resliced_stack_is_read_with_its_gaps_along_z(caplog):
    caplog.set_level("INFO", "emdiffuse")
    data = geometry.checked_volume(described(voxel_size=(10, 40, 10)), Path())
    assert (data.shape, data.size, data.opening.reading.axes) == ((6, 5, 7), (40, 10, 10), "yzx")
    assert data.open_source().shape == (6, 5, 7)
    assert caplog.messages == ["a.tif: it seems to be resliced, so it is read with `axes: yzx`"]


@pytest.mark.parametrize(
    "options",
    [
        {"reading": Reading(axes="zyx")},
        {"reading": Reading(crop=Crop(y=(0, 5)))},
        {"reading": Reading(square_pixels=True)},
        {"repair": True},
        {"tissue_mask": "sized.tif"},
    ],
)
def test_axes_stay_if_an_option_refers_to_them(options, caplog):
    data = replace(described(voxel_size=(10, 40, 10)), opening=SourceOptions(**options))
    assert geometry.checked_volume(data, Path()) is data
    assert "resliced" in caplog.text
