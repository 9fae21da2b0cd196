"""The shapes and the stain of the simulated specimen, with stated values in place of random ones."""

from types import SimpleNamespace

import numpy as np
import pytest
from numpy.testing import assert_allclose

from emdiffuse.imaging import specimen
from emdiffuse.imaging.specimen import Structure, simulate_specimen

ONE_SIGMA = np.exp(-0.5)


def state_noise(monkeypatch, by_scale):
    monkeypatch.setattr(specimen, "_smooth_noise", lambda shape, scale, _: np.full(shape, by_scale[scale]))


@pytest.mark.parametrize(
    ("distances", "structure", "stain"),
    [
        ({}, Structure.CYTOPLASM, 0.4),
        ({"depth": 1}, Structure.MEMBRANE, 0.8),
        ({"depth": 1.75}, Structure.MEMBRANE, 0.7),
        ({"depth": 2.25}, Structure.CYTOPLASM, 0.5),
        ({"tubule": 5}, Structure.TUBULE, 0.65),
        ({"tubule": 5, "depth": 3}, Structure.CYTOPLASM, 0.525),
        ({"vesicle": 0.5}, Structure.VESICLE, 0.75),
        ({"vesicle": 1.2}, Structure.VESICLE, 0.35 + 0.4 * ONE_SIGMA),
        ({"mitochondrion": 9}, Structure.MITOCHONDRION, 0.795),
        ({"mitochondrion": 1.5}, Structure.MITOCHONDRION, 0.66 + 0.27 * ONE_SIGMA),
        ({"mitochondrion": 9, "depth": 6.5}, Structure.MITOCHONDRION, 0.93),
        ({"mitochondrion": 0.25, "vesicle": 0.5}, Structure.MITOCHONDRION, 0.879),
    ],
)
def test_voxel_is_stained_by_its_distances_into_the_structures(monkeypatch, distances, structure, stain):
    at = SimpleNamespace(**{"depth": 20, "tubule": -9, "vesicle": -9, "mitochondrion": -9, **distances})
    rooms = []
    state_noise(monkeypatch, {3.5: 2.0, 12: 0.2 + at.mitochondrion / 9, 6: 2.0, 1.1: 0.8})
    monkeypatch.setattr(specimen, "_voronoi_cells", lambda shape, _: np.ones(shape, np.int32))
    monkeypatch.setattr(specimen, "_depth_in_cell", lambda cells: 1.0 * cells * at.depth)
    monkeypatch.setattr(specimen, "_random_per_cell", lambda *_: 0.3)
    monkeypatch.setattr(specimen, "_tubules", lambda *_: at.tubule)
    monkeypatch.setattr(specimen, "_cristae", lambda *_: 0.5)
    monkeypatch.setattr(
        specimen, "_vesicles", lambda cells, room, _: rooms.append(room) or cells * at.vesicle
    )
    made = simulate_specimen((1, 1, 1))
    assert made.structures.item() == structure
    assert made.image.item() == pytest.approx(200 - 150 * (stain + 0.06), abs=0.6)  # the grain adds 0.06
    assert rooms[0].item() == pytest.approx(min(at.depth - 2, max(-at.mitochondrion, 6 - at.depth)))


def test_smooth_noise_spreads_each_knot_as_a_gaussian_with_a_variance_of_one():
    def one_knot(shape, dtype):
        assert shape == [9, 10, 11]  # three beyond each border
        knots = np.zeros(shape, dtype)
        knots[4, 3, 5] = 1
        return knots

    field = specimen._smooth_noise((5, 7, 9), 2, SimpleNamespace(standard_normal=one_knot))
    z, y, x = np.indices((5, 7, 9))
    assert_allclose(field, np.exp(-((z - 2) ** 2 + y**2 + (x - 4) ** 2) / 8) / np.pi**0.75, atol=1e-3)


def test_each_cell_has_one_random_value():
    random = SimpleNamespace(uniform=np.linspace)
    assert specimen._random_per_cell(np.array([2, 1, 2]), random, 3, 7).tolist() == [7, 5, 7]


def test_cells_are_the_nearest_centres_in_warped_coordinates(monkeypatch):
    def centres(low, high, size):
        assert (low, high.tolist(), size) == (11 - 44, [12 + 44, 13 + 44, 60 + 44], (13, 3))
        return np.array([(11, 11, 20), (500, 0, 0), (11, 11, 51)])

    state_noise(monkeypatch, {27: 1.0, 7: -3.0})  # these move every voxel by 11 along each axis
    cells = specimen._voronoi_cells((2, 3, 50), SimpleNamespace(uniform=centres))
    assert cells.dtype == np.int32 and (cells == [1] * 25 + [2] * 25).all()


def test_depth_is_the_distance_from_the_nearest_other_cell():
    _, y, x = np.indices((1, 30, 30))
    depth = specimen._depth_in_cell(np.int32(1 + (x >= 5)))
    assert depth.dtype == np.float32
    assert_allclose(depth[0, 9, 12:20], np.arange(7.5, 15), atol=1e-3)
    assert specimen._depth_in_cell(np.int32(1 + (x + y >= 20)))[0, 15, 15] == pytest.approx(7.6, abs=0.05)
    assert specimen._depth_in_cell(np.ones((1, 1, 2), np.int32)).tolist() == [[[44, 44]]]


def test_tubule_lies_where_two_fields_are_zero(monkeypatch):
    state_noise(monkeypatch, {8: 0.25})
    assert specimen._tubules((1, 1, 1), None).item() == pytest.approx(1.5 - 2 * np.sqrt(2))


def test_cristae_repeat_every_six_voxels_along_the_normal_of_their_cell(monkeypatch):
    state_noise(monkeypatch, {4: 0.5})
    normals = np.float32([(1, 1, 1), (0, 0, 2), (0, 3, 4)]).T
    random = SimpleNamespace(standard_normal=lambda shape, _: normals.reshape(shape))
    z, y, x = np.indices((2, 4, 7))
    height = 0.75 + np.where(z == 0, x, 0.6 * y + 0.8 * x)
    assert_allclose(specimen._cristae(z + 1, random), np.cos(np.pi * height / 6) ** 2, atol=1e-5)


@pytest.mark.parametrize(
    ("second", "draw", "room", "is_added"),
    [(15.5, 0.17, 2.86, True), (15.5, 0.18, 9, False), (15.5, 0, 2.85, False), (8.5, 0, 9, False)],
)
def test_vesicle_is_added_by_chance_if_it_has_room_and_overlaps_no_other(second, draw, room, is_added):
    centres = [(0.5, 9.5, 4.5), (0.5, 9.5, second), (0.5, 9.5, 30.5)]
    draws = iter([0, draw, 0])

    def uniform(low, high, size=None):
        assert size is None or (low, high, size) == (0, (1, 20, 44), (8, 3))
        return np.array(centres) if size else 2.855 / 2.6

    def chance(size=None):
        return np.array([0, 0.5]).reshape(size) if size else next(draws)

    rooms = np.full((1, 20, 44), 9.0)
    rooms[0, 9, 15] = room
    inside = specimen._vesicles(
        np.ones(rooms.shape, int), rooms, SimpleNamespace(uniform=uniform, random=chance)
    )
    assert (inside[0, 9, int(second)] > 0) == is_added
    y, x = np.mgrid[1:18, 24:39]
    distance = np.sqrt(0.5**2 + (y - 9.5) ** 2 + (x - 30.5) ** 2)
    assert_allclose(inside[0, 1:18, 24:39], 2.855 - distance, atol=1e-5)
    assert np.isfinite(inside[0, :, 0]).tolist() == [False] + [True] * 17 + [False] * 2
