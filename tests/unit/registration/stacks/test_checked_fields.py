"""Which fields of a stack are checked, and what follows from their verdicts."""

import numpy as np
import pytest

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import alignment_check
from emdiffuse.registration.stacks.alignment_check import check_stack, needs_alignment

TISSUE = np.s_[100:1100, 200:2200]
CENTRE = np.s_[500:800, 900:1200]
CORNERS = [
    np.s_[100:400, 200:500],
    np.s_[800:1100, 1900:2200],
    np.s_[100:400, 1900:2200],
    np.s_[800:1100, 200:500],
]


@pytest.fixture
def checked(monkeypatch):
    """A function that checks four slices, and returns the measured fields and the quality."""

    def check(pixels, tissue=TISSUE, spacing=1, displaced=None):
        fields = []

        def judge(links, solution, settings, field, is_applied):
            fields.append(field)
            return {"aligned": is_applied or field != displaced, "conclusion": "Judged.", "field": field}

        monkeypatch.setattr(alignment_check, "tissue_region", lambda *_: tissue)
        monkeypatch.setattr(alignment_check, "tissue_field", lambda *_: CENTRE)
        monkeypatch.setattr(alignment_check, "measure_and_solve", lambda *_: (None, None))
        monkeypatch.setattr(alignment_check, "judge_alignment", judge)
        source = ArraySource(np.broadcast_to(np.uint8(0), (4, 1200, 2400)))
        return fields, check_stack(source, spacing, voxels=4 * pixels)

    return check


def test_large_stack_is_judged_by_the_worst_of_its_centre_and_corners(checked):
    fields, quality = checked(5 * 300**2, displaced=CORNERS[2])
    assert fields == [CENTRE, *CORNERS] and quality["field"] == CORNERS[2]
    assert quality["conclusion"].startswith(
        "Judged. Only 22.50 % of the field was checked, in the centre and in"
    )


@pytest.mark.parametrize(
    ("count", "where"), [(0.5, "the centre;"), (1.9, "the centre;"), (2, "the centre and")]
)
def test_fields_stay_large_enough_for_the_spacing_and_become_fewer(checked, count, where):
    fields, quality = checked(int(count * 300**2), spacing=10.8)
    assert fields == [CENTRE, *CORNERS][: max(int(count), 1)] and where in quality["conclusion"]


def test_strip_has_only_two_corners(checked):
    fields, _ = checked(5 * 300**2, tissue=np.s_[100:350, 200:2200])
    assert fields == [CENTRE, np.s_[100:350, 200:500], np.s_[100:350, 1900:2200]]


@pytest.mark.parametrize(("tissue", "pixels"), [(TISSUE, 2_000_000), (np.s_[0:128, 9:521], 10)])
def test_tissue_is_checked_whole_if_it_fits(checked, tissue, pixels):
    fields, quality = checked(pixels, tissue)
    assert fields == [tissue] and quality["conclusion"] == "Judged."


SOUND = {"aligned": True, "unrelated": []}
DISPLACED = {"aligned": False, "unrelated": [1]}
UNRELATED = {"aligned": True, "unrelated": [1]}


@pytest.mark.parametrize(
    ("height", "stored", "screened", "is_needed", "is_warned"),
    [
        (32, SOUND, DISPLACED, False, False),
        (32, SOUND | {"aligned": False}, SOUND, False, False),
        (32, UNRELATED, SOUND, False, False),
        (32, UNRELATED, UNRELATED, False, True),
        (32, DISPLACED, DISPLACED, True, False),
        (31, DISPLACED, DISPLACED, False, False),
    ],
)
def test_stack_needs_alignment_unless_odd_slices_explain_it(
    monkeypatch, height, stored, screened, is_needed, is_warned
):
    source, corrected = (ArraySource(np.zeros((3, height, 128), np.uint8)) for _ in range(2))
    corrected.correction_history = "repaired"
    warnings = []
    monkeypatch.setattr("emdiffuse.acquisition.defects.screening.screen_stack", lambda _: corrected)
    monkeypatch.setattr(alignment_check, "warn_once", lambda *parts: warnings.append(parts[-1]))
    monkeypatch.setattr(
        alignment_check, "check_stack", lambda stack, _, voxels: stored if stack is source else screened
    )
    assert needs_alignment(source, 1) == is_needed
    assert ["after slice 1 " in warning for warning in warnings] == [True] * is_warned
