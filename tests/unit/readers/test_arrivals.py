"""A project waits for the files that the microscope is still writing; everything else refuses them."""

import os
import re

import exhaustive
import h5py
import mrcfile
import numpy as np
import pytest
import tifffile
from PIL import Image

from emdiffuse.config.reading import Reading
from emdiffuse.readers import arrivals, open_source
from emdiffuse.readers.arrivals import LAST_COMPLETE, stacks_ending_at
from emdiffuse.runtime.errors import DataError
from emdiffuse.writers.export import export_volume

STACK = np.random.default_rng(0).integers(0, 127, (12, 40, 48), np.uint8)
WRITERS = {
    "plain.tif": tifffile.imwrite,
    "packed.tif": lambda file, image: tifffile.imwrite(file, image, compression="zlib", rowsperstrip=8),
    "picture.png": lambda file, image: Image.fromarray(image).save(file),
    "bitmap.bmp": lambda file, image: Image.fromarray(image).save(file),  # whose header hides a lost end
    "map.mrc": mrcfile.write,
}


def save(folder, kind="plain.tif", parts=STACK):
    files = [folder / f"{number}_{kind}" for number in range(len(parts))]  # 9 is the last by its name
    for file, part in zip(files, parts, strict=True):
        WRITERS[kind](file, part)
    return files


def read(folder, **keys):
    source = open_source(folder, reading=Reading(**keys))
    return source.read(0, source.shape[0])


def cut(file, share=0.5):
    os.truncate(file, int(share * file.stat().st_size))


@pytest.mark.parametrize("share", exhaustive.marked([0.95, 0.5, 0.01, 0], 3))
@pytest.mark.parametrize("kind", WRITERS)
def test_incomplete_file_is_refused_with_advice_that_leaves_it_out(kind, share, tmp_path):
    last = save(tmp_path, kind, STACK[:3])[-1]
    cut(last, share)
    with pytest.raises(DataError, match=last.name) as refusal:
        read(tmp_path)
    crop = re.search("`crop: (.*)`", str(refusal.value))[1]
    np.testing.assert_array_equal(read(tmp_path, crop=crop), STACK[:2])
    with stacks_ending_at(LAST_COMPLETE):
        np.testing.assert_array_equal(read(tmp_path), STACK[:2])


@pytest.mark.parametrize("count", [2, 6])
def test_incomplete_part_of_a_stack_is_refused_or_waits(count, tmp_path):
    cut(save(tmp_path, parts=np.split(STACK, count))[-1])
    complete = STACK[: -len(STACK) // count]
    source = tmp_path / "{z}_plain.tif"
    with pytest.raises(DataError, match=f"`crop: z=0:{len(complete)}` after moving any earlier output"):
        read(source)
    np.testing.assert_array_equal(read(source, crop={"z": (0, len(complete))}), complete)
    with stacks_ending_at(LAST_COMPLETE):
        np.testing.assert_array_equal(read(source), complete)


@pytest.mark.parametrize("incomplete", [[10, 11], [7, 9], range(2, 12)])
def test_project_takes_the_files_before_the_first_incomplete_one(incomplete, tmp_path, caplog):
    files = save(tmp_path)
    for number in incomplete:
        cut(files[number])
    with stacks_ending_at(LAST_COMPLETE):
        np.testing.assert_array_equal(read(tmp_path), STACK[: incomplete[0]])
    assert f"{files[incomplete[0]]}: this file is incomplete" in caplog.text


@pytest.mark.parametrize(("count", "damaged", "is_old"), [(12, 0, False), (12, 11, True), (2, 1, False)])
def test_project_refuses_other_damage(count, damaged, is_old, tmp_path):
    file = save(tmp_path, parts=STACK[:count])[damaged]
    cut(file)
    if is_old:
        os.utime(file, (0, 0))
    with pytest.raises(DataError, match=file.name), stacks_ending_at(LAST_COMPLETE):
        read(tmp_path)


def test_files_after_the_given_last_one_are_ignored(tmp_path):
    with stacks_ending_at(save(tmp_path)[4]):
        np.testing.assert_array_equal(read(tmp_path), STACK[:5])
    assert open_source(tmp_path).shape == STACK.shape


def test_output_keeps_a_slice_whose_file_was_cut_short_later(tmp_path_factory, tmp_path):
    out = tmp_path_factory.mktemp("out") / "stack.tif"
    files = save(tmp_path)
    export_volume(tmp_path, out)
    cut(files[-1])
    with pytest.raises(DataError, match=files[-1].name):
        export_volume(tmp_path, out)
    np.testing.assert_array_equal(tifffile.imread(out), STACK)


def arrived(folder, depths):
    """Write a file for each number; one without slices is unfinished. The last is the latest."""
    files = [folder / f"s{number}.npy" for number in depths]
    for file, depth in zip(files, depths.values(), strict=True):
        np.save(file, STACK[:depth])
    return files


@pytest.mark.parametrize(
    ("depths", "converted", "early", "first"),
    [
        ([1, 1, 1, 1], [], [], 4),
        ([1, 1, 0, 1], [], [3], 2),
        ([1, 1, 1, 1], [], [3], 3),
        ([1, 1, 0, 1], [2], [], 4),
        ([1, 1, 0, 1], [3], [], 4),
        ([1, 0, 1, 1], [], [], 4),
        ([1, 0, 1, 1], [0], [], 1),
        ([2, 0, 2, 2], [], [], 1),
    ],
)
def test_files_wait_only_if_a_stack_remains_and_none_was_converted(tmp_path, depths, converted, early, first):
    files = arrived(tmp_path, dict(enumerate(depths)))
    waiting = arrivals.waiting_files(
        "stack", files, Reading(), lambda file: files.index(file) in converted, [files[n] for n in early]
    )
    assert waiting == files[first:]


@pytest.mark.parametrize(
    ("depths", "step", "gaps"),
    [
        ({1: 1, 2: 1, 4: 1, 5: 1}, None, [1]),
        ({2: 1, 4: 1, 6: 1}, None, []),
        ({2: 1, 4: 1, 6: 1}, 1, [0, 1]),
        ({0: 2, 2: 1, 5: 3, 9: 1}, None, [2]),
    ],
)
def test_gap_is_a_distance_that_neither_the_step_nor_a_depth_explains(tmp_path, depths, step, gaps):
    files = arrived(tmp_path, depths)
    assert list(arrivals.recent_gaps("stack", files, Reading(step=step))) == [
        (files[n], files[n + 1]) for n in gaps
    ]


def test_file_with_nan_or_several_detectors_is_complete(tmp_path):
    np.save(tmp_path / "a.npy", np.full((1, 3, 5, 6), np.nan))
    assert (
        arrivals.count_readable_slices(tmp_path / "a.npy", Reading(axes="czyx", channel="all", step=2)) == 3
    )


def test_file_with_unwritten_chunks_is_complete_only_if_they_may_be_filled(tmp_path):
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file.create_dataset("raw", STACK.shape, STACK.dtype, chunks=(1, 40, 48))[-1] = STACK[-1]
    assert arrivals.count_readable_slices(tmp_path / "a.h5", Reading()) == 0
    assert arrivals.count_readable_slices(tmp_path / "a.h5", Reading(missing_chunks="fill")) == len(STACK)


def test_unfinished_file_is_waited_for_among_old_ones_until_it_is_old_itself(tmp_path):
    files = arrived(tmp_path, {0: 1, 1: 1, 2: 0, 3: 1, 4: 1})
    for file in files[:2] + files[3:]:
        os.utime(file, (0, 0))
    assert arrivals.waiting_files("stack", files, Reading()) == files[2:]
    assert re.search(r"s2\.npy: .* the 2 after it", arrivals.describe_waiting(files[2:]))
    os.utime(files[2], (0, 0))
    assert arrivals.waiting_files("stack", files, Reading()) == []
