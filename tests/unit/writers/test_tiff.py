"""A TIFF follows the convention that suits it, and keeps the metadata of its source."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import tifffile
from PIL import Image

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.formats.tiff_transform import PixelTransform
from emdiffuse.stores.facts import DisplayHints
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.writers import bands, tiff, tiff_facts
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import TiffMetadata

VALUES = np.random.default_rng(0).integers(1, 100, (2, 5, 6), np.uint8)
IMAGE = OutputImage(VALUES, (30, 8, 4), (60, 40, -12), history="first; second")
PLACEMENT = Placement(raw={"shape": (9, 9, 9)}).then(GridStep(shape=VALUES.shape))
SEPARATE = {"volume": False, "voxel_size": (None, 8, 4)}


@pytest.fixture
def written(tmp_path):
    """Return a function that writes a variant of the image, and opens the file."""
    opened = []

    def write(name="a.tif", **fields):
        tiff.write_tiff(tmp_path / name, replace(IMAGE, **fields), Path(name))
        opened.append(tifffile.TiffFile(tmp_path / name))
        return opened[-1]

    yield write
    for file in opened:
        file.close()


def kind_of(file):
    return "ome" if file.is_ome else "imagej" if file.is_imagej else "plain"


@pytest.mark.parametrize(
    ("fields", "kind", "compressed", "message"),
    [
        ({}, "imagej", False, ""),
        ({"name": "a.OME.tiff"}, "ome", True, ""),
        ({"voxels": VALUES[:1]}, "plain", True, ""),
        (SEPARATE, "plain", True, ""),
        ({"volume": False}, "imagej", False, ""),
        (SEPARATE | {"tiff_metadata": TiffMetadata("imagej")}, "imagej", False, ""),
        ({"tiff_metadata": TiffMetadata("ome", compressed=False)}, "ome", False, "open it with Bio-Formats"),
        ({"voxels": VALUES.astype("i2")}, "ome", True, "open it with Bio-Formats"),
        (
            {"voxels": VALUES.astype("u8"), "name": "a.ome.tif"},
            "plain",
            True,
            "cannot state its slice spacing",
        ),
    ],
)
def test_convention_suits_the_name_the_type_and_the_source(
    written, caplog, fields, kind, compressed, message
):
    caplog.set_level("INFO", "emdiffuse")
    file = written(**fields)
    assert (kind_of(file), file.pages.first.compression != 1) == (kind, compressed)
    notes = [note for note in caplog.messages if "spacing" in note]
    assert len(notes) == bool(message) and message in "".join(notes)
    np.testing.assert_array_equal(file.asarray().squeeze(), fields.get("voxels", VALUES).squeeze())


@pytest.mark.parametrize(("limit", "kind"), [(120, "imagej"), (119, "ome")])
def test_file_beyond_the_reach_of_imagej_is_a_big_ome_tiff(written, monkeypatch, limit, kind):
    monkeypatch.setattr(tiff, "CLASSIC_TIFF_BYTES", limit)
    file = written(voxels=VALUES.astype(np.uint16))
    assert (kind_of(file), file.is_bigtiff) == (kind, kind == "ome")


@pytest.mark.parametrize(
    ("fields", "compressed"), [({}, False), ({"has_object_ids": True}, True), ({"voxels": VALUES[:1]}, True)]
)
def test_large_stack_is_compressed_only_if_it_holds_labels(written, monkeypatch, fields, compressed):
    monkeypatch.setattr(bands, "BAND_VOXELS", 1)
    assert (written("a.ome.tif", **fields).pages.first.compression != 1) == compressed


def test_imagej_file_states_geometry_labels_and_unit(written):
    original = TiffMetadata(imagej={"Info": "info", "vunit": "µA"}, description="text")
    file = written(tiff_metadata=original, labels=["a", "b"], origin=(60, 0, -12))
    keys = ("spacing", "zorigin", "yorigin", "xorigin", "Labels", "Info", "vunit")
    expected = [0.03, -2, None, 3, ["a", "b"], "info\ntext\nfirst; second", "µA"]
    assert [file.imagej_metadata.get(key) for key in keys] == expected
    page = file.pages.first
    assert (page.resolution, page.resolutionunit, page.software) == ((250, 125), 1, "emdiffuse")
    assert "spacing" in written("b.tif", display=DisplayHints(interval=2)).imagej_metadata


@pytest.mark.parametrize(
    ("frames", "depths", "sizes"), [(False, [60, 90], [30, None]), (True, [60, 60], [None, 2])]
)
def test_ome_file_has_the_position_of_each_plane(written, frames, depths, sizes):
    file = written("a.ome.tif", display=DisplayHints(frames=frames, interval=2), origin=(60, 0, -12))
    pixels = tifffile.xml2dict(file.ome_metadata)["OME"]["Image"]["Pixels"]
    assert [[plane[f"Position{axis}"] for axis in "ZYX"] for plane in pixels["Plane"]] == [
        [z, 0, -12] for z in depths
    ]
    assert [pixels.get(key) for key in ("PhysicalSizeZ", "TimeIncrement", "PhysicalSizeX")] == [*sizes, 4]
    assert file.pages.first.resolution == (2_500_000, 1_250_000)


@pytest.mark.parametrize(
    ("size", "origin", "positions"),
    [
        ((None, 8, 4), (0, 40, 1), [(1, 10**7), (1, 250_000)]),
        ((None, 8, 4), (0, 0, -12), [None, None]),
        ((None, 8, None), (0, 40, 1), [None, None]),
    ],
)
def test_plain_file_states_only_a_positive_position_of_known_size(written, size, origin, positions):
    file = written(volume=False, voxel_size=size, origin=origin)
    assert [file.pages[0].tags.valueof(code) for code in (286, 287)] == positions
    assert 286 not in file.pages[1].tags and file.pages[0].description == "first; second"


def test_stored_type_and_orientation_are_restored_and_own_tags_written_once(written):
    original = TiffMetadata(stored=np.dtype("i1"), tiff_transform=PixelTransform(orientation=4))
    file = written(voxels=np.float32([[[1.6], [-300]]] * 2), tiff_metadata=original, placement=PLACEMENT)
    np.testing.assert_array_equal(file.asarray().reshape(2, 2), np.int8([[-128, 2]] * 2), strict=True)
    assert [[code in page.aspage().tags for code in (274, 37395, 65420)] for page in file.pages] == [
        [True] * 3,
        [False] * 3,
    ]
    assert 274 not in written("b.tif").pages.first.tags


@pytest.mark.parametrize(("spacing", "depths"), [(30, [-2, -3]), (None, [None, None])])
def test_each_slice_has_its_position_and_label_and_only_the_first_the_history(tmp_path, spacing, depths):
    original = None if spacing else TiffMetadata("imagej")
    image = replace(
        IMAGE, voxel_size=(spacing, 8, 4), labels=["a", "b"], placement=PLACEMENT, tiff_metadata=original
    )
    tiff.write_slices(tmp_path, image, tmp_path)
    assert (tmp_path / ".placement.json").read_text() == PLACEMENT.text
    for z, texts in enumerate([(["a"], "first; second"), (["b"], "first")]):
        with tifffile.TiffFile(tmp_path / f"slice_000{z}.tif") as file:
            metadata = file.imagej_metadata
            assert (metadata["Labels"], metadata["Info"]) == texts and metadata.get("zorigin") == depths[z]
            assert 65420 not in file.pages.first.tags


def test_derived_quantity_has_no_calibration():
    transform = PixelTransform(inverted=True, orientation=4)
    original = TiffMetadata(imagej={"cf": 0, "Info": "a"}, stored=np.dtype("i1"), tiff_transform=transform)
    expected = TiffMetadata(imagej={"Info": "a"}, tiff_transform=PixelTransform(orientation=4))
    assert tiff.without_calibration(original) == expected


def test_only_tags_and_texts_that_outlast_the_pixel_grid_are_read(tmp_path):
    tags = [(code, 2, None, "a", True) for code in (315, 32767, 32768, 37395)]
    tifffile.imwrite(tmp_path / "a.tif", VALUES, extratags=tags, metadata={"axes": "ZYX", "by": "me", "n": 1})
    tifffile.imwrite(tmp_path / "a.tif", VALUES[0], append=True, compression="zlib")
    first, second, beyond = (tiff_facts.read_tiff_metadata(tmp_path / "a.tif", number) for number in range(3))
    assert [tag[0] for tag in first.tags] == [315, 32768]
    assert (first.kind, first.settings, first.compressed) == ("plain", {"by": "me", "n": 1}, False)
    assert second == TiffMetadata() and beyond == first


def test_series_has_the_metadata_of_its_first_selected_file(tmp_path):
    for name in ("s1", "s2", "s3"):
        metadata = {"Name": name, "Description": "text"}
        tifffile.imwrite(tmp_path / f"{name}.tif", VALUES[0], ome=True, metadata=metadata)
    source = open_source(tmp_path)
    for reading, name in (
        (None, "s1"),
        (Reading(crop={"z": (1, 3)}), "s2"),
        (Reading(crop={"z": (7, 8)}), "s3"),
    ):
        facts = tiff_facts.facts_of(source, reading)
        assert (facts.kind, facts.ome, facts.description) == ("imagej", {"Name": name}, "text")
    single = tiff_facts.facts_of(open_source(tmp_path / "s1.tif"))
    assert single.kind == "ome"


def test_labels_are_kept_only_if_each_slice_has_its_own():
    metadata, reading = TiffMetadata(labels=tuple("abcde")), Reading(crop={"z": (1, 9)})
    assert tiff_facts.slice_labels(metadata, 2, reading) == ("b", "c")
    for slices, other in ((5, reading), (2, Reading(channel=0)), (2, Reading(timepoint=0))):
        assert tiff_facts.slice_labels(metadata, slices, other) == ()
    assert tiff_facts.labels_of_output_slices("ab", [0, None, 1]) == ("a", "", "b")
    assert tiff_facts.labels_of_output_slices((), [0]) == ()


def test_movie_has_an_interval_in_place_of_a_spacing(written):
    metadata = written(display=DisplayHints(frames=True, interval=2)).imagej_metadata
    assert [metadata.get(key) for key in ("finterval", "tunit", "spacing")] == [2, "sec", None]


def test_turned_file_is_written_as_its_source_was_stored(written, tmp_path):
    tifffile.imwrite(tmp_path / "raw.tif", VALUES, extratags=[(274, 3, 1, 6, False)])
    source = open_source(tmp_path / "raw.tif")
    file = written(voxels=source.read(0, 2), tiff_metadata=tiff_facts.facts_of(source))
    np.testing.assert_array_equal(file.asarray(), VALUES)


def test_series_of_another_format_has_only_its_type(tmp_path):
    for z, plane in enumerate(VALUES):
        Image.fromarray(plane).save(tmp_path / f"s{z}.png")
    source = open_source(tmp_path)
    assert tiff_facts.facts_of(source) == TiffMetadata(stored=source.stored)


def test_inverted_file_keeps_its_stored_values_and_texts(written, tmp_path):
    metadata = {"axes": "ZYX", "Info": "info"}
    tifffile.imwrite(tmp_path / "raw.tif", VALUES, imagej=True, photometric="miniswhite", metadata=metadata)
    source = open_source(tmp_path / "raw.tif")
    file = written(voxels=source.read(0, 2), tiff_metadata=tiff_facts.facts_of(source))
    np.testing.assert_array_equal(file.asarray(), VALUES)
    assert (file.pages.first.photometric.name, file.imagej_metadata["Info"]) == (
        "MINISWHITE",
        "info\nfirst; second",
    )


def test_text_that_cannot_be_encoded_does_not_stop_a_plain_file(written):
    file = written(voxels=VALUES[:1], tiff_metadata=TiffMetadata(description="a\udcff"))
    assert file.pages.first.description == "a?"


@pytest.mark.parametrize("pixel", [1 / 3, 7.123456789, 3000.5])
def test_pixel_size_survives_as_a_ratio_of_integers(written, pixel):
    file = written(voxels=VALUES[:1], voxel_size=(None, pixel, pixel))
    assert file.pages.first.resolution == pytest.approx([1e7 / pixel] * 2, rel=1e-8)  # per centimeter
