"""Coarser levels are averaged shard by shard, and can be divided among workers, resumed and repaired."""

import numpy as np
import pytest

from emdiffuse.runtime.errors import DamagedChunkError, ReplacedError
from emdiffuse.runtime.files.atomic import atomic_folder
from emdiffuse.stores import pyramid
from emdiffuse.stores.array import create_array
from emdiffuse.stores.pyramid import Pyramid, average_box, downsampling_step

VALUES = np.random.default_rng(0).random((1, 8, 12), np.float32)


def block_means(values, step):
    padding = [(0, length % factor) for length, factor in zip(values.shape, step, strict=True)]
    padded = np.pad(values.astype(float), padding, "edge")
    return np.mean([padded[z :: step[0], y :: step[1], x :: step[2]] for z, y, x in np.ndindex(step)], 0)


@pytest.fixture
def image(tmp_path, monkeypatch):
    """A folder whose three levels have 2 x 3, 1 x 2 and 1 x 1 shards."""

    def create_level(path, shape, dtype, attributes=None, **options):
        return create_array(path, shape, dtype, chunk=(1, 4, 4), attributes=attributes, **options)

    monkeypatch.setattr(pyramid, "MAX_COARSEST_SIDE", 3)
    monkeypatch.setattr(pyramid, "create_image_array", create_level)
    with atomic_folder(tmp_path / "image") as folder:
        create_level(folder / "0", VALUES.shape, VALUES.dtype)[:, :, :] = VALUES
    return tmp_path / "image"


@pytest.mark.parametrize(
    ("shape", "size", "step"),
    [
        ((99, 64, 64), (1, 1, 1), None),
        ((2, 65, 2), (19, 10, 10), (2, 2, 2)),
        ((2, 2, 65), (20, 10, 25), (1, 2, 1)),
        ((1, 65, 65), (1, 10, 10), (1, 2, 2)),
        ((2, 65, 65), (1, 10, 10), (2, 1, 1)),
    ],
)
def test_only_axes_with_less_than_twice_the_smallest_voxel_are_halved(shape, size, step):
    assert downsampling_step(shape, size) == step


@pytest.mark.parametrize("step", [(2, 2, 2), (1, 2, 1)])
@pytest.mark.parametrize(("dtype", "largest"), [(np.uint8, 255), (np.uint16, 65535), (np.float32, 3e38)])
def test_box_is_averaged_without_overflow_and_repeats_the_last_voxel(monkeypatch, step, dtype, largest):
    monkeypatch.setattr(pyramid, "CHUNK_SHAPE", (3, 2, 2))
    values = (largest * np.random.default_rng(0).random((11, 7, 10))).astype(dtype)
    box = np.s_[1:6, 1:4, 2:5]
    averaged = average_box(values, box, step)
    assert averaged.dtype == dtype
    np.testing.assert_allclose(averaged, block_means(values, step)[box], rtol=1e-6, atol=0.5)


def test_shard_comes_after_those_that_it_is_averaged_from(image):
    left = [(0, (0, 0, 0)), (0, (0, 0, 1)), (0, (0, 1, 0)), (0, (0, 1, 1)), (1, (0, 0, 0))]
    right = [(0, (0, 0, 2)), (0, (0, 1, 2)), (1, (0, 0, 1))]
    assert list(Pyramid(image, (1, 1, 1)).dependencies(2, (0, 0, 0))) == [*left, *right, (2, (0, 0, 0))]


def test_damaged_coarse_shard_is_rebuilt_but_a_damaged_original_is_refused(image):
    levels = Pyramid(image, (1, 1, 1))
    finest, middle, coarsest = levels.levels
    levels.build(1, (0, 0, 0))
    middle.chunk_path((0, 0, 0)).write_bytes(b"damaged")  # and the second shard is missing
    levels.build(2, (0, 0, 0))
    np.testing.assert_allclose(coarsest[:, :, :], block_means(VALUES, (1, 4, 4)), rtol=1e-5)

    middle.chunk_path((0, 0, 1)).unlink()
    finest.chunk_path((0, 1, 2)).write_bytes(b"damaged")
    with pytest.raises(DamagedChunkError):
        levels.complete()
    assert finest.exists((0, 1, 2))


def test_levels_of_the_same_image_are_resumed_and_those_without_a_hash_replaced(image):
    Pyramid(image, (1, 1, 1), "a").complete()
    metadata = (image / "1/zarr.json").stat().st_ino
    assert Pyramid(image, (1, 1, 1), "a").levels[1].has_slab(0)
    assert (image / "1/zarr.json").stat().st_ino == metadata
    assert Pyramid(image, (1, 2, 1), "a").levels[1].shape == (1, 8, 6)
    assert Pyramid(image, (1, 2, 1), "b").levels[1].attributes == {"hash": "b"}
    assert not Pyramid(image, (1, 2, 1)).levels[1].written()


def test_more_workers_divide_a_finer_level(image):
    chosen = [Pyramid(image, (1, 1, 1)).level_to_divide(workers) for workers in (1, 2, 100)]
    assert chosen == sorted(chosen, reverse=True) and chosen[0] == 2 > chosen[-1]


def test_small_image_has_only_its_finest_level_to_divide(tmp_path):
    create_array(tmp_path / "0", VALUES.shape, VALUES.dtype, chunk=VALUES.shape)
    assert Pyramid(tmp_path, (1, 1, 1)).level_to_divide(2) == 0


def test_levels_that_another_run_has_replaced_are_not_written(image):
    levels = Pyramid(image, (1, 1, 1), "old")
    Pyramid(image, (1, 1, 1), "new")
    with pytest.raises(ReplacedError):
        levels.complete()
