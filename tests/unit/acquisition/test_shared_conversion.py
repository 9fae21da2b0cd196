"""Conversions that workers share, and that resume."""

import hashlib
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.acquire import acquire, keep_every
from emdiffuse.acquisition.conversion import checksums, streaming
from emdiffuse.acquisition.defects import screening
from emdiffuse.acquisition.degradation import degrade
from emdiffuse.config import Degrade
from emdiffuse.config.reading import Reading
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime import journal
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import open_volume

SIZE = (10.0, 10.0, 10.0)
SHARDS = 3
UNSCREENED = Reading(odd_slices="keep")
"""Saves the comparison of slices where it is not the subject."""


@pytest.fixture
def raw(tmp_path):
    values = np.random.default_rng(0).integers(1, 255, (130, 24, 24), np.uint8)
    values[64] = 0  # to be filled from another shard
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    return str(tmp_path / "raw.tif")


@pytest.fixture
def short_raw(tmp_path):
    values = np.random.default_rng(0).integers(1, 255, (5, 24, 24), np.uint8)
    tifffile.imwrite(tmp_path / "raw.tif", values, photometric="minisblack")
    return str(tmp_path / "raw.tif")


@pytest.fixture
def written(monkeypatch):
    """Return the list of the boxes that are written to any array."""
    boxes, write = [], Array.__setitem__
    monkeypatch.setattr(
        Array, "__setitem__", lambda self, box, v: (write(self, box, v), boxes.append(box))[0]
    )
    return boxes


def contents(store):
    return {path.relative_to(store): path.read_bytes() for path in store.rglob("*") if path.is_file()}


def interrupt_after_copying(monkeypatch, raw, out):
    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(journal, "GRACE_SECONDS", 0)
        patch.setattr(streaming, "measure_intensities", interrupt)
        acquire(raw, SIZE, out, "a", reading=UNSCREENED)
    assert not out.exists()


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["acquire", "keep_every", "degraded images", "degraded pairs"])
def test_workers_write_each_shard_once_and_the_same_store(tmp_path, raw, written, stage):
    origin = tmp_path / "origin.ome.zarr"
    acquire(raw, SIZE, origin, "origin", reading=UNSCREENED)
    noise = Degrade(dataset="origin", every=1 if stage == "degraded images" else 40, noise={"gaussian": 0.1})

    def run(out, share=None):
        if stage == "acquire":
            acquire(raw, SIZE, out, "a", brightness=True, share=share)
        elif stage == "keep_every":
            keep_every(origin, 2, out, "a", share=share)
        else:
            degrade(origin, noise, out, "a", stage == "degraded images", share)

    alone, shared = tmp_path / "alone/a.ome.zarr", tmp_path / "shared/a.ome.zarr"
    written.clear()
    run(alone)
    writes = len(written)
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(run, [shared] * 2, [(1, 3), (3, 3)]))  # the second worker never starts
    assert len(written) == 2 * writes and not shared.exists()
    run(shared)
    assert len(written) == 2 * writes
    assert contents(shared.parent) == contents(alone.parent)


@pytest.mark.slow
def test_interrupted_conversion_rewrites_only_lost_shards(tmp_path, raw, written, monkeypatch):
    acquire(raw, SIZE, tmp_path / "whole/a.ome.zarr", "a", reading=UNSCREENED)
    filled = len(written) - SHARDS
    out = tmp_path / "resumed/a.ome.zarr"
    interrupt_after_copying(monkeypatch, raw, out)
    (shard,) = out.parent.rglob("c/0/0/0")
    shard.write_bytes(shard.read_bytes()[:-9])
    written.clear()
    acquire(raw, SIZE, out, "a", reading=UNSCREENED)
    assert len(written) == 1 + filled
    assert contents(out.parent) == contents(tmp_path / "whole")


@pytest.mark.slow
def test_conversion_of_changed_files_does_not_resume(tmp_path, raw, monkeypatch):
    out = tmp_path / "out/a.ome.zarr"
    interrupt_after_copying(monkeypatch, raw, out)
    values = tifffile.imread(raw)[:, ::-1]
    tifffile.imwrite(raw, values, photometric="minisblack")
    acquire(raw, SIZE, out, "a", reading=UNSCREENED)
    np.testing.assert_array_equal(open_volume(out).array[:64, :, :], values[:64])
    assert list(out.parent.iterdir()) == [out]


def test_error_while_finishing_keeps_the_work_of_workers(tmp_path, short_raw, written, monkeypatch):
    out = tmp_path / "a.ome.zarr"
    acquire(short_raw, SIZE, out, "a", reading=UNSCREENED, share=(1, 1))
    written.clear()
    with monkeypatch.context() as patch, pytest.raises(TypeError):
        patch.setattr("emdiffuse.acquisition.acquire.write_image_metadata", None)
        acquire(short_raw, SIZE, out, "a", reading=UNSCREENED)
    acquire(short_raw, SIZE, out, "a", reading=UNSCREENED)
    assert not written and open_volume(out).array.shape == (5, 24, 24)


@pytest.mark.exhaustive
def test_odd_slices_do_not_depend_on_the_tasks(specimen, tmp_path, monkeypatch):
    values = specimen[:14, :128, :128].copy()
    values[4:6] = 255 - values[4:6]
    source = ArraySource(values)
    source.missing = (7,)
    expected = screening.classify_slices(source)
    assert expected[0].inverted == (4, 5)
    monkeypatch.setattr(journal, "MAX_TASK_SLICES", 4)
    for _ in ("computed", "recorded"):
        assert screening.classify_slices(source, journal.Journal(tmp_path)) == expected


@pytest.mark.slow
def test_huge_file_is_hashed_in_pieces_unless_its_store_is_older(tmp_path, raw, written, monkeypatch):
    old, new, content = (
        tmp_path / "old.ome.zarr",
        tmp_path / "new.ome.zarr",
        (tmp_path / "raw.tif").read_bytes(),
    )
    acquire(raw, SIZE, old, "a", reading=UNSCREENED)
    monkeypatch.setattr(checksums, "MAX_WHOLE_FILE_BYTES", 50_000)
    monkeypatch.setattr(checksums, "PIECE_BYTES", 30_000)
    acquire(raw, SIZE, new, "a", reading=UNSCREENED)
    pieces = "".join(
        hashlib.sha256(content[n : n + 30_000]).hexdigest() for n in range(0, len(content), 30_000)
    )
    assert open_volume(new).facts.sources[0].sha256 == hashlib.sha256(pieces.encode()).hexdigest()
    written.clear()
    for store in (old, new):
        acquire(raw, SIZE, store, "a", reading=UNSCREENED)
        (tmp_path / "raw.tif").write_bytes(content)
        checksums.require_unchanged(store)
    assert not written
    assert open_volume(old).facts.sources[0].sha256 == hashlib.sha256(content).hexdigest()
    (tmp_path / "raw.tif").write_bytes(content[:-1] + b"?")
    with pytest.raises(DataError, match=r"raw\.tif: changed"):
        checksums.require_unchanged(new)


def test_stack_that_is_modified_during_its_conversion_is_not_recorded(tmp_path, short_raw, monkeypatch):
    out, values, write = tmp_path / "a.ome.zarr", tifffile.imread(short_raw), Array.__setitem__

    def write_and_rescan(array, box, part):
        write(array, box, part)
        stack = tifffile.memmap(short_raw)
        stack[3] = values[4]
        stack.flush()

    with monkeypatch.context() as patch, pytest.raises(DataError, match=r"raw\.tif: modified"):
        patch.setattr(Array, "__setitem__", write_and_rescan)
        acquire(short_raw, SIZE, out, "a", reading=UNSCREENED)
    assert not out.exists()
    acquire(short_raw, SIZE, out, "a", reading=Reading(auto_correct=False))
    np.testing.assert_array_equal(open_volume(out).array[3:4, :, :][0], values[4])


def test_another_build_of_the_same_version_starts_a_conversion_again(
    tmp_path, short_raw, written, monkeypatch
):
    out = tmp_path / "a.ome.zarr"
    interrupt_after_copying(monkeypatch, short_raw, out)
    written.clear()
    monkeypatch.setattr("emdiffuse.acquisition.acquire.current_build_digest", lambda: "another")
    acquire(short_raw, SIZE, out, "a", reading=UNSCREENED)
    assert written
