"""Which pages of a TIFF form an image, and what its axes are."""

import re

import numpy as np
import pytest
import tifffile

from emdiffuse.config.reading import Reading
from emdiffuse.readers import base, open_source, series
from emdiffuse.readers.contents import Location
from emdiffuse.readers.formats import tiff
from emdiffuse.readers.formats import tiff as tiff_parts
from emdiffuse.readers.stacks import open_stack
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


@pytest.mark.parametrize("labels", [False, True])
def test_sections_keep_the_order_of_the_file(file, caplog, labels):
    write(file, PLANE, PLANE[:6] + 1, PLANE + 2)
    source = open_stack(file, Reading(), canvas=True, labels=labels)
    np.testing.assert_array_equal(source.read(0, 3), [PLANE, PLANE[np.arange(8).clip(0, 5)] + 1, PLANE + 2])
    assert (source.block, "canvas of 8 x 12" in caplog.text) == ((1, 8, 12), not labels)
    assert open_stack(file, Reading(series=1), canvas=True).shape == (1, 6, 12)


def imagej_pages(count, layout, **options):
    first = {"data": PLANE, "description": f"ImageJ=1.54\nimages=10\n{layout}\n"}
    return [page | options for page in (first, *[{"data": PLANE}] * (count - 1))]


@pytest.mark.parametrize("compression", [None, "zlib"])
@pytest.mark.parametrize("count", [1, 7])
def test_slices_that_were_cut_out_of_a_stack_of_imagej_are_read(file, caplog, count, compression):
    write(file, *imagej_pages(count, "slices=10", compression=compression))
    assert open_source(file).shape == (count, *PLANE.shape)
    assert ("10 images" in caplog.text) == (count > 1)


@pytest.mark.parametrize("compression", [None, "zlib"])
@pytest.mark.parametrize("count", [6, 9])
def test_channels_of_imagej_with_missing_pages_are_refused(file, caplog, count, compression):
    write(file, *imagej_pages(count, "slices=5\nchannels=2", compression=compression))
    with pytest.raises(DataError, match=r"10 (images|planes)"):
        open_source(file)
    assert not caplog.text


def test_truncated_stack_of_imagej_with_one_page_is_not_taken_for_an_image(file):
    tifffile.imwrite(file, np.stack([PLANE] * 10), imagej=True, truncate=True, metadata={"axes": "ZYX"})
    assert open_source(file).shape == (10, *PLANE.shape)
    file.write_bytes(file.read_bytes()[: -3 * PLANE.nbytes])
    with pytest.raises(DataError, match="truncated"):
        open_source(file)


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


@pytest.mark.parametrize(("shape", "is_overview"), [((8, 12), True), ((30, 45), False), ((8, 4), False)])
def test_overview_is_much_smaller_and_has_the_same_proportions(file, shape, is_overview):
    write(file, np.resize(PLANE, (40, 60)), np.resize(PLANE, shape))
    assert [image.auxiliary for image in images(file)] == [False, is_overview]


@pytest.mark.parametrize(
    "other",
    [PLANE[:3], PLANE[:6].astype(np.uint16), {"data": np.dstack([PLANE[:6]] * 2), "planarconfig": "contig"}],
    ids=["size", "type", "detectors"],
)
def test_very_different_pages_are_no_sections(file, other):
    with pytest.raises(DataError, match=r"2 images.*one stack, `emdiffuse align`"):
        open_stack(write(file, PLANE, other), Reading(), canvas=True)


def test_reduced_page_is_no_section(file):
    write(file, PLANE, {"data": PLANE[:6], "subfiletype": 1})
    assert open_stack(file, Reading(), canvas=True).shape == (1, 8, 12)


def test_pages_are_read_with_a_warning_if_imagej_states_more(file, caplog):
    write(file, {"data": PLANE, "description": "ImageJ=1.54f\nimages=5\n"}, PLANE + 1)
    np.testing.assert_array_equal(open_source(file).read(0, 2), [PLANE, PLANE + 1])
    assert re.search("5 images.* 2;", caplog.text)


LAYOUTS = {
    "one strip": {"rowsperstrip": 999, "byteorder": ">"},
    "strips": {"rowsperstrip": 7, "compression": "lzw", "predictor": True},
    "tiles": {"tile": (16, 32), "compression": "zlib"},
}


@pytest.fixture
def make_large(monkeypatch):
    def patch():
        for module in (base, series, tiff_parts):
            monkeypatch.setattr(module, "LARGE_SLICE_BYTES", 4000)
        monkeypatch.delattr(tifffile.TiffPage, "asarray")

    return patch


@pytest.mark.each_value_once
@pytest.mark.parametrize("orientation", range(1, 9))
@pytest.mark.parametrize("layout", LAYOUTS)
def test_windows_of_large_pages_equal_those_of_the_whole(tmp_path, make_large, layout, orientation):
    random = np.random.default_rng(orientation)
    values = random.integers(0, 4096, (2, 50, 75), np.uint16)
    options = {"photometric": "minisblack", "extratags": [(274, "H", 1, orientation)], **LAYOUTS[layout]}
    tifffile.imwrite(tmp_path / "pages.tif", values, **options)
    (tmp_path / "slices").mkdir()
    for z, plane in enumerate(values):
        tifffile.imwrite(tmp_path / f"slices/{z}.tif", plane, **options)
    whole = open_source(str(tmp_path / "pages.tif")).read(0, 2)
    make_large()
    for name in ("pages.tif", "slices"):
        source = open_source(str(tmp_path / name))
        assert min(source.block[1:]) <= 16
        np.testing.assert_array_equal(source.read(0, 2), whole)
        for _ in range(4):
            y, x = (slice(*sorted(random.choice(n + 1, 2, replace=False).tolist())) for n in whole.shape[1:])
            np.testing.assert_array_equal(source.read(1, 2, y, x), whole[1:, y, x])


def test_large_colour_page_with_equal_channels_is_read_as_grey(tmp_path, make_large):
    grey = np.random.default_rng(0).integers(0, 256, (50, 75), np.uint8)
    tifffile.imwrite(tmp_path / "a.tif", np.dstack([grey] * 3), photometric="rgb", **LAYOUTS["tiles"])
    make_large()
    np.testing.assert_array_equal(
        open_source(str(tmp_path / "a.tif")).read(0, 1, slice(9, 40))[0], grey[9:40]
    )


def test_data_bar_of_a_large_slice_is_found(tmp_path, make_large):
    random = np.random.default_rng(0)
    image = random.integers(1, 255, (128, 512), np.uint8)
    image[-20:] = 0
    for left in range(30, 200, 24):
        image[-14:-6, left : left + 12] = 255
    tifffile.imwrite(tmp_path / "a.tif", image, **LAYOUTS["strips"])
    make_large()
    tiff_parts.LARGE_SLICE_BYTES = base.LARGE_SLICE_BYTES = image.size // 2
    source = open_source(str(tmp_path / "a.tif"))
    source.look_for_data_bar()
    assert (source.block, source.bar) == ((1, 7, 512), 20)
