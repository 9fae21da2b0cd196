"""The figures of registered pairs show overlays in magenta and green, and displacements in colour."""

import numpy as np
import pytest

from emdiffuse.registration import figures
from emdiffuse.registration.figures import draw_gallery, draw_pair_registration, flow_colours, overlay

WHITE, RED, CYAN = (1, 1, 1), (1, 0, 0), (0, 1, 1)


@pytest.fixture
def saved(monkeypatch):
    """The figures that were saved, by their paths."""
    saved = {}
    monkeypatch.setattr(figures, "save_figure", lambda figure, path: saved.update({path: figure}))
    return saved


def picture(height, width, seed=0):
    return np.random.default_rng(seed).random((height, width, 3), np.float32)


def shown(panel):
    return np.asarray(panel.images[0].get_array())


def places(figure):
    """Return the rows and columns of the grid, and the index of each panel in it."""
    return [panel.get_subplotspec().get_geometry()[:3] for panel in figure.axes]


def test_overlay_shows_the_common_part_in_magenta_and_green():
    moving = np.array([[-3, 0, 0.5], [9, 9, 9]])
    fixed = np.array([[1, -0.5, 3, 9]])
    assert overlay(moving, fixed).tolist() == [[[0, 1, 0], [0.5, 0.25, 0.5], [0.75, 1, 0.75]]]


def test_hue_is_the_direction_and_saturation_the_length_of_a_displacement():
    moves = np.transpose([[(0, 0), (0, 4), (0, -9), (2, 0), (-4, 0)]], (2, 0, 1))
    expected = [WHITE, RED, CYAN, (0.75, 1, 0.5), (0.5, 0, 1)]
    np.testing.assert_allclose(flow_colours(moves, 4), [expected], atol=1e-6)
    assert (flow_colours(0 * moves, 0) == 1).all()


def test_pair_is_shown_before_and_after_with_its_local_displacement(saved):
    before, after = picture(10, 20), picture(11, 21, seed=1)
    displacement = np.full((2, 11, 21), 99.0)
    displacement[:, :10, :20] = np.reshape([1.5, -2], (2, 1, 1))
    displacement[1, 3, :3] += (4, -4, 50)  # the largest is an outlier
    draw_pair_registration("cell", {"before": 0.25, "after": 0.875}, before, after, displacement, "a.png")

    figure = saved["a.png"]
    caption = "displacement minus the shift (+1.5, -2.0) px, up to 4.0 px"
    assert [panel.get_title() for panel in figure.axes] == ["before", "after", caption]
    (heading,) = figure.texts
    assert (heading.get_text(), heading.get_fontsize()) == ("cell: correlation 0.250 before, 0.875 after", 10)
    colours = np.ones((10, 20, 3))
    colours[3, :3] = RED, CYAN, RED
    np.testing.assert_allclose(list(map(shown, figure.axes)), [before, after[:10, :20], colours], atol=1e-6)
    assert places(figure) == [(1, 3, 0), (1, 3, 1), (1, 3, 2)]
    assert figure.bbox.size == pytest.approx((1300, 310)) and figure.get_constrained_layout()


def test_wide_pair_is_stacked_and_has_a_colour_wheel(saved):
    wide = picture(9, 19)
    draw_pair_registration("", {"before": 0, "after": 0}, wide, wide, np.zeros((2, 9, 19)), "a.png")
    figure = saved["a.png"]
    assert places(figure) == [(3, 1, 0), (3, 1, 1), (3, 1, 2)]
    assert figure.get_size_inches() == pytest.approx((9, 15.79), abs=0.01)
    assert figure.axes[2].get_title().endswith("up to 0.1 px")

    (legend,) = figure.axes[2].child_axes
    wheel = shown(legend)
    assert wheel.shape == (65, 65, 3) and not legend.axison
    np.testing.assert_allclose(wheel[32, [0, 32, 48, 64]], [CYAN, WHITE, (1, 0.5, 0.5), RED], atol=1e-6)
    assert (wheel[::64, ::64] == 1).all()


@pytest.mark.parametrize(("count", "rows"), [(2, 1), (3, 2)])
def test_gallery_shows_the_centres_of_two_pictures_per_row(saved, monkeypatch, count, rows):
    monkeypatch.setattr(figures, "MAX_SHOWN_SIDE", 8)
    pictures = [(f"image {n}", picture(4 + n, 12, seed=n)) for n in range(count)]
    draw_gallery(pictures, "a.png")
    figure = saved["a.png"]
    assert places(figure) == [(rows, 2, n) for n in range(2 * rows)]
    assert not any(panel.axison for panel in figure.axes)
    for panel, (title, image) in zip(figure.axes[:count], pictures, strict=True):
        assert panel.get_title() == title
        np.testing.assert_array_equal(shown(panel), image[:, 2:10])
    assert figure.bbox.size == pytest.approx((968, 286 * rows)) and figure.get_constrained_layout()
