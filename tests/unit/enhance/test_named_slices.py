"""Each slice of a restored series is written with the name, the type and the metadata of its own file."""

import re
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.named_slices import enhance_series, keeps_slices, open_series
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.manifest import Manifest

SLICES = 100 * simulated.tissue()[:45:15, :32, :32].astype(np.uint16)
PATHS = {f"s{z}.tif": Path(f"out/s{z}.tif") for z in range(3)}
SETTINGS = Enhancement(model_ref("emdiffuse-n"), Sampler(neighbours=True, uncertainty=True))


@pytest.fixture(autouse=True)
def _series(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in").mkdir()
    for name, image in zip(PATHS, SLICES, strict=True):
        tifffile.imwrite(f"in/{name}", image, extratags=[(65000, "s", 0, f"stage of {name}")])


def restore():
    enhance_series(open_series("in", PATHS, SETTINGS), PATHS, Path("out/stack.tif"), dry_run=False)


def test_each_slice_gets_its_own_tissue_tags_and_uncertainty():
    restore()
    for z, (name, path) in enumerate(PATHS.items()):
        with tifffile.TiffFile(path) as file:
            image, tag = file.asarray(), file.pages[0].tags[65000].value
        assert (image.dtype, tag) == (np.uint16, f"stage of {name}")
        assert np.abs(SLICES - image.astype(float)).mean((1, 2)).argmin() == z
        assert re.findall(r"s\d\.tif(?= SHA)", Manifest(path).history) == [name]
        assert tifffile.imread(path.with_suffix(".uncertainty.tif")).shape == image.shape
    assert not Path("out/stack.tif").exists()


def test_file_of_the_user_stops_the_series_before_any_slice_is_written():
    Path("out").mkdir()
    tifffile.imwrite("out/s2.tif", SLICES[0])
    with pytest.raises(OutputError, match=r"s2\.tif"):
        restore()
    assert list(Path("out").iterdir()) == [Path("out/s2.tif")]


def test_slices_keep_their_names_only_if_none_is_added():
    assert keeps_slices(open_series("in", PATHS, SETTINGS))
    assert not keeps_slices(open_series("in", PATHS, Enhancement(model_ref("linear"), factor=3)))


def test_dry_run_refuses_a_folder_that_cannot_be_made():
    Path("out").touch()
    with pytest.raises(OutputError, match="in the way"):
        enhance_series(open_series("in", PATHS, SETTINGS), PATHS, Path("stack.tif"), dry_run=True)
