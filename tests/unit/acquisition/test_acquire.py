"""Acquisition keeps every voxel, and leaves no incomplete store."""

import errno
import hashlib
import os
import tracemalloc

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition import acquire as acquisition
from emdiffuse.acquisition.acquire import acquire, keep_every
from emdiffuse.acquisition.conversion import streaming
from emdiffuse.acquisition.defects.screening import screen_stack
from emdiffuse.config.reading import Reading
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import AccessError, DataError, StoreError
from emdiffuse.stores.volume import open_volume

SIZE = (40.0, 10.0, 10.0)
UNSCREENED = Reading(odd_slices="keep")
"""Saves the comparison of slices where it is not the subject."""


def acquired(folder, values, name="sample", **options):
    """Acquire an array through a TIFF, and open it."""
    tifffile.imwrite(folder / "raw.tif", values, photometric="minisblack", metadata={"axes": "ZYX"})
    acquire(str(folder / "raw.tif"), SIZE, folder / f"{name}.ome.zarr", name, **options)
    return open_volume(folder / f"{name}.ome.zarr")


def left_in(folder):
    return sorted(path.name for path in folder.iterdir() if path.name not in (".zarr.json.kept", ".memory"))


def random_volume(dtype, shape=(5, 40, 33)):
    values = np.random.default_rng(0).normal(100, 30, shape)
    return np.clip(values, 0, 255).astype(dtype)


@pytest.mark.parametrize("dtype", ["uint8", "uint16", "int16", "float32"])
def test_voxels_type_and_voxel_size_are_kept(tmp_path, dtype):
    values = random_volume(dtype)
    volume = acquired(tmp_path, values)
    assert volume.array.dtype == dtype
    np.testing.assert_array_equal(volume.array[:, :, :], values)
    assert volume.voxel_size == SIZE
    assert (volume.facts.stage, volume.facts.dataset) == ("acquire", "sample")
    assert left_in(tmp_path) == ["raw.tif", "sample.ome.zarr"]
    assert left_in(tmp_path / "sample.ome.zarr") == [".emdiffuse", "0", "zarr.json"]


def test_every_source_file_has_its_checksum(tmp_path):
    folder = tmp_path / "raw"
    folder.mkdir()
    for z, values in enumerate(random_volume("uint8")):
        tifffile.imwrite(folder / f"{z}.tif", values, photometric="minisblack")
    acquire(str(folder), SIZE, tmp_path / "a.ome.zarr", "a")
    sources = open_volume(tmp_path / "a.ome.zarr").facts.sources
    assert [source.path for source in sources] == [str(folder / f"{z}.tif") for z in range(5)]
    content = (folder / "3.tif").read_bytes()
    assert (sources[3].bytes, sources[3].sha256) == (len(content), hashlib.sha256(content).hexdigest())


@pytest.mark.slow
def test_oversized_slab_uses_a_scratch_file(tmp_path, monkeypatch):
    values = random_volume("uint16", (66, 64, 2100))  # a slab of 17 MB, five shards wide
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", 2**20)
    screen_stack(ArraySource(values[:3]))  # so that imports do not count
    tracemalloc.start()
    acquire(str(tmp_path / "raw.tif"), SIZE, tmp_path / "a.ome.zarr", "a", workers=1)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    np.testing.assert_array_equal(open_volume(tmp_path / "a.ome.zarr").array[:, :, :], values)
    assert left_in(tmp_path / "a.ome.zarr") == [".emdiffuse", "0", "zarr.json"]
    assert peak < 14e6


def test_bad_source_keeps_the_existing_store(tmp_path):
    before = acquired(tmp_path, random_volume("uint8"))
    values = random_volume("float32", (70, 8, 8))
    values[69, 1, 1] = np.nan  # found only when the last slab is read
    tifffile.imwrite(tmp_path / "bad.tif", values, photometric="minisblack")
    for out in ("sample.ome.zarr", "new.ome.zarr"):
        with pytest.raises(DataError, match="slice 69"):
            acquire(str(tmp_path / "bad.tif"), SIZE, tmp_path / out, "sample")
    assert left_in(tmp_path) == ["bad.tif", "raw.tif", "sample.ome.zarr"]
    assert open_volume(tmp_path / "sample.ome.zarr").facts == before.facts


def test_blank_volume_is_refused(tmp_path):
    with pytest.raises(DataError, match=r"raw\.tif: .* 7\b"):
        acquired(tmp_path, np.full((3, 8, 8), 7, np.uint8))
    assert left_in(tmp_path) == ["raw.tif"]


@pytest.mark.parametrize("scratch", [False, True])
def test_full_disk_leaves_nothing(tmp_path, monkeypatch, scratch):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    if scratch:
        monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", 1)
        monkeypatch.setattr(streaming.tempfile, "TemporaryFile", full)
    else:
        monkeypatch.setattr(acquisition, "write_image_metadata", full)
    with pytest.raises(AccessError, match=r"\bfull\b"):
        acquired(tmp_path, random_volume("uint8", (5, 40, 600)))
    assert left_in(tmp_path) == ["raw.tif"]


@pytest.mark.parametrize(
    ("depth", "factor", "kept"), [(13, 6, 3), pytest.param(132, 2, 66, marks=pytest.mark.exhaustive)]
)
def test_keep_every_selects_every_nth_slice(tmp_path, depth, factor, kept):
    values = random_volume("uint8", (depth, 20, 30))
    origin = acquired(tmp_path, values, reading=UNSCREENED)
    keep_every(origin.path, factor, tmp_path / "thin.ome.zarr", "thin")
    thin = open_volume(tmp_path / "thin.ome.zarr")
    assert thin.array.shape == (kept, 20, 30)
    assert (kept - 1) * factor < depth  # the truth reaches at least as far
    np.testing.assert_array_equal(thin.array[:, :, :], values[::factor])
    assert thin.voxel_size == (SIZE[0] * factor, *SIZE[1:])
    facts = thin.facts
    assert (facts.stage, facts.dataset) == ("acquire", "thin")
    assert (facts.derived_from, facts.factor, facts.sources) == (
        "sample",
        factor,
        tuple(source.model_copy(update={"kept_every": factor}) for source in origin.facts.sources),
    )


def test_keeping_fewer_than_two_slices_is_an_error(tmp_path):
    origin = acquired(tmp_path, random_volume("uint8", (6, 8, 8)))
    with pytest.raises(DataError, match=r"sample\.ome\.zarr: .*factor"):
        keep_every(origin.path, 6, tmp_path / "thin.ome.zarr", "thin")
    with pytest.raises(StoreError, match="nowhere"):
        keep_every(tmp_path / "nowhere.ome.zarr", 6, tmp_path / "thin.ome.zarr", "thin")
    assert left_in(tmp_path) == ["raw.tif", "sample.ome.zarr"]


@pytest.mark.slow
def test_real_volume_is_acquired(tmp_path, real_data):
    tissue = tifffile.imread(real_data / "medulla_training2_250.tif")[60:121, :184, :184]
    tifffile.imwrite(tmp_path / "test.tif", tissue, compression="zlib", predictor=True)
    acquire(str(tmp_path / "test.tif"), (10, 10, 10), tmp_path / "test.ome.zarr", "test")
    volume = open_volume(tmp_path / "test.ome.zarr")
    np.testing.assert_array_equal(volume.array[:, :, :], tissue)
    low, high = np.percentile(tissue, [0.5, 99.5], method="inverted_cdf")
    assert (volume.intensity.low, volume.intensity.high) == pytest.approx((low, high), abs=1.5)
    assert volume.facts.missing == ()
