"""A grey image is read although it is stored as RGB with annotations, and a colour image is refused."""

import numpy as np
import pytest
import tifffile
from PIL import Image

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_array, open_source
from emdiffuse.runtime.errors import DataError

GREY = np.random.default_rng(0).integers(60, 200, (96, 128), np.uint8)
BAR = np.s_[80:88, 10:70]


def annotated():
    """Return the image with a green frame and a yellow scale bar."""
    image = np.full((*GREY.shape, 3), (0, 255, 0), np.uint8)
    image[2:-2, 2:-2] = GREY[2:-2, 2:-2, None]
    image[BAR] = (255, 255, 0)
    return image


def in_tiles(image, folder):
    tifffile.imwrite(folder / "a.tif", image, photometric="rgb", tile=(16, 16))
    return open_source(folder / "a.tif")


def in_picture(image, folder):
    Image.fromarray(image).convert("RGBA").save(folder / "a.png")
    return open_source(folder / "a.png")


def in_array(image, folder):
    return open_array(image.swapaxes(0, 1), Reading(axes="xys"))


@pytest.mark.parametrize("opened", [in_tiles, in_picture, in_array])
def test_coloured_annotations_become_white_in_any_part_that_is_read(opened, tmp_path):
    source = opened(annotated(), tmp_path)
    assert (source.plane(0, *BAR) == 255).all() and (source.plane(0)[0] == 255).all()
    np.testing.assert_array_equal(source.plane(0)[2:80, 2:-2], GREY[2:80, 2:-2])


@pytest.mark.parametrize("opened", [in_tiles, in_picture, in_array])
@pytest.mark.parametrize("rows", [12, 96], ids=["one structure", "all"])
def test_tinted_tissue_is_refused(opened, rows, tmp_path):
    image = np.repeat(GREY[..., None], 3, axis=2)
    image[:rows, :, 2] //= 2
    with pytest.raises(DataError, match="colour image"):
        opened(image, tmp_path).plane(0)


def test_sparse_fluorescence_on_a_dark_ground_is_refused(tmp_path):
    image = np.random.default_rng(1).integers(0, 10, (*GREY.shape, 3), np.uint8)
    image[40:50, 40:50, 1] = 255
    with pytest.raises(DataError, match="colour image"):
        in_tiles(image, tmp_path).plane(0)
