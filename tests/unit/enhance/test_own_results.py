"""Earlier results are neither taken for raw data, nor replaced by those of another input or task."""

import shutil
from pathlib import Path

import numpy as np
import pytest
import tifffile
from exhaustive import marked
from helpers import snapshot
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.acquisition.discovery import DiscoveryOptions, find_datasets
from emdiffuse.acquisition.pairs.layouts import find_fields
from emdiffuse.cli import app
from emdiffuse.enhance.results import is_result
from emdiffuse.readers import source_files
from emdiffuse.runtime.errors import EmdiffuseError, OutputError
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage


@pytest.fixture
def run(image_models, specimen, tmp_path, monkeypatch):
    """Run a command with a small denoiser, in a folder with three scans from each of two days."""
    monkeypatch.chdir(tmp_path)
    for number, image in enumerate(specimen[:6, :64, :64]):
        (folder := Path(f"day{1 + number // 3}")).mkdir(exist_ok=True)
        tifffile.imwrite(folder / f"scan_{number % 3}.tif", image)

    def run(command):
        words = command.split()
        words += (
            ["--model", str(image_models / "emdiffuse-n")]
            if words[0] not in ("export", "init", "provenance", "align") and "--model" not in words
            else []
        )
        return CliRunner().invoke(app, words, catch_exceptions=False).output

    return run


@pytest.mark.slow
def test_own_files_are_passed_over_wherever_a_folder_is_read(run):
    run("enhance day1/scan_1.tif --samples 2 --steps 2")
    run("export day1/scan_0.tif day1/converted.mrc")
    scans = [f"scan_{number}.tif" for number in range(3)]
    for source in ("day1", "day1/*", "day1/scan_*.tif", "day1/scan_{z}.tif"):
        assert [file.name for file in source_files(source)] == scans
        assert emdiffuse.open(source).shape == (3, 64, 64)
    for command in ("enhance day1 --out out", "watch day1 --out out --once --settle 0"):
        run(command)
        assert sorted(file.name for file in Path("out").glob("[!.]*")) == scans
        shutil.rmtree("out")
    run("init project --raw day1 --images --sheet --voxel-size 4 --yes")
    assert len(Path("project/datasets.tsv").read_text(encoding="utf-8").splitlines()) == 4
    shutil.copytree("day1", "pairs/noisy", ignore=shutil.ignore_patterns("*.mrc"))
    shutil.copytree("day2", "pairs/clean")
    assert find_fields(Path("pairs")).unpaired == ()


@pytest.mark.exhaustive
def test_results_are_read_where_they_are_meant(run):
    run("enhance day1 --out cleaned")
    run("enhance cleaned/scan_0.tif")
    shutil.copy("cleaned/scan_1.tif", "day1")
    assert len(source_files("cleaned")) == len(source_files("day1")) == 3
    assert len(source_files("cleaned/*_restored.tif")) == 1


@pytest.mark.slow
@pytest.mark.parametrize("suffix", [".tif", ".png", ".mrc", ".h5", ".ome.zarr", ".precomputed"])
def test_result_of_another_file_is_kept(run, suffix):
    for day in ("day1", "day2"):
        tifffile.imwrite(
            "sized.tif", tifffile.imread(f"{day}/scan_0.tif"), resolution=(1e6, 1e6), resolutionunit=3
        )
        run(f"export sized.tif {day}/a{suffix}")
    run(f"enhance day1/a{suffix} --out cleaned")
    before = snapshot(Path("cleaned"))
    with pytest.raises(EmdiffuseError):
        run(f"enhance day2/a{suffix} --out cleaned")
    assert snapshot(Path("cleaned")) == before
    assert is_result(Path(f"cleaned/a{suffix}")) and not is_result(Path(f"day1/a{suffix}"))
    run(f"enhance day2/a{suffix} --out cleaned --overwrite")
    Path(f"day2/a{suffix}").rename(f"day2/former{suffix}")
    run(f"export day1/a{suffix} day2/a{suffix}")
    run(f"enhance ./day1/../day2/a{suffix} --out cleaned")  # the same path, with other content
    with pytest.raises(EmdiffuseError, match=f"a{suffix}: .*another file"):
        run(f"enhance day1/a{suffix} cleaned/a{suffix}")


COMMANDS = {
    "denoise": "enhance a.tif",
    "denoise another": "enhance b.tif",
    "denoise a part": "enhance a.tif --series 0",
    "fill gaps": "enhance a.tif --model linear",
    "convert": "export a.tif",
    "convert another": "export b.tif",
    "align": "align a.tif --method shift",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "suffix"), [("denoise", ".ome.zarr"), ("convert", ".tif"), ("align", ".mrc")]
)
def test_only_the_same_command_replaces_an_output(run, specimen, first, suffix):
    for name, values in (("a.tif", specimen[:3, :64, :64]), ("b.tif", specimen[3:6, :64, :64])):
        write(Path(name), OutputImage(values, (20, 10, 10)))
    run(f"{COMMANDS[first]} out/x{suffix}")
    before = snapshot(Path("out"))
    for other in COMMANDS.keys() - {first}:
        with pytest.raises(OutputError, match="choose another output") as refusal:
            run(f"{COMMANDS[other]} out/x{suffix}")
        assert first == "denoise" or "--overwrite" not in str(refusal.value)  # a copy may be raw data
    assert snapshot(Path("out")) == before
    assert "replaced" in run(f"{COMMANDS[first]} out/x{suffix}")


def test_result_of_an_array_is_replaced_only_by_that_of_equal_values(specimen, tmp_path):
    def save(values, **options):
        emdiffuse.restore(values[:, :32, :32], "linear", factor=2).save(tmp_path / "a.tif", **options)

    save(specimen[:3])
    save(specimen[:3].copy())
    with pytest.raises(OutputError, match=r"a\.tif: .*another"):
        save(specimen[3:6])
    save(specimen[3:6], overwrite=True)


@pytest.mark.parametrize("suffix", marked([".png", ".tif", ".h5", ".mrc"], 2))
def test_provenance_is_read_from_every_kind_of_file(run, suffix):
    run(f"enhance day1/scan_0.tif a{suffix}")
    assert "\nsources: scan_0.tif SHA-256 " in run(f"provenance a{suffix}")


def test_second_of_two_scans_is_not_taken_for_the_output(run):
    run("export day2/scan_0.tif day1/scan_3.tif")
    before = snapshot(Path("day1"))
    for second in ("scan_1.tif", "scan_3.tif"):
        with pytest.raises(OutputError, match=r"may be raw data.*`--out restored`") as refusal:
            run(f"enhance day1/scan_0.tif day1/{second}")
        assert "overwrite" not in str(refusal.value)
    assert snapshot(Path("day1")) == before


@pytest.mark.parametrize(
    "trial",
    [
        "enhance all/day1 --model linear --factor 2",
        pytest.param("enhance all/day1/*.tif --model linear --factor 2", marks=pytest.mark.exhaustive),
        "export all/day1 all/day1.ome.zarr",
    ],
)
def test_trial_on_one_subfolder_does_not_hide_the_subfolders(run, trial):
    Path("all").mkdir()
    for day in ("day1", "day2"):
        shutil.move(day, "all")
    options = DiscoveryOptions(kind="volume", explicit=True, results="each")
    before = find_datasets(["all"], options)
    run(trial)
    assert len(list(Path("all").iterdir())) == 3
    assert find_datasets(["all"], options) == before and len(before) == 2


@pytest.mark.exhaustive
def test_restored_slices_are_not_hidden_by_a_subfolder(run):
    run("enhance day1 --out cleaned")
    shutil.move("day2", "cleaned/labels")
    (dataset,) = find_datasets(["cleaned"], DiscoveryOptions(kind="volume"))
    assert dataset.source == "cleaned"


def test_moved_folder_is_restored_again(run):
    run("enhance day1/scan_0.tif")
    run("enhance day1/scan_1.tif --out day1/cleaned")
    shutil.move("day1", "moved")
    shutil.copy("day2/scan_0.tif", "moved")
    assert "replaced" in run("enhance moved/scan_0.tif")
    assert "replaced" in run("enhance moved/scan_1.tif --out moved/cleaned")


@pytest.mark.slow
def test_watch_sets_aside_an_image_whose_output_belongs_to_another(run):
    run("watch day1 --out cleaned --once --settle 0")
    first = tifffile.imread("cleaned/scan_0.tif")
    Path("day2/scan_0.tif").touch()
    run("watch day2 --out cleaned --once --settle 0")
    np.testing.assert_array_equal(tifffile.imread("cleaned/scan_0.tif"), first)
    assert "another file" in Path("cleaned/failed/scan_0.tif.txt").read_text(encoding="utf-8")


@pytest.mark.slow
def test_check_keeps_the_answer_for_another_file(run):
    run("check day1/scan_0.tif --out checks_1.5kV --json numbers")
    for outputs in ("--out checks_1.5kV", "--json numbers"):
        with pytest.raises(EmdiffuseError, match=r"another file.*`--overwrite`"):
            run(f"check day2/scan_0.tif {outputs}")
    run("check day1/scan_0.tif --out checks_1.5kV --json numbers")
    run("enhance day1/scan_0.tif a.png")
    with pytest.raises(EmdiffuseError, match="another task"):
        run("check day1/scan_0.tif --out a.png")
