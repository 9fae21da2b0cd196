"""The slices of archived files come from the store of their earlier conversion."""

from pathlib import Path

import numpy as np
import pytest
import tifffile
from helpers import raw_file, write_volume

from emdiffuse.acquisition.conversion.archived import (
    PartlyArchivedSource,
    open_with_archived_files,
    shows_stored_tissue,
)
from emdiffuse.config import Dataset
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import findings_for_slices

RAW = np.arange(5 * 6 * 7, dtype=np.uint8).reshape(5, 6, 7)
STORED = 255 - RAW


@pytest.mark.parametrize("upright", [True, False])
def test_stored_slices_keep_their_pixels_checksums_and_corrections(upright):
    stack = ArraySource(RAW)
    stack.files = [Path(f"{z}.tif") for z in range(5)]
    stack.upright, stack.missing = upright, (4,)
    known, corrected, kept, later = (
        findings_for_slices("blank", {z})[0].but(action=action)
        for z, action in ((1, "left out"), (2, "left out"), (2, "kept"), (3, "left out"))
    )
    stack.findings = (known,)
    metadata = VolumeMetadata(
        sources=[raw_file(str(z)) for z in range(5)],
        missing=(2, 3),
        corrected={"inverted": 1},
        findings=(known, corrected, kept, later),
    )
    source = PartlyArchivedSource(stack, STORED, metadata, {1, 2}, stack.files[1:3])
    expected = RAW.copy()
    expected[1:3] = STORED[1:3] if upright else STORED[1:3, ::-1]
    np.testing.assert_array_equal(source.read(0, 5, slice(1, 3), slice(2, 6)), expected[:, 1:3, 2:6])
    assert source.archived == {z: metadata.sources[z] for z in (1, 2)}
    assert [file.stem for file in source.files] == ["0", "3", "4"]
    assert (source.missing, source.corrected, source.findings) == (
        (2, 4),
        {"inverted": 1},
        (known, corrected),
    )


def test_new_files_must_continue_the_archived_ones(tmp_path):
    files = [tmp_path / f"s{z}.tif" for z in range(4)]
    sources = [raw_file(str(file.with_suffix(""))) for file in files[1:3]]
    store = write_volume(tmp_path / "a.zarr", STORED[:2], (30, 5, 5), sources=sources)

    def continued(*present):
        return open_with_archived_files(Dataset(source=str(tmp_path)), present, files[1:3], store)

    for file in (files[0], files[3]):
        tifffile.imwrite(file, RAW[3])
    np.testing.assert_array_equal(continued(files[3]).read(0, 3), [*STORED[:2], RAW[3]])
    with pytest.raises(DataError, match=r"do not continue .* bring back .*s1\.tif"):
        continued(files[0], files[3])
    tifffile.imwrite(files[3], RAW[3, :5])
    with pytest.raises(DataError, match="do not continue"):
        continued(files[3])


@pytest.mark.parametrize("is_same", [True, False], ids=["saved again", "count restarted"])
def test_file_with_a_known_name_is_compared_with_its_stored_slice(tmp_path, specimen, is_same):
    stack = specimen[:3, :96, :96]
    *archived, present = files = [tmp_path / f"s{z}.tif" for z in range(3)]
    sources = [raw_file(str(file.with_suffix(""))) for file in files]
    store = write_volume(tmp_path / "a.zarr", stack, (30, 5, 5), sources=sources)
    tifffile.imwrite(present, stack[2] // 2 + 20 if is_same else specimen[40, -96:, -96:])
    dataset = Dataset(source=str(tmp_path))
    assert shows_stored_tissue(dataset, [present], archived, store, {present.name}) == is_same
