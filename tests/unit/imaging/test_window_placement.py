"""Slices are surveyed, and windows are moved into their tissue, in volumes that are drawn cell by cell."""

import numpy as np
import pytest
from numpy.testing import assert_allclose, assert_array_equal

from emdiffuse.imaging import sampling
from emdiffuse.imaging.sampling import ContrastMap, central_windows, tissue_field, tissue_region
from emdiffuse.imaging.voxels import LazyVoxels


def squares(side, shape):
    y, x = np.ogrid[: shape[0], : shape[1]]
    return 1 - 2 * ((y // side + x // side) % 2)


def drawn(amplitudes):
    """Return an image of resin with noise, whose cells have squares of 8 pixels with these amplitudes."""
    tissue = np.kron(amplitudes, squares(8, (32, 32)))
    return np.float32(100 + tissue + squares(2, tissue.shape))


def cells(*boxes, shape=(6, 8)):
    mask = np.zeros(shape, bool)
    for box in boxes:
        mask[box] = True
    return mask


def survey(tissue):
    edges = [start + 32 * np.arange(count + 1) for start, count in zip((10, 20), tissue.shape, strict=True)]
    return ContrastMap(edges, 100.0 * tissue, np.ones(tissue.shape))


def test_contrast_is_the_coarse_diagonal_detail_minus_the_fine():
    image = np.pad(drawn(np.ones((2, 3))), ((5, 0), (9, 0)))
    found = ContrastMap.of(np.stack([0 * image, image]), 1, np.s_[5:69, 9:105])
    assert [edges.tolist() for edges in found.edges] == [[5, 37, 69], [9, 41, 73, 105]]
    assert_allclose(found.noise, np.full((2, 3), 8), rtol=0.05)
    assert_allclose(found.contrast + found.noise, np.full((2, 3), 32))


def test_diagonal_detail_is_the_mean_over_the_corners_of_the_squares():
    image = np.kron([[1, 0, 0], [0, 0, 5]], np.ones((2, 2)))
    assert sampling._diagonal_detail(image[None, :, None], 2).tolist() == [[4 * (1 + 5) / 2 / 2]]


@pytest.mark.parametrize(("height", "rows", "is_padding"), [(32, 4, 0), (32, 5, 1), (20, 9, 0), (20, 10, 1)])
def test_cell_with_much_fill_is_padding(height, rows, is_padding):
    image = drawn(np.ones((1, 2)))[:height]
    image[:rows, :32] = 0
    found = ContrastMap.of(image[None], 0, np.s_[0:height, 0:64])
    assert np.isnan(found.contrast).tolist() == [[is_padding, False]]
    assert (found.noise[0, 1] == 0) == (height < 32)


@pytest.mark.parametrize(
    ("limit", "bands"), [(2 * 40 * 80, [72, 32]), (2 * 40 * 80 - 1, [32] * 3), (1, [32] * 3)]
)
def test_centres_of_the_cells_are_read_in_bands(monkeypatch, limit, bands):
    monkeypatch.setattr(sampling, "MAX_READ_PIXELS", limit)
    stack = np.arange(3 * 130.0 * 90).reshape(3, 130, 90)
    expected = stack[1][np.r_[14:46, 54:86, 94:126]][:, np.r_[9:41, 49:81]]
    stack[1, 14, 9:12], expected[0, :3] = (np.nan, np.inf, -np.inf), 0
    shapes = []
    lazy = LazyVoxels(stack.shape, stack.dtype, lambda box: shapes.append(stack[box].shape) or stack[box])
    edges = [np.array([10, 50, 90, 130]), np.array([5, 45, 85])]
    assert_array_equal(sampling._read_cell_centres(lazy, 1, edges), expected)
    assert shapes == [(1, rows, 72) for rows in bands]


def test_local_median_is_the_lower_one_of_the_cells_with_content():
    values = np.array([[1.0, 8, 3, 0], [6, 2, 9, 0]])
    assert_array_equal(sampling._local_median(values, values > 0), [[2, 3, 3, np.nan]] * 2)


def test_beyond_the_slice_there_is_no_tissue_to_enclose_a_cell():
    tissue = cells(np.s_[0, 1], np.s_[1, 0], np.s_[1, 1])
    assert_array_equal(survey(tissue).tissue(100), tissue)


def test_a_quarter_of_the_tissue_is_enough_inner_cells():
    tissue = cells(np.s_[:2, :2])
    assert_array_equal(survey(tissue).inner(tissue), cells(np.s_[0, 0]))


def test_cells_are_converted_to_pixels():
    assert survey(cells(np.s_[1, 2], np.s_[3, 6])).bounds(100) == np.s_[42:138, 84:244]
    assert survey(cells()).bounds(100) is None
    uneven = ContrastMap([np.array([5, 6, 8]), np.array([3, 5, 6])], None, None)
    assert uneven.pixels(np.eye(2, dtype=bool)).tolist() == [[1, 1, 0], [0, 0, 1], [0, 0, 1]]


def test_mask_is_the_tissue_or_everything_if_none_stands_out():
    tissue = cells(np.s_[:, 3:], shape=(2, 5))
    assert_array_equal(sampling.tissue_mask(drawn(10 * tissue)), np.kron(tissue, np.ones((32, 32))))
    assert sampling.tissue_mask(np.zeros((64, 96))).all()


@pytest.mark.parametrize(
    ("default", "position", "expected"),
    [
        (np.s_[10:50, 101:151], (0, 0), np.s_[10:50, 101:151]),
        (np.s_[10:50, 100:150], (0, 0), np.s_[22:62, 155:205]),
        (np.s_[10:50, 100:150], (0.5, 1), np.s_[86:126, 219:269]),
        (np.s_[10:400, 20:100], (0, 0), np.s_[10:202, 156:236]),
    ],
)
def test_window_with_less_than_seven_tenths_of_tissue_moves_away_from_the_resin(default, position, expected):
    assert survey(cells(np.s_[:, 3:])).place(default, position, 100) == expected


@pytest.mark.parametrize(("missing", "start"), [(1, 0), (2, 1)])
def test_position_chooses_among_boxes_with_nearly_the_most_tissue(missing, start):
    tissue = cells(np.s_[:, :], shape=(10, 4))
    tissue[:missing, 0] = False
    assert sampling._box_with_most_tissue(tissue, (10, 2), (0, 0)) == np.s_[0:10, start : start + 2]


def test_nearest_of_the_best_boxes_is_the_one_in_a_straight_line():
    tissue = cells(np.s_[1, 6], np.s_[5, 1], np.s_[4, 3], np.s_[3, 5], shape=(7, 8))
    assert sampling._box_with_most_tissue(tissue, (1, 1), (0, 0)) == np.s_[4:5, 3:4]


@pytest.mark.parametrize(
    ("tissue", "expected"),
    [
        (np.s_[1:, :], np.s_[1:6, 0:8]),
        (np.s_[:5, :], np.s_[0:5, 0:8]),
        (np.s_[:, 1:], np.s_[0:6, 1:8]),
        (np.s_[:, :7], np.s_[0:6, 0:7]),
        (np.s_[2:4, 3:6], np.s_[2:4, 3:6]),
    ],
)
def test_box_shrinks_at_its_emptiest_edge(tissue, expected):
    assert sampling._shrink_to_tissue(cells(tissue), np.s_[0:6, 0:8]) == expected


def test_box_stops_shrinking_at_nine_tenths_of_tissue_and_never_becomes_empty():
    assert (
        sampling._shrink_to_tissue(cells(np.s_[0, 1:], shape=(1, 10)), np.s_[0:1, 0:10]) == np.s_[0:1, 0:10]
    )
    assert sampling._shrink_to_tissue(np.array([[1, 0, 0, 1]], bool), np.s_[0:1, 0:4]) == np.s_[0:1, 3:4]


def test_faint_tiny_and_repeated_windows_are_dropped():
    full = survey(cells(np.s_[:, :]))
    faint = ContrastMap(full.edges, full.contrast / 11, full.noise)
    large, tenth, speck = np.s_[10:110, 20:120], np.s_[10:20, 20:120], np.s_[10:20, 20:119]
    entries = [(0, large, faint), (1, large, full), (1, large, full), (2, tenth, full), (3, speck, full)]
    windows = sampling._place_windows([(z, (0, 0), box, each) for z, box, each in entries])
    assert windows == [(1, *large), (2, *tenth)]


def test_positions_follow_the_r2_sequence():
    (_, first), (_, second), _ = sampling.spread_positions([7], 1)
    assert_allclose([first, second], [(0.254878, 0.069840), (0.009755, 0.639681)], atol=1e-6)


def test_windows_lie_at_their_positions_in_the_valid_box_in_order():
    stack = drawn(np.full((4, 5), 10))[None]
    windows = sampling.tissue_windows(stack, [0], side=28, count=2, valid=np.s_[0:128, 32:160])
    assert windows == [np.s_[0, 1:29, 96:124], np.s_[0, 25:53, 39:67]]


@pytest.mark.parametrize(
    ("blank", "chosen", "reads"), [([], [0, 10], 2), ([0], [2, 10], 6), ([0, 2, 10], [4, 6], 6)]
)
def test_spare_slices_are_read_only_to_replace_those_without_tissue(blank, chosen, reads):
    stack = np.repeat(drawn(np.full((1, 2), 10))[None], 11, 0)
    stack[blank] = 0
    boxes = []
    lazy = LazyVoxels(stack.shape, stack.dtype, lambda box: boxes.append(box) or stack[box])
    assert central_windows(lazy, range(11), 21, 2) == [np.s_[z, 5:26, 21:42] for z in chosen]
    assert len(boxes) == reads


@pytest.mark.parametrize(("limit", "shapes"), [(96 * 160, [(1, 96, 160)]), (96 * 160 - 1, [(1, 32, 32)] * 2)])
def test_small_slice_is_surveyed_once_and_a_large_one_in_each_window(monkeypatch, limit, shapes):
    monkeypatch.setattr(sampling, "SMALL_SLICE_PIXELS", limit)
    stack, read = drawn(np.full((3, 5), 10))[None], []
    lazy = LazyVoxels(stack.shape, stack.dtype, lambda box: read.append(stack[box].shape) or stack[box])
    sampling._choose_windows(lazy, [(0, (0, 0)), (0, (1, 1))], 32, 2, None)
    assert read == shapes


CENTRE, CORNER = np.s_[150:250, 250:350], np.s_[40:70, 50:80]


@pytest.mark.parametrize(
    ("boxes", "expected"),
    [
        ([], CENTRE),
        ([CENTRE, CENTRE], CENTRE),
        ([np.s_[0:100, 0:100], CENTRE, CORNER], CENTRE),
        ([CORNER], np.s_[8:102, 18:112]),
        ([CORNER, np.s_[40:70, 120:150]], np.s_[8:102, 50:150]),
        ([CORNER, np.s_[40:70, 120:151]], np.s_[8:102, 88:183]),
        ([CENTRE, np.s_[0:101, 0:100]], np.s_[16:116, 16:116]),
        ([np.s_[0:101, 0:100], CENTRE], np.s_[16:116, 16:116]),
    ],
)
def test_field_is_the_centre_or_else_surrounds_the_windows_or_the_largest(monkeypatch, boxes, expected):
    monkeypatch.setattr(sampling, "central_windows", lambda *_: [(z, *box) for z, box in enumerate(boxes)])
    assert tissue_field(np.empty((3, 400, 600), bool), 100) == expected


def test_field_lies_in_the_valid_box():
    stack = np.repeat(drawn(np.full((2, 3), 10))[None], 2, 0)
    assert tissue_field(stack, 20, np.s_[0:32, 32:96]) == np.s_[6:26, 54:74]


@pytest.fixture
def region_of(monkeypatch):
    """A function that returns the region of slices of 5 x 8 cells, and the slices that were surveyed."""

    def find(*boxes, faint=()):
        surveyed = []

        def measure(array, z, area):
            surveyed.append(z)
            return survey(cells(boxes[z], shape=(5, 8)) * (0.05 if z in faint else 1))

        monkeypatch.setattr(ContrastMap, "of", measure)
        return tissue_region(np.empty((len(boxes), 170, 276), bool), AREA), surveyed

    return find


AREA, EMPTY = np.s_[10:170, 20:276], np.s_[:0]


@pytest.mark.parametrize(
    ("boxes", "expected", "surveyed"),
    [
        ([EMPTY, np.s_[:3, :6], EMPTY], AREA, [1]),
        ([np.s_[0, 0], EMPTY, np.s_[3, 3]], np.s_[10:138, 20:148], [1, 0, 1, 2]),
        ([np.s_[0, 0], EMPTY, np.s_[3, 4]], AREA, [1, 0, 1, 2]),
        ([np.s_[1:3, 2:5]], np.s_[42:106, 84:180], [0, 0]),
        ([np.s_[1:2, 2:5]], AREA, [0, 0]),
        ([EMPTY], AREA, [0, 0]),
    ],
)
def test_region_surrounds_tissue_that_is_small_but_two_cells_wide(region_of, boxes, expected, surveyed):
    assert region_of(*boxes) == (expected, surveyed)


def test_region_ignores_faint_slices(region_of):
    assert region_of(np.s_[4, 7], np.s_[1:3, 2:5], faint=[0])[0] == np.s_[42:106, 84:180]


@pytest.mark.parametrize(("affordable", "surveyed"), [(1, [0, 5, 10, 15, 20]), (6, [0, 4, 8, 12, 16, 20])])
def test_large_volume_is_examined_in_some_slices(region_of, monkeypatch, affordable, surveyed):
    monkeypatch.setattr(sampling, "MAX_EXAMINED_VOXELS", affordable * 160 * 256)
    assert region_of(*[EMPTY] * 21)[1] == [10, *surveyed]


def test_region_is_found_at_any_scale_of_the_intensities():
    stack = drawn(10 * cells(np.s_[1:4, 2:5]))[None] / 1000
    assert tissue_region(stack) == np.s_[32:128, 64:160]
