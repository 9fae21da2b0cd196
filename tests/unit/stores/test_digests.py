"""Slices have equal digests if and only if they have equal pixels."""

import hashlib

import numpy as np
import pytest
from helpers import write_volume
from pydantic import ValidationError

from emdiffuse.runtime.errors import ReplacedError
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.array import create_array
from emdiffuse.stores.digests import (
    Digests,
    read_digests,
    record_copied_slices,
    record_pixel_digests,
    slice_digests,
    write_digests,
)
from emdiffuse.stores.volume import open_volume


def stored(path, values, chunk=(2, 2, 3)):
    array = create_array(path, values.shape, values.dtype, chunk=chunk, attributes={"hash": "kept"})
    array[:, :, :] = values
    return array


@pytest.mark.parametrize("chunk", [(2, 2, 3), (9, 1, 1)])
def test_every_pixel_of_every_shard_counts(tmp_path, chunk):
    # Each slice but the last two has another single pixel set.
    values = np.eye(17, 15, dtype=np.uint16).reshape(17, 3, 5)
    array = stored(tmp_path / "a", values, chunk)
    digests = record_pixel_digests(array, "digests", NO_JOURNAL, threads=2)
    assert len(set(digests[:16])) == 16 and digests[15:] == [hashlib.sha256(bytes(30)).hexdigest()[:16]] * 2
    assert read_digests(array.path) == Digests(depth=1, values=digests)
    array.require_current()


def test_only_the_finishing_process_of_a_current_run_records_digests(tmp_path):
    array = stored(tmp_path / "a", np.arange(3, dtype=np.uint8).reshape(3, 1, 1))
    worker = Journal(tmp_path, share=(1, 2))
    first, second, third = record_pixel_digests(array, "digests", worker, threads=1)
    record_copied_slices(array, {0: 1}, NO_JOURNAL)
    assert read_digests(array.path) is None

    record_pixel_digests(array, "digests", Journal(tmp_path), threads=1)
    record_copied_slices(array, {0: 1}, worker)
    with pytest.raises(ReplacedError):
        record_copied_slices(array, {0: 1}, Journal(tmp_path / "discarded"))
    assert read_digests(array.path).values == (first, second, third)
    record_copied_slices(array, {0: 2}, NO_JOURNAL)
    assert read_digests(array.path) == Digests(depth=1, values=(third, second, third))


def test_slices_without_a_digest_have_the_hash_of_their_volume(tmp_path):
    volume = open_volume(write_volume(tmp_path / "a.ome.zarr", np.zeros((7, 2, 3), np.uint8), (1, 1, 1)))
    unknown = volume.made.hash
    assert slice_digests(volume) == [unknown] * 7
    write_digests(volume.array.path, Digests(depth=2, values=("a", "", "c")))
    assert slice_digests(volume) == ["a", "a", unknown, unknown, "c", "c", unknown]


def test_restored_image_names_the_digests_of_its_input():
    assert Digests(depth=1, values=("pixels",)).input_slice_digests == ("pixels",)
    restored = Digests(depth=64, values=("slab",), settings={"the model": "m"}, inputs=("pixels",))
    assert restored.input_slice_digests == ("pixels",)
    with pytest.raises(ValidationError):
        Digests(depth=0, values=())
