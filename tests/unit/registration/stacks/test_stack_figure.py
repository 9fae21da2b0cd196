"""The figures of a stack plot its transforms and its quality, and show the slices that moved most."""

from dataclasses import replace

import numpy as np
import pytest
import simulated
from matplotlib.figure import Figure
from PIL import Image

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import stack_figure
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SIZE = (24, 40)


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


def draw(matrices, path, missing=(), **fields):
    """Draw the alignment of equal slices, but for slice 3, whose tissue lies 4 pixels further right."""
    image = simulated.tissue()[0, : SIZE[0], : SIZE[1]]
    before = ArraySource(np.stack([np.roll(image, 4 * (z == 3), 1) for z in range(len(matrices))]))
    before.missing = missing
    unmoved = SliceTransforms.unmoved(len(matrices), SIZE)
    after = AlignedSource(before, replace(unmoved, matrices=np.stack(matrices), **fields))
    stack_figure.draw_alignment(before, after, "A conclusion.", path)


def test_shifts_are_plotted_and_the_displaced_slices_are_shown_before_and_after(drawn, tmp_path):
    shifts = [(0, 0), (0, 0), (0, 0), (4, 0), (0, 0), (0, 0), (0, 9), (0, 0), (0, 0), (0, -7)]
    draw([rigid_matrix(SIZE, shift) for shift in shifts], tmp_path / "a.png", missing=(6,))
    (figure,) = drawn
    np.testing.assert_allclose([curves(figure)["x"], curves(figure)["y"]], np.transpose(shifts), atol=1e-6)
    assert figure.get_suptitle() == "A conclusion."
    shown = {int(panel.get_title().split()[1]): panel.images for panel in figure.axes if panel.images}
    assert {3, 9} <= shown.keys() and 6 not in shown
    before, after = (np.ptp(image.get_array(), axis=-1)[:, :-4].mean() for image in shown[3])
    assert after < before / 3  # tissue that agrees with its neighbour looks grey
    with Image.open(tmp_path / "a.png") as file:
        assert (file.n_frames, file.info["loop"], file.info["Software"]) == (2, 0, PROGRAM)


def test_rotation_stretch_and_bend_are_plotted(drawn, tmp_path):
    mirror = np.array([[-1, 0, SIZE[1] - 1], [0, 1, 0], [0, 0, 1]])
    bends = np.zeros((4, 2, 2, 3), np.float32)
    bends[3] = np.reshape([3, -4], (2, 1, 1))
    draw(
        [rigid_matrix(SIZE, degrees=30), mirror, np.diag([1, 0.9, 1]), np.eye(3)],
        tmp_path / "a.png",
        bends=bends,
    )
    found = {label.split()[0].strip(","): values for label, values in curves(drawn[0]).items()}
    assert np.abs(found["rotated"]) == pytest.approx([30, 0, 0, 0])
    assert found["stretched"] == pytest.approx([0, 0, 0.1 * 40 / 2, 0])  # a tenth of half the longer side
    assert found["bent"] == pytest.approx([0, 0, 0, 5])


def test_single_slice_has_no_neighbour_to_be_shown_on(drawn, tmp_path):
    draw([np.eye(3)], tmp_path / "a.png")
    assert not any(panel.images for panel in drawn[0].axes) and (tmp_path / "a.png").exists()


@pytest.mark.parametrize(("conclusive", "verdict"), [(True, "NOT aligned"), (False, "not judged")])
def test_quality_is_plotted_under_its_verdict(monkeypatch, tmp_path, conclusive, verdict):
    saved = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, path, **_: saved.append(figure) or path.touch())
    report = {
        "dataset": "cell",
        "aligned": False,
        "conclusive": conclusive,
        "limits": {"drift": 6, "jitter": 2.5},
        "pairs": [{"slice": 0, "y": 1, "x": -2, "ncc": 0.75}, {"slice": 2, "y": 3, "x": 4, "ncc": 0.5}],
        "regions": {"offsets": [[[0, 1]], [[7, 2]], [[0, 0]]]},
    }
    stack_figure.draw_quality(report, tmp_path / "a.png")
    (figure,) = saved
    assert verdict in figure.get_suptitle()
    assert [curves(figure)[name] for name in ("y", "x", "ncc")] == [[1, 3], [-2, 4], [0.75, 0.5]]
    shifts, offsets, _ = figure.axes
    assert list(shifts.lines[0].get_xdata()) == [0, 2] and list(offsets.lines[0].get_ydata()) == [1, 7, 0]
    assert [tuple(panel.patches[0].get_bbox().intervaly) for panel in (shifts, offsets)] == [
        (-6, 6),
        (0, 2.5),
    ]
