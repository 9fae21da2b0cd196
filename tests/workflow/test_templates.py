"""The templates in `config/` run as they are, and a fresh clone says what to do first."""

import re
import shutil
import subprocess

import mrcfile
import numpy as np
import pytest
import tifffile
import yaml
from helpers import ROOT
from small_project import Project

ONE_WORKER = ("--set-scatter", "restore=1", "stitch=1")


def from_template(name, folder, commands):
    values = yaml.safe_load((ROOT / "config" / name).read_text(encoding="utf-8"))
    return Project.existing(folder, values, commands)


def save(path, image):
    path.parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(path, np.clip(image, 0, 255).astype(np.uint8))


def test_template_for_volumes_runs_and_ends_with_its_results(tmp_path, specimen, commands):
    for number, image in enumerate(specimen[:24:6, :48, :48]):
        save(tmp_path / f"raw/liver/{number}.tif", image)
    mrcfile.write(
        tmp_path / "raw/cell.mrc", specimen[:8:2, :48, :48].astype(np.uint16), voxel_size=(50, 50, 100)
    )
    project = from_template("volumes.yaml", tmp_path, commands)
    ending = project.run(*ONE_WORKER).stderr
    store = "results/restored/liver/restorer/restored.ome.zarr"
    for text in (store, "results/report.html", "emdiffuse view results/restored/cell/"):
        assert text in ending

    def provenance(folder):
        command = ["emdiffuse", "provenance", (tmp_path / store).relative_to(folder)]
        return subprocess.check_output(command, cwd=folder, env=commands, text=True).splitlines()

    lines = provenance(tmp_path)
    assert lines[1].startswith("The SBF-SEM stack (10 x 10 x 60 nm) was") and len(lines) < 20
    subprocess.check_output(["emdiffuse", "clean", "--yes"], cwd=tmp_path, env=commands)
    assert not list(tmp_path.glob("results/*/*.zarr"))
    assert provenance(tmp_path.parent) == lines, "also from outside the project"
    project.config["datasets"]["kidney"] = project.config["datasets"]["liver"]
    assert {job.split()[1] for job in project.pending() - {"report"}} == {"kidney"}


def test_template_for_a_facility_gives_each_group_its_folder(tmp_path, specimen, commands):
    for number, image in enumerate(specimen[:24:6, :48, :48]):
        save(tmp_path / f"raw/liver/{number}.tif", image)
    save(tmp_path / "raw/islets/a.tif", specimen[30, :48, :48])
    save(tmp_path / "raw/islets/b.tif", specimen[60, :48, :48])
    shutil.copy(ROOT / "config/orders.tsv", tmp_path)
    from_template("facility.yaml", tmp_path, commands).run(*ONE_WORKER)
    exported = tmp_path / "results/exported"
    assert (exported / "anatomy/liver.tif").exists()
    assert (exported / "physiology/islets/restored-a.tif").exists()
    page = (exported / "anatomy/liver.html").read_text(encoding="utf-8")
    assert "genotype" in page and "invoice" not in page


def test_template_for_pairs_trains_and_compares(tmp_path, specimen, commands):
    random = np.random.default_rng(0)
    for cell in (1, 2, 3):
        clean = specimen[10 * cell, :160, :160]
        save(tmp_path / f"raw/pairs/cell_{cell}/level_1/gt_image1.tif", clean)
        save(tmp_path / f"raw/pairs/cell_{cell}/level_1/wf_image1.tif", random.normal(clean, 12))
    save(tmp_path / "raw/scans/1.tif", random.normal(specimen[0, :64, :64], 12))
    project = from_template("pairs.yaml", tmp_path, commands)
    project.config["models"]["mine"]["training"] |= {"steps": 2, "batch": 2, "warmup": 1}
    done = project.run(*ONE_WORKER)
    assert re.search(r"(?m) mine .* experiments/mine/best +yes$", done.stderr)
    report = (tmp_path / "results/report.html").read_text(encoding="utf-8")
    assert "Variant emdiffuse-n" in report and "results/restored/scans/mine" in report

    subprocess.check_output(["emdiffuse", "clean", "--yes"], cwd=tmp_path, env=commands)
    assert not list(tmp_path.glob("results/registered/**/*.zarr"))
    project.config["title"] = "Another"
    assert project.pending() == {"report"}


@pytest.mark.parametrize(
    ("name", "remedy"), [("config.yaml", "emdiffuse samples"), ("demo-real.yaml", "make demo-real")]
)
def test_demo_without_its_data_names_the_command_that_writes_them(name, remedy, tmp_path, commands):
    shutil.copy(ROOT / "config" / name, tmp_path)
    command = ["snakemake", "--snakefile", ROOT / "workflow/Snakefile", "--configfile", name, "--dry-run"]
    done = subprocess.run(command, cwd=tmp_path, env=commands, capture_output=True, text=True)
    assert done.returncode and remedy in done.stderr and "emdiffuse init" in done.stderr
