"""The data of `make demo-real` come from a folder or from a server, and only with the right checksums."""

import dataclasses
import hashlib

import imagecodecs
import numpy as np
import pytest
import tifffile
from helpers import ROOT
from serving import served_folder

from emdiffuse.config import read_config
from emdiffuse.runtime.errors import DataError
from resources import real_demo

VOLUME = np.random.default_rng(0).integers(0, 256, (9, 20, 24), np.uint8)
BOX = VOLUME[3:7, 5:15, 2:14]
NAMES = [f"{z}.png" for z in range(9)]


@pytest.fixture
def published(tmp_path, monkeypatch):
    """A box of a volume whose slices a local server offers."""
    monkeypatch.delenv("EMDIFFUSE_DATA", raising=False)
    (tmp_path / "server").mkdir()
    for name, image in zip(NAMES, VOLUME, strict=True):
        imagecodecs.imwrite(tmp_path / "server" / name, image)
    with served_folder(tmp_path / "server") as address:
        addresses = tuple(f"{address}/{name}" for name in NAMES)
        checksum = hashlib.sha256(BOX.tobytes()).hexdigest()
        yield real_demo.Original("volume.tif", addresses, BOX.shape, int(BOX[0].sum()), checksum)


def test_download_finds_the_box_and_is_cached(published, tmp_path):
    np.testing.assert_array_equal(real_demo.fetch(published, tmp_path / "cache"), BOX)
    assert sorted(file.name for file in (tmp_path / "cache").iterdir()) == NAMES[3:7]
    for file in (tmp_path / "server").iterdir():
        file.unlink()
    np.testing.assert_array_equal(real_demo.fetch(published, tmp_path / "cache"), BOX)


def test_changed_download_is_refused(published, tmp_path):
    imagecodecs.imwrite(tmp_path / "server/6.png", VOLUME[6] ^ 1)
    with pytest.raises(DataError, match="another checksum; delete"):
        real_demo.fetch(published, tmp_path / "cache")


def test_download_that_is_no_image_is_refused(published, tmp_path):
    (tmp_path / "server/5.png").write_text("<html>Please log in</html>", encoding="utf-8")
    with pytest.raises(DataError, match=r"5\.png.*readable"):
        real_demo.fetch(published, tmp_path / "cache")


def test_failed_download_leaves_no_file_and_resumes(published, tmp_path):
    (tmp_path / "server/4.png").rename(tmp_path / "away")
    with pytest.raises(DataError, match=r"4\.png: the download failed .*404.*EMDIFFUSE_DATA"):
        real_demo.fetch(published, tmp_path / "cache")
    assert [file.name for file in (tmp_path / "cache").iterdir()] == ["5.png"]
    (tmp_path / "away").rename(tmp_path / "server/4.png")
    np.testing.assert_array_equal(real_demo.fetch(published, tmp_path / "cache"), BOX)


def test_folder_is_used_instead_of_the_server(published, tmp_path, monkeypatch):
    monkeypatch.setenv("EMDIFFUSE_DATA", str(tmp_path))
    with pytest.raises(DataError, match=r"volume\.tif.*missing"):
        real_demo.fetch(published, tmp_path / "cache")
    tifffile.imwrite(tmp_path / "volume.tif", VOLUME)
    np.testing.assert_array_equal(real_demo.fetch(published, tmp_path / "cache"), BOX)
    with pytest.raises(DataError, match=r"volume\.tif.*checksum"):
        real_demo.fetch(dataclasses.replace(published, sha256="0"), tmp_path / "cache")
    assert not (tmp_path / "cache").exists()


@pytest.mark.usefixtures("real_data")
def test_real_demo_has_all_its_files(tmp_path, monkeypatch):
    real_demo.write_demo(tmp_path / "resources/demo", tmp_path / "cache")
    monkeypatch.chdir(tmp_path)
    config = read_config(ROOT / "config/demo-real.yaml")
    assert tifffile.imread(config.datasets["brain_noisy"].source).shape == (6, 128, 128)
