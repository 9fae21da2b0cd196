"""Views with another voxel size or type have exact values, and read no more than they need."""

import numpy as np
import pytest

from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.stores.grids import whole_box
from emdiffuse.writers import views


@pytest.mark.parametrize(
    ("step", "expected"),
    [
        (1, [0, 30, 90, 60, 150, 120, 180]),
        (2, [15, 75, 135, 180]),
        (1.75, [90 / 7, 510 / 7, 120, 1080 / 7]),
        (2.5, [30, 102, 150]),
        (20, [90]),
    ],
)
def test_coarser_voxel_is_the_average_of_what_it_covers(step, expected):
    row = np.float32([[[0, 30, 90, 60, 150, 120, 180]]])
    np.testing.assert_allclose(views.resample_voxels(row, (1, 1, step))[:, :, :], [[expected]], rtol=1e-5)


@pytest.mark.parametrize("limit", [30, 10**6])
def test_rows_are_resampled_in_strips_of_bounded_size(monkeypatch, limit):
    def read(box):
        boxes.append(values[box].size)
        return values[box]

    boxes = []
    values = np.arange(4 * 10 * 12, dtype=np.float32).reshape(4, 10, 12)
    monkeypatch.setattr(views, "MAX_STRIP_VOXELS", limit)
    result = views.resample_voxels(LazyVoxels(values.shape, values.dtype, read), (1, 2, 3))[1:3, 1:4, 1:3]
    np.testing.assert_allclose(result, values.reshape(4, 5, 2, 4, 3).mean((2, 4))[1:3, 1:4, 1:3], rtol=1e-5)
    assert max(boxes) <= limit


@pytest.mark.parametrize(
    ("step", "expected"), [(3, [2, 5, 8]), (5.2, [3, 8]), (0.5, np.repeat(range(1, 9), 2))]
)
def test_labels_come_from_the_centre_of_each_new_voxel(step, expected):
    labels = np.arange(1, 9, dtype=np.uint16).reshape(1, 1, 8)
    view = views.resample_labels(labels, (1, 1, step))
    np.testing.assert_array_equal(view[whole_box(view.shape)], [[expected]])


def test_intensities_are_mapped_linearly_and_nan_is_black():
    values = np.array([[[np.nan, -20, -10]], [[0, 41, 99]]])
    assert views.rescale_intensity(values, -10, 41, np.uint8)[:, :, :].tolist() == [
        [[0, 0, 0]],
        [[50, 255, 255]],
    ]
