"""What an alignment says about its transforms, and what it keeps of them."""

import re
from dataclasses import replace

import numpy as np
import pytest
import simulated
from scipy.ndimage import gaussian_filter, rotate

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.estimation import (
    TOO_SMALL_NOTE,
    StackAlignment,
    estimate_alignment,
)
from emdiffuse.runtime.errors import ReplacedError
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.memory import ResultCache
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

SIZE = (32, 128)
STILL = SliceTransforms.unmoved(5, SIZE)
SOUND = {"aligned": True, "jumps": [], "caveat": ""}
TISSUE = gaussian_filter(np.random.default_rng(0).standard_normal((100, 120), np.float32), 3)


def moved(matrices, **fields):
    return replace(STILL, matrices=np.stack([matrices.get(z, np.eye(3)) for z in range(5)]), **fields)


SHIFTED = moved({1: rigid_matrix(SIZE, (1, 0)), 3: rigid_matrix(SIZE, (3, -4))})
BENT = replace(SHIFTED, bends=np.eye(5, 8, -4, np.float32).reshape(5, 2, 2, 2))
"""The last slice is bent too."""


@pytest.mark.parametrize(
    ("alignment", "pattern"),
    [
        (StackAlignment(STILL), r"left as they are\.$"),
        (StackAlignment(STILL, ["a", "b"], drift="Drift."), r": a\. Drift\.$"),
        (
            StackAlignment(STILL, drift="Drift.", quality={"caveat": "Caveat."}),
            r"^No slice .* Drift\. Caveat\.$",
        ),
        (StackAlignment(SHIFTED, ["a", "b"]), r"^2 of 5 .* 5\.0 pixels \(slice 3\); none .* A; b\.$"),
        (StackAlignment(BENT), r"^3 of 5 .* 1 of them bent\.$"),
    ],
)
def test_sentence_says_what_was_moved(alignment, pattern):
    assert re.search(pattern, alignment.sentence)


def test_notes_that_are_not_listed_are_counted():
    sentence = StackAlignment(SHIFTED, ["a remark"] * 30).sentence
    assert sentence.count("remark") + int(re.search(r"and (\d+) more", sentence)[1]) == 30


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


@pytest.mark.parametrize(
    ("turn", "note", "mirrored", "rotated"),
    [
        (np.fliplr, "slice 2 was mirrored", [2], []),
        (lambda image: rotate(image, -20, reshape=False), "slice 2 was rotated by 20 degrees", [], [2]),
    ],
)
def test_notes_name_a_slice_that_was_mirrored_or_rotated_far(turn, note, mirrored, rotated):
    image = gaussian_filter(np.random.default_rng(0).standard_normal((112, 128), np.float32), 1.3)
    values = np.stack([image, image, turn(image), image])[:, 14:-14, 14:-14]
    alignment = estimate_alignment(ArraySource(values), 1, "rigid")
    assert alignment.notes == [note] and alignment.transforms.moved == [2]
    assert (alignment.quality["mirrored"], alignment.quality["rotated"]) == (mirrored, rotated)


def test_swapped_sections_are_put_in_order_and_a_ruined_one_is_bridged():
    values = simulated.tissue()[[0, 2, 6, 4, 8, 10, 12, 14], :96, :112]
    values[2] = simulated.tissue()[6, 4:100, :112]  # aligned slices are never exchanged
    values[6] = np.random.default_rng(0).integers(0, 255, (96, 112))
    alignment = estimate_alignment(ArraySource(values), 2, "shift", any_angle=False)
    assert alignment.transforms.order == (0, 1, 3, 2, 4, 5, 6, 7)
    swapped, bridged = alignment.notes
    assert swapped.startswith("slices 2 and 3 ") and bridged.startswith("slice 6 ")


@pytest.mark.parametrize(
    ("second", "spacing", "notes"),
    [(TISSUE, 1, []), (TISSUE, 9, [TOO_SMALL_NOTE]), (0 * TISSUE, 1, ["not all of them could be matched"])],
)
def test_note_says_why_nothing_was_moved(second, spacing, notes):
    assert estimate_alignment(ArraySource(np.stack([TISSUE, second])), spacing).notes == notes


def test_steady_drift_is_stated_in_nanometers_or_removed():
    source = ArraySource(np.stack([TISSUE[3 * z :][:72] for z in range(6)]))
    source.voxel_size = (8, 9, 8)
    kept = estimate_alignment(source, 1, tolerance=4)
    assert int(re.search(r"drifts by (\d+) nm", kept.drift)[1]) == pytest.approx(15 * 8, rel=0.03)
    assert not kept.transforms.moved and "--drift remove" in kept.sentence
    removed = estimate_alignment(source, 1, tolerance=4, drift="remove")
    np.testing.assert_allclose(np.diff(removed.transforms.matrices[:, 1, 2]), -3, atol=0.1)
    assert re.search(r"(2\.9|3\.0)\d pixels per slice was removed", removed.drift)


def jolted():
    return np.stack([np.roll(TISSUE, (5, -3) if z == 2 else (0, 0), (0, 1)) for z in range(5)])


def test_small_specimen_is_aligned_by_its_box_and_the_canvas_follows():
    source = ArraySource(np.pad(jolted()[:, :96, :96], [(0, 0), (32, 64), (192, 32)]))
    alignment = estimate_alignment(source, 1)
    assert alignment.transforms.size == (192, 320) and alignment.transforms.moved == [2]
    assert alignment.transforms.pure_shift(2).tolist() == [5, -3]
    assert alignment.quality["aligned"] and alignment.quality["field"] == [[32, 128], [192, 288]]


def test_records_of_a_run_apply_only_to_the_same_settings_and_corrections(tmp_path):
    journal = Journal(tmp_path, memory=ResultCache(tmp_path, tmp_path))
    source, repaired = ArraySource(jolted()), ArraySource(jolted()[[0, 1, 1, 3, 4]])
    source.stored_digests = repaired.stored_digests = list("abcde")
    repaired.correction_history = "slice 2 was replaced"
    assert estimate_alignment(source, 1, "shift", journal=journal).transforms.moved == [2]
    assert estimate_alignment(repaired, 1, "shift", journal=journal).transforms.moved == []
    repaired.correction_history = ""  # its pixels now pass for those of the source, whose records apply
    assert estimate_alignment(repaired, 1, "shift", journal=journal).transforms.moved == [2]
    assert estimate_alignment(source, 1, "shift", tolerance=9, journal=journal).transforms.moved == []
    with pytest.raises(ReplacedError):
        estimate_alignment(source, 1, journal=Journal(tmp_path / "discarded"))


def test_jumps_that_remain_are_a_warning():
    (warning,) = StackAlignment(STILL, quality=SOUND | {"jumps": [{"slice": 3, "pixels": 14}]}).warnings
    assert warning.startswith("the content jumps by up to 14 pixels at slice 3 ")
