"""`emdiffuse clean` frees the intermediate stores, and finished results stay finished."""

import re
import subprocess

import numpy as np
import tifffile
import zarr

STORES = ("acquired/*.zarr", "registered/*.zarr", "patches/*.zarr")


def clean(project, *options):
    project.write()
    command = ["emdiffuse", "clean", *options]
    done = subprocess.run(
        command, cwd=project.folder, env=project.environment(), stdin=subprocess.DEVNULL, capture_output=True
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


def stores(project):
    results = project.folder / "results"
    return {path.relative_to(results).as_posix() for pattern in STORES for path in results.glob(pattern)}


def other_files(project):
    """Return the content of all models and results."""
    paths = [path for name in ("results", "experiments") for path in (project.folder / name).rglob("*")]
    intermediate = tuple(f"{project.folder}/results/{store}" for store in stores(project))
    return {
        path: path.read_bytes() for path in paths if path.is_file() and not str(path).startswith(intermediate)
    }


def pictures(project):
    return re.findall(r"base64,[^\"]+", (project.folder / "results/report.html").read_text())


def test_cleaned_project_runs_only_new_work(project):
    existing, kept, shown = stores(project), other_files(project), pictures(project)
    listing = clean(project)
    assert all(store in listing for store in existing)
    assert stores(project) == existing, "nothing is deleted without consent"
    clean(project, "--yes")
    assert not stores(project)
    assert other_files(project) == kept

    project.config["title"] = "Another"
    assert project.pending() == {"report"}
    project.run()
    assert pictures(project) == shown

    # A second setting needs the stores again, but the first result and the model do not wait for them.
    first = project.config["restorations"][0]
    project.config["restorations"].append({**first, "name": "mean", "sampler": {}})
    pending = project.pending()
    assert {"register -5deg", "restore -5deg mean"} <= pending
    assert not [job for job in pending if "gap v1.2" in job]
    on_cluster = project.run(
        "--dry-run", "--executor", "slurm", "--jobs", "4", "--default-resources", "mem_mb=1000"
    )
    assert "Short jobs are grouped" in on_cluster.stdout

    project.config["restorations"].pop()
    raw = project.editable("train.tif")
    tifffile.imwrite(raw, 255 - tifffile.imread(raw))
    assert {"train gap v1.2", "restore -5deg gap v1.2"} <= project.pending()


def test_purged_stores_are_made_again_and_only_a_lost_result_is_restored(project):
    (project.folder / "results/registered/-5deg.ome.zarr/0/c/0/0/0").unlink()
    pending = project.pending()
    assert "register -5deg" in pending and not [job for job in pending if "gap v1.2" in job]
    (project.output / "restored.ome.zarr/restored/0/c/0/0/0").unlink()
    assert "restore -5deg gap v1.2" in project.pending()


def test_clean_keeps_what_is_needed_or_cannot_be_made_again(project):
    (project.folder / "train.tif").unlink()
    zarr.create_array(project.folder / "results/patches/gap v1.2.zarr/labels", data=np.ones(3))
    project.config["restorations"][0]["sampler"]["seed"] = 1
    existing = stores(project)
    listing = clean(project, "--yes")
    assert existing - stores(project) == {"registered/mon volume.ome.zarr"}
    for reason in ("its raw data are missing", "holds labels", "-5deg/gap v1.2 is not finished"):
        assert reason in listing
