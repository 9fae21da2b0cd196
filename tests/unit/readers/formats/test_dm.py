"""DigitalMicrograph files: what is made of the signals that their library describes."""

from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.readers.contents import Axis, Location
from emdiffuse.readers.formats import dm
from emdiffuse.readers.reasons import ReadFailure


@pytest.fixture
def images_from(monkeypatch):
    """A function that lists the images of a file, given a stand-in for the library's reader."""

    def images(file_reader):
        monkeypatch.setattr(dm, "require", lambda *_: SimpleNamespace(file_reader=file_reader))
        return dm.images(Location("a.dm4", "a.dm4", "dm"))

    return images


def signal(rank, tags, unit=""):
    axes = [{"index_in_array": n, "name": f"axis {n}", "scale": n + 2, "units": unit} for n in range(rank)]
    return {
        "axes": axes[::-1],
        "data": np.zeros((2, 3, 4, 5)[-rank:], np.uint8),
        "metadata": {"General": {"title": "a"}},
        "original_metadata": {"ImageList": {"TagGroup0": {"ImageTags": tags}}},
    }


@pytest.mark.parametrize(
    ("rank", "tags", "names", "auxiliary"),
    [
        (2, {}, ["y", "x"], False),
        (3, None, ["z", "y", "x"], False),
        (2, {"spim": 1}, ["axis 0", "axis 1"], True),
        (2, {"Meta Data": {"Format": "Spectrum image"}}, ["axis 0", "axis 1"], True),
    ],
)
def test_spectra_are_auxiliary_and_keep_their_names(images_from, rank, tags, names, auxiliary):
    (image,) = images_from(lambda path, lazy: [signal(rank, tags)])
    assert image.levels[0]().axes == [Axis(name, n + 2, "") for n, name in enumerate(names)]
    assert image.auxiliary == auxiliary


@pytest.mark.parametrize(
    ("unit", "z"), [("", Axis("z", 50, "nm", is_nominal=True)), ("nm", Axis("z", 2, "nm"))]
)
def test_thickness_of_a_cut_is_the_spacing_unless_that_is_calibrated(images_from, unit, z):
    (image,) = images_from(
        lambda path, lazy: [signal(3, {"SBFSEM": {"Record": {"Slice thickness": 50}}}, unit)]
    )
    level = image.levels[0]()
    assert (level.axes[0], level.block) == (z, (1, 4, 5))


def test_colour_image_is_refused(images_from):
    def file_reader(path, lazy):
        raise NotImplementedError(f"{path} is RGB")

    with pytest.raises(ReadFailure, match="colour image"):
        images_from(file_reader)
