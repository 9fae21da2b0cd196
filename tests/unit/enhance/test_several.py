"""`emdiffuse enhance` without an output, with several files, and with a folder."""

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from PIL import Image
from restoring import image_model
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.enhance.many_files import beside, enhance_several, output_name
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.outputs import is_own


@pytest.fixture(scope="module")
def denoiser(tmp_path_factory):
    return image_model(tmp_path_factory.mktemp("model") / "m")


def enhance(denoiser, *arguments):
    words = ["enhance", *map(str, arguments), "--model", str(denoiser), "--device", "cpu"]
    result = CliRunner().invoke(app, words)
    if result.exception:
        raise result.exception


@pytest.mark.parametrize(
    ("source", "name"),
    {
        "a/scan.png": "scan_restored.png",
        "scan.v2.TIF": "scan.v2_restored.TIF",
        "scan.jpeg": "scan_restored.png",
        "scan.dm4": "scan_restored.tif",
        "a/cell.ome.zarr/": "cell_restored.ome.zarr",
        "slices/": "slices_restored.tif",
        "https://host/a/cell.zarr": "cell_restored.zarr",
    }.items(),
)
def test_output_is_named_after_its_source(source, name):
    assert output_name(source, "_restored") == name
    assert beside(source).name == name and "host" not in str(beside(source))


def test_png_output_is_written_beside_its_source(denoiser, specimen, tmp_path):
    Image.fromarray(specimen[0, :48, :64]).save(tmp_path / "scan.png")
    enhance(denoiser, tmp_path / "scan.png")
    result = tmp_path / "scan_restored.png"
    assert np.array(Image.open(result)).shape == (48, 64) and is_own(result)


def test_files_and_folders_are_restored_one_by_one(denoiser, specimen, tmp_path):
    for name in ("in/a.tif", "in/b.tif", "c.tif"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        tifffile.imwrite(tmp_path / name, specimen[0, :48, :64])
    (tmp_path / "in/a_bad.tif").write_text("no image")
    with pytest.raises(ConfigError, match="1 of 4"):
        enhance(denoiser, tmp_path / "in", tmp_path / "c.tif", "--out", tmp_path / "out")
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["a.tif", "b.tif", "c.tif"]
    with pytest.raises(ConfigError, match=r"other/a\.tif"):
        enhance(denoiser, tmp_path / "in/a.tif", tmp_path / "in", "--out", tmp_path / "other")
    assert not (tmp_path / "other").exists()


def test_several_files_need_a_folder(denoiser, tmp_path):
    with pytest.raises(ConfigError, match="--out"):
        enhance(denoiser, "a.tif", "b.tif", "c.tif")


def test_guessed_command_names_suggest_the_right_command():
    result = CliRunner().invoke(app, ["upscale", "scan.tif"])
    assert "`emdiffuse enhance --model emdiffuse-r scan.tif`" in str(result.exception)


@pytest.mark.slow
def test_frames_are_never_mistaken_for_the_output(denoiser, specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    frames = np.random.default_rng(0).normal(specimen[0, :96, :96], 8, (2, 96, 96)).astype(np.float32)
    for name, pixels in {"a.tif": frames[0], "b.tif": frames[1], "stack.tif": frames}.items():
        tifffile.imwrite(name, pixels)
    expected = emdiffuse.restore(list(frames), denoiser, frames=True, device="cpu")
    for arguments, output in {
        "a.tif b.tif --overwrite": "a_restored.tif",
        "a.tif b.tif new.tif": "new.tif",
        "a.tif b.tif --out named.tif": "named.tif",
        "stack.tif --out folder": "folder/stack.tif",
    }.items():
        enhance(denoiser, *arguments.split(), "--frames")
        np.testing.assert_array_equal(tifffile.imread(output), expected)
    with pytest.raises(ConfigError, match=r"new\.tif: .*--out"):
        enhance(denoiser, "a.tif", "b.tif", "new.tif", "--frames")
    np.testing.assert_array_equal(tifffile.imread("b.tif"), frames[1])


@pytest.mark.parametrize("suffix", marked([".tif", ".png", ".mrc", ".h5", ".ome.zarr"], 2))
def test_earlier_results_are_not_restored_again(denoiser, specimen, tmp_path, caplog, suffix):
    scan, result = tmp_path / "scan.tif", tmp_path / f"earlier{suffix}"
    tifffile.imwrite(scan, specimen[0, :32, :32])
    restored = emdiffuse.restore(scan, denoiser)
    restored.save(result)
    enhance_several([str(scan), str(result)], tmp_path / "cleaned", restored.settings)
    assert [path.name for path in (tmp_path / "cleaned").iterdir()] == ["scan.tif"]
    assert f"earlier{suffix}: skipped" in caplog.text
    emdiffuse.restore(result, denoiser)
    assert "already a result" in caplog.text


def test_python_logs_that_neighbours_are_used(specimen, caplog):
    with caplog.at_level("INFO"):
        emdiffuse.restore(specimen[:3, :32, :32])[0]
    assert "their neighbours" in caplog.text
