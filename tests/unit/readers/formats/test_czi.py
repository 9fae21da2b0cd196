"""What is made of the description that the library for CZI gives."""

from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.readers.contents import Location
from emdiffuse.readers.formats import czi
from emdiffuse.readers.reasons import ReadFailure

CHANNEL = '<Channels><Channel Name="SE"/></Channels>'
CHANNELS = f"<Information><Image><Dimensions>{CHANNEL}</Dimensions></Image></Information>"
AREA = SimpleNamespace(x=100, y=200, w=6, h=4)


@pytest.fixture
def czi_images(monkeypatch):
    """Return the images of a made-up file, whose pixels are the numbers that were asked for."""

    def czi_images(coordinates, scenes=1, pixel_types=("Gray8", "Gray16", "Bgr24")):
        def enumerate_subblocks(visit):
            for coordinate in coordinates:
                if not visit(0, SimpleNamespace(coordinate=SimpleNamespace(to_dict=coordinate.copy))):
                    return

        file = SimpleNamespace(
            scenes_bounding_rectangle_no_pyramid=dict.fromkeys(range(scenes), AREA),
            total_bounding_rectangle_no_pyramid=AREA,
            pixel_types=dict(enumerate(pixel_types)),
            raw_metadata=f"<a><Metadata>{CHANNELS}</Metadata></a>",
            enumerate_subblocks=enumerate_subblocks,
            read=lambda plane, roi, scene: np.array([*plane.values(), *roi, scene])[None, :, None],
            close=None,
        )
        monkeypatch.setattr(czi, "require", lambda *_: SimpleNamespace(CziReader=lambda path: file))
        return czi.images(Location("a.czi", "a.czi", "czi"))

    return czi_images


def test_czi_scene_is_read_at_its_own_coordinates(czi_images):
    image = czi_images([{"Z": 5, "H": 3, "S": 0}, {"Z": 7, "H": 3, "S": 1}], scenes=2)[1]
    level = image.levels[0]()
    assert (image.name, image.summary, image.channels) == ("scene 1", "4 x 6 uint16", [("SE", None)])
    assert (level.array.shape, level.block) == ((1, 1, 3, 4, 6), (1, 1, 1, 4, 6))
    assert level.array[np.s_[0, 0, 1, 1:3, 2:5]].tolist() == [[0, 0, 6, 102, 201, 3, 2, 1]]


def test_single_czi_scene_has_no_name_and_channels_need_one_each(czi_images):
    assert [(image.name, image.channels) for image in czi_images([{"C": 0}, {"C": 1}])] == [("", [])]


def test_czi_with_further_axes_or_only_colours_is_refused(czi_images):
    with pytest.raises(ReadFailure, match="an axis H besides"):
        czi_images([{"H": 3}, {"H": 4}])
    with pytest.raises(ReadFailure, match="its pixels are Bgr24, not grayscale"):
        czi_images([], pixel_types=["Bgr24"])
