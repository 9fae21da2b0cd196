"""Large TIFF pages are read in parts."""

import numpy as np
import pytest
import tifffile

from emdiffuse.readers import base, open_source, series
from emdiffuse.readers.formats import tiff as tiff_parts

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
    values = random.integers(0, 4096, (3, 50, 75), np.uint16)
    options = {"photometric": "minisblack", "extratags": [(274, "H", 1, orientation)], **LAYOUTS[layout]}
    tifffile.imwrite(tmp_path / "pages.tif", values, **options)
    (tmp_path / "slices").mkdir()
    for z, plane in enumerate(values):
        tifffile.imwrite(tmp_path / f"slices/{z}.tif", plane, **options)
    whole = open_source(str(tmp_path / "pages.tif")).read(0, 3)
    make_large()
    for name in ("pages.tif", "slices"):
        source = open_source(str(tmp_path / name))
        assert min(source.block[1:]) <= 16
        np.testing.assert_array_equal(source.read(0, 3), whole)
        for _ in range(4):
            y, x = (slice(*sorted(random.choice(n + 1, 2, replace=False).tolist())) for n in whole.shape[1:])
            np.testing.assert_array_equal(source.read(1, 3, y, x), whole[1:, y, x])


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
