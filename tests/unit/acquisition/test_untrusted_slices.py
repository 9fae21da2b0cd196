"""Doubtful slices are left out, recorded, and overwritten with the nearest trusted ones."""

from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.acquisition.defects import repair, screening
from emdiffuse.acquisition.intensities.ranges import EMPTY_ENDS
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import CorrectedSource, Corrections
from emdiffuse.runtime.errors import DataError

DOUBTFUL = {EMPTY_ENDS: [0], "blank": [2, 3], "repeated": []}


def stack(count, **fields):
    source = ArraySource(np.zeros((count, 2, 2), np.uint8), "raw")
    vars(source).update(fields)
    return source


@pytest.mark.parametrize(
    ("auto_correct", "untrusted", "action"), [(True, [2, 3, 4], "left out"), (False, [4], "kept")]
)
def test_doubtful_slices_are_left_out_except_at_the_ends(monkeypatch, auto_correct, untrusted, action):
    warned = []
    monkeypatch.setattr(repair, "warn_of_findings", lambda source, findings: warned.extend(findings))
    assert repair.untrusted_slices(stack(6, missing=(4,), auto_correct=auto_correct), DOUBTFUL) == untrusted
    found = [(each.kind, each.first, each.last, each.action) for each in warned]
    assert found == [("blank", 0, 0, "kept"), ("blank", 2, 3, action)]


@pytest.mark.parametrize(
    ("separate", "names"), [(False, ("0", "2, 3")), (True, ("0 (0.tif)", "2 (2.tif), 3"))]
)
def test_stack_without_two_trusted_slices_is_refused_with_the_reasons(separate, names):
    source = stack(5, missing=(3, 4), separate=separate, where="raw/{}.tif".format)
    with pytest.raises(DataError) as refusal:
        repair.untrusted_slices(source, DOUBTFUL)
    assert str(refusal.value) == (
        f"raw: slices without an image at an end of the stack (counted from 0): {names[0]}; slices "
        f"without an image (counted from 0): {names[1]}; too few other slices are left to restore them from"
    )


def test_single_slice_is_refused_only_if_others_are_missing():
    assert repair.untrusted_slices(stack(1), {EMPTY_ENDS: []}) == []
    with pytest.raises(DataError, match="raw: 2 of 3 slices are missing; too few"):
        repair.untrusted_slices(stack(3, missing=(0, 1)), {EMPTY_ENDS: []})


def test_only_corrections_that_are_not_doubtful_slices_are_recorded():
    corrected = CorrectedSource(stack(9), Corrections(missing=(2, 5), inverted=(7,), levels=(255.0,)))
    expected = {"rescaled": [1], "missing": [5], "inverted": [7], "level": 255.0}
    assert repair.corrections_to_record(corrected, DOUBTFUL, [1]) == {"corrections": expected}
    assert repair.corrections_to_record(stack(9), DOUBTFUL, []) == {}


def test_corrections_are_read_from_an_existing_store(monkeypatch, tmp_path):
    assert repair.recorded_corrections(tmp_path) == {}
    made = SimpleNamespace(settings={"corrections": {"missing": [5]}, "invert": True})
    monkeypatch.setattr(repair, "read_provenance", lambda path: made)
    assert repair.recorded_corrections(tmp_path) == {"corrections": {"missing": [5]}}


def test_screening_gets_the_journal_and_the_slices(monkeypatch):
    monkeypatch.setattr(screening, "screen_stack", lambda source, journal, among: (source, journal, among))
    assert repair.correct_odd_slices("source", "journal", range(3)) == ("source", "journal", range(3))


@pytest.mark.parametrize(
    ("shape", "odd_slices", "in_parts"),
    [
        ((512, 512, 1024), "auto", False),
        ((513, 8, 8), "auto", True),
        ((512, 513, 1024), "auto", True),
        ((513, 513, 1024), "keep", False),
    ],
)
def test_large_stack_is_screened_in_parts(shape, odd_slices, in_parts):
    assert repair.is_screened_in_parts(SimpleNamespace(shape=shape, odd_slices=odd_slices)) == in_parts


class Shards:
    """An array in shards of 3 x 2 x 2 voxels, each with a file."""

    shape, chunk, grid = (9, 4, 2), (3, 2, 2), (3, 2, 1)

    def __init__(self, folder):
        self.folder, self.values = folder, np.arange(72).reshape(self.shape)

    def box(self, index):
        return tuple(slice(n * side, (n + 1) * side) for n, side in zip(index, self.chunk, strict=True))

    def chunk_path(self, index):
        return self.folder / f"{index[0]}-{index[1]}"

    def __getitem__(self, box):
        return self.values[box].copy()

    def __setitem__(self, box, values):
        self.values[box] = values
        self.chunk_path((box[0].start // 3, box[1].start // 2)).write_text("filled")


def test_untrusted_slices_are_overwritten_in_their_shards_only(monkeypatch, tmp_path):
    calls = []

    def run_tasks(step, compute, count, label, unit, is_intact):
        results = list(compute(range(count)))
        (tmp_path / "1-0").write_text("overwritten by a slow worker")
        calls.append([is_intact(*item) for item in enumerate(results)])

    monkeypatch.setattr(repair, "record_copied_slices", lambda array, nearest, journal: calls.append(nearest))
    array = Shards(tmp_path)
    expected = array.values[[0, 1, 2, 2, 5, 5, 6, 7, 7]]
    repair.fill_untrusted(array, [3, 4, 8], SimpleNamespace(map=run_tasks))
    np.testing.assert_array_equal(array.values, expected)
    assert calls == [[False, True, True, True], {3: 2, 4: 5, 8: 7}]
