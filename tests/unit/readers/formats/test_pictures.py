"""What the headers of PNG, JPEG 2000, PGM and other pictures state."""

import struct

import imagecodecs
import numpy as np
import pytest
from PIL import Image, PngImagePlugin

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.contents import Location
from emdiffuse.readers.formats import pictures
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.readers.stacks import open_stack
from emdiffuse.runtime.errors import DataError

PLANE = np.arange(24, dtype=np.uint8).reshape(4, 6)


def image_of(file):
    (image,) = pictures.images(Location(str(file), str(file), "image"))
    return image


@pytest.mark.parametrize(
    ("start", "expected"), [(b"RIFF1234WEBPV", True), (b"RIFF1234AVI ", False), (b"II*\0", False)]
)
def test_picture_is_recognised_by_its_first_bytes(tmp_path, start, expected):
    (tmp_path / "a").write_bytes(start)
    assert pictures.is_picture(Location("a", str(tmp_path / "a"), "image")) == expected


@pytest.mark.parametrize(
    ("dtype", "bits", "container"), [("u1", 8, "j2k"), ("u2", 9, "jp2"), ("i2", 16, "j2k"), ("i1", 8, "jp2")]
)
def test_jpeg_2000_has_the_type_of_its_codestream(tmp_path, caplog, dtype, bits, container):
    content = imagecodecs.jpeg2k_encode(PLANE.astype(dtype), codecformat=container, bitspersample=bits)
    (tmp_path / "a.jp2").write_bytes(content)
    source = open_source(tmp_path / "a.jp2")
    assert (source.stored, source.plane(0).tolist()) == (dtype, PLANE.tolist())
    assert "JPEG 2000 loses detail" in caplog.text


def test_lossy_format_gets_one_warning_for_each_folder(tmp_path, caplog):
    for name in ("a.jpg", "b.jpg"):
        Image.fromarray(PLANE).save(tmp_path / name)
        image_of(tmp_path / name)
    assert [message.split(" loses")[0] for message in caplog.messages] == [f"{tmp_path / 'a.jpg'}: JPEG"]


@pytest.mark.parametrize(
    ("content", "dtype"),
    [(b"P5 2 1 255 \x07\x09rest", "u1"), (b"P5 2 1 256 \0\x07\0\x09rest", "u2"), (b"P2 2 1 99 7 9", "u1")],
)
def test_graymap_keeps_its_values(tmp_path, content, dtype):
    (tmp_path / "a.pgm").write_bytes(content)
    source = open_source(tmp_path / "a.pgm")
    assert (source.stored, source.read(0, 1).tolist()) == (dtype, [[[7, 9]]])


@pytest.mark.parametrize(("shape", "file_bytes"), [((8192, 8192), 1), ((2000, 40_000), 2000)])
def test_number_of_pixels_is_limited_by_the_size_of_the_file(shape, file_bytes):
    pictures.require_plausible_shape(shape, file_bytes)
    with pytest.raises(ReadFailure, match=f"only {file_bytes} bytes"):
        pictures.require_plausible_shape((shape[0], shape[1] + 1), file_bytes)


@pytest.mark.parametrize("dtype", [np.uint8, np.uint16])
def test_rotated_png_has_its_placement_and_its_sidecar(tmp_path, dtype):
    info, exif = PngImagePlugin.PngInfo(), Image.Exif()
    info.add_text("placement", "{}")
    exif[274] = 5
    Image.fromarray(PLANE.astype(dtype)).save(tmp_path / "a.png", pnginfo=info, exif=exif)
    (tmp_path / "a.hdr").write_text("PixelSizeX=4e-9\nPixelSizeY=8e-9\nImageStripSize=1")
    source = open_source(tmp_path / "a.png")
    assert (source.placement_record, source.voxel_size, source.bar) == ("{}", (None, 4, 8), 1)
    assert (source.block, source.plane(0).tolist()) == ((1, 6, 4), PLANE.T.tolist())


def test_transparent_grey_adds_a_sample_to_a_deep_png(tmp_path):
    Image.fromarray(PLANE.astype(np.uint16)).save(tmp_path / "a.png", transparency=3)
    level = image_of(tmp_path / "a.png").levels[0]()
    assert (level.array.shape, level.bar) == ((2, 4, 6), 0)


def test_movies_and_inks_are_refused(tmp_path):
    Image.fromarray(PLANE).save(tmp_path / "a.gif", save_all=True, append_images=[Image.fromarray(PLANE + 9)])
    Image.new("CMYK", (6, 4)).save(tmp_path / "a.jpg")
    for name, reason in (("a.gif", "a movie of 2 images"), ("a.jpg", "mode CMYK")):
        with pytest.raises(DataError, match=reason):
            open_source(tmp_path / name)


def test_jpeg_2000_image_may_begin_inside_its_grid(tmp_path):
    size_segment = struct.pack(">2H8IHB", 41, 0, 16, 24, 10, 20, 16, 24, 0, 0, 3, 7)
    (tmp_path / "a.j2k").write_bytes(b"\xff\x4f\xff\x51" + size_segment)
    assert image_of(tmp_path / "a.j2k").levels[0]().array.shape == (3, 4, 6)


@pytest.mark.parametrize(("labels", "value"), [(False, 200), (True, 1)])
def test_palette_is_applied_except_to_labels(tmp_path, labels, value):
    picture = Image.new("P", (3, 2), 1)
    picture.putpalette([0] * 3 + [200] * 3)
    picture.save(tmp_path / "a.png")
    assert open_stack(tmp_path / "a.png", Reading(), labels=labels).plane(0).tolist() == [[value] * 3] * 2


def test_picture_without_an_orientation_is_read_as_stored(tmp_path):
    Image.fromarray(PLANE).save(tmp_path / "a.bmp")
    np.testing.assert_array_equal(open_source(tmp_path / "a.bmp").plane(0), PLANE)
