"""The figures of a stack plot its transforms and its quality, and show the slices that moved most."""

from dataclasses import replace
from unittest import mock

import numpy as np
import pytest
from matplotlib.figure import Figure
from PIL import Image

from emdiffuse.imaging.warping import homography_about_centre, normalise_contrast
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.figures import overlay
from emdiffuse.registration.stacks import stack_figure
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SIZE = (12, 20)
BLUE, ORANGE, GREEN, PURPLE = "#0072b2", "#d55e00", "#009e73", "#cc79a7"
"""Colours of Okabe and Ito, which readers with colour blindness can tell apart."""


def curves(panel):
    """Return the label, colour and values of each curve of a panel."""
    lines = [line for line in panel.lines if line.get_marker() == "."]
    return [(line.get_label(), line.get_color(), np.round(line.get_ydata(), 3).tolist()) for line in lines]


def require_common_style(panels):
    """Check that lines are thin, that the grid is faint, and that a legend is one row of small text."""
    for panel in panels:
        assert {line.get_linewidth() for line in panel.lines} == {0.8}
        grid = panel.yaxis.majorTicks[0].gridline
        assert (grid.get_visible(), grid.get_color(), grid.get_linewidth()) == (True, "0.9", 0.6)
        assert [side for side, spine in panel.spines.items() if spine.get_visible()] == ["left", "bottom"]
        if legend := panel.get_legend():
            assert legend._ncols == 3 and legend.get_texts()[0].get_fontsize() < 10


@pytest.mark.parametrize(
    ("path", "missing", "expected"),
    [
        ([5], set(), []),
        ([0, 5], set(), [0, 1]),
        ([0, 0, 3, 0, 0, 50, 50, 52, 50, 50, 54], set(), [2, 7, 10]),
        ([1, 0, 0, 3, 0, 0, 2, 0, 0, 4], {3}, [0, 6, 9]),
    ],
)
def test_slices_that_are_far_from_both_neighbours_are_shown(path, missing, expected):
    displacements = np.reshape(path, (-1, 1, 1, 1)) * np.ones((2, 3, 4))
    assert stack_figure._most_moved(displacements, missing) == expected


def test_distance_of_slices_is_the_root_mean_square_over_the_field(monkeypatch):
    monkeypatch.setattr(stack_figure, "OVERLAY_COUNT", 1)
    displacements = np.zeros((9, 2, 1, 4))
    displacements[2, 0, 0, 0] = 9  # 4.5 over the field
    displacements[4] = 3  # 4.2
    displacements[6, 1, 0, :] = (5, -5, 5, -5)
    assert stack_figure._most_moved(displacements, set()) == [6]
    assert stack_figure._most_moved(displacements, {6}) == [2]


def test_shift_rotation_stretch_and_bend_of_each_slice_are_plotted():
    rotation = np.array([[0.8, -0.6], [0.6, 0.8]])
    linears = [np.eye(2), rotation, np.diag([-1.1, 0.8]), np.eye(2)]
    shifts = [(3, -2), (0, 0), (0, 0), (0, 0)]
    matrices = np.stack([homography_about_centre(SIZE, *each) for each in zip(linears, shifts, strict=True)])
    bends = np.zeros((4, 2, 2, 2), np.float32)
    bends[3] = [[[3, -3], [3, -3]], [[4, 4], [-4, -4]]]
    figure = Figure()
    stack_figure._plot_transforms(figure, SliceTransforms(SIZE, matrices, bends, (0, 1, 2, 3)), [1, 3])

    left, right = figure.axes
    assert left.get_subplotspec().get_geometry()[:2] == (1, 2)
    assert curves(left) == [("y", BLUE, [-2, 0, 0, 0]), ("x", ORANGE, [3, 0, 0, 0])]
    assert curves(right) == [
        ("rotated (degrees)", GREEN, [0, 36.87, 0, 0]),
        ("stretched, at the edge (px)", "0.5", [0, 0, 2, 0]),
        ("bent, rms (px)", PURPLE, [0, 0, 0, 5]),
    ]
    for panel, label in ((left, "moved by (px)"), (right, "other motion")):
        assert (panel.get_xlabel(), panel.get_ylabel()) == ("slice", label) and panel.get_legend()
        marks = [line for line in panel.lines if line.get_linestyle() == ":"]
        styles = [(mark.get_xdata()[0], mark.get_color(), mark.get_zorder()) for mark in marks]
        assert styles == [(1, "0.6", 0), (3, "0.6", 0)]
    require_common_style(figure.axes)


@pytest.fixture
def canvas(monkeypatch):
    """A canvas that renders nothing, and whose pixels count how often it was drawn."""

    class Canvas:
        def __call__(self, figure):
            self.figure = figure
            self.layouts = []
            return self

        def draw(self):
            self.layouts.append(self.figure.get_constrained_layout())

        def buffer_rgba(self):
            return np.full((2, 3, 4), len(self.layouts), np.uint8)

    canvas = Canvas()
    monkeypatch.setattr("matplotlib.backends.backend_agg.FigureCanvasAgg", canvas)
    monkeypatch.setattr(stack_figure, "_plot_transforms", mock.Mock())
    return canvas


def test_animation_alternates_between_overlays_before_and_after(canvas, tmp_path):
    values = np.random.default_rng(0).integers(1, 255, (3, *SIZE), np.uint8)
    before = ArraySource(values)
    before.missing = (1,)
    matrices = np.stack([rigid_matrix(SIZE, (x, 0)) for x in (2, 0, -1)])
    after = AlignedSource(before, replace(SliceTransforms.unmoved(3, SIZE), matrices=matrices))
    stack_figure.draw_alignment(before, after, "Two moved.", tmp_path / "a.png")

    with Image.open(tmp_path / "a.png") as file:
        assert (file.n_frames, file.info["duration"], file.info["loop"]) == (2, 800, 0)
        assert file.info["Software"] == PROGRAM and file.getpixel((0, 0)) == (1, 1, 1)
    figure = canvas.figure
    assert canvas.layouts == [True, False] and figure.bbox.size == pytest.approx((990, 666))
    (title,) = figure.texts
    assert (title.get_text(), title.get_wrap(), title.get_fontsize()) == ("Two moved.", True, 10)
    top, bottom = figure.subfigs
    assert bottom.bbox_relative.bounds == pytest.approx((0, 0, 1, 0.6))
    stack_figure._plot_transforms.assert_called_once_with(top, after.transforms, [0, 2])
    for panel, z in zip(bottom.axes, (0, 2), strict=True):
        assert panel.get_title() == f"slice {z} on its neighbour: after"
        for image, stack in zip(panel.images, (values, after.read(0, 3)), strict=True):
            expected = overlay(*(normalise_contrast(stack[n].astype(np.float32)) for n in (z, 1)))
            np.testing.assert_allclose(image.get_array(), expected, atol=1e-6)


def test_single_slice_has_no_neighbour_to_be_shown_on(canvas, tmp_path):
    source = ArraySource(np.ones((1, *SIZE), np.uint8))
    aligned = AlignedSource(source, SliceTransforms.unmoved(1, SIZE))
    stack_figure.draw_alignment(source, aligned, "", tmp_path / "a.png")
    (panel,) = canvas.figure.axes
    assert not panel.images and (tmp_path / "a.png").exists()


@pytest.mark.parametrize(("conclusive", "verdict"), [(True, "NOT aligned"), (False, "not judged")])
def test_quality_is_plotted_in_front_of_its_limits(monkeypatch, conclusive, verdict):
    monkeypatch.setattr(stack_figure, "save_figure", mock.Mock())
    report = {
        "dataset": "cell",
        "aligned": False,
        "conclusive": conclusive,
        "limits": {"drift": 6, "jitter": 2.5},
        "pairs": [{"slice": 0, "y": 1, "x": -2, "ncc": 0.75}, {"slice": 2, "y": 3, "x": 4, "ncc": 0.5}],
        "regions": {"offsets": [[[0, 1]], [[7, 2]], [[0, 0]]]},
    }
    stack_figure.draw_quality(report, "a.png")

    figure, path = stack_figure.save_figure.call_args.args
    assert (path, figure.get_suptitle()) == ("a.png", f"cell: {verdict}")
    assert figure.bbox.size == pytest.approx((990, 770)) and figure.get_constrained_layout()
    shifts, offsets, matches = figure.axes
    assert curves(shifts) == [("y", BLUE, [1, 3]), ("x", ORANGE, [-2, 4])]
    assert [curve[1:] for curve in curves(offsets)] == [("0.25", [1, 7, 0])]
    assert curves(matches) == [("ncc", "0.25", [0.75, 0.5])]
    assert list(matches.lines[0].get_xdata()) == [0, 2] and shifts.get_shared_x_axes().joined(shifts, matches)
    for panel, limits in ((shifts, [-6, 6]), (offsets, [0, 2.5])):
        (band,) = panel.patches
        assert band.get_bbox().intervaly.tolist() == limits
        assert band.get_zorder() == 0 and band.get_facecolor() == (0.93, 0.93, 0.93, 1)
    assert [text.get_text() for text in shifts.get_legend().get_texts()] == ["y", "x", "tolerated"]
    assert [panel.get_ylabel().split()[0] for panel in figure.axes] == ["shift", "largest", "NCC"]
    assert matches.get_xlabel() == "slice"
    require_common_style(figure.axes)
