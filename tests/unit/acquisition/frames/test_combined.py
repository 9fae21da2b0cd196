"""Frames are opened as one source, whose metadata and messages say how it was made."""

import numpy as np
import pytest
import simulated
import tifffile

from emdiffuse.acquisition.frames.sources import open_combined, open_dataset, open_pair_image
from emdiffuse.config import Dataset
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.runtime.errors import EmdiffuseError

VOLUME = simulated.tissue().astype(np.float32)
TISSUE, OTHER_TISSUE = VOLUME[5], VOLUME[55].T
FIELD = TISSUE[:48, :64]


def noisy(image, seed, sigma=16):
    return (image + np.random.default_rng(seed).normal(0, sigma, image.shape)).astype(np.float32)


@pytest.mark.parametrize(
    ("data", "settings", "message"),
    [
        (TISSUE, {"frames": True}, "`frames` needs"),
        ([], {"frames": True}, "empty"),
        ([TISSUE, OTHER_TISSUE], {"frames": True}, "without `frames`"),
        ([TISSUE, TISSUE], {"frames": True}, "without `frames`"),
        ([TISSUE, TISSUE[:100]], {"frames": True}, "100 x 184"),
        ([TISSUE, VOLUME], {"frames": True}, "61 images"),
        (VOLUME[:, :9, :9], {"frames": True}, "too small"),
        (VOLUME[:3], {"frames": True, "without": "3"}, "`without`.* 3.* 2$"),
        (TISSUE, {"channel": "all"}, "was removed; choose one channel"),
    ],
)
def test_unusable_input_is_refused(data, settings, message):
    with pytest.raises(EmdiffuseError, match=message):
        open_combined(data, Reading(**settings))


def test_average_is_a_single_image_that_names_its_files_and_rejected_frames(tmp_path, caplog):
    caplog.set_level("INFO")
    files = [tmp_path / f"{number}.tif" for number in range(4)]
    for number, file in enumerate(files):
        frame = noisy(FIELD, number, 4).astype(np.uint8) * (number != 2)
        tifffile.imwrite(file, frame, imagej=True, resolution=(1 / 5, 1 / 5), metadata={"unit": "nm"})
    source = open_combined(files, Reading(frames=True))
    assert (source.shape, source.dtype, source.voxel_size) == ((1, 48, 64), np.uint8, (None, 5, 5))
    assert (source.flat, source.frames, source.files) == (True, False, files)
    assert "2.tif: frame 2" in caplog.text and "3 of 4 frames" in caplog.text
    assert "auto_correct" not in caplog.text, "a blank frame is left out whatever the setting"

    files[3].rename(tmp_path / "last.tif")  # frames in a folder may have any names
    fewer = open_combined(tmp_path, Reading(frames=True, without=[0]))
    assert fewer.correction_history != source.correction_history


@pytest.mark.parametrize(
    ("divisor", "auto_correct", "dtype"), [(1, True, np.uint8), (25, True, np.float32), (25, False, np.uint8)]
)
def test_average_of_few_counts_is_not_rounded(divisor, auto_correct, dtype):
    frames = np.uint8([noisy(FIELD / divisor, seed, 0.5) for seed in range(2)])
    assert open_combined(frames, Reading(frames=True, auto_correct=auto_correct)).dtype == dtype


def test_data_bar_of_frames_is_detected_and_taken_from_the_first(tmp_path):
    frames = np.uint8([noisy(TISSUE[:100, :96], seed, 4) for seed in range(2)])
    frames[:, 80:] = 0
    frames[0, 86:94, 10:40:4] = frames[1, 86:94, 12:42:4] = 255  # the strokes of a text that changes
    tifffile.imwrite(tmp_path / "a.tif", frames, compression="zlib")
    source = open_combined(tmp_path / "a.tif", Reading(frames=True))
    assert source.bar == 20 and (source.plane(0)[80:] == frames[0, 80:]).all()


def test_dataset_is_opened_with_its_own_settings(tmp_path):
    for z in (0, 1, 3):
        tifffile.imwrite(tmp_path / f"s{z}.tif", FIELD)
    source = open_dataset(Dataset(source=str(tmp_path), repair=True, crop=Crop(x=(1, 5))))
    assert (source.shape, source.missing, source.repair) == ((4, 48, 4), (2,), True)


def test_image_of_a_pair_is_opened_whole(tmp_path):
    np.save(tmp_path / "a.npy", VOLUME[:2])
    source = open_pair_image(tmp_path / "a.npy", Reading(crop=Crop(x=(1, 5)), without=[1]))
    assert (source.shape, source.missing) == (VOLUME[:2].shape, ())


def test_user_is_told_of_hot_pixels_and_a_fixed_pattern(caplog):
    caplog.set_level("INFO")
    pattern = noisy(np.zeros((96, 96)), 9, sigma=40)
    pattern[5, 6] = 5000
    frames = np.stack([noisy(TISSUE[2 * n :, 3 * n :][:96, :96], n, 4) + pattern for n in range(3)])
    open_combined(frames, Reading(frames=True))
    assert "1 hot or dead pixel" in caplog.text and "fixed pattern" in caplog.text
