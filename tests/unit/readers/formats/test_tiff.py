"""Which pages of a TIFF form an image, and what its axes are."""

from types import SimpleNamespace

import numpy as np
import pytest
import tifffile

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source, open_stack
from emdiffuse.readers.contents import Location
from emdiffuse.readers.formats import tiff
from emdiffuse.runtime.errors import DataError

PLANE = np.arange(8 * 12, dtype=np.uint8).reshape(8, 12)


@pytest.fixture
def file(tmp_path):
    return tmp_path / "a.tif"


def write(file, *pages, **options):
    """Write pages, each given as an array or as the arguments for tifffile."""
    with tifffile.TiffWriter(file, **options) as writer:
        for page in pages:
            page = page if isinstance(page, dict) else {"data": page}
            writer.write(**{"photometric": "minisblack", "metadata": None} | page)
    return file


def images(file, **keys):
    return tiff.images(Location(str(file), str(file), "image", **keys))


def series(shape=(100, 200), pages=1, name="", dtype="uint8", reduced=False, photometric=1):
    keyframe = SimpleNamespace(
        imagelength=shape[-2], imagewidth=shape[-1], is_reduced=reduced, photometric=photometric
    )
    return SimpleNamespace(
        keyframe=keyframe, name=name, dtype=dtype, ndim=len(shape), size=np.prod(shape), pages=[None] * pages
    )


@pytest.mark.parametrize(
    ("shape", "is_overview"),
    [((50, 100), True), ((51, 102), False), ((50, 99), True), ((50, 98), False), ((1, 2), True)],
)
def test_overview_has_the_same_proportions_at_half_the_size_or_less(shape, is_overview):
    assert tiff._is_overview(series(shape), series()) == is_overview


def test_colour_page_is_an_overview_only_of_a_grey_one():
    colour = series(photometric=2)
    assert (tiff._is_overview(colour, series()), tiff._is_overview(colour, colour)) == (True, False)


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (series((3, 90, 200), pages=3), True),
        (series(), False),
        (series((3, 90, 200)), False),
        (series((2, 2, 90, 200), pages=4), False),
        (series((49, 200)), False),
        (series((90, 200), name="overview"), False),
        (series((90, 200), reduced=True), False),
        (series((90, 200), dtype="uint16"), False),
    ],
)
def test_sections_are_plain_pages_of_similar_sizes(other, expected):
    assert tiff._are_sections([series(), other]) == expected


@pytest.mark.parametrize("labels", [False, True])
def test_sections_keep_the_order_of_the_file(file, caplog, labels):
    write(file, PLANE, PLANE[:6] + 1, PLANE + 2)
    source = open_stack(file, Reading(), canvas=True, labels=labels)
    np.testing.assert_array_equal(source.read(0, 3), [PLANE, PLANE[np.arange(8).clip(0, 5)] + 1, PLANE + 2])
    assert (source.block, "canvas of 8 x 12" in caplog.text) == ((1, 8, 12), not labels)
    assert open_stack(file, Reading(series=1), canvas=True).shape == (1, 6, 12)


def test_photographs_and_reduced_pages_are_auxiliary(file):
    photograph = {"data": np.dstack([PLANE] * 3), "photometric": "rgb"}
    write(file, photograph, PLANE, PLANE[:7], {"data": PLANE[:5], "subfiletype": 1})
    assert [(image.summary, image.auxiliary, image.files) for image in images(file)] == [
        ("8 x 12 x 3 uint8", True, None),
        ("8 x 12 uint8", False, None),
        ("7 x 12 uint8", False, None),
        ("5 x 12 uint8", True, None),
    ]
    assert not images(write(file, {"data": PLANE, "subfiletype": 1}))[0].auxiliary


def test_image_has_its_name_placement_and_data_bar(file):
    tags = [(65420, "s", 0, "{}"), (50431, "s", 0, "ImageStripSize=3")]
    (image,) = images(write(file, {"data": PLANE, "extratags": tags, "metadata": {"name": "cell"}}))
    level = image.levels[0]()
    assert (image.name, image.placement, level.bar, level.block) == ("cell", "{}", 3, [8, 12])
    level = images(write(file, {"data": PLANE, "extratags": [*tags, (274, "H", 1, 6)]}))[0].levels[0]()
    assert (level.bar, level.block, level.tiff_transform.orientation) == (0, [12, 8], 6)


def test_alternating_pages_are_two_channels(file):
    write(file, *({"data": PLANE + n, "description": ["SE", "BSE"][n % 2]} for n in range(6)))
    source = open_source(file, reading=Reading(channel="BSE"))
    np.testing.assert_array_equal(source.read(0, 3), [PLANE + 1, PLANE + 3, PLANE + 5])
    assert (source.shape, source.block, source.channel_count) == ((3, 8, 12), (1, 8, 12), 2)


@pytest.mark.parametrize(("extra", "letter"), [([1], "s"), ([2], "s"), ([0], "c"), ([2, 0], "c")])
def test_samples_of_a_grey_page_are_detectors_unless_one_is_alpha(file, extra, letter):
    write(
        file, {"data": np.dstack([PLANE] * (1 + len(extra))), "extrasamples": extra, "planarconfig": "contig"}
    )
    assert [axis.name for axis in images(file)[0].levels[0]().axes] == ["y", "x", letter]


@pytest.mark.parametrize(
    ("properties", "pages", "names", "warns"),
    [
        ({"images": 3}, 2, "?yx", True),
        ({"images": 3, "channels": 3}, 3, "cyx", False),
        ({"images": 3}, 1, "?yx", False),
        ({}, 2, "?yx", False),
    ],
)
def test_imagej_must_state_its_channels_and_all_its_images(file, caplog, properties, pages, names, warns):
    tif = SimpleNamespace(imagej_metadata=properties, pages=[None] * pages)
    assert tiff._axis_names(file, tif, SimpleNamespace(axes="CYX", keyframe=None, kind="imagej")) == list(
        names
    )
    assert ("state 3 images, but there are 2" in caplog.text, len(caplog.messages)) == (warns, warns)


@pytest.mark.parametrize(
    ("options", "warning"),
    [({"photometric": "miniswhite"}, "0 is white"), ({"compression": "jpeg"}, "JPEG loses detail")],
)
def test_inverted_and_lossy_pages_get_a_warning(file, caplog, options, warning):
    open_source(write(file, {"data": PLANE} | options))
    assert warning in caplog.text


def test_stack_with_a_single_directory_may_end_with_its_pixels_but_not_be_rotated(file):
    stack = {"data": np.stack([PLANE, PLANE + 1]), "truncate": True, "metadata": {}}
    np.testing.assert_array_equal(open_source(write(file, stack)).read(0, 2), stack["data"])
    with pytest.raises(DataError, match="a rotated or indexed stack"):
        open_source(write(file, stack | {"extratags": [(274, "H", 1, 3)]}))


@pytest.mark.parametrize(("count", "subject"), [(1, "a.tif: "), (2, r"page 1 \(counted from 0\): ")])
@pytest.mark.parametrize(
    ("tag", "value"), [("StripByteCounts", 0), ("StripOffsets", 0), ("StripOffsets", 60000)]
)
def test_page_without_its_pixels_is_named(file, count, subject, tag, value):
    write(file, *[{"data": PLANE, "compression": "zlib"}] * count)
    with tifffile.TiffFile(file, mode="r+") as tif:
        tif.pages[-1].tags[tag].overwrite(value)
    with pytest.raises(DataError, match=f"{subject}only 0 of 1 strips"):
        open_source(file)


def test_metadata_may_be_in_a_companion_file(file):
    write(file, {"data": np.stack([PLANE] * 2), "metadata": {"axes": "ZYX", "PhysicalSizeZ": 0.03}}, ome=True)
    xml = tifffile.tiffcomment(file)
    tifffile.tiffcomment(file, '<OME><BinaryOnly MetadataFile="other/a.companion.ome"/></OME>')
    with pytest.raises(DataError, match=r"'a\.companion\.ome', which is not beside it"):
        open_source(file)
    file.with_name("a.companion.ome").write_text(xml)
    assert open_source(file).voxel_size == (30, None, None)


@pytest.mark.parametrize(
    ("limit", "options", "height"),
    [
        (95, {}, 1),
        (96, {}, None),
        (95, {"rowsperstrip": 7}, 7),
        (95, {"compression": "zlib"}, None),
        (95, {"tile": (16, 16)}, None),
    ],
)
def test_only_a_large_page_of_several_bands_is_read_in_parts(file, monkeypatch, limit, options, height):
    monkeypatch.setattr(tiff, "LARGE_SLICE_BYTES", limit)
    with tifffile.TiffFile(write(file, {"data": PLANE} | options)) as tif:
        assert tiff.band_height(tif.pages.first) == height


def test_file_is_closed_on_request_or_when_nothing_needs_it(file):
    content = write(file, PLANE).read_bytes()
    kept, dropped = tiff._TiffInMemory(content), tifffile.TiffFile(file)
    holder = tiff._OpenFile(kept)
    holder.close()
    tiff._OpenFile(dropped)
    assert kept._stream.closed and dropped.filehandle.closed
