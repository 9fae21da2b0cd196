"""What is made of the descriptions that the libraries for CZI and DigitalMicrograph give."""

from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.readers.contents import Axis, Location
from emdiffuse.readers.formats import czi, dm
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


def signal(rank, tags, unit=""):
    axes = [{"index_in_array": n, "name": f"axis {n}", "scale": n + 2, "units": unit} for n in range(rank)]
    return {
        "axes": axes[::-1],
        "data": np.zeros((2, 3, 4, 5)[-rank:], np.uint8),
        "metadata": {"General": {"title": "a"}},
        "original_metadata": {"ImageList": {"TagGroup0": {"ImageTags": tags}}},
    }


@pytest.mark.parametrize(
    ("rank", "tags", "names", "auxiliary", "block"),
    [
        (2, {}, ["y", "x"], False, (4, 5)),
        (3, None, ["z", "y", "x"], False, (1, 4, 5)),
        (4, {}, ["axis 0", "axis 1", "axis 2", "axis 3"], False, (1, 1, 4, 5)),
        (2, {"spim": 1}, ["axis 0", "axis 1"], True, (4, 5)),
        (2, {"Meta Data": {"Format": "Spectrum image"}}, ["axis 0", "axis 1"], True, (4, 5)),
    ],
)
def test_dm_spectra_are_auxiliary_and_keep_their_names(rank, tags, names, auxiliary, block):
    image = dm._signal_image(signal(rank, tags))
    level = image.levels[0]()
    assert level.axes == [Axis(name, n + 2, "") for n, name in enumerate(names)]
    assert (image.name, image.auxiliary, level.block) == ("a", auxiliary, block)
    assert image.summary.endswith("4 x 5 uint8")


@pytest.mark.parametrize(
    ("rank", "unit", "depth", "z"),
    [
        (2, "nm", 1, Axis("z", 50, "nm", is_nominal=True)),
        (3, "", 3, Axis("z", 50, "nm", is_nominal=True)),
        (3, "nm", 3, Axis("z", 2, "nm")),
    ],
)
def test_thickness_of_a_cut_is_the_spacing_unless_that_is_calibrated(rank, unit, depth, z):
    level = dm._signal_image(signal(rank, {"SBFSEM": {"Record": {"Slice thickness": 50}}}, unit)).levels[0]()
    assert (level.array.shape, level.axes[0], len(level.axes)) == ((depth, 4, 5), z, 3)
    assert [axis.name for axis in level.axes] == ["z", "y", "x"]


def test_dm_file_is_opened_lazily_which_fails_for_colours(monkeypatch):
    def file_reader(path, lazy=False):
        raise NotImplementedError(f"{path} is RGB" if lazy else "everything was read")

    monkeypatch.setattr(dm, "require", lambda *_: SimpleNamespace(file_reader=file_reader))
    with pytest.raises(ReadFailure, match="this is a colour image"):
        dm.images(Location("a.dm4", "a.dm4", "dm"))
