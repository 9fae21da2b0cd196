"""Frames and detectors are opened as one source, whose metadata and messages say how it was made."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.acquisition.frames import combined, sources
from emdiffuse.acquisition.frames.averaging import FrameAverage
from emdiffuse.acquisition.frames.combined import AUTO_CORRECT_HINT, AveragedFrames, FusedDetectors
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import ConfigError, DataError

STRIPES = np.indices((32, 40))[1] % 2 * 2 - 1


def stack(count=3, shape=(34, 40), name="a.tif", dtype=np.uint8, **fields):
    """Return slices whose brightness is their number, with a data bar of two rows."""
    source = ArraySource(np.indices((count, *shape))[0].astype(dtype), name)
    vars(source).update({"bar": 2} | fields)
    return source


@pytest.fixture
def messages(monkeypatch):
    logged = []

    def log(message, *values):
        logged.append(message % values)

    for name in ("announce", "warn_once"):
        monkeypatch.setattr(combined, name, log)
    monkeypatch.setattr(combined, "announce_float32", lambda name: logged.append("float32"))
    monkeypatch.setattr(combined, "logger", SimpleNamespace(info=log))
    return logged


@pytest.fixture
def averaged(monkeypatch, messages):
    def open_average(stacks, image=100 + 5 * STRIPES, without=(), rejected=None, **fields):
        def average_frames(read, numbers, correct):
            assert (read(numbers[0]).shape, correct) == ((32, 40), stacks[0].auto_correct)
            return FrameAverage(
                image, dict(zip(numbers, (0.7, 0.3), strict=False)), rejected or {}, 2.5, **fields
            )

        monkeypatch.setattr(combined, "average_frames", average_frames)
        return AveragedFrames(stacks, Reading(frames=True, without=without))

    return open_average


def test_average_is_a_single_image_with_the_data_bar_of_its_first_frame(averaged, messages):
    source = averaged([stack(frames=True, interval=2.0, voxel_size=(9, 4, 5), missing=(0,))], without=[0])
    assert (source.shape, source.block, source.voxel_size) == ((1, 34, 40), (1, 34, 40), (None, 4, 5))
    assert (source.flat, source.frames, source.interval, source.missing) == (True, False, None, ())
    np.testing.assert_array_equal(source.plane(0), np.vstack([100 + 5 * STRIPES, np.ones((2, 40))]))
    assert messages == [
        "a.tif: averaged 2 of 3 frames, with weights of 0.30 to 0.70 and a drift of up to 2.5 pixels"
    ]
    history = source.correction_history.split()
    assert history[:2] == ["frames", "averaged"] and len(history[2]) == 16
    assert averaged([stack()]).correction_history != source.correction_history


@pytest.mark.parametrize(
    ("deviation", "fields", "is_rounded", "is_announced"),
    [
        (3.75, {}, False, True),
        (4, {}, True, False),
        (3.75, {"auto_correct": False}, True, False),
        (3.75, {"dtype": np.float32}, False, False),
    ],
)
def test_average_of_few_counts_is_not_rounded(
    averaged, messages, deviation, fields, is_rounded, is_announced
):
    source = averaged([stack(**fields)], 10 + deviation * STRIPES)
    assert source.plane(0)[0, 1] == (14 if is_rounded else 13.75)
    assert (source.stored == np.uint8, "float32" in messages) == (is_rounded, is_announced)


def test_corrections_of_frames_are_logged_with_their_files(averaged, messages):
    stacks = [stack(1, name=f"{n}.tif", files=[Path("shared"), Path(str(n))]) for n in range(4)]
    source = averaged(stacks, rejected={3: "blurred", 2: "blank"}, bad_pixels=7, has_fixed_pattern=True)
    assert [file.name for file in source.files] == ["shared", "0", "1", "2", "3"]
    assert messages[:2] == [
        "2.tif: frame 2 (counted from 0) is left out: blank",
        "3.tif: frame 3 (counted from 0) is left out: blurred" + AUTO_CORRECT_HINT,
    ]
    assert messages[2].startswith("0.tif: 7 hot or dead pixels") and "a fixed pattern" in messages[3]
    assert [AUTO_CORRECT_HINT in message for message in messages[2:]] == [True, True, False]


@pytest.mark.parametrize(
    ("stacks", "without", "message"),
    [
        ([stack(shape=(33, 40))], (), "a.tif: the images are too small"),
        ([stack()], [1, 3], "`without` names frame 3, but the last one is 2$"),
        ([stack()], [0, 2], "needs two or more frames"),
        ([stack(1), stack(2, name="b.tif")], (), "b.tif: this is a stack of 2 images"),
        (
            [stack(1), stack(1, name="b.tif", dtype=np.uint16)],
            (),
            "b.tif: .* uint16, but a.tif has 34 x 40 .* uint8",
        ),
    ],
)
def test_frames_that_cannot_be_averaged_are_refused(averaged, stacks, without, message):
    with pytest.raises((DataError, ConfigError), match=message):
        averaged(stacks, without=without)


@pytest.mark.parametrize(
    ("data_bar", "upright", "looks"), [("auto", True, 1), ("auto", False, 0), (0, True, 0)]
)
def test_data_bar_is_looked_for_in_upright_images(messages, data_bar, upright, looks):
    calls = []
    channel = stack(upright=upright, look_for_data_bar=lambda: calls.append("look"))
    FusedDetectors([channel], Reading(data_bar=data_bar))
    assert len(calls) == looks


def test_first_channel_with_structure_is_fused_with_those_that_match(messages, monkeypatch):
    channels = [ArraySource(np.full((2, 34, 40), 10 * n, np.uint8), "a.tif") for n in range(4)]
    channels[1].channel, channels[1].bar = "InLens", 2
    matches = {
        20: SimpleNamespace(offset=(0, 0), gain=0.5, weights=[1.5, 9]),
        30: SimpleNamespace(offset=(0, -2.5), gain=-0.5, weights=[0.25, 9]),
    }
    monkeypatch.setattr(combined, "shows_structure", lambda patches: patches[0].any())
    monkeypatch.setattr(combined, "match_detector", lambda first, second, align: matches.get(second[0][0, 0]))
    monkeypatch.setattr(combined, "fuse_detectors", lambda first, others, matches: first + sum(others))
    source = FusedDetectors(channels, Reading())
    assert messages == [
        "a.tif: channel 0 is left out: its contrast or position does not agree with channel InLens",
        "a.tif: channel 2 is added to channel InLens where they agree, with a relative weight of 1.50",
        "a.tif: channel 3 is moved by 2.5 pixels to match channel InLens" + AUTO_CORRECT_HINT,
        "a.tif: channel 3, inverted, is added to channel InLens where they agree, with a relative weight "
        "of 0.25",
    ]
    assert source.correction_history == "detectors fused "
    assert source.read(0, 2, slice(30, 34), slice(5, 6))[..., 0].tolist() == [[60, 60, 10, 10]] * 2


@pytest.mark.parametrize("block", [(1, 1, 1), (1, 80, 700)])
@pytest.mark.parametrize(
    ("depth", "region", "zs", "tops", "lefts"),
    [
        (7, np.s_[5:70, 100:664], [0, 2, 4, 6], [5, 6], range(100, 601, 100)),
        (2, np.s_[3:40, 9:73], [0, 1], [3], [9]),
    ],
)
def test_patches_are_spread_over_the_region_and_the_slices(block, depth, region, zs, tops, lefts):
    z, y, x = np.indices((depth, 80, 700), np.float32, sparse=True)
    source = ArraySource(100_000 * z + 1000 * y + x)
    source.block = block
    patches = np.stack(combined._sample_patches(source, region))
    assert patches.shape[1:] == (64, 64)
    assert patches[:, 0, 0].tolist() == [100_000 * z + 1000 * y + x for z in zs for y in tops for x in lefts]


@pytest.fixture
def opened(monkeypatch):
    """The arguments with which files are opened."""
    calls = []
    monkeypatch.setattr(sources, "open_source", lambda *given: calls.append(given) or stack(channel_count=3))
    monkeypatch.setattr(combined, "AveragedFrames", lambda stacks, reading: (len(stacks), reading))
    monkeypatch.setattr(combined, "FusedDetectors", lambda channels, reading: SimpleNamespace(parts=channels))
    return calls


def test_frames_are_opened_as_separate_images_without_repair(opened):
    reading = Reading(frames=True, without=[1])
    assert sources.open_combined(["a", "b"], reading, repair=True) == (2, reading)
    assert opened == [(name, False, Reading(), True, False) for name in "ab"]
    with pytest.raises(DataError, match="a tuple is neither a path nor an array"):
        sources.open_combined(("a", "b"), Reading())


def test_each_channel_is_opened_with_the_same_options(opened):
    source = sources.open_combined("a", Reading(channel="all"), repair=True, canvas=True)
    assert source.repair and len(source.parts) == 3
    assert opened == [("a", True, Reading(channel=number), False, True) for number in range(3)]


def test_image_of_a_pair_is_opened_whole(opened):
    sources.open_pair_image(Path("a"), Reading(crop=Crop(x=(1, 5)), without=[1], channel=2))
    assert opened == [(Path("a"), False, Reading(channel=2), True, False)]
