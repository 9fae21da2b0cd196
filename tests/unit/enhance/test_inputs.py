"""An opened input knows its geometry, and refuses unsuitable steps."""

from dataclasses import replace
from fractions import Fraction
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile

from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import inputs
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.settings import Enhancement, with_settings
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError
from emdiffuse.runtime.journal import NO_JOURNAL

VALUES = np.random.default_rng(0).integers(0, 255, (5, 8, 9), np.uint8)
FILLING = Enhancement(model_ref("linear"), voxel_size=(24, 4, 4))
DENOISING = Enhancement(model_ref("emdiffuse-n"))


@pytest.fixture
def file(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VALUES, imagej=True, metadata={"axes": "ZYX"})
    return tmp_path / "a.tif"


@pytest.mark.parametrize(
    ("settings", "factor", "pixel"),
    [
        (replace(FILLING, voxel_size=(24, 4, 8), reading=Reading(square_pixels=True)), 6, 4),
        (replace(FILLING, voxel_size=(24, 8, 4), reading=Reading(square_pixels=True)), 6, 4),
        (replace(FILLING, voxel_size=None, factor=Fraction(3)), 3, None),
        (replace(DENOISING, voxel_size=(24, None, None)), 1, None),
    ],
)
def test_survey_measures_the_spacing_in_the_smaller_side_of_a_pixel(settings, factor, pixel):
    data = OpenedInput(VALUES, settings)
    assert (data.survey.factor, data.survey.pixel_size) == (factor, pixel)


def test_gaps_need_two_slices_with_a_spacing_that_can_be_filled():
    with pytest.raises(DataError, match="one image has no gaps"):
        OpenedInput(VALUES[:1], replace(FILLING, voxel_size=None))
    with pytest.raises(DataError, match="--factor"):
        OpenedInput(VALUES[:2], replace(FILLING, voxel_size=None))
    cubic = replace(FILLING, voxel_size=(4, 4, 4))
    assert OpenedInput(VALUES, cubic).decision.fills_gaps  # slices may turn out to be missing
    with pytest.raises(ConfigError):
        OpenedInput(VALUES, cubic, lazy=True)


def test_alignment_of_files_resumes_from_a_folder_of_its_geometry(file, tmp_path):
    def saved(size):
        return inputs.alignment_records(tmp_path / "work", source, size, Reading())[1]

    source = OpenedInput(file, FILLING).raw
    assert saved((24, 4, 4)) == saved((24, 4, 4)) != saved((20, 4, 4))
    assert saved((24, 4, 4)).parent.is_dir()
    assert inputs.alignment_records(None, source, (24, 4, 4), Reading()) == (NO_JOURNAL, None)
    assert inputs.alignment_records(tmp_path, Mock(files=[]), (24, 4, 4), Reading()) == (NO_JOURNAL, None)


def sized_file(folder):
    """Save the stack with voxels of 30 x 4 x 4 nm."""
    metadata = {"axes": "ZYX", "spacing": 30, "unit": "nm"}
    tifffile.imwrite(folder / "a.tif", VALUES, imagej=True, resolution=(0.25, 0.25), metadata=metadata)
    return folder / "a.tif"


@pytest.mark.parametrize(
    ("settings", "spacing"),
    [
        ({}, 30),
        ({"factor": Fraction(6), "override": True}, 6 * 4),
        ({"reading": Reading(positions=(0, 10, 40, 60, 80))}, 80 / 4),
    ],
)
def test_spacing_comes_from_the_settings_or_else_from_the_file(settings, spacing, tmp_path):
    data = OpenedInput(sized_file(tmp_path), replace(FILLING, voxel_size=None, **settings))
    assert (data.size, data.known) == ((spacing, 4, 4), (True, True))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"factor": 2, "voxel_size": (8, 4, 4)}, "`--factor` or `--voxel-size`"),
        ({"factor": 2, "reading": Reading(positions=(0, 1, 3, 4, 6))}, "`--factor` or `--positions`"),
        ({"reading": Reading(positions=(0, 1, 3, 4, 6))}, "pixel size"),
    ],
)
def test_contradictory_or_incomplete_geometry_is_refused(settings, message):
    with pytest.raises((ConfigError, DataError), match=message):
        OpenedInput(VALUES, Enhancement(model_ref("linear"), **settings))


def test_only_an_array_is_placed(file):
    settings = Enhancement(None, place=(1, 2, 3))
    assert [inputs.open_input_source(given, settings, False).start for given in (VALUES, file)] == [
        (1, 2, 3),
        (0, 0, 0),
    ]


def test_mask_counts_as_an_input_and_must_fit(file, tmp_path):
    tifffile.imwrite(tmp_path / "mask.tif", np.ones_like(VALUES))
    data = OpenedInput(file, replace(FILLING, tissue_mask=str(tmp_path / "mask.tif"), align=False))
    assert {file, tmp_path / "mask.tif"} <= set(data.inputs)

    tifffile.imwrite(tmp_path / "mask.tif", np.ones((5, 80, 9), np.uint8))
    with pytest.raises(EmdiffuseError, match=r"mask\.tif"):
        OpenedInput(file, data.settings)


def test_displacement_is_measured_only_in_files_that_nothing_aligns(specimen, tmp_path):
    slices = [np.roll(specimen[z, :128, :128], 9 * (z % 2), axis=1) for z in range(6)]
    tifffile.imwrite(tmp_path / "a.tif", np.stack(slices))
    filling = replace(FILLING, voxel_size=(8, 4, 4), align=False)
    assert OpenedInput(tmp_path / "a.tif", filling).is_displaced
    for settings in (DENOISING, replace(filling, align=None)):
        assert not OpenedInput(tmp_path / "a.tif", settings).is_displaced


def test_instrument_aligns_slices_once_their_pixels_are_square(specimen):
    tissue = specimen[:4, :96, :96]
    slices = tissue[:, ::2].copy()
    slices[2] = np.roll(slices[2], 7, axis=1)
    keys = {"instrument": "serial-sections", "voxel_size": (20, 20, 10), "square_pixels": True}
    data = OpenedInput(slices, with_settings(FILLING, keys))
    assert (data.source.shape, data.canonical.size) == (tissue.shape, (20, 10, 10))
    assert np.corrcoef(data.source.read(2, 3).ravel(), tissue[2].ravel())[0, 1] > 0.8


@pytest.mark.parametrize("keys", [{"without": "0"}, {"instrument": "fib-sem"}])
def test_named_denoiser_of_a_volume_notices_a_missing_file(keys, tmp_path):
    for z in (0, 1, 2, 4):
        tifffile.imwrite(tmp_path / f"s{z}.tif", VALUES[z])
    settings = replace(DENOISING, voxel_size=(4, 4, 4))
    assert OpenedInput(tmp_path, settings).raw.shape[0] == 4, "separate images need no order"
    with pytest.raises(DataError, match="missing"):
        OpenedInput(tmp_path, with_settings(settings, keys))
    assert 3 in OpenedInput(tmp_path, with_settings(settings, keys | {"repair": True})).raw.missing


def test_slices_may_differ_in_size_only_if_they_get_aligned(tmp_path):
    for z, image in enumerate(VALUES):
        tifffile.imwrite(tmp_path / f"s{z}.tif", image[z % 2 :])
    settings = with_settings(DENOISING, {"align": True, "voxel_size": (4, 4, 4)})
    with pytest.raises(DataError, match="same shape"):  # only a volume is aligned
        OpenedInput(tmp_path, settings)
    volume = OpenedInput(tmp_path, with_settings(settings, {"instrument": "serial-sections"}))
    assert volume.raw.shape == VALUES.shape
