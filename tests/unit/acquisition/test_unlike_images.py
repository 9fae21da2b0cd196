"""A folder of images that do not fit into one store becomes a dataset for each of them."""

import os
import shutil
from pathlib import Path

import imagecodecs
import numpy as np
import pytest
import simulated
import tifffile

from emdiffuse.acquisition.unlike_images import record_images, split_unlike_images
from emdiffuse.cli import stages
from emdiffuse.config import layout, validate
from emdiffuse.runtime.errors import DataError

IMAGE = simulated.tissue()[0, :64, :64]


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("scans").mkdir()
    save("a.tif")


def save(name, values=IMAGE, pixel=8):
    if name.endswith(".png"):
        Path("scans", name).write_bytes(imagecodecs.png_encode(values.copy()))
    else:
        resolution = (1000 / pixel,) * 2
        tifffile.imwrite(f"scans/{name}", values, imagej=True, resolution=resolution, metadata={"unit": "um"})


def split(**keys):
    values = {"datasets": {"scans": {"source": "scans", **keys}}}
    values["restorations"] = [{"dataset": "scans", "sampler": {"strength": 0.5}}]
    return split_unlike_images(validate(values, require_raw=False), layout.RESULTS)


@pytest.mark.parametrize(
    ("name", "values", "pixel"),
    [
        ("b.tif", IMAGE[:40], 8),
        ("b.tif", IMAGE.astype(np.uint16), 8),
        ("b.tif", IMAGE, 16),
        ("a.png", IMAGE, 8),
        ("50% [b].tif", IMAGE[:40], 8),
    ],
)
def test_each_unlike_image_gets_a_dataset_with_the_settings_of_its_folder(name, values, pixel):
    save(name, values, pixel)
    config = split(images=True, group="meier")
    assert {Path(dataset.source).name for dataset in config.datasets.values()} == {"a.tif", name}
    assert {(dataset.part_of, dataset.group) for dataset in config.datasets.values()} == {("scans", "meier")}
    assert {item.dataset: item.sampler.strength for item in config.restorations} == dict.fromkeys(
        config.datasets, 0.5
    )


def run(group):
    """Leave a store of each image where a run leaves its result, and return the names of the images."""
    config = split(images=True, group=group)
    for name, dataset in config.datasets.items():
        if not (store := layout.restored_store(layout.RESULTS, name, "m")).exists():
            stages.acquire(name, store, dataset.for_conversion())
    record_images(config, layout.RESULTS)
    return {Path(dataset.source).stem for dataset in config.datasets.values()}


def test_archived_images_stay_in_their_order_and_reach_no_later_one():
    save("b.tif", IMAGE[:40])
    assert run("meier") == {"a", "b"}
    Path("scans/b.tif").rename("scans/c.tif")
    assert run("meier") == run("meier") == {"a", "c"}
    Path("scans/a.tif").unlink()
    assert run("meier") == {"a", "c"}

    Path("scans/c.tif").unlink()
    save("d.tif", IMAGE[20:])
    assert list(split(images=True, group="rossi").datasets) == ["scans"]
    save("e.tif", IMAGE[30:])
    assert run("rossi") == run("rossi") == {"d", "e"}
    shutil.rmtree("scans")
    assert run("rossi") == run("rossi lab") == {"d", "e"}


@pytest.mark.parametrize("values", [IMAGE, IMAGE[:40]])
def test_name_in_an_old_encoding_fails_only_its_folder(values):
    save(os.fsdecode(b"5\xb5m.tif"), values)
    with pytest.raises(DataError, match="instead of UTF-8; rename it"):
        run("meier")


def test_like_images_stay_together():
    save("b.tif", IMAGE[::-1])
    assert list(split(images=True).datasets) == ["scans"]


def test_numbered_sections_of_unequal_sizes_stay_a_stack():
    Path("scans/a.tif").rename("scans/s1.tif")
    save("s2.tif", simulated.tissue()[50, 100:160, 100:164])
    assert list(split().datasets) == ["scans"]
