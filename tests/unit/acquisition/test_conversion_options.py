"""What each option of a conversion does to a tiny stack. The search for defects is replaced."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition import acquire as acquisition
from emdiffuse.acquisition.acquire import acquire, canonical_source
from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.config.reading import Reading
from emdiffuse.readers.arrays import ArraySource, open_array
from emdiffuse.runtime.errors import ConfigError, DataError, EmdiffuseError
from emdiffuse.stores.facts import Artefact
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import open_volume

VALUES = np.random.default_rng(0).integers(1, 200, (4, 12, 14), np.uint8)
SIZE = (40.0, 5.0, 5.0)
STRIPES = (Artefact(kind="vertical stripes", amount=2, unit="grey levels"),)
OUT = Path("a.ome.zarr")


@pytest.fixture(autouse=True)
def steps(tmp_path, monkeypatch, caplog):
    """Record the names of the replaced steps that a conversion runs."""
    monkeypatch.chdir(tmp_path)
    caplog.set_level("INFO")
    names = []

    def replace(function, name, result):
        monkeypatch.setattr(acquisition, function, lambda first, *_: names.append(name) or result(first))

    replace("correct_odd_slices", "screen", lambda source: source)
    replace("DestripedSource", "destripe", lambda source: vars(source).update(destriped=True) or source)
    replace("EqualisedSource", "equalise", lambda source: vars(source).update(evened=True) or source)
    replace(
        "StoredCellStatistics", "record", lambda _: SimpleNamespace(write=lambda *_: names.append("write"))
    )
    replace("examine_stack", "examine", lambda volume: volume.facts)
    monkeypatch.setattr(acquisition, "find_artefacts", lambda source, _: STRIPES)
    return names


def source_of(values=VALUES, **attributes):
    source = ArraySource(values)
    vars(source).update(attributes)
    return source


def converted(source, size=SIZE, **options):
    acquire(source, size, OUT, "a", **options)
    return open_volume(OUT)


def test_plain_conversion_changes_nothing(steps, caplog):
    volume = converted(source_of(bar=2), reading=Reading(data_bar=2))
    facts = volume.facts
    np.testing.assert_array_equal(volume.array[:, :, :], VALUES)
    assert steps == ["screen", "record", "write", "examine"] and facts.valid == (0, 10, 0, 14)
    assert (facts.artefacts, facts.destriped, facts.evened, facts.findings) == (STRIPES, False, False, None)
    assert not any(
        facts.made.settings.get(key) for key in ("repair", "invert", "float32", "turned", "altered")
    )
    assert "found 4 slices of 12 x 14 pixels, uint8" in caplog.text and "stored as" not in caplog.text


def test_options_are_applied_and_recorded(steps):
    source = source_of(channel="BSE", corrected={"inverted": 1}, upright=False, voxel_size=(9, 9, 9))
    options = dict.fromkeys(("repair", "stripes", "brightness", "invert", "float32", "override"), True)
    survey = InputSurvey(True, 8)
    reading = Reading(positions=(0, 30, 80, 120), crop={"x": (0, 14)})
    volume = converted(source, reading=reading, thickness=0.5, survey=survey, **options)
    facts = volume.facts
    assert steps == ["screen", "destripe", "equalise", "record", "write", "examine"] and source.repair
    assert facts.destriped and facts.evened and facts.intensity.invert and volume.array.dtype == np.float32
    assert (facts.thickness, facts.positions, facts.survey) == (0.5, (0, 30, 80, 120), survey)
    assert (facts.display.channel, facts.corrected) == ("BSE", {"inverted": 1})
    assert facts.sources[0].crop == reading.crop and facts.placement.raw.voxel_size == (9, 5, 5)
    assert facts.made.settings["turned"] is True and facts.made.settings["thickness"] == 0.5


@pytest.mark.parametrize(
    ("options", "examined"), [({}, False), ({"consecutive": True}, True), ({"aligned_by": "elastic"}, True)]
)
def test_separate_images_keep_blank_ones_and_are_examined_only_as_a_stack(steps, caplog, options, examined):
    values = VALUES.copy()
    values[[0, 2]] = 7
    facts = converted(source_of(values), images=True, thickness=1, **options).facts
    assert steps == ["record", "write", "examine"] * examined
    assert (facts.kind, facts.thickness, facts.missing, facts.intensity.matched) == ("images", 0, (), None)
    assert [(finding.kind, finding.first) for finding in facts.findings] == [("blank", 0), ("blank", 2)]
    assert caplog.text.count("this image is almost uniform") == 2


@pytest.mark.parametrize(("particles", "high"), [("keep", 49), ("restore", 250)])
def test_range_of_an_image_includes_particles_on_request(particles, high):
    values = np.tile(np.arange(10, 50, dtype=np.uint8), (1, 7, 1))
    values[0, 3, 5:8] = 250
    assert converted(source_of(values, particles=particles), images=True).intensity.high == high


def test_blank_slice_is_filled_in_and_a_local_change_is_announced(monkeypatch, caplog):
    monkeypatch.setattr(StackStatistics, "locally_changed", lambda self, missing: [3])
    values = VALUES.copy()
    values[1] = 0
    volume = converted(source_of(values))
    np.testing.assert_array_equal(volume.array[:, :, :], VALUES[[0, 0, 2, 3]])
    assert volume.facts.missing == (1,) and [finding.first for finding in volume.facts.findings] == [1]
    assert "darker or brighter in slice 3" in caplog.text
    assert volume.intensity.lows[1] < 50


def test_current_store_is_renamed_but_not_converted_again(steps):
    tifffile.imwrite("raw.tif", VALUES[0])
    acquire("raw.tif", None, OUT, "a", images=True, consecutive=True)
    steps.clear()
    acquire("raw.tif", None, OUT, "b", images=True, consecutive=True)
    facts = open_volume(OUT).facts
    assert not steps and facts.dataset == "b" and facts.made.settings["voxel_size"] == [1, 1, 1]


@pytest.mark.parametrize("out", ["raw", "mine"])
def test_neither_the_input_nor_another_folder_is_replaced(out):
    for folder in ("raw", "mine"):
        Path(folder).mkdir()
        tifffile.imwrite(f"{folder}/0.tif", VALUES[0])
    with pytest.raises(EmdiffuseError, match=out):
        acquire("raw", SIZE, Path(out), "a", images=True)
    assert Path(out, "0.tif").exists()


def test_truncated_last_file_is_noticed_before_any_work(steps):
    def fail():
        raise DataError("truncated")

    with pytest.raises(DataError, match="truncated"):
        converted(source_of(separate=True, require_last_row=fail))
    assert not steps


@pytest.mark.parametrize(("positions", "z"), [((), 80), ((0, 10, 30, 70), 30), ((0, 10), 80)])
def test_position_counts_the_slices_that_were_cropped_off(positions, z):
    reading = Reading(crop={"z": (2, 4), "y": (3, 9), "x": (1, 9)})
    source = open_array(VALUES, reading)
    assert acquisition._first_voxel_position(source, (40, 5, 6), reading.but(positions=positions)) == (
        z,
        15,
        6,
    )


@pytest.mark.parametrize("keys", [{"without": (1,)}, {"damage_mask": "a"}])
def test_options_for_volumes_are_refused_for_images(keys):
    canonical_source(source_of(), SIZE, False, Reading(**keys))
    with pytest.raises(ConfigError, match="are for volumes"):
        canonical_source(source_of(), SIZE, True, Reading(**keys))


def test_volume_needs_two_slices():
    canonical_source(source_of(VALUES[:2]), SIZE, False, Reading())
    with pytest.raises(DataError, match="only one slice"):
        canonical_source(source_of(VALUES[:1]), SIZE, False, Reading())


def test_canonical_source_has_square_pixels_and_a_supported_type(caplog):
    source = source_of(VALUES.astype(np.int32))
    source.look_for_data_bar = lambda: setattr(source, "bar", 2)
    square, size = canonical_source(source, (40, 10, 5), False, Reading(square_pixels=True), log_shape=False)
    assert (square.shape, size, source.bar, source.placement.raw.voxel_size) == (
        (4, 24, 14),
        SIZE,
        2,
        (40, 10, 5),
    )
    assert caplog.messages == [
        "the array: int32 is stored as float32, with unchanged values",
        "the array: resampled to square pixels of 5 nm",
    ]
    with pytest.raises(DataError, match="the file states"):
        canonical_source(source_of(voxel_size=(9, 9, 9)), SIZE, False, Reading())


@pytest.mark.parametrize(
    ("paths", "warns"), [((), False), (("plain", "tilt"), False), (("tilt", "plain"), True)]
)
def test_loss_of_an_extended_header_gets_a_warning(monkeypatch, caplog, paths, warns):
    facts = SimpleNamespace(sources=[SimpleNamespace(path=path) for path in paths])
    monkeypatch.setattr(acquisition, "open_volume", lambda path: SimpleNamespace(facts=facts))
    monkeypatch.setattr(
        acquisition, "read_mrc_metadata", lambda path: SimpleNamespace(extended=path.name == "tilt")
    )
    acquisition.warn_of_lost_tilt_angles(OUT)
    assert [message[:9] for message in caplog.messages] == ["tilt: its"] * warns


@pytest.mark.parametrize(
    ("repair", "images", "fills"), [(True, False, True), (True, True, False), (False, False, False)]
)
def test_gaps_in_the_numbers_of_files_are_filled_only_in_a_volume(monkeypatch, repair, images, fills):
    opened, conversions = [], []
    monkeypatch.setattr(acquisition, "open_source", lambda text, *options: opened.append(options))
    monkeypatch.setattr(
        acquisition, "convert_source", lambda source, settings, *_: conversions.append(settings)
    )
    acquire("raw.h5:/cell", SIZE, OUT, "a", images, repair=repair)
    assert opened == [(fills, None, images, False)] and conversions[0].within == ":/cell"


def test_pictures_of_archived_slices_are_taken_from_the_earlier_store(monkeypatch):
    saved = []
    monkeypatch.setattr(acquisition, "load_arrays", lambda path: {"0": path.parent.name, path.parent.name: 1})
    monkeypatch.setattr(acquisition, "save_arrays", lambda path, pictures: saved.append(pictures))
    facts = converted(source_of(archived={0: "0.tif"})).facts
    assert saved == [{"0": OUT.name, OUT.name: 1, "store": 1}]
    assert (facts.stage, facts.dataset, len(facts.sources)) == ("acquire", "a", 1)
