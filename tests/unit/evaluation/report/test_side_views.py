"""A side view shows the right row of every slice, at a bounded size and cost."""

from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.report import side_views
from emdiffuse.stores.array import CHUNK_SHAPE, create_image_array


def ramp(*shape):
    """Return voxels whose digits are their coordinates."""
    z, y, x = np.indices(shape)
    return (100 * z + 10 * y + x).astype(np.float32)


def test_only_the_central_columns_of_a_huge_volume_are_read():
    assert side_views.affordable_columns(SimpleNamespace(shape=(100, 7, 2000))) == slice(0, 2000)
    columns = side_views.affordable_columns(SimpleNamespace(shape=(10**6, 7, 2000)))
    assert 0 < columns.start == pytest.approx(2000 - columns.stop, abs=1)


def test_side_view_joins_all_slabs_and_blanks_values_that_are_not_finite():
    values = ramp(70, 4, 8)
    values[1, 2, 3:6] = np.nan, np.inf, -np.inf
    expected = 100 * np.arange(70)[:, None] + [22, 23, 24, 25, 26]
    expected[1, 1:4] = 0
    np.testing.assert_array_equal(side_views.side_view(values, 2, slice(2, 7)), expected)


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


@pytest.mark.parametrize(("affordable_columns", "level"), [(8, 0), (5, 1), (0, 2)])
def test_large_result_is_shown_from_its_finest_affordable_level(
    tmp_path, monkeypatch, affordable_columns, level
):
    """Each level holds its own number; reading one row of it decodes the whole height of a chunk."""
    monkeypatch.setattr(side_views, "MAX_RESTORED_VOXELS", 3 * CHUNK_SHAPE[1] * affordable_columns)
    levels = [create_image_array(tmp_path / str(n), (3, 4, 8 >> n), np.dtype("u1")) for n in range(3)]
    for number, array in enumerate(levels):
        array[:, :, :] = np.full(array.shape, number, np.uint8)
    plane = side_views.restored_side_view(SimpleNamespace(array=levels[0]), ImageStack(3), 0.5, (0, 1))
    assert (plane == level).all()
