"""The picture for a notebook shows the middle of the central tile, before and after."""

import io
from unittest.mock import MagicMock, Mock

import numpy as np
import pytest
from PIL import Image

from emdiffuse.enhance import preview
from emdiffuse.imaging.figures import display_range


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(preview, name, mock)
        return mock

    return install


@pytest.mark.parametrize(
    ("starts", "length", "expected"),
    [
        ((0,), 100, slice(0, 100)),
        ((0, 350, 700, 1050), 1500, slice(772, 1028)),
        ((0, 350), 750, slice(72, 328)),
    ],
)
def test_region_lies_in_the_most_central_tile(starts, length, expected):
    assert preview._central_tile(starts, 400, length) == expected


@pytest.mark.parametrize(
    ("ndim", "voxel_size", "expected"),
    [
        (3, (9, 5, 4), (np.s_[4, 0:20, 0:30], np.s_[21, 0:40, 0:60], "title", 4)),
        (2, None, (np.s_[0:20, 0:30], np.s_[0:40, 0:60], "title", None)),
    ],
)
def test_middle_of_the_middle_gap_is_shown_beside_the_nearest_slice(ndim, voxel_size, expected, stub):
    stub("_draw", side_effect=lambda *arguments: arguments)
    z = Mock(gaps=7, restored=lambda gap: range(6 * gap + 1, 6 * gap + 6), nearest=lambda z: round(z / 6))
    y, x = (Mock(starts=(0,), tile=64, length=length) for length in (40, 60))
    array = MagicMock(ndim=ndim, voxel_size=voxel_size)
    array.__getitem__.side_effect = lambda key: key
    assert preview.preview(Mock(scale=2, grid=Mock(z=z, y=y, x=x)), array, array, "title") == expected


@pytest.mark.parametrize("title", ["restored", "uncertainty"])
def test_panels_share_their_extent_and_except_for_the_uncertainty_their_contrast(title, stub):
    panel, bar = stub("draw_panel"), stub("draw_scale_bar")
    scan, result = np.arange(8.0).reshape(2, 4), np.zeros((4, 8))
    picture = Image.open(io.BytesIO(preview._draw(scan, result, title, 5)))
    assert picture.format == "PNG" and picture.size == pytest.approx((640, 190), abs=1)
    grey = {"extent": (0, 8, 4, 0), "limits": display_range(scan)}
    coloured = {"extent": (0, 8, 4, 0), "cmap": "magma"}
    left, right = panel.call_args_list
    assert (left.kwargs, right.kwargs) == (grey, grey if title == "restored" else coloured)
    bar.assert_called_once_with(right.args[0], 8, 5)
