"""Lost files of a store are found from its metadata, without decoding its voxels."""

import numpy as np
import pytest
from helpers import write_volume
from restoring import cut

from emdiffuse.runtime.files.shards import first_lost_file, lost_files
from emdiffuse.stores.array import create_array

VALUES = np.random.default_rng(0).integers(1, 255, (3, 20, 24), np.uint8)


@pytest.mark.parametrize("damage", [cut, lambda file: file.unlink()], ids=["truncated", "removed"])
@pytest.mark.parametrize("name", ["0/c/0/0/0", "0/zarr.json"])
def test_damaged_file_of_a_volume_is_named(tmp_path, name, damage):
    store = write_volume(tmp_path / "a.ome.zarr", VALUES, (10, 10, 10))
    assert first_lost_file(store) is None
    damage(store / name)
    assert set(lost_files(store)) == {store / name}


def test_every_shard_is_expected_also_at_the_ragged_end(tmp_path):
    create_array(tmp_path / "a", (3, 20, 24), "uint8", chunk=(2, 16, 32))
    names = [file.relative_to(tmp_path / "a/c").as_posix() for file in lost_files(tmp_path / "a")]
    assert names == ["0/0/0", "0/1/0", "1/0/0", "1/1/0"]
