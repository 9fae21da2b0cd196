"""Bands, and the number of them that are copied at once, stay within their limits."""

from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.core.boxes import shape_of
from emdiffuse.writers import bands
from emdiffuse.writers.output_image import OutputImage

IMAGE = OutputImage(np.zeros((20, 12, 5), np.uint16), block=(2, 3, 64), parallel=True)


@pytest.mark.parametrize(
    ("voxels", "max_bytes", "shape"),
    [
        (1, 999, (2, 3, 5)),
        (90, 999, (2, 9, 5)),
        (360, 999, (6, 12, 5)),
        (360, 600, (5, 12, 5)),
        (1, 1, (1, 3, 5)),
    ],
)
def test_band_grows_by_rows_and_then_by_slices(monkeypatch, voxels, max_bytes, shape):
    monkeypatch.setattr(bands, "BAND_VOXELS", voxels)
    monkeypatch.setattr(bands, "MAX_BAND_BYTES", max_bytes)
    assert shape_of(bands.band_boxes(IMAGE)[0]) == shape
    assert bands.with_whole_slice_bands(IMAGE).block == (2, 12, 5)


@pytest.mark.parametrize(("limit", "is_large"), [(1200, False), (1199, True)])
def test_image_is_large_if_it_exceeds_a_band(monkeypatch, limit, is_large):
    monkeypatch.setattr(bands, "BAND_VOXELS", limit)
    assert bands.is_large(IMAGE) == is_large


@pytest.mark.parametrize(
    ("cores", "max_bytes", "threads"), [(1, 999, 1), (4, 999, 5), (4, 180, 3), (4, 1, 2)]
)
def test_threads_are_limited_by_cores_and_memory(monkeypatch, cores, max_bytes, threads):
    monkeypatch.setattr(bands, "thread_count", lambda limit: cores)
    monkeypatch.setattr(bands, "MAX_BAND_BYTES", max_bytes)
    band = np.s_[0:2, 0:3, 0:5]
    assert bands._band_thread_count(IMAGE, band) == threads
    assert bands._band_thread_count(OutputImage(IMAGE.voxels), band) == 1


def test_durable_bytes_are_in_the_file_before_it_is_synchronised(tmp_path, monkeypatch):
    path = tmp_path / "a"
    seen = []
    monkeypatch.setattr(bands, "os", Mock(fsync=lambda descriptor: seen.append(path.read_bytes())))
    with path.open("wb") as file:
        file.write(b"band")
        bands.flush_to_disk(file)
    assert seen == [b"band"]
