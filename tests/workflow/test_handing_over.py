"""What a facility hands over holds no name, folder or pixel of another group's specimen or of the training.

Both of these have a marker in their names and folders, and a grating in their pixels.
"""

import re
import shutil
import subprocess

import cv2
import numpy as np
import pytest
import tifffile
from reporting import embedded_pictures
from small_project import Project

from emdiffuse.config import layout
from emdiffuse.project.exports import export_result
from emdiffuse.writers.export_stamps import exported_result

pytestmark = pytest.mark.slow

MARKER = "zq4711"
GRATING_PERIOD = 8
IMAGES = (f"{MARKER} control", f"{MARKER} treated 10", f"{MARKER} treated 2")


def grating(side, period=GRATING_PERIOD):
    return np.sin(2 * np.pi * np.indices((side, side)).sum(0) / period).astype(np.float32)


def shows_grating(picture):
    """Return whether any part of a picture has the grating, also if mirrored, reduced or enlarged."""
    periods = [scale * GRATING_PERIOD for scale in (0.5, 1, 2, 3, 4)]
    templates = [grating(int(3 * period), period) for period in periods if 3 * period <= min(picture.shape)]
    views = [picture.astype(np.float32), picture[::-1].astype(np.float32)]
    matches = (cv2.matchTemplate(view, part, cv2.TM_CCOEFF_NORMED) for view in views for part in templates)
    return any(match.max() > 0.7 for match in matches)


def save(path, values, noise):
    path.parent.mkdir(parents=True, exist_ok=True)
    noisy = values + np.random.default_rng(0).normal(0, noise, values.shape)
    tifffile.imwrite(path, noisy.clip(0, 255).astype(np.uint8), photometric="minisblack")


@pytest.fixture(scope="module")
def project(tmp_path_factory, specimen, commands):
    """A project whose denoiser for the liver was trained too briefly to win, and another group has images."""
    folder = tmp_path_factory.mktemp(MARKER)
    marked = 64 + specimen[:3, :96, :96] / 2 + 60 * grating(96)
    save(folder / "liver.tif", specimen[:16:4, 100:164, 100:164], noise=20)
    for name, image in zip(IMAGES, marked, strict=True):
        save(folder / f"{MARKER}_group/{name}.tif", image, noise=10)
    for number, image in enumerate(marked):
        save(folder / f"{MARKER}_scans/fast/{MARKER}{number}.tif", image, noise=20)
        save(folder / f"{MARKER}_scans/slow/{MARKER}{number}.tif", image, noise=2)
    pairs = {"pairs": {"folder": f"{MARKER}_scans"}, "alignment": {"method": "check"}}
    training = {"init_from": "emdiffuse-n", "steps": 2, "batch": 2, "validate_every": 1}
    model = {"task": "emdiffuse-n", "datasets": [f"{MARKER}_pairs"], "patches": {"size": 32}}
    config = {
        "datasets": {
            "liver": {"source": "liver.tif", "voxel_size": [40, 10, 10], "group": "meier"},
            f"{MARKER}_other": {"source": f"{MARKER}_group", "images": True, "group": f"{MARKER}_lab"},
            f"{MARKER}_pairs": pairs | {"voxel_size": [10, 10, 10]},
        },
        "models": {"mine": model | {"training": training}},
        "restorations": [{"dataset": "liver", "denoiser": "mine"}, {"dataset": f"{MARKER}_other"}],
        "export": "tiff",
    }
    project = Project.existing(folder, config, commands)
    project.run("--set-scatter", "restore=1", "stitch=1")
    return project


def files_of(path):
    return [file for file in (path, *path.rglob("*")) if file.is_file()]


def test_report_shows_the_markers_and_the_training_of_the_denoiser(project):
    text = (project.folder / "results/report.html").read_text(encoding="utf-8")
    assert f"{MARKER}_other" in text and any(shows_grating(picture) for picture in embedded_pictures(text))
    training = re.search(r'(?s)<section id="training">.*?</section>', text)[0]
    assert "mine" in training and f"{MARKER}_pairs" in training and "<polyline" in training
    assert "restorer" not in text


@pytest.mark.parametrize(("name", "word"), [("liver.html", "emdiffuse-n"), ("index.html", "liver")])
def test_page_holds_no_marker(project, name, word):
    text = (project.folder / "results/exported/meier" / name).read_text(encoding="utf-8")
    pictures = embedded_pictures(text)
    assert word in text and MARKER not in text
    assert len(pictures) >= 4 and not any(shows_grating(picture) for picture in pictures)


def test_folder_of_a_group_holds_no_marker(project):
    files = files_of(project.folder / "results/exported/meier")
    assert len(files) == 5 and not [file for file in files if MARKER.encode() in file.read_bytes()]


def test_each_image_is_exported_under_its_name(project):
    folder = project.folder / f"results/exported/{MARKER}_lab/{MARKER}_other"
    restored = {name: tifffile.imread(folder / f"restored-{name}.tif").astype(float) for name in IMAGES}
    assert len(files_of(folder)) == 2 * len(IMAGES)
    for name in IMAGES:
        raw = tifffile.imread(project.folder / f"{MARKER}_group/{name}.tif")
        assert min(restored, key=lambda other: np.abs(restored[other] - raw).mean()) == name
        np.testing.assert_array_equal(tifffile.imread(folder / f"measured-{name}.tif"), raw)


@pytest.mark.parametrize("format", layout.EXPORT_EXTENSIONS)
def test_exported_result_holds_no_marker(project, format, tmp_path, monkeypatch):
    monkeypatch.chdir(project.folder)
    out = layout.exported_path(tmp_path, "liver", format)
    export_result(layout.restored_store(layout.RESULTS, "liver", "restorer"), out, format, tmp_path / "done")
    files = files_of(out)
    assert files and not [file for file in files if MARKER.encode() in file.read_bytes()]


def test_model_holds_no_picture_and_no_folder(project):
    for file in files_of(project.folder / "experiments/mine/best"):
        assert file.suffix in (".json", ".md", ".safetensors")
        content = file.read_bytes()
        assert b"data:image" not in content
        assert f"{MARKER}_scans".encode() not in content and str(project.folder).encode() not in content


def test_deleted_page_needs_no_job(project):
    page = project.folder / "results/exported/meier/liver.html"
    moved = page.rename(project.folder / "sent.html")
    pending = project.pending()
    refusal = project.run("--dry-run", "results/exported/meier/liver.html", check=False)
    moved.rename(page)
    assert not pending
    assert "ask for results/report.html" in refusal.stdout + refusal.stderr


def test_new_group_and_notes_only_move_the_files_and_renew_the_pages(project, tmp_path):
    project = Project.existing(
        shutil.copytree(project.folder, tmp_path / "run"), project.config, project.commands
    )
    exported = project.folder / "results/exported"
    written = (exported / "meier/liver.tif").stat().st_mtime_ns
    project.config["datasets"]["liver"] |= {"notes": {"Genotype": "mutant"}}
    assert not project.pending()
    project.config["datasets"]["liver"] |= {"group": "schulz"}
    assert project.pending() == {"report"}
    project.run()
    assert not (exported / "meier").exists() and (exported / "schulz/liver.tif").stat().st_mtime_ns == written
    assert all("mutant" in page.read_text(encoding="utf-8") for page in exported.glob("schulz/*.html"))
    assert len(files_of(exported / "schulz")) == 5 and not project.pending()


def test_pages_follow_the_sheet_although_a_new_specimen_fails(project, tmp_path):
    project = Project.existing(
        shutil.copytree(project.folder, tmp_path / "run"), project.config, project.commands
    )
    (project.folder / "torn.tif").write_bytes((project.folder / "liver.tif").read_bytes()[:3000])
    datasets = project.config["datasets"]
    datasets["liver"] |= {"group": f"{MARKER}_lab"}
    datasets["torn"] = datasets["liver"] | {"source": "torn.tif"}
    done = project.run("--retries", "0", check=False)
    index = project.folder / f"results/exported/{MARKER}_lab/index.html"
    assert done.returncode and 'href="liver.html"' in index.read_text(encoding="utf-8")
    assert f"{MARKER}_lab (incomplete)" in done.stdout + done.stderr
    assert "Missing: torn" in index.read_text(encoding="utf-8")


def test_single_image_does_not_get_the_name_of_its_raw_file(project, tmp_path):
    tifffile.imwrite(tmp_path / "cell.tif", tifffile.imread(project.folder / "liver.tif")[0])
    config = {"datasets": {"cell": {"source": "cell.tif", "group": "meier"}}, "export": "tiff"}
    project = Project.existing(tmp_path, config, project.commands)
    project.run()
    names = {file.name for file in files_of(tmp_path / "results/exported/meier")}
    assert names == {"index.html", "cell.html", "restored-cell.tif", "measured-cell.tif"}
    assert exported_result(tmp_path / "results", tmp_path / "results/exported/meier/restored-cell.tif")


def test_terminal_is_brief_and_narrow(project, tmp_path):
    config = {
        "datasets": {name: {"source": f"{name}.tif", "images": True} for name in "abcd"},
        "export": "tiff",
    }
    for name in config["datasets"]:
        (tmp_path / f"{name}.tif").write_bytes((project.folder / "liver.tif").read_bytes()[:3000])
    project = Project.existing(tmp_path, config, project.commands | {"COLUMNS": "80"})
    dry_run, failure = (
        subprocess.run(
            project.command(*options), cwd=tmp_path, env=project.commands, capture_output=True, text=True
        )
        for options in (["--dry-run"], [])
    )
    assert len((dry_run.stdout + dry_run.stderr).splitlines()) <= 30
    assert (
        failure.returncode
        and "logs/acquire/a.log" in failure.stderr
        and not re.search("Error|Exception", failure.stderr)
    )
    lines = [line for line in failure.stderr.splitlines() if "profiles" not in line]  # which has a long path
    assert max(map(len, lines)) <= 120
