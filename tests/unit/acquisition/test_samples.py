"""The sample files state their calibration and what is simulated, and replace nobody's data."""

import numpy as np
import pytest
import tifffile
from helpers import snapshot
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.acquisition import samples as sampling
from emdiffuse.acquisition.pairs.layouts import find_pairs
from emdiffuse.acquisition.pairs.names import InputSide
from emdiffuse.acquisition.pairs.pixels import compare_files
from emdiffuse.cli import app
from emdiffuse.config.reading import Reading
from emdiffuse.readers.simulation import simulated_parts
from emdiffuse.runtime.errors import OutputError

BOTH = {"specimen", "degradation"}


@pytest.fixture
def flat_specimen(monkeypatch):
    """Skip the simulation, where only the files matter."""
    monkeypatch.setattr(
        sampling, "_specimen_volume", lambda seed, depth: np.full((depth, 8, 8), 100, np.uint8)
    )
    monkeypatch.setattr(sampling, "_specimen_section", lambda shape, seed: np.full((8, 8), 100, np.uint8))


@pytest.mark.parametrize(
    ("name", "size"),
    [("scan.tif", (10, 10)), ("coarse.tif", (20, 20)), ("fib.tif", (10, 10, 10)), ("sbf.tif", (60, 10, 10))],
)
@pytest.mark.slow
def test_samples_state_their_voxel_size(samples, name, size):
    assert emdiffuse.open(samples / name).voxel_size == pytest.approx(size)


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("scan.tif", BOTH),
        ("scans", BOTH),
        ("pairs", BOTH),
        ("islet/test.tif", set()),
        ("islet/pairs", {"degradation"}),
    ],
)
@pytest.mark.slow
def test_samples_say_what_is_simulated(samples, name, parts):
    assert simulated_parts(samples / name) == parts


def test_other_data_count_as_real(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", np.zeros((4, 4), np.uint8), extratags=[(269, "s", 0, "specimen 3")])
    (tmp_path / "b.mrc").write_bytes(b"no TIFF")
    assert not any(simulated_parts(tmp_path / name) for name in ("a.tif", "b.mrc", "missing.tif", "."))


@pytest.mark.slow
def test_islet_keeps_its_credit_and_is_tested_on_held_out_rows(samples):
    with tifffile.TiffFile(samples / "islet/test.tif") as tif:
        assert "Arrojo e Drigo Lab" in tif.pages.first.tags.valueof("Copyright")
        np.testing.assert_array_equal(tif.asarray()[0], sampling.load_islet()[704:832, 128:256])


def test_samples_replace_only_earlier_samples(tmp_path, monkeypatch):
    sample = sampling.SampleImage(np.ones((8, 8), np.uint8))
    for kind, name in (("image", "scan.tif"), ("volume", "sbf.tif"), ("islet", "islet/test.tif")):
        monkeypatch.setattr(sampling, f"_{kind}_samples", lambda name=name: [(name, sample)])
    assert [path.name for path in sampling.write_samples(tmp_path)] == ["scan.tif", "sbf.tif", "test.tif"]
    first = snapshot(tmp_path)
    sampling.write_samples(tmp_path)
    assert snapshot(tmp_path) == first
    (tmp_path / "scan.tif").unlink()
    tifffile.imwrite(tmp_path / "sbf.tif", np.zeros((4, 4), np.uint8))
    mine = snapshot(tmp_path)
    with pytest.raises(OutputError, match=r"sbf\.tif"):
        sampling.write_samples(tmp_path)
    assert snapshot(tmp_path) == mine


@pytest.mark.usefixtures("flat_specimen")
def test_command_says_how_to_get_the_real_image(tmp_path, monkeypatch):
    monkeypatch.setattr(sampling, "ISLET_PACKAGE", "an-absent-package")
    done = CliRunner().invoke(app, ["samples", str(tmp_path)], catch_exceptions=False)
    assert "pip install --no-deps an-absent-package" in done.output
    assert (tmp_path / "scan.tif").is_file() and not (tmp_path / "islet").exists()


@pytest.mark.slow
@pytest.mark.parametrize(("folder", "is_coarser"), [("pairs", False), ("zoom_pairs", True)])
def test_partners_show_the_same_field_and_other_pairs_their_own(samples, folder, is_coarser):
    first, second, *_ = find_pairs(samples / folder).pairs
    partners = compare_files([first.moving, first.fixed], Reading())
    assert (partners.side, partners.is_coarser) == (InputSide.FIRST, is_coarser)
    assert compare_files([first.moving, second.fixed], Reading()).side is InputSide.UNRELATED


@pytest.mark.slow
def test_each_thick_slice_shows_its_six_thin_ones(samples):
    thick, thin = (tifffile.imread(samples / name).reshape(-1, 184**2) for name in ("sbf.tif", "fib.tif"))
    slabs = thin[:60].reshape(10, 6, -1).mean(1)
    assert np.corrcoef(thick, slabs)[:10, 10:].argmax(1).tolist() == list(range(10))
