"""A dataset is recognised as one image by its file, or by what an earlier run made of it."""

import json
from pathlib import Path

import numpy as np
import pytest
import tifffile

from emdiffuse.config import Dataset, layout
from emdiffuse.project import single_images


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("folder").mkdir()
    Path("damaged.tif").write_bytes(b"II")
    for name, depth in (("image.tif", 1), ("folder/0.tif", 1), ("stack.tif", 2)):
        tifffile.imwrite(name, np.ones((depth, 6, 7), np.uint8))


@pytest.mark.parametrize(
    "record", ["results/acquired/a.ome.zarr/0/zarr.json", layout.plan(layout.RESULTS, "a", "m")]
)
@pytest.mark.parametrize(
    ("source", "earlier", "is_single"),
    [
        ("image.tif", 1, True),
        ("image.tif", 2, False),
        ("stack.tif", 1, False),
        ("folder", 1, False),
        ("gone.tif", 1, True),
        ("gone.tif", 2, False),
        ("damaged.tif", 1, True),
    ],
)
def test_earlier_run_decides_if_it_saw_a_volume_or_the_file_is_lost(source, earlier, is_single, record):
    file = Path("run", record)
    file.parent.mkdir(parents=True)
    file.write_text(json.dumps({"shape": [earlier, 6, 7]}), encoding="utf-8")
    assert single_images.is_single_image("a", Dataset(source=source), Path("run")) == is_single


def test_without_an_earlier_run_only_a_readable_image_counts():
    sources = ["image.tif", "stack.tif", "folder", "gone.tif", "damaged.tif"]
    found = [single_images.is_single_image("a", Dataset(source=source), Path()) for source in sources]
    assert found == [True, False, False, False, False]


def test_channels_and_a_missing_mask_do_not_hide_an_image():
    dataset = Dataset(source="image.tif", channel=single_images.ALL_CHANNELS, damage_mask="gone.tif")
    assert single_images.is_single_image("a", dataset, Path())


def test_image_loses_the_keys_of_an_instrument():
    dataset = Dataset(source="image.tif", instrument="sbf-sem", voxel_size=4)
    assert single_images.as_image(dataset) == Dataset(source="image.tif", images=True, voxel_size=4)
