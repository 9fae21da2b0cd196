"""The figures of registered pairs show overlays in magenta and green, and displacements in colour."""

import numpy as np
import pytest
from matplotlib.figure import Figure

from emdiffuse.registration.figures import draw_gallery, draw_pair_registration, flow_colours, overlay

WHITE, RED, CYAN = (1, 1, 1), (1, 0, 0), (0, 1, 1)


@pytest.fixture
def saved(monkeypatch):
    """The figures that were saved."""
    saved = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, path, **_: saved.append(figure) or path.touch())
    return saved


def picture(height, width, seed=0):
    return np.random.default_rng(seed).random((height, width, 3), np.float32)


def shown(panel):
    return np.asarray(panel.images[0].get_array())


def test_overlay_shows_the_common_part_in_magenta_and_green():
    moving = np.array([[-3, 0, 0.5], [9, 9, 9]])
    fixed = np.array([[1, -0.5, 3, 9]])
    assert overlay(moving, fixed).tolist() == [[[0, 1, 0], [0.5, 0.25, 0.5], [0.75, 1, 0.75]]]


def test_hue_is_the_direction_and_saturation_the_length_of_a_displacement():
    moves = np.transpose([[(0, 0), (0, 4), (0, -9), (2, 0), (-4, 0)]], (2, 0, 1))
    expected = [WHITE, RED, CYAN, (0.75, 1, 0.5), (0.5, 0, 1)]
    np.testing.assert_allclose(flow_colours(moves, 4), [expected], atol=1e-6)
    assert (flow_colours(0 * moves, 0) == 1).all()


@pytest.mark.parametrize("width", [12, 40])
def test_pair_is_shown_before_and_after_with_its_local_displacement(saved, tmp_path, width):
    before, after = picture(10, width), picture(10, width, seed=1)
    displacement = np.ones((2, 10, width)) * np.reshape([1.5, -2], (2, 1, 1))  # a common shift has no colour
    displacement[1, 3, :2] += (4, -4)
    draw_pair_registration(
        "cell", {"before": 0.25, "after": 0.875}, before, after, displacement, tmp_path / "a.png"
    )
    colours = np.ones((10, width, 3))
    colours[3, :2] = RED, CYAN
    np.testing.assert_allclose(list(map(shown, saved[0].axes)), [before, after, colours], atol=1e-6)
    assert "0.250 before, 0.875 after" in saved[0].get_suptitle()
    assert "(+1.5, -2.0)" in saved[0].axes[2].get_title()
    wheel = shown(saved[0].axes[2].child_axes[0])  # the legend has the same colours in its directions
    np.testing.assert_allclose(wheel[len(wheel) // 2, [1, len(wheel) // 2, -2]], [CYAN, WHITE, RED], atol=0.1)


def test_gallery_shows_each_picture_under_its_title(saved, tmp_path):
    pictures = {f"image {n}": picture(4 + n, 12, seed=n) for n in range(3)}
    draw_gallery(list(pictures.items()), tmp_path / "a.png")
    panels = {panel.get_title(): shown(panel) for panel in saved[0].axes if panel.images}
    np.testing.assert_equal(panels, pictures)
