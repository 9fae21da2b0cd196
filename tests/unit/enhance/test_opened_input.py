"""An opened input knows its geometry, refuses unsuitable steps, and passes its settings to the alignment."""

import logging
from dataclasses import replace
from fractions import Fraction
from pathlib import Path
from unittest.mock import ANY, Mock, call

import numpy as np
import pytest
import tifffile

from emdiffuse.config import Dataset
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.decision.steps import Enlarge
from emdiffuse.enhance import hints, inputs
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.journal import NO_JOURNAL
from emdiffuse.runtime.progress import logger

VALUES = np.random.default_rng(0).integers(0, 255, (5, 8, 9), np.uint8)
FILLING = Enhancement(model_ref("linear"), voxel_size=(24, 4, 4))
DENOISING = Enhancement(model_ref("emdiffuse-n"))


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(inputs, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.fixture
def file(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VALUES, imagej=True, metadata={"axes": "ZYX"})
    return tmp_path / "a.tif"


@pytest.fixture
def aligned(monkeypatch):
    aligned = Mock(return_value=("aligned", Mock(sentence="in short")))
    monkeypatch.setattr("emdiffuse.registration.align_stack.aligned", aligned)
    monkeypatch.setattr("emdiffuse.registration.align_stack.summarise_alignment", lambda *_: "in full")
    return aligned


@pytest.mark.parametrize(
    ("in_file", "settings", "volumetric", "size", "known"),
    [
        (None, {}, False, (1, 1, 1), (False, False)),
        ((30, None, None), {}, False, (30, 1, 1), (True, False)),
        ((30, 4, 4), {}, False, (30, 4, 4), (True, True)),
        ((None, 4, 4), {}, False, (ANY, 4, 4), (False, True)),
        (None, {"factor": Fraction(5, 2)}, True, (2.5, 1, 1), (True, False)),
        ((30, 5, 4), {"factor": Fraction(6)}, True, (24, 5, 4), (True, True)),
        ((30, 5, 4), {"reading": Reading(positions=(0, 10, 40))}, True, (20, 5, 4), (True, True)),
    ],
)
def test_voxel_size_comes_from_the_settings_and_the_file(in_file, settings, volumetric, size, known, stub):
    agreed = stub(
        "agreed_voxel_size", side_effect=lambda source, stated, *_, **__: stated or (7, *in_file[1:])
    )
    source = Mock(voxel_size=in_file, stated_size=in_file, shape=(3, 8, 9))
    assert inputs._voxel_size(source, Enhancement(None, **settings), volumetric) == (size, known)
    assert not agreed.called or agreed.call_args.kwargs == {"images": not volumetric, "square": True}


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"factor": 2, "voxel_size": (8, 4, 4)}, "`--factor` or `--voxel-size`"),
        ({"factor": 2, "reading": Reading(positions=(0, 1, 3))}, "`--factor` or `--positions`"),
        ({"reading": Reading(positions=(0, 1, 3))}, "positions need the pixel size"),
    ],
)
def test_contradictory_or_incomplete_geometry_is_refused(settings, message):
    source = Mock(voxel_size=None, stated_size=(None, 4, None), shape=(3, 8, 9))
    with pytest.raises((ConfigError, DataError), match=message):
        inputs._voxel_size(source, Enhancement(None, **settings), True)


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
    assert (data.lazy, data.bottom_up) == (False, False)


def test_gaps_need_two_slices_with_a_spacing_that_can_be_filled():
    with pytest.raises(DataError, match="one image has no gaps"):
        OpenedInput(VALUES[:1], replace(FILLING, voxel_size=None))
    with pytest.raises(DataError, match="--factor"):
        OpenedInput(VALUES[:2], replace(FILLING, voxel_size=None))
    cubic = replace(FILLING, voxel_size=(4, 4, 4))
    assert OpenedInput(VALUES, cubic).decision.fills_gaps  # slices may turn out to be missing
    with pytest.raises(ConfigError):
        OpenedInput(VALUES, cubic, lazy=True)


def test_model_with_context_needs_several_slices(stub):
    stub("read_description", Mock(fills_gaps=False, context=1))
    opened = stub("open_input_source", side_effect=inputs.open_input_source)
    with pytest.raises(DataError):
        OpenedInput(VALUES[:1], DENOISING)
    assert opened.call_args.kwargs == {"images": False}


@pytest.mark.parametrize(
    ("changes", "is_located"),
    [({}, True), ({"align": True}, False), ({"reading": Reading(square_pixels=True)}, False)],
)
def test_mask_is_an_input_and_is_located_early_if_the_grid_stays(changes, is_located, stub):
    stub("open_tissue_mask", Mock(files=[Path("mask.tif")]))
    located = stub("locate_tissue")
    data = OpenedInput(VALUES, replace(FILLING, tissue_mask="mask.tif", **changes))
    assert Path("mask.tif") in data.inputs and located.called is is_located


def test_segmentation_and_earlier_result_get_a_warning(file, stub):
    warned, inspected = stub("warn_once"), stub("is_segmentation", True)
    stub("is_result", True)
    OpenedInput(file, FILLING, lazy=True)
    OpenedInput(VALUES, FILLING)
    OpenedInput(VALUES, DENOISING)
    assert not warned.called
    OpenedInput(file, FILLING)
    np.testing.assert_array_equal(inspected.call_args.args[0], VALUES[2:3])
    assert "segmentation" in warned.call_args.args[0]
    OpenedInput(file, DENOISING)
    assert "already a result" in warned.call_args.args[0]


def to_align(settings, method="elastic", lazy=False, images=False, steps=()):
    """Return an input with voxels of 24 x 8 x 4 nm, whose decision has an alignment."""
    data = OpenedInput(VALUES, DENOISING, lazy=lazy)
    data.raw = Mock(with_file_names=str)
    data.size = (24, 8, 4)
    data.settings = settings
    data.decision = Mock(alignment=method, images=images, step=lambda kind: kind in steps)
    return data


@pytest.mark.parametrize(
    ("method", "lazy", "is_large", "aligning"),
    [("elastic", False, True, True), ("if-needed", True, False, False), ("elastic", True, True, None)],
)
def test_volume_of_an_instrument_is_converted_and_screened_before_its_alignment(
    method, lazy, is_large, aligning, aligned, stub, monkeypatch
):
    converted = stub("canonical_source", (source := Mock(), None))
    stub("is_screened_in_parts", is_large)
    stub("alignment_records", ("journal", "saved"))
    monkeypatch.setattr(
        "emdiffuse.acquisition.defects.screening.screen_stack", screened := Mock(return_value=source)
    )
    data = to_align(Enhancement(None, instrument=Instrument.fib_sem, drift="remove"), method, lazy)
    assert data.source == "aligned" and data.source_size == (24, 4, 4)
    options = {"images": False, "reading": Reading(), "override": True, "log_shape": False}
    assert converted.call_args == call(data.raw, (24, 8, 4), **options)
    assert screened.call_args == (
        None if aligning is None else call(source, aligning=aligning, journal="journal")
    )
    options = {"drift": "remove", "any_angle": method == "elastic", "pixel_size": 4}
    assert aligned.call_args == call(source, 6, method, journal="journal", saved="saved", **options)


@pytest.mark.parametrize(
    ("data_bar", "steps", "summary"), [("auto", (), "in full"), (0, (Enlarge,), "in short")]
)
def test_images_are_aligned_as_they_are_stored(data_bar, steps, summary, aligned, log):
    settings = Enhancement(None, instrument=Instrument.fib_sem, reading=Reading(data_bar=data_bar))
    data = to_align(settings, images=True, steps=steps)
    assert data.source == "aligned" and aligned.call_args.args[0] is data.raw
    assert data.raw.look_for_data_bar.called is (data_bar == "auto")
    assert log.messages[-1].endswith(summary)


@pytest.mark.parametrize("data_bar", ["auto", 0])
def test_images_of_a_project_are_aligned_with_its_settings(data_bar, aligned, stub, log):
    opened, agreed = stub("open_combined", source := Mock()), stub("agreed_voxel_size", (24, 8, 4))
    stub("ConversionSettings")
    records = stub("alignment_records", ("journal", "saved"))
    reading = Reading(data_bar=data_bar)
    dataset = Mock(
        Dataset, aligned_by="shift", reading=reading, source="a.tif", float32=True, square_pixels=False
    )
    dataset.configure_mock(alignment=Mock(drift="remove"), instrument=Instrument.fib_sem)
    assert inputs.aligned_images(dataset, "work", (1, 3)) == "aligned"
    assert opened.call_args == call("a.tif", reading, images=True, canvas=True)
    assert agreed.call_args.kwargs == {"images": False, "square": True}
    assert records.call_args == call("work", source, (24, 8, 4), reading, (1, 3))
    options = {"drift": "remove", "any_angle": False, "pixel_size": 4}
    assert aligned.call_args == call(source, 6, "shift", journal="journal", saved="saved", **options)
    assert source.dtype == np.float32 and source.look_for_data_bar.called is (data_bar == "auto")
    assert log.messages[-1].endswith("in full")


def test_alignment_of_files_resumes_from_a_folder_of_its_geometry(file, tmp_path):
    def saved(size):
        return inputs.alignment_records(tmp_path / "work", source, size, Reading())[1]

    source = OpenedInput(file, FILLING).raw
    assert saved((24, 4, 4)) == saved((24, 4, 4)) != saved((20, 4, 4))
    assert saved((24, 4, 4)).parent.is_dir()
    assert inputs.alignment_records(None, source, (24, 4, 4), Reading()) == (NO_JOURNAL, None)
    assert inputs.alignment_records(tmp_path, Mock(files=[]), (24, 4, 4), Reading()) == (NO_JOURNAL, None)


def test_displacement_is_measured_only_in_files_that_nothing_aligns(file, monkeypatch):
    monkeypatch.setattr("emdiffuse.registration.stacks.alignment_check.needs_alignment", lambda *_: True)
    assert OpenedInput(file, FILLING).is_displaced()
    assert not OpenedInput(VALUES, FILLING).is_displaced()
    for settings in (
        DENOISING,
        replace(FILLING, align=True),
        replace(FILLING, instrument=Instrument.fib_sem),
    ):
        assert not OpenedInput(file, settings).is_displaced()


def test_geometry_is_doubted_only_for_a_volume(file, stub):
    stub("doubt_about_geometry", side_effect=lambda raw, size, instrument, reads_images: [reads_images])
    assert OpenedInput(file, FILLING).doubt() == OpenedInput(VALUES, FILLING).doubt() == [True]
    assert OpenedInput(file, DENOISING).doubt() is None


@pytest.mark.parametrize("images", [False, True])
def test_only_a_volume_is_repaired_and_only_an_array_is_placed(images, stub):
    opened = stub("open_combined", side_effect=lambda *_, **__: Mock(start=(0, 0, 0)))
    settings = Enhancement(None, repair=True, align=True, place=(1, 2, 3))
    assert inputs.open_input_source(VALUES, settings, images).start == (1, 2, 3)
    assert inputs.open_input_source("a.tif", settings, images).start == (0, 0, 0)
    assert opened.call_args.kwargs == {"repair": not images, "images": images, "canvas": True}


UNFILLED = "the slices are 80 nm apart, but the gaps between them will not be filled"


@pytest.mark.parametrize(
    ("settings", "displaced", "expected"),
    [
        (FILLING, False, "thin slices are assumed, as in FIB-SEM"),
        (
            replace(FILLING, thickness=1),
            True,
            "the slices are not aligned, so membranes will zigzag in side views",
        ),
        (replace(DENOISING, voxel_size=(80, 4, 4)), False, UNFILLED),
        (replace(DENOISING, voxel_size=(81, 4, 4)), False, ""),
        (replace(DENOISING, voxel_size=(4, 4, 4)), False, ""),
    ],
)
def test_hint_says_what_the_instrument_would_change(settings, displaced, expected):
    assert hints._shortcomings(OpenedInput(VALUES, settings), displaced) == expected


def test_positions_do_not_contradict_the_spacing_in_the_file(stub):
    agreed = stub("agreed_voxel_size", (30, 5, 4))
    inputs._pixel_size_with_positions(Mock(stated_size=(30, 5, 4)), Enhancement(None))
    assert agreed.call_args.args[1] == (30, 5, 4)
