"""Wide stacks are written in bands: each block is read once, and an interrupted export resumes."""

from dataclasses import replace

import mrcfile
import numpy as np
import pytest
import tifffile
from hypothesis import given, settings
from hypothesis import strategies as st

import emdiffuse
from emdiffuse.readers.formats.tiff_transform import PixelTransform
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.writers import bands, write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import TiffFacts

VALUES = np.random.default_rng(0).integers(1, 250, (40, 150, 70), np.uint8)
IMAGE = OutputImage(VALUES, (8.0, 8.0, 8.0))
BANDS = 6


@pytest.fixture(autouse=True)
def small_bands(monkeypatch):
    monkeypatch.setattr(bands, "BAND_VOXELS", 1000)


@pytest.fixture
def written(monkeypatch):
    """Return the list of the bands that are written; if it begins with None, the fourth is interrupted."""
    log, put = [], bands._put

    def put_or_stop(band, *more, **options):
        if len(log) == 4 and log[0] is None:
            log.clear()
            raise KeyboardInterrupt
        log.append(band.shape)
        put(band, *more, **options)

    monkeypatch.setattr(bands, "_put", put_or_stop)
    monkeypatch.setattr("emdiffuse.runtime.journal.GRACE_SECONDS", 0)
    return log


@settings(max_examples=50, derandomize=True, deadline=None)
@given(*[st.tuples(*[st.integers(1, 30)] * 3)] * 2)
def test_bands_cover_each_voxel_once_and_divide_no_block(shape, block):
    counts = np.zeros(shape, np.uint8)
    for band in bands.bands_of(OutputImage(counts, block=block)):
        counts[band] += 1
        assert not any(side.start % size for side, size in zip(band, block, strict=True))
    assert (counts == 1).all()


@pytest.mark.parametrize("orientation", range(1, 9))
@pytest.mark.parametrize("name", ["a.tif", "slices"])
def test_turned_and_inverted_tiff_has_the_voxels(tmp_path, name, orientation):
    stored = TiffFacts(shown=PixelTransform(inverted=True, orientation=orientation))
    write(tmp_path / name, replace(IMAGE, voxels=VALUES[:3], tiff_metadata=stored))
    np.testing.assert_array_equal(emdiffuse.open(tmp_path / name, odd_slices="keep")[:], VALUES[:3])


@pytest.mark.parametrize("name", ["a.tif", "a.ome.tif", "a.mrc"])
@pytest.mark.parametrize("meanwhile", ["nothing", "source", "option", "purge"])
def test_interrupted_export_resumes_unless_something_has_changed(tmp_path, written, name, meanwhile):
    source, out = tmp_path / "a.ome.zarr", tmp_path / name
    write(source, IMAGE)
    written.append(None)
    with pytest.raises(KeyboardInterrupt):
        export_volume(source, out, labels=False)
    assert not out.exists()
    expected = 255 - VALUES if meanwhile == "source" else VALUES
    if meanwhile == "source":
        write(source, replace(IMAGE, voxels=expected))
    elif meanwhile == "purge":
        next(tmp_path.glob(".*/*/store/output.*")).unlink()
    options = {"bits": 8, "span": (0, 510)} if meanwhile == "option" else {}
    export_volume(source, out, labels=False, **options)
    assert len(written) == (BANDS - 3 if meanwhile == "nothing" else BANDS)
    values = mrcfile.read(out)[:, ::-1] if name == "a.mrc" else tifffile.imread(out)
    np.testing.assert_allclose(values, VALUES / 2 if options else expected, atol=0.5)
    assert name != "a.mrc" or mrcfile.validate(out)  # which compares the statistics in the header
    assert Manifest(out).changed() is None and {*tmp_path.iterdir()} == {source, out}


def test_export_that_is_stopped_after_its_checksum_writes_no_band_again(tmp_path, written, monkeypatch):
    def stop(*_):
        raise KeyboardInterrupt

    source, out = tmp_path / "a.ome.zarr", tmp_path / "a.tif"
    write(source, IMAGE)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("emdiffuse.writers.move", stop)
        export_volume(source, out, labels=False)
    export_volume(source, out, labels=False)
    assert len(written) == BANDS and Manifest(out).changed() is None
    np.testing.assert_array_equal(tifffile.imread(out), VALUES)
