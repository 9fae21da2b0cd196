"""What counts as a glyph, a line of text and a blank frame, in masks that are drawn by hand."""

import numpy as np
import pytest

from emdiffuse.imaging import annotations
from emdiffuse.imaging.annotations import Glyph, Ink


def glyph(left, height=10, baseline=50, width=6):
    return Glyph(np.s_[baseline - height : baseline, left : left + width], np.ones((height, width), bool))


@pytest.mark.parametrize(
    ("second", "follows"),
    [
        (glyph(6), True),
        (glyph(5), False),
        (glyph(16), True),
        (glyph(17), False),
        (glyph(8, baseline=49), True),
        (glyph(8, baseline=52), False),
        (glyph(8, height=6), True),
        (glyph(8, height=5), False),
        (glyph(26, height=20), True),
        (glyph(8, height=21), False),
    ],
)
def test_next_glyph_is_near_on_the_same_baseline_and_of_a_similar_height(second, follows):
    assert second.follows(glyph(0)) == follows


def test_line_needs_three_glyphs():
    glyphs = [glyph(0), glyph(100), glyph(12, baseline=51), glyph(112), glyph(24, baseline=50)]
    assert [each.box[1].start for each in annotations._glyphs_in_lines(glyphs)] == [0, 12, 24]


@pytest.mark.parametrize(
    ("height", "width", "is_bar"), [(4, 48, True), (4, 47, False), (20, 60, True), (20, 59, False)]
)
def test_bar_is_long_and_unbroken(height, width, is_bar):
    bar = glyph(0, height, width=width)
    assert bar.is_bar == is_bar
    assert not bar._replace(mask=bar.mask & ~np.eye(height, width, dtype=bool)).is_bar


@pytest.mark.parametrize(("ink", "values"), [(10, [10, 35, 36]), (210, [210, 185, 184])])
def test_distance_from_the_ink_is_one_at_the_median(ink, values):
    found = Ink(np.uint8([values]), ink, median=110)
    assert found.distance(np.s_[:, :])[0] == pytest.approx([0, 0.25, 0.26])
    assert found.within(0.255).tolist() == [[True, True, False]]

    cells = np.full((32, 6 * 32), 110.0)
    cells[0, [0, 32]] = values[:2]
    assert Ink(cells, ink, median=110).headroom() == pytest.approx(0.25)


@pytest.mark.parametrize(
    ("exact", "sharpness", "is_crisp"),
    [(8, 0.8, True), (7, 0.97, False), (8, 0.79, False), (5, 0.98, True), (4, 1, False)],
)
def test_glyph_is_uniform_or_else_very_sharp(exact, sharpness, is_crisp):
    ink = Ink(np.where(np.arange(10) < exact, 0, 3)[None], 0, median=100)
    assert annotations._is_crisp(Glyph(np.s_[0:1, 0:10], np.ones((1, 10), bool), sharpness), ink) == is_crisp


def test_line_includes_what_lies_within_twice_its_height():
    inked = np.zeros((80, 200), bool)
    inked[45, [20, 41, *range(60, 66), 85, 106]] = True
    assert annotations._line_box(inked, glyph(60)) == np.s_[35:55, 39:88]


@pytest.mark.parametrize(
    ("box", "stray", "is_straight"),
    [
        (np.s_[20:23, 10:60], 0, True),
        (np.s_[20:22, 10:60], 0, False),
        (np.s_[20:30, 10:60], 10, True),
        (np.s_[20:30, 10:60], 11, False),
        (np.s_[0:80, 0:80], 0, False),
        (np.s_[70:80, 0:80], 0, True),
    ],
)
def test_box_ends_at_straight_sides(box, stray, is_straight):
    flat = np.zeros((80, 80), bool)
    flat[box] = True
    flat[18, 10 : 10 + stray] = True
    assert annotations._has_straight_sides(flat, box, depth=1) == is_straight


@pytest.mark.parametrize(("top", "ragged", "start"), [(3, 20, 3), (2, 0, 0), (3, 21, 0), (93, 0, 0)])
def test_frame_is_three_blank_lines_or_more_with_a_straight_edge(top, ragged, start):
    plane = np.random.default_rng(0).integers(100, 200, (100, 100)).astype(np.uint8)
    plane[:top] = plane[top, :ragged] = 0
    assert annotations.box_inside_frame(plane) == np.s_[start:100, 0:100]
    assert annotations.box_inside_frame(plane.T[:, ::-1]) == np.s_[0:100, 0 : 100 - start]
