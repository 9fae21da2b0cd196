"""What an alignment says about its transforms, and what it keeps of them."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import estimation, measuring
from emdiffuse.registration.stacks.estimation import (
    TOO_SMALL_NOTE,
    StackAlignment,
    estimate_alignment,
    measure_and_solve,
)
from emdiffuse.registration.stacks.solving import SolverSettings, StackSolution
from emdiffuse.runtime.errors import ReplacedError
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.memory import ResultCache
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SIZE = (32, 128)
STILL = SliceTransforms.unmoved(5, SIZE)
SOUND = {"aligned": True, "unmatched": [], "unrelated": [], "damaged": [], "bridged": [], "caveat": ""}
SOUND |= {
    "pairs": [{"y": 0, "x": 0}],
    "scatter": 1,
    "regions": {"moves": [0]},
    "jumps": [],
    "removed_drift": 0,
}
TISSUE = gaussian_filter(np.random.default_rng(0).standard_normal((100, 120), np.float32), 3)


def moved(matrices, **fields):
    return replace(STILL, matrices=np.stack([matrices.get(z, np.eye(3)) for z in range(5)]), **fields)


SHIFTED = moved({1: rigid_matrix(SIZE, (1, 0)), 3: rigid_matrix(SIZE, (3, -4))})


@pytest.mark.parametrize(
    ("alignment", "sentence"),
    [
        (StackAlignment(STILL), "The slices were left as they are."),
        (StackAlignment(STILL, ["a", "b"], drift="Drift."), "The slices were left as they are: a. Drift."),
        (
            StackAlignment(STILL, drift="Drift.", quality={"caveat": "Caveat."}),
            "No slice is displaced from its neighbours, so all were left as they are. Drift. Caveat.",
        ),
        (
            StackAlignment(SHIFTED, list("abcdefgh")),
            "2 of 5 slices were moved, at most by 5.0 pixels (slice 3); none needed elastic warping. "
            "A; b; c; d; e; f; g; h.",
        ),
        (
            StackAlignment(
                replace(SHIFTED, bends=np.eye(5, 8, -4, np.float32).reshape(5, 2, 2, 2)), list("abcdefghi")
            ),
            "3 of 5 slices were moved, at most by 5.0 pixels (slice 3), and 1 of them bent. "
            "A; b; c; d; e; f; g; h; and 1 more.",
        ),
    ],
)
def test_sentence_says_what_was_moved(alignment, sentence):
    assert alignment.sentence == sentence


@pytest.mark.parametrize(
    ("unrelated", "quality", "beginnings"),
    [
        ([], {}, []),
        ([2], {}, ["the tissue does not continue after slice 2 ("]),
        ([], {"mirrored": [1]}, ["the alignment has mirrored slice 1 ("]),
        (
            [],
            {"rotated": [3, 4], "aligned": False},
            ["the alignment has rotated slices 3-4 (", "some slices remain displaced: why"],
        ),
    ],
)
def test_warnings_name_what_the_user_must_look_at(unrelated, quality, beginnings):
    quality = SOUND | {"mirrored": [], "rotated": [], "reason": "why"} | quality
    alignment = StackAlignment(STILL, unrelated=unrelated, quality=quality)
    assert all(text.startswith(start) for text, start in zip(alignment.warnings, beginnings, strict=True))
    assert ("However, the tissue does not continue" in alignment.sentence) == bool(unrelated)
    assert StackAlignment(STILL).warnings == []


def test_saved_alignment_is_loaded_whole_under_its_key_or_not_at_all(tmp_path):
    path = tmp_path / "found.npz"
    assert StackAlignment.load(path, "key") is None
    saved = StackAlignment(replace(SHIFTED, order=(0, 2, 1, 3, 4)), ["note"], [2], "Drift.", SOUND)
    saved.save(path, "key")
    loaded = StackAlignment.load(path, "key")
    assert (loaded.transforms.identity, loaded.transforms.size) == (saved.transforms.identity, SIZE)
    assert replace(loaded, transforms=None) == replace(saved, transforms=None)
    assert StackAlignment.load(path, "other") is None
    path.write_bytes(path.read_bytes()[:100])
    assert StackAlignment.load(path, "key") is None


@pytest.fixture
def estimated(monkeypatch):
    """A function that estimates an alignment whose solution and quality are given."""

    def estimate(transforms=STILL, spacing=1, drift="keep", **quality):
        monkeypatch.setattr(estimation, "solve", lambda *_: StackSolution(transforms, None, None))
        monkeypatch.setattr(estimation, "judge_alignment", lambda *_, is_applied: SOUND | quality)
        source = ArraySource(np.zeros((5, *SIZE), np.uint8))
        source.voxel_size = (40, 9, 8)
        return estimate_alignment(source, spacing, drift=drift)

    return estimate


def test_notes_name_the_stored_slices_that_were_reoriented_swapped_or_bridged(estimated):
    mirror = np.diag([-1, 1, 1])
    rotations = [rigid_matrix(SIZE, degrees=degrees) for degrees in (4.9, -5.1, 0, 120)]
    matrices = {0: rotations[0], 1: rotations[1], 3: mirror, 4: mirror @ rotations[3]}
    alignment = estimated(moved(matrices, order=(0, 2, 1, 3, 4)), bridged=[1])
    assert alignment.notes == [
        "slice 2 was rotated by 5 degrees",
        "slices 1 and 2 were in the wrong order",
        "slice 1 matches none of its neighbours and was bridged",
        "slice 3 was mirrored",
        "slice 4 was mirrored and rotated by 120 degrees",
    ]
    assert (alignment.quality["mirrored"], alignment.quality["rotated"]) == ([3, 4], [1, 4])


@pytest.mark.parametrize(
    ("facts", "notes"),
    [
        ({}, []),
        ({"spacing": 1.01, "aligned": False}, [TOO_SMALL_NOTE]),
        ({"aligned": False, "damaged": [1]}, ["no transform explains their displacements"]),
        ({"damaged": [1]}, ["not all of them could be matched"]),
        ({"pairs": []}, ["not all of them could be matched"]),
    ],
)
def test_note_says_why_nothing_was_moved(estimated, facts, notes):
    assert estimated(**facts).notes == notes


def test_drift_that_is_kept_is_stated_in_nanometers(estimated):
    pairs = [{"y": 0, "x": 20}]
    assert estimated(pairs=pairs).drift.startswith("The content drifts by 160 nm")
    assert estimated(drift="remove", pairs=pairs).drift == ""


def jolted():
    return np.stack([np.roll(TISSUE, (5, -3) if z == 2 else (0, 0), (0, 1)) for z in range(5)])


def test_small_specimen_is_aligned_by_its_box_and_the_canvas_follows(monkeypatch):
    monkeypatch.setattr(estimation, "tissue_region", lambda *_: np.s_[30:130, 200:320])
    source = ArraySource(np.pad(jolted(), [(0, 0), (30, 9), (200, 50)]))
    links, _ = measure_and_solve(source, np.s_[30:90, 200:270], SolverSettings(1, "shift", any_angle=False))
    assert links.size == (60, 70)
    alignment = estimate_alignment(source, 1)
    assert alignment.transforms.size == (139, 370) and alignment.transforms.moved == [2]
    assert alignment.transforms.pure_shift(2).tolist() == [5, -3]
    assert alignment.quality["aligned"] and alignment.quality["field"] == [[30, 130], [200, 320]]


def test_records_of_a_run_apply_only_to_the_same_settings_and_corrections(tmp_path, monkeypatch):
    journal = Journal(tmp_path, memory=ResultCache(tmp_path, tmp_path))
    source, repaired = ArraySource(jolted()), ArraySource(jolted()[[0, 1, 1, 3, 4]])
    source.stored_digests = repaired.stored_digests = list("abcde")
    repaired.correction_history = "slice 2 was replaced"
    assert estimate_alignment(source, 1, "shift", journal=journal).transforms.moved == [2]
    assert estimate_alignment(repaired, 1, "shift", journal=journal).transforms.moved == []
    monkeypatch.delattr(measuring, "_StretchMatcher")
    assert estimate_alignment(source, 1, "shift", journal=journal).transforms.moved == [2]
    assert estimate_alignment(source, 1, "shift", tolerance=9, journal=journal).transforms.moved == []
    with pytest.raises(ReplacedError):
        estimate_alignment(source, 1, journal=Journal(tmp_path / "discarded"))


def test_jumps_that_remain_are_a_warning():
    (warning,) = StackAlignment(STILL, quality=SOUND | {"jumps": [{"slice": 3, "pixels": 14}]}).warnings
    assert warning.startswith("the content jumps by up to 14 pixels at slice 3 ")


def test_compressed_slice_is_not_called_mirrored(estimated):
    assert estimated(moved({1: np.diag([0.9, 1, 1])})).notes == []
