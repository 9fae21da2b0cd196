"""Files become layers."""

import numpy as np
import pytest
import tifffile

from emdiffuse.napari.reader import get_reader, read

IMAGES = np.random.default_rng(0).integers(0, 256, (2, 40, 50), np.uint8)


def saved(folder, images):
    paths = [str(folder / f"{number}.npy") for number in range(len(images))]
    for path, image in zip(paths, images, strict=True):
        np.save(path, image)
    return paths


def test_folder_without_images_is_declined(tmp_path):
    assert get_reader(str(tmp_path)) is None


def test_each_channel_is_a_layer(tmp_path):
    tifffile.imwrite(tmp_path / "detectors.tif", IMAGES, imagej=True, metadata={"axes": "CYX"})
    channels = read(str(tmp_path / "detectors.tif"))
    np.testing.assert_array_equal([data[0] for data, _, _ in channels], IMAGES)
    assert [keys["visible"] for _, keys, _ in channels] == [True, False]


def test_equal_images_are_stacked(tmp_path):
    paths = saved(tmp_path, IMAGES)
    ((stack, keys, _),) = get_reader(paths)(paths)
    np.testing.assert_array_equal(stack, IMAGES)
    assert len(keys["scale"]) == len(keys["units"]) == 3


@pytest.mark.parametrize("shapes", [[(4, 5)], [(4, 5), (5, 4)], [(2, 4, 5), (2, 4, 5)]])
def test_other_files_stay_apart(tmp_path, shapes):
    paths = saved(tmp_path, [np.ones(shape, np.uint8) for shape in shapes])
    assert [levels[0].shape for levels, _, _ in read(paths)] == shapes
