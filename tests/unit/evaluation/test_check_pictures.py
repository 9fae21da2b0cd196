"""The rows of panels that show an enlarged region, a measured slice and a left-out one."""

from types import SimpleNamespace

import numpy as np
import pytest
from numpy.testing import assert_allclose

from emdiffuse.evaluation.checks import pictures
from emdiffuse.evaluation.checks.binned_copy import EnlargedRegion
from emdiffuse.evaluation.checks.drawing import Panel
from emdiffuse.evaluation.checks.section import RestoredSection
from emdiffuse.restoration.planning.probes import ProbeWindow

WINDOW = ProbeWindow(2, slice(10, 11), slice(20, 24))


def test_enlarged_row_shows_the_surroundings_of_the_largest_loss(monkeypatch):
    monkeypatch.setattr(pictures, "SHOWN_SIDE", 24)
    scan = np.random.default_rng(0).uniform(50, 150, (40, 50))
    enlarged = scan.repeat(3, axis=0).repeat(3, axis=1)
    row = pictures.enlarged_row(
        "scan", EnlargedRegion(WINDOW, scan, 0.75 * enlarged, {}, 0.2, (9, 30)), "ours"
    )
    shown = enlarged[:72, 54:126]
    for panel, fraction in ((row[0], 1), (row[2], 0.75), (row[3], 0.25)):
        assert_allclose(panel.image, fraction * shown, rtol=1e-5)
    assert row[1].image.shape == shown.shape
    assert [panel.marks for panel in row] == [[(27 - 16, 36 - 16)]] * 4


def test_section_row_shows_what_was_removed():
    section = RestoredSection(WINDOW, np.array([[9, 1, 7, np.nan]]), np.array([[5, 5, 3, 4]]))
    measured, restored, removed = pictures.section_row(section, "ours")
    assert measured.title == "Measured (slice 2, from row 10, column 20)"
    assert restored.limits == measured.limits
    assert (removed.image.tolist(), removed.limits) == ([[4, -4, 4, -4]], (-12, 12))


@pytest.mark.parametrize(
    ("errors", "marks"),
    [
        ([[1, 2, 3]], []),
        ([[5, 1], [9, 7]], [(0, 0), (32, 32), (32, 0)]),
        ([[4, 1, 3, 2]], [(0, 96), (0, 64), (0, 0)]),
    ],
)
def test_three_blocks_are_marked_if_there_are_more(errors, marks):
    images = {"linear": np.eye(2), "restored": np.eye(2)}
    left_out = SimpleNamespace(
        window=WINDOW, measured=np.eye(2), images=images, errors={"restored": np.array(errors)}
    )
    assert pictures.left_out_row(left_out, "linear", "ours")[0].marks == marks


def test_mark_of_a_small_image_starts_in_its_corner():
    (panel,) = pictures.mark_block([Panel("", np.zeros((20, 25)), (0, 1))], (19, 24))
    assert panel.marks == [(0, 0)]
