"""The figures of a stack plot its transforms and its quality, and show the slices that moved most."""

from dataclasses import replace

import numpy as np
import pytest
import simulated
from PIL import Image

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import stack_figure
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SIZE = (12, 20)


def curves(figure):
    """Return the values of each curve by its label."""
    return {line.get_label(): list(line.get_ydata()) for panel in figure.axes for line in panel.lines}


@pytest.fixture
def drawn(monkeypatch):
    """The figures that matplotlib was asked to render for an animation, which takes it a second."""
    figures = []

    class Canvas:
        def __init__(self, figure):
            figures.append(figure)
            self.frames = 0

        def draw(self):
            self.frames += 1

        def buffer_rgba(self):
            return np.full((2, 3, 4), self.frames, np.uint8)

    monkeypatch.setattr("matplotlib.backends.backend_agg.FigureCanvasAgg", Canvas)
    return figures


def draw_shifts(shifts, path):
    before = ArraySource(simulated.tissue()[: len(shifts), : SIZE[0], : SIZE[1]])
    matrices = np.stack([rigid_matrix(SIZE, (x, 0)) for x in shifts])
    after = AlignedSource(before, replace(SliceTransforms.unmoved(len(shifts), SIZE), matrices=matrices))
    stack_figure.draw_alignment(before, after, "A conclusion.", path)


def test_shifts_are_plotted_and_the_displaced_slice_is_shown_before_and_after(drawn, tmp_path):
    shifts = [0, 0, 0, 4, 0, 0]
    draw_shifts(shifts, tmp_path / "a.png")
    (figure,) = drawn
    assert curves(figure)["x"] == pytest.approx(shifts) and not any(curves(figure)["y"])
    assert any(panel.get_title().startswith("slice 3 ") for panel in figure.axes if panel.images)
    with Image.open(tmp_path / "a.png") as file:
        assert file.n_frames == 2


def test_single_slice_has_no_neighbour_to_be_shown_on(drawn, tmp_path):
    draw_shifts([0], tmp_path / "a.png")
    assert not any(panel.images for panel in drawn[0].axes) and (tmp_path / "a.png").exists()


@pytest.mark.parametrize(("conclusive", "verdict"), [(True, "NOT aligned"), (False, "not judged")])
def test_quality_is_plotted_under_its_verdict(monkeypatch, conclusive, verdict):
    saved = []
    monkeypatch.setattr(stack_figure, "save_figure", lambda figure, path: saved.append(figure))
    report = {
        "dataset": "cell",
        "aligned": False,
        "conclusive": conclusive,
        "limits": {"drift": 6, "jitter": 2.5},
        "pairs": [{"slice": 0, "y": 1, "x": -2, "ncc": 0.75}, {"slice": 2, "y": 3, "x": 4, "ncc": 0.5}],
        "regions": {"offsets": [[[0, 1]], [[7, 2]], [[0, 0]]]},
    }
    stack_figure.draw_quality(report, "a.png")
    (figure,) = saved
    assert verdict in figure.get_suptitle()
    assert [curves(figure)[name] for name in ("y", "x", "ncc")] == [[1, 3], [-2, 4], [0.75, 0.5]]
