"""Text and scale bars that are drawn directly on the tissue."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal
from scipy.ndimage import maximum_filter

from emdiffuse.imaging import annotations
from emdiffuse.imaging.annotations import Glyph, Ink, find_lettering


def canvas(*strokes, shape=(64, 128)):
    """Return an image of 100 with strokes of 0."""
    plane = np.full(shape, 100.0)
    for stroke in strokes:
        plane[stroke] = 0
    return plane


def glyphs_in(plane):
    return list(annotations._find_glyphs(plane == 0, Ink(plane, 0, 100)))


@pytest.mark.parametrize(
    ("strokes", "is_glyph"),
    [
        ([np.s_[5:11, 9]], True),
        ([np.s_[5:10, 9]], False),
        ([np.s_[5:155, 9]], True),
        ([np.s_[5:156, 9]], False),
        ([np.s_[1:11, 1]], True),
        ([np.s_[0:10, 9]], False),
        ([np.s_[5:15, -1]], False),
        ([np.s_[5:25, 9:16]], True),
        ([np.s_[5:24, 9:16]], False),
        ([np.s_[5:22, 9], np.s_[5, 9:19]], True),
        ([np.s_[5:25, 9], np.s_[5, 9:19]], False),
        ([np.s_[5:20, 9], np.s_[12, 9:59]], True),
    ],
)
def test_glyph_is_thin_dense_or_a_bar_of_a_suitable_size_and_off_the_border(strokes, is_glyph):
    assert len(glyphs_in(canvas(np.s_[0:3, 30:40], *strokes, shape=(160, 64)))) == is_glyph


@pytest.mark.parametrize(("blurred", "level", "sharpness"), [(8, 50, [0.8]), (9, 50, []), (9, 51, [1])])
def test_sharpness_is_the_bright_part_of_the_second_ring_around_a_glyph(blurred, level, sharpness):
    plane = canvas()
    plane[19:35, 29:32] = 1
    plane[20:34, 30] = 0
    plane[20 : 20 + blurred, 32] = level
    plane[20:34, 33] = 1
    assert [glyph.sharpness for glyph in glyphs_in(plane[:36])] == pytest.approx(sharpness, abs=0.011)


def test_glyph_that_is_enclosed_by_other_ink_has_no_sharpness():
    plane = canvas(np.s_[:, :])
    plane[19:31, 29:32] = 100
    plane[20:30, 30] = 0
    assert glyphs_in(plane) == []


@pytest.mark.parametrize("sign", [1, -1])
def test_headroom_is_measured_in_whole_cells(sign):
    plane = canvas(np.s_[64:], np.s_[:, 96:], shape=(70, 100))
    plane[5::32, 7::32][:2, :3] = [[90, 20, 70], [60, 45, 80]]
    assert Ink(sign * plane + 7, 7, sign * 100 + 7).headroom() == pytest.approx(0.45)


@pytest.mark.parametrize("sign", [1, -1])
def test_limit_of_the_ink_is_included_and_not_rounded_in_floats(sign):
    ink = Ink(sign * np.array([[2.25, 2.5, 2.75]]), 0, sign * 10)
    assert ink.within(0.25).tolist() == [[True, True, False]]


STROKE, LONG_STROKE, BAR = np.s_[20:43, 30], np.s_[20:44, 30], np.s_[20, 30:78]
LINE = np.s_[20:30, 30:45:6]


@pytest.mark.parametrize(
    ("stroke", "value", "headroom", "count"),
    [
        (LONG_STROKE, 0, 0.06, 1),
        (LONG_STROKE, 0, 0.05, 0),
        (STROKE, 0, 0.9, 0),
        (BAR, 0, 0, 1),
        (LINE, 0, 0, 3),
        (LINE, 3, 0.29, 0),
        (LINE, 23, 0.3, 3),
        (LINE, 25, 0.3, 0),
        (BAR, 50, 0.9, 1),
        (BAR, 51, 0.9, 0),
        (LONG_STROKE, 20, 0.9, 0),
    ],
)
def test_more_counts_as_text_the_further_the_tissue_stays_from_the_ink(
    monkeypatch, stroke, value, headroom, count
):
    monkeypatch.setattr(Ink, "headroom", lambda ink: headroom)
    plane = canvas()
    plane[stroke] = value
    _, text = annotations._find_text(Ink(plane, 0, 100), tolerance=0.05)
    assert len(text) == count


@pytest.mark.parametrize("value", [0, 20])
@pytest.mark.parametrize(("sharpness", "is_text"), [(0.98, True), (0.97, False)])
def test_bar_by_itself_must_be_very_sharp(monkeypatch, value, sharpness, is_text):
    bar = Glyph(np.s_[20:21, 30:78], np.ones((1, 48), bool), sharpness)
    monkeypatch.setattr(annotations, "_find_glyphs", lambda *_: [bar])
    monkeypatch.setattr(Ink, "headroom", lambda ink: value / 40)
    _, text = annotations._find_text(Ink(canvas(BAR) + value, 0, 100), tolerance=0.05)
    assert len(text) == is_text


@pytest.mark.parametrize("sign", [1, -1])
def test_text_outside_the_covered_pixels_is_marked_with_a_margin(sign):
    plane = canvas(BAR)
    plane[50:] = -500
    box, mask = next(find_lettering(sign * plane, covered=plane < 0))
    assert box == np.s_[18:23, 28:80]
    assert_array_equal(mask, maximum_filter(plane == 0, 5)[box])
    assert not list(find_lettering(plane, covered=plane < 999))


def test_both_extremes_are_tried_as_ink_with_three_percent_of_the_range(monkeypatch):
    tried = {}

    def find_text(ink, tolerance):
        tried[ink.value] = ink.median, tolerance, ink.plane[0, 3]
        return ink.plane == ink.value, []

    monkeypatch.setattr(annotations, "_find_text", find_text)
    plane = canvas()
    plane[0, 1:4] = 40, 340, 999
    assert not list(find_lettering(plane, covered=plane == 999))
    assert tried == {40: pytest.approx((100, 9 / 60, 100)), 340: pytest.approx((100, 9 / 240, 100))}


@pytest.mark.parametrize(
    ("stray", "is_clear"),
    [(np.s_[2, :64], True), (np.s_[2, :65], False), (np.s_[1, :], True), (np.s_[38, :], False)],
)
def test_line_has_at_most_a_tenth_of_its_ink_around_it(stray, is_clear):
    inked = canvas(BAR, stray) == 0
    bar = Glyph(np.s_[20:21, 30:78], np.ones((1, 48), bool))
    # The line has 48 of 260 pixels inked, which allows 52 of the 2848 around it, from column 12 on.
    assert annotations._isolated_lines(inked, [bar]) == [np.s_[18:23, 28:80]] * is_clear


def test_line_box_has_a_margin_and_stays_in_the_image():
    inked = canvas(np.s_[20:30, 1:127:5]) == 0
    glyph = Glyph(np.s_[20:30, 61:62], np.ones((10, 1), bool))
    assert annotations._line_box(inked, glyph) == np.s_[15:35, 0:128]
    assert annotations._line_box(canvas(glyph.box, np.s_[25, 5]) == 0, glyph) == np.s_[15:35, 56:67]


@pytest.mark.parametrize(("baselines", "count"), [((50, 51, 52), 3), ((52, 51, 50), 3), ((50, 52, 52), 0)])
def test_baseline_may_step_by_a_pixel(baselines, count):
    boxes = [np.s_[end - 9 : end, 8 * n : 8 * n + 4] for n, end in enumerate(baselines)]
    assert len(annotations._glyphs_in_lines([Glyph(box, np.ones((9, 4))) for box in boxes])) == count


def test_components_that_are_no_glyphs_do_not_end_the_search():
    plane = canvas(np.s_[100:110, 60], shape=(200, 128))
    for top in (5, 180):
        plane[top, :10] = 0  # touches the border
        plane[top : top + 10, 20:31] = 1  # blurs the next stroke
        plane[top + 2 : top + 8, 25] = 0
        plane[top + np.arange(10), 40 + np.arange(10)] = 0  # is too sparse
    assert [glyph.box for glyph in glyphs_in(plane)] == [np.s_[100:110, 60:61]]
