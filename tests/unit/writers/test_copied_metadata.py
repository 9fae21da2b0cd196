"""Texts and headers that are copied from an input into an output."""

import json
import struct
from itertools import product

import mrcfile
import numpy as np
import pytest
import tifffile

from emdiffuse.cli.stages import acquire
from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.writers import write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage

VALUES = np.random.default_rng(0).integers(0, 255, (5, 16, 24)).astype(np.uint8)
TEXT = 'Müller: 5 µm & <52°> "試料"'
ESCAPED = TEXT.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;").replace('"', "&quot;")


def plain(path, text):
    tags = [(code, 2, None, text, True) for code in (315, 40000)]
    tifffile.imwrite(path, VALUES, description=text, extratags=tags, metadata=None, photometric="minisblack")


def imagej(path):
    metadata = {"axes": "ZYX", "Info": TEXT, "Labels": [TEXT] * 5, "Properties": {"by": TEXT}, "vunit": "uX"}
    tifffile.imwrite(path, VALUES, imagej=True, metadata=metadata)
    path.write_bytes(path.read_bytes().replace(b"vunit=uX", "vunit=µX".encode("cp1252")))


def ome(path):
    metadata = {"axes": "ZYX", "Name": "NAME", "Description": "NAME", "Channel": {"Name": "NAME"}}
    tifffile.imwrite(path, VALUES, ome=True, metadata=metadata)
    tifffile.tiffcomment(path, tifffile.tiffcomment(path).replace("NAME", ESCAPED).encode())


SOURCES = {
    "UTF-8": lambda path: plain(path, TEXT.encode()),
    "Windows-1252": lambda path: plain(path, TEXT.encode("cp1252", "ignore")),
    "control characters": lambda path: plain(path, f"\x01\x1b{TEXT}".encode()),
    "ImageJ": imagej,
    "OME": ome,
}


@pytest.mark.parametrize(
    ("source", "extension", "slices"),
    [
        *product(SOURCES, ["tif"], [5]),
        *product(["UTF-8", "Windows-1252"], ["tif"], [1]),
        *product(SOURCES, ["ome.tif"], [5]),
        *product(["OME"], ["mrc", "h5", "ome.zarr"], [5]),
    ],
)
def test_any_text_survives_an_export(tmp_path, source, extension, slices):
    original, out = tmp_path / "µ 試料.tif", tmp_path / f"ü.{extension}"
    SOURCES[source](original)
    export_volume(original, out, reading=Reading(crop={"z": (0, slices)}))
    assert open_source(str(out)).shape == (slices, 16, 24)
    if extension.endswith("tif"):
        with tifffile.TiffFile(out) as tif:
            if tif.is_ome:
                text = tifffile.xml2dict(tif.ome_metadata)["OME"]["Image"]["Description"]
            else:
                text = tif.imagej_metadata["Info"] if tif.is_imagej else tif.pages.first.description
        assert "Müller: 5 µm & <52°>" in text
    if source == "OME" and extension == "ome.tif":
        assert open_source(str(out)).channel == TEXT


SETTINGS = {
    "by": TEXT,
    "dwell_time": 2e-6,
    "pixel_size": {"x": 1e-8},
    "stage": {"tilt": 0.3, "path": [1, 2], "shape": None},
}


@pytest.mark.parametrize("values", [VALUES[0], VALUES], ids=["image", "stack"])
@pytest.mark.parametrize("extension", ["tif", "ome.tif"])
def test_settings_that_tifffile_saved_are_kept(tmp_path, values, extension):
    tifffile.imwrite(tmp_path / "a.tif", values, metadata=SETTINGS, photometric="minisblack")
    export_volume(tmp_path / "a.tif", tmp_path / f"b.{extension}")
    with tifffile.TiffFile(tmp_path / f"b.{extension}") as tif:
        np.testing.assert_array_equal(tif.asarray(), values)
        if tif.is_ome:
            text = tifffile.xml2dict(tif.ome_metadata)["OME"]["Image"]["Description"]
        else:
            text = tif.imagej_metadata["Info"] if tif.is_imagej else json.dumps(tif.shaped_metadata[0])
    assert json.loads(text.splitlines()[0]).items() >= SETTINGS.items()


def test_settings_lose_only_what_refers_to_the_pixels_if_these_change(tmp_path):
    size = {"resolution": (1e6, 1e6), "resolutionunit": "CENTIMETER"}
    tifffile.imwrite(tmp_path / "a.tif", VALUES[0], metadata=SETTINGS, **size)
    export_volume(tmp_path / "a.tif", tmp_path / "b.tif", voxel_size=(None, 20, 20))
    with tifffile.TiffFile(tmp_path / "b.tif") as tif:
        (kept,) = tif.shaped_metadata
    assert (kept["shape"], kept["dwell_time"], kept["stage"]["tilt"]) == ([8, 12], 2e-6, 0.3)
    assert "pixel_size" not in kept


def test_key_value_pairs_of_an_ome_tiff_are_kept(tmp_path):
    pairs = {"Voltage": "1.5 kV", "Description": "<µ & m>", "Pixel size": "4"}
    metadata = {"axes": "ZYX", "MapAnnotation": {"Value": pairs}}
    tifffile.imwrite(tmp_path / "a.ome.tif", VALUES, metadata=metadata)
    export_volume(tmp_path / "a.ome.tif", tmp_path / "b.ome.tif")
    annotations = tifffile.xml2dict(tifffile.tiffcomment(tmp_path / "b.ome.tif"), sanitize=True)["OME"]
    kept = annotations["StructuredAnnotations"]["MapAnnotation"]["Value"]["M"]
    assert {pair["K"]: str(pair["value"]) for pair in kept} == pairs


def test_own_properties_of_an_imagej_file_are_kept(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VALUES, imagej=True, metadata={"axes": "ZYX", "dwell_time": 2e-6})
    export_volume(tmp_path / "a.tif", tmp_path / "b.tif", reading=Reading(crop={"z": (0, 2)}))
    with tifffile.TiffFile(tmp_path / "b.tif") as tif:
        assert (tif.imagej_metadata["dwell_time"], tif.imagej_metadata["slices"]) == (2e-6, 2)


@pytest.mark.parametrize("extension", ["tif", "mrc", "h5", "png", "ome.zarr"])
def test_history_may_be_any_text(tmp_path, extension):
    write(tmp_path / f"a.{extension}", OutputImage(VALUES[:1], name=TEXT, history=f"{TEXT}\n\udcff"))
    assert open_source(str(tmp_path / f"a.{extension}")).shape == (1, 16, 24)


HEADERS = {
    "SerialEM": (b"SERI", (2, 1), lambda angle: struct.pack("<h", 100 * angle)),
    "old SerialEM": (b"", (8, 3), lambda angle: struct.pack("<4h", 100 * angle, 0, 0, 0)),
    "Agard": (b"AGAR", (0, 32), lambda angle: struct.pack("<f124x", angle)),
    "FEI": (b"FEI1", (0, 0), lambda angle: struct.pack("<i96xd660x", 768, angle)),
}


def write_tilt_series(path, header="SerialEM"):
    kind, counts, record = HEADERS[header]
    records = [record(angle) for angle in range(-60, 61, 30)]
    with mrcfile.new(path, VALUES.astype(np.int16)) as file:
        file.set_extended_header(np.frombuffer(b"".join(records) + bytes(2 * len(records[0])), "V1"))
        file.header.exttyp, file.voxel_size = kind, 10
        file.add_label("Tilt axis angle = 85.3")
    with path.open("r+b") as file:
        file.seek(128)
        file.write(struct.pack("<2h", *counts))
    return records


@pytest.mark.parametrize("header", HEADERS)
def test_tilt_angles_stay_with_their_images(tmp_path, header, caplog):
    records = write_tilt_series(tmp_path / "a.st", header)
    export_volume(tmp_path / "a.st", tmp_path / "b.st", reading=Reading(crop={"z": (1, 4)}))
    before, after = (tmp_path / "a.st").read_bytes(), (tmp_path / "b.st").read_bytes()
    assert after[1024 : 1024 + struct.unpack_from("<i", after, 92)[0]] == b"".join(records[1:4])
    assert (after[104:108], after[128:132]) == (before[104:108], before[128:132])
    assert b"Tilt axis angle = 85.3" in after[:1024] and is_own_output(tmp_path / "b.st")
    np.testing.assert_array_equal(open_source(str(tmp_path / "b.st")).read(0, 3), VALUES[1:4])
    assert "extended header" not in caplog.text


@pytest.mark.parametrize(("name", "voxel_size"), [("b.tif", None), ("b.mrc", (2, 1, 1))])
def test_loss_of_tilt_angles_is_reported(tmp_path, caplog, name, voxel_size):
    write_tilt_series(tmp_path / "a.st")
    export_volume(tmp_path / "a.st", tmp_path / name, voxel_size=voxel_size)
    assert "tilt angles" in caplog.text


@pytest.mark.parametrize("tilted", [True, False])
def test_acquire_stage_reports_the_loss_of_tilt_angles(tmp_path, caplog, tilted):
    source = tmp_path / "a.st"
    if tilted:
        write_tilt_series(source)
    else:
        mrcfile.write(source, VALUES.astype(np.int16), voxel_size=10)
    acquire("a", tmp_path / "a.ome.zarr", {"source": str(source), "images": True})
    assert ("tilt angles" in caplog.text) == tilted
