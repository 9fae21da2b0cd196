"""Files of several slices each are joined if their names or their tissue show that they are one stack."""

from contextlib import nullcontext
from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter, gaussian_filter1d

from emdiffuse.readers import continuity, open_source, parts, separate_images
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import as_upright
from emdiffuse.runtime.errors import DataError
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage

VALUES = np.arange(9 * 5 * 6, dtype=np.uint16).reshape(9, 5, 6)
FIELDS = dict(
    zip("abcdefg", np.random.default_rng(0).normal(0, 1, (7, 64, 64)).astype(np.float32), strict=True)
)


FIELDS["0"] = np.zeros((64, 64), np.float32)


def fields(letters):
    return np.stack([FIELDS[letter] for letter in letters])


def joined(volumes, name="s*.tif", **keys):
    sources = {Path(f"s{n}.tif"): ArraySource(values, **keys) for n, values in enumerate(volumes)}
    return parts.JoinedParts(name, {file: part.shape[0] for file, part in sources.items()}, sources.get)


def test_only_the_parts_under_a_region_are_opened():
    volumes = dict(zip(map(Path, "abc"), np.split(VALUES, [2, 6]), strict=True))
    opened = []

    def open_part(file):
        opened.append(file.name)
        part = ArraySource(volumes[file], labels=True)
        part.start, part.tiff_transform, part.series, part.bar = (1, 2, 3), "rotated", 4, 2
        return part

    stack = parts.JoinedParts("stack", {file: len(values) for file, values in volumes.items()}, open_part)
    assert (stack.labels, stack.start, stack.tiff_transform, stack.series, stack.bar) == (
        True,
        (1, 2, 3),
        "rotated",
        4,
        2,
    )
    for z0, z1 in ((0, 1), (2, 6), (3, 5), (5, 8)):
        np.testing.assert_array_equal(stack.read(z0, z1, slice(1, 3)), VALUES[z0:z1, 1:3])
    assert opened == ["a", "b", "c"]
    assert [stack.where(z)[:10] for z in (1, 2, 8)] == ["a: slice 1", "b: slice 0", "c: slice 2"]
    volumes[Path("b")] = VALUES[:3]
    with pytest.raises(DataError, match="changed while being read"):
        stack.plane(2)


@pytest.mark.parametrize(
    ("numbers", "reason"),
    [
        ([0, 2, 6], None),
        ([2, 6, 9], None),
        ([0, 2, 7], "missing or repeated between 's1.tif' and 's2.tif'"),
        ([0, 3, 7], "missing or repeated between 's0.tif' and 's1.tif'"),
        ([0, 10, 20], "separate volumes"),
        ([1, 2, 3], "separate volumes; .* with 's{z}.tif'"),
    ],
)
def test_names_may_count_the_first_or_the_last_slice(tmp_path, numbers, reason):
    stack = joined(np.split(VALUES, [2, 6]), str(tmp_path))
    numbers = dict(zip(stack.parts, numbers, strict=True))
    if reason is None:
        assert parts.require_one_stack(stack, numbers) is None
    else:
        with pytest.raises(DataError, match=reason):
            parts.require_one_stack(stack, numbers)


def test_labels_and_parts_that_were_joined_before_only_need_consecutive_numbers(tmp_path):
    for labels, was_joined in ((True, False), (False, True)):
        stack = joined(np.split(VALUES, 3), str(tmp_path), labels=labels)
        parts.require_one_stack(stack, dict(zip(stack.parts, (1, 2, 3), strict=True)), was_joined)
        with pytest.raises(parts.MissingPartError):
            parts.require_one_stack(stack, dict(zip(stack.parts, (1, 2, 4), strict=True)), was_joined)


def test_similarity_depends_on_structure_and_not_on_shift_brightness_or_fine_noise():
    first, second = FIELDS["a"], FIELDS["b"]
    assert continuity.similarity(first, np.roll(first, (2, -3), (0, 1))) > 3
    unrelated = continuity.similarity(first, second)
    assert 0.7 < unrelated < 1.3
    assert continuity.similarity(first + 100, 3 * second + 50) == pytest.approx(unrelated, rel=1e-3)
    assert continuity.similarity(first, FIELDS["0"]) == np.inf


def test_coarse_structure_is_found_in_noise_that_hides_all_detail():
    random = np.random.default_rng(0)
    fields = gaussian_filter(random.normal(size=(2, 160, 160)), (0, 6, 6))
    first, second, other = fields[[0, 0, 1]] / fields.std() + random.normal(0, 2, (3, 160, 160))
    assert (
        continuity.similarity(first, second) > continuity.MIN_SIMILARITY > continuity.similarity(first, other)
    )


def test_fields_with_similar_organelles_are_not_taken_for_slices():
    random = np.random.default_rng(0)
    granules = gaussian_filter(np.float64(random.random((13, 256, 256)) < 40 / 256**2), (0, 4, 4))
    fields = granules / granules.std() + random.normal(0, 2, granules.shape)
    matches = [continuity.similarity(*pair) > continuity.MIN_SIMILARITY for pair in pairwise(fields)]
    assert np.mean(matches) < 0.2


@pytest.mark.parametrize(
    ("letters", "unrelated"), [("ab", True), ("aa", False), ("a", False), ("aabc", True), ("aaab", False)]
)
def test_most_neighbours_decide_whether_images_are_related(tmp_path, letters, unrelated):
    assert continuity.are_unrelated(ArraySource(fields(letters))) == unrelated
    files = [tmp_path / f"{number}.npy" for number in range(9, 9 + len(letters))]
    for file, letter in zip(files, letters, strict=True):
        np.save(file, FIELDS[letter])
    assert separate_images.are_separate_images(files[::-1]) == unrelated


@pytest.mark.parametrize("other", [FIELDS["b"][1:], FIELDS["b"][:, 1:], fields("bc"), np.zeros(3)])
def test_small_images_volumes_and_unreadable_files_are_not_compared(tmp_path, other):
    np.save(tmp_path / "1.npy", FIELDS["a"])
    np.save(tmp_path / "2.npy", other)
    assert separate_images.show_same_field([tmp_path / "1.npy", tmp_path / "2.npy"]) is None


def test_data_bar_is_left_out_of_the_comparison():
    images = np.concatenate([fields("ab"), fields("cc")], axis=1)
    source = ArraySource(images)
    assert not continuity.are_unrelated(source)
    source.look_for_data_bar = lambda: setattr(source, "bar", 64)
    assert continuity.are_unrelated(source)


@pytest.mark.parametrize(
    ("volumes", "is_one_stack"),
    [("abb bc", True), ("abb cb", False), ("abb bcc dd", True), ("abb bcc dee ff", False)],
)
def test_parts_are_one_stack_if_most_begin_where_the_previous_one_ends(tmp_path, volumes, is_one_stack):
    stack = joined(map(fields, volumes.split()), str(tmp_path))
    numbers = {file: number for number, file in enumerate(stack.parts, 1)}
    with nullcontext() if is_one_stack else pytest.raises(DataError):
        parts.require_one_stack(stack, numbers)


def test_parts_whose_own_slices_are_unrelated_are_one_stack_only_if_a_pattern_names_them(tmp_path):
    in_pattern, in_folder = (joined([fields("ab"), fields("cd")], name) for name in ("s*.tif", str(tmp_path)))
    numbers = dict(zip(in_pattern.parts, (1, 2), strict=True))
    parts.require_one_stack(in_pattern, numbers)
    with pytest.raises(DataError, match="separate volumes"):
        parts.require_one_stack(in_folder, numbers)


def slowly_changing_tissue():
    """Return 12 slices of which even the first and the sixth are clearly alike."""
    return gaussian_filter1d(np.random.default_rng(1).normal(0, 1, (12, 64, 64)), 4, axis=0).astype(
        np.float32
    )


def test_two_detectors_are_not_joined_although_the_tissue_changes_slowly(tmp_path):
    first, later = np.split(slowly_changing_tissue(), 2)
    second_detector = 2 * first + np.random.default_rng(2).normal(0, 0.05, first.shape).astype(np.float32)
    assert continuity.similarity(first[-1], second_detector[0]) > 1.5 * continuity.MIN_SIMILARITY
    np.save(tmp_path / "1.npy", first)
    np.save(tmp_path / "2.npy", second_detector)
    with pytest.raises(DataError, match="separate volumes"):
        open_source(tmp_path)
    np.save(tmp_path / "2.npy", later)
    assert open_source(tmp_path).shape == (12, 64, 64)


def save_parts(folder, suffix, volumes, origins):
    for number, (values, origin) in enumerate(zip(volumes, origins, strict=True)):
        write(folder / f"part_{number}.{suffix}", OutputImage(values, (40, 5, 4), origin, volume=True))
    return f"{folder}/part_{{z}}.{suffix}"


@pytest.mark.parametrize("suffix", ["tif", "ome.tif", "mrc", "h5"])
@pytest.mark.parametrize(
    ("second", "problem"),
    [
        ((400 + 4 * 40, 50, 80), None),
        ((400, 50, 80), None),  # a program that copies the position of the whole stack into each part
        ((400 + 3 * 40, 50, 80), "overlap by (1|one) slice"),
        ((400 + 7 * 40, 50, 80), "gap of (3|three) slices"),
        ((400 - 4 * 40, 50, 80), "reverse order"),
        ((400, 50, 80 + 6 * 4), "6 columns"),
    ],
)
def test_parts_must_adjoin_at_their_stated_positions(tmp_path, suffix, second, problem):
    pattern = save_parts(tmp_path, suffix, np.split(VALUES, [4]), [(400, 50, 80), second])
    with pytest.raises(DataError, match=problem) if problem else nullcontext():
        np.testing.assert_array_equal(as_upright(open_source(pattern)).read(0, 9), VALUES)


def test_stage_may_descend_and_may_drift_before_an_alignment(tmp_path):
    pattern = save_parts(
        tmp_path, "ome.tif", np.split(slowly_changing_tissue(), 2), [(0, 0, 0), (-240, 10, 0)]
    )
    assert open_source(pattern, canvas=True).shape == (12, 64, 64)
