"""`emdiffuse enhance` without an output, with several files, and with a folder."""

import os
import re
import shutil
from pathlib import Path

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from PIL import Image
from restoring import image_model
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.acquisition.discovery import InputDataset
from emdiffuse.cli import app
from emdiffuse.enhance import many_files
from emdiffuse.enhance.many_files import default_output, enhance_several, output_name
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.outputs import is_own_output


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
        "block/*.png": "block_restored.tif",
        "block/slice_00*.tif": "slice_restored.tif",
        "https://host/a/cell.zarr": "cell_restored.zarr",
    }.items(),
)
def test_output_is_named_after_its_source(source, name):
    assert output_name(source, "_restored") == name
    assert default_output(source).name == name and "host" not in str(default_output(source))


def test_png_output_is_written_beside_its_source(denoiser, specimen, tmp_path):
    Image.fromarray(specimen[0, :48, :64]).save(tmp_path / "scan.png")
    enhance(denoiser, tmp_path / "scan.png")
    result = tmp_path / "scan_restored.png"
    assert np.array(Image.open(result)).shape == (48, 64) and is_own_output(result)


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


def run(command):
    return CliRunner().invoke(app, command.split(), catch_exceptions=False).output


def names_in(folder):
    return sorted(path.relative_to(folder).as_posix() for path in Path(folder).rglob("*") if path.is_file())


@pytest.mark.parametrize("paths", marked(["study", "study/control study/treated", "study/*/*.tif"], 3))
def test_subfolders_are_mirrored(paths, denoiser, specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    names = ["control/img_1.tif", "treated/img_1.tif", "treated/img_2.tif"]
    for name, image in zip(names, specimen, strict=False):
        Path("study", name).parent.mkdir(parents=True, exist_ok=True)
        tifffile.imwrite(f"study/{name}", image[:32, :32])
    enhance(denoiser, *paths.split(), "--out", "cleaned")
    assert names_in("cleaned") == names


@pytest.mark.slow
@pytest.mark.parametrize(
    ("suffix", "options", "kept"),
    [
        (".tif", "--neighbours --samples 2 --steps 2", range(101, 105)),
        (".png", "--instrument fib-sem --voxel-size 10 --crop z=1:4 --without 1", range(102, 105)),
    ],
)
def test_series_keeps_its_names_and_uses_its_neighbours(
    suffix, options, kept, specimen, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    Path("fib").mkdir()
    noisy = np.random.default_rng(0).normal(specimen[:4, :48, :48], 20).clip(1, 255).astype(np.uint8)
    for number, image in enumerate(noisy, 101):
        Image.fromarray(image).save(f"fib/s{number}{suffix}", description=f"section {number}")
    files = " ".join(f"fib/{name}" for name in names_in("fib"))
    run(f"enhance fib stack.tif {options}")
    if "--neighbours" in options:  # the earlier result of a slice alone is replaced
        run(f"enhance fib/s102{suffix} --out fib/named")
    assert "would be written" in run(f"enhance {files} --out fib/named {options} --dry-run")
    run(f"enhance {files} --out fib/named {options}")

    names = [f"s{number}{suffix}" for number in kept]
    assert [name for name in names_in("fib/named") if "uncertainty" not in name] == names
    slices = [np.asarray(Image.open(f"fib/named/{name}")) for name in names]
    np.testing.assert_array_equal(slices, tifffile.imread("stack.tif"))
    assert "sources: s103" in Manifest(Path(f"fib/named/s103{suffix}")).history
    if suffix == ".tif":
        with tifffile.TiffFile("fib/named/s103.tif") as file:
            assert file.pages.first.description == "section 103"
        spread = tifffile.imread("fib/named/s103.uncertainty.tif")
        np.testing.assert_array_equal(spread, tifffile.imread("stack.uncertainty.tif")[2])
    with pytest.raises((ConfigError, OutputError)):  # the inputs are never replaced
        run(f"enhance {files} --out fib {options} --overwrite")
    np.testing.assert_array_equal(Image.open(f"fib/s103{suffix}"), noisy[2])


@pytest.mark.parametrize(
    ("ending", "output"), [("", "block_restored.tif"), ("a.tif", "a.tif"), ("--out out", "out/block.tif")]
)
def test_expanded_pattern_becomes_one_volume(ending, output, specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("block").mkdir()
    for z in range(3):
        tifffile.imwrite(f"block/s_{z}.tif", specimen[z, :32, :32])
    for _ in range(2 if ending == "a.tif" else 1):  # the earlier result is not taken for a slice
        run(f"enhance block/s_0.tif block/s_1.tif block/s_2.tif {ending} --model linear --factor 2")
    np.testing.assert_array_equal(tifffile.imread(output)[::2], specimen[:3, :32, :32])
    assert len(names_in("block")) == 3


def test_several_files_need_a_folder(denoiser, tmp_path):
    with pytest.raises(ConfigError, match="--out"):
        enhance(denoiser, "a.tif", "b.tif", "c.tif")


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


@pytest.mark.parametrize("suffix", marked([".tif", ".png", ".mrc", ".h5", ".ome.zarr"], 4))
def test_earlier_results_are_not_restored_again(denoiser, specimen, tmp_path, caplog, suffix):
    scan, result = tmp_path / "scan.tif", tmp_path / f"earlier{suffix}"
    tifffile.imwrite(scan, specimen[0, :32, :32])
    restored = emdiffuse.restore(scan, denoiser)
    restored.save(result)
    enhance_several(
        [InputDataset.from_source(scan), InputDataset.from_source(result)],
        tmp_path / "cleaned",
        restored.settings,
    )
    assert [path.name for path in (tmp_path / "cleaned").iterdir()] == ["scan.tif"]
    assert f"earlier{suffix}: skipped" in caplog.text
    emdiffuse.restore(result, denoiser)
    assert "already a result" in caplog.text


@pytest.mark.slow
def test_several_processes_give_the_results_and_messages_of_one(denoiser, specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(many_files, "MIN_FILES_PER_PROCESS", 2)
    monkeypatch.setattr(many_files, "available_cores", lambda: 2)
    Path("scans").mkdir()
    for number in range(6):
        tifffile.imwrite(f"scans/{number}.tif", specimen[number, :32, :32])
    Path("scans/2.tif").write_bytes(b"II*\0 damaged")

    def run(threads):
        monkeypatch.setenv("OMP_NUM_THREADS", str(threads))
        shutil.rmtree("out", ignore_errors=True)
        enhance(denoiser, "scans/5.tif", "out/4.tif")  # the result of another file, which may be replaced
        command = f"enhance scans --out out --overwrite --device cpu --model {denoiser}"
        result = CliRunner().invoke(app, command.split())
        assert "1 of 6 files" in str(result.exception)
        files = {file.name: (tifffile.imread(file), Manifest(file).history) for file in Path("out").iterdir()}
        return files, re.sub(r"\d\d:\d\d:\d\d|restored in .*|.*left\n", "", result.stderr)

    alone = run(threads=1)
    assert len(alone[0]) == 5 and "out/4.tif: replaced" in alone[1]
    children_time = os.times().children_user
    np.testing.assert_equal(run(threads=2), alone)
    assert os.times().children_user > children_time
