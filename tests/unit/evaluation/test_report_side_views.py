"""A side view shows the right row of every slice, at a bounded size and cost."""

from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.report import side_views
from emdiffuse.stores.array import create_image_array


def ramp(*shape):
    """Return voxels whose digits are their coordinates."""
    z, y, x = np.indices(shape)
    return (100 * z + 10 * y + x).astype(np.float32)


@pytest.mark.parametrize(
    ("depth", "width", "columns"),
    [(2**16, 2000, (0, 2000)), (2**16, 3048, (500, 2548)), (2**20, 1000, (260, 740))],
)
def test_only_the_central_columns_of_a_huge_volume_are_read(depth, width, columns):
    assert side_views.affordable_columns(SimpleNamespace(shape=(depth, 7, width))) == slice(*columns)


def test_side_view_joins_all_slabs_and_blanks_values_that_are_not_finite():
    values = ramp(70, 4, 8)
    values[1, 2, 3:6] = np.nan, np.inf, -np.inf
    expected = 100 * np.arange(70)[:, None] + [22, 23, 24, 25, 26]
    expected[1, 1:4] = 0
    np.testing.assert_array_equal(side_views.side_view(values, 2, slice(2, 7)), expected)


@pytest.mark.parametrize(("depth", "width"), [(1, 8), (2, 6), (3, 4), (9, 2)])
def test_shallower_stacks_get_wider_views(monkeypatch, depth, width):
    monkeypatch.setattr(side_views, "WIDTH_RANGE", (2, 8))
    monkeypatch.setattr(side_views, "MAX_HEIGHT", 6)
    assert side_views.side_view(ramp(depth, 3, 24), 0, slice(0, 24)).shape == (depth, width)


def test_high_plane_is_averaged_along_z(monkeypatch):
    monkeypatch.setattr(side_views, "MAX_HEIGHT", 2)
    plane = np.array([[0, 0, 9, 3, 0, 0], [6, 0, 0, 0, 0, 12], [0] * 6], np.float32).T
    np.testing.assert_allclose(side_views.limit_height(plane), [[3, 2, 0], [1, 4, 0]], atol=1e-5)


@pytest.mark.parametrize(
    ("grid", "depth", "slices"),
    [
        (ImageStack(3), 3, [0, 1, 2]),
        (SliceGrid(3, Fraction(4)), 9, [0, 0, 1, 3, 4, 5, 7, 8, 8]),
        (SliceGrid(3, Fraction(4)), 5, [0, 0, 1, 1, 2, 3, 3, 4, 4]),
        (SliceGrid(3, Fraction(4), offsets=(0, 2, 8)), 9, [0, 0, 1, 1, 2, 4, 6, 8, 8]),
        (SliceGrid(3, Fraction(3), thickness=Fraction(1)), 9, list(range(9))),
    ],
    ids=["images", "thin", "coarser level", "uneven", "thick"],
)
def test_each_measured_slice_takes_the_same_height(monkeypatch, grid, depth, slices):
    monkeypatch.setattr(side_views, "MAX_HEIGHT", 9)
    plane = side_views.restored_side_view(SimpleNamespace(array=ramp(depth, 4, 8)), grid, 0.6, (0.3, 0.55))
    np.testing.assert_array_equal(plane, 100 * np.array(slices)[:, None] + [22, 23, 24])


@pytest.mark.parametrize(("limit", "level"), [(64 * 48, "0"), (64 * 48 - 1, "1"), (1, "2")])
def test_finest_affordable_level_is_read(tmp_path, monkeypatch, limit, level):
    shapes = [(4, 20, 12), (2, 10, 6), (1, 5, 3)]
    levels = [create_image_array(tmp_path / str(n), shape, np.dtype("u1")) for n, shape in enumerate(shapes)]
    monkeypatch.setattr(side_views, "MAX_RESTORED_VOXELS", limit)
    assert side_views._affordable_level(levels[0]).path.name == level
