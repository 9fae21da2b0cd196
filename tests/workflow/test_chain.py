"""The whole pipeline: its outputs, and that only affected stages rerun."""

import fcntl
import json
import os
import re
import shutil
import signal
import subprocess
import time

import numpy as np
import tifffile
import zarr
from restoring import content, flip
from small_project import RESTORED, Project

from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import open_volume

RESTORATION = {
    "plan -5deg gap v1.2",
    "restore -5deg gap v1.2",
    "stitch -5deg gap v1.2",
    "pyramid -5deg gap v1.2",
    "evaluate -5deg gap v1.2",
    "report",
}


def test_run_writes_the_documented_outputs(finished):
    restored = open_volume(finished.output / "restored.ome.zarr")
    assert restored.array.shape == (31, 84, 84) and restored.voxel_size == (10, 10, 10)
    truth = tifffile.imread(finished.folder / "test.tif")
    values = restored.array[:, :, :]
    np.testing.assert_array_equal(values[::3], truth[::3])
    assert not np.array_equal(values[1], truth[1])
    numbers = json.loads((finished.folder / "results/evaluation/-5deg/gap v1.2.json").read_text())
    assert {"nearest", "linear", "cubic", "restored"} <= set(numbers["methods"])
    assert (finished.folder / "results/report.html").stat().st_size > 10_000
    quality = json.loads((finished.folder / "results/registered/-5deg.quality.json").read_text())
    assert quality["aligned"] is True


def test_json_outputs_contain_no_nan_or_infinity(finished):
    def refuse(name):
        raise ValueError(f"{name} is no JSON")

    files = [path for path in finished.folder.rglob("*.json*") if path.suffix in (".json", ".jsonl")]
    assert {"plan.json", "zarr.json", "metrics.json", "report.json", "stats.jsonl"} <= {f.name for f in files}
    for path in files:
        text = path.read_text()
        for part in text.splitlines() if path.suffix == ".jsonl" else [text]:
            json.loads(part, parse_constant=refuse)


def test_every_volume_is_ome_zarr_0_5(finished):
    from ome_zarr.io import parse_url
    from ome_zarr.reader import Reader
    from ome_zarr_models.v05 import Image

    images = [p for p in (finished.folder / "results").rglob("*.ome.zarr") if p.is_dir()]
    images += [finished.output / "restored.ome.zarr" / name for name in ("restored", "uncertainty")]
    assert len(images) == 9
    for path in images:
        model = Image.from_zarr(zarr.open_group(path, mode="r"))
        for image in model.ome_attributes.multiscales:
            assert [(axis.name, axis.unit) for axis in image.axes] == [(name, "nanometer") for name in "zyx"]
            for level in image.datasets:
                assert zarr.open_array(path / level.path, mode="r").shards is not None
        (node,) = Reader(parse_url(str(path)))()
        assert node.data[0].shape == open_volume(path).array.shape


def test_nothing_runs_after_a_finished_run(project):
    assert project.pending() == set()


def test_changed_sampler_reruns_only_the_restoration(project):
    project.config["restorations"][0]["sampler"]["steps"] = 1
    assert project.pending() == RESTORATION


def test_changed_learning_rate_reruns_training_and_later_stages(project):
    project.config["models"]["gap v1.2"]["training"]["learning_rate"] = 5e-4
    assert project.pending() == RESTORATION | {"train gap v1.2"}


def test_changed_patches_rerun_patches_and_later_stages(project):
    project.config["models"]["gap v1.2"]["patches"]["overlap"] = 0.25
    assert project.pending() == RESTORATION | {"train gap v1.2", "patches gap v1.2"}


def test_changed_raw_file_reruns_only_its_own_chain(project):
    raw = project.editable("test.tif")
    values = tifffile.imread(raw)
    values[4, 10:20] = 255 - values[4, 10:20]
    tifffile.imwrite(raw, values)
    added = {"acquire test", "keep_every -5deg", "register test", "register -5deg", "baselines -5deg"}
    assert project.pending() == RESTORATION | added


def test_added_dataset_runs_only_its_own_jobs(project, specimen):
    tifffile.imwrite(project.folder / "second.tif", specimen[30:41, 100:184, 100:184])
    project.config["datasets"]["second"] = {"source": "second.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}}
    project.config["restorations"].append({**project.config["restorations"][0], "dataset": "second"})
    stages = ("decide", "plan", "restore", "stitch", "pyramid", "check")
    added = {"acquire second", "register second"} | {f"{stage} second gap v1.2" for stage in stages}
    added.add("import_weights vemdiffuse")  # without a truth, the trained model must first beat this one
    added.add("import_weights emdiffuse-n")  # noisy slices are denoised first
    assert project.pending() == added | {"report"}


def test_fine_tuning_waits_for_its_starting_model(project):
    first = project.config["models"]["gap v1.2"]
    begun = {**first, "training": {**first["training"], "steps": 1, "init_from": "gap v1.2"}}
    project.config["models"]["begun"] = begun
    project.config["restorations"].append({**project.config["restorations"][0], "model": "begun"})
    stages = ("plan", "restore", "stitch", "pyramid", "evaluate")
    added = {"patches begun", "train begun", "report"} | {f"{stage} -5deg begun" for stage in stages}
    assert project.pending() == added, "what is known of the other restoration, and the baselines, stays"
    project.config["models"]["gap v1.2"] = {**first, "training": {**first["training"], "learning_rate": 5e-4}}
    assert project.pending() == added | RESTORATION | {"train gap v1.2"}


def test_changed_title_reruns_only_the_report(project):
    project.config["title"] = "Another"
    assert project.pending() == {"report"}


def test_profile_sets_how_the_network_runs(tmp_path, specimen, commands):
    project = Project(tmp_path / "project", specimen, commands)
    options = ("--set-resources", "restore:batch=2", "restore:compile=reduce-overhead")
    for given, expected in (
        ((), "--batch auto --precision auto\n"),
        (options, "--batch 2 --precision auto --compile reduce-overhead\n"),
    ):
        done = project.run("--dry-run", "--printshellcmds", *given)
        assert (done.stdout + done.stderr).count(expected) == 2  # workers


def test_profile_sets_the_precision_of_a_check(tmp_path, specimen, commands):
    project = Project(tmp_path / "project", specimen, commands)
    tifffile.imwrite(project.folder / "second.tif", specimen[30:41, 100:184, 100:184])
    project.config["datasets"]["second"] = {"source": "second.tif", "voxel_size": "30,10,10"}
    project.config["restorations"].append({"dataset": "second"})
    done = project.run("--dry-run", "--printshellcmds", "--set-resources", "check:precision=bfloat16")
    assert re.search("check-dataset .* --precision bfloat16", done.stdout + done.stderr)


def test_config_error_gives_one_line(project):
    project.config["models"]["gap v1.2"]["training"]["learning_rat"] = 1
    done = project.run("--dry-run", check=False)
    assert done.returncode != 0
    text = done.stdout + done.stderr
    expected = "my.yaml: models.gap v1.2.training.learning_rat: unknown key; did you mean 'learning_rate'?"
    assert text.splitlines()[-1] == f"error: {project.folder / expected}"
    assert "Traceback" not in text


def test_bad_data_give_one_error_and_leave_the_earlier_store(project):
    metadata = project.folder / "results/acquired/test.ome.zarr/zarr.json"
    earlier = metadata.read_bytes()
    raw = project.editable("test.tif")
    raw.write_bytes(b"no image" + raw.read_bytes())  # a shorter file would count as lost
    done = project.run(check=False)
    text = done.stdout + done.stderr
    assert done.returncode != 0 and "test.tif" in text and 'File "' not in text
    assert metadata.read_bytes() == earlier
    assert not list((project.folder / "results/acquired").glob(".*partial*"))


def test_killed_run_resumes_from_the_strips_of_its_workers(project):
    sampler = project.config["restorations"][0]["sampler"]
    sampler["steps"], sampler["samples"] = 4, 2  # slow enough to be killed midway
    workers = ("--set-scatter", "restore=2", "stitch=1")
    run = subprocess.Popen(
        project.command(*workers), cwd=project.folder, env=project.environment(), stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL, process_group=0,
    )  # fmt: skip
    deadline = time.monotonic() + 600
    while len(list(project.output.glob(".work-*/strips/*/*.npz"))) < 4:
        assert run.poll() is None and time.monotonic() < deadline
        time.sleep(0.02)
    run.send_signal(signal.SIGKILL)
    os.killpg(run.pid, signal.SIGKILL)  # and its workers
    run.wait()
    plan = read_plan(project.output / "plan.json")
    assert not Array(plan.restored / "restored/0").written()
    strip = next(plan.strips.glob("*/*.npz"))
    with np.load(strip) as stored:
        arrays = dict(stored)
    arrays["values"][:] = 1000  # an uncertainty by which the result shows that the strip was used
    np.savez(strip, **arrays)
    project.run(*workers)
    assert Array(plan.restored / "uncertainty/0")[:, :, :].max() > 1000
    assert project.pending(*workers) == set()


def test_damaged_shard_is_recomputed_on_restart(project):
    restored = project.output / "restored.ome.zarr"
    before = content(restored)
    for mark in (restored / "zarr.json", *project.output.glob("stitched-*.done")):  # as before it is finished
        mark.unlink()
    shutil.rmtree(restored / "restored/1")
    flip(restored / "restored/0/c/0/0/0")
    done = project.run(RESTORED, check=False)
    assert done.returncode != 0 and "lost shards" in done.stdout + done.stderr
    project.run(RESTORED)
    assert content(restored) == before


def verify(project, path, *options):
    command = ["emdiffuse", "verify", path, *options]
    return subprocess.run(command, cwd=project.folder, env=project.commands, capture_output=True, text=True)


def test_damage_that_verify_finds_is_repaired_by_the_next_run(project):
    restored, plan = project.output / "restored.ome.zarr", "results/restored/-5deg/gap v1.2/plan.json"
    before = content(restored)
    assert verify(project, plan).returncode == 0
    shard = restored / "restored/0/c/0/0/0"
    flip(shard)
    assert project.pending() == set()  # a run reads no voxels
    shutil.rmtree(restored / "uncertainty/1")
    verdict = verify(project, plan)
    assert verdict.returncode == 1
    for lost in ("restored/0/c/0/0/0: damaged", "uncertainty/1/zarr.json: missing"):
        assert lost in verdict.stderr
    assert verify(project, plan, "--repair").returncode == 0
    assert project.pending() == {
        "restore -5deg gap v1.2",
        "stitch -5deg gap v1.2",
        "pyramid -5deg gap v1.2",
        "evaluate -5deg gap v1.2",
        "report",
    }

    # this chunk is a hard link to that of the acquired volume, so both must be rewritten
    store = "results/registered/mon volume.ome.zarr"
    values = open_volume(project.folder / store).array[:, :, :]
    chunk = project.folder / store / "0/c/0/0/0"
    chunk.unlink()
    os.link(
        project.folder / "results/acquired/mon volume.ome.zarr/0/c/0/0/0", chunk
    )  # as before it was copied
    flip(chunk)
    assert verify(project, store).returncode == 1
    assert verify(project, store, "--repair").returncode == 0
    assert {"acquire mon volume", "register mon volume"} <= project.pending()
    project.run()
    assert content(restored) == before and verify(project, plan).returncode == 0
    assert verify(project, store).returncode == 0
    np.testing.assert_array_equal(open_volume(project.folder / store).array[:, :, :], values)
    assert project.pending() == set()


def test_labels_and_attributes_that_a_user_added_survive_a_rerun(project):
    store = project.output / "restored.ome.zarr"
    before = open_volume(store).array[:, :, :]
    group = zarr.open_group(store)
    group.attrs["proofread"] = True
    group.create_array("restored/labels/cells/0", data=before // 64)
    project.config["restorations"][0]["sampler"] = {"even": True}
    project.run(RESTORED)
    group = zarr.open_group(store, mode="r")
    assert group.attrs["proofread"] and (open_volume(store).array[:, :, :] != before).any()
    np.testing.assert_array_equal(group["restored/labels/cells/0"][:], before // 64)


def test_two_runs_in_one_folder_are_refused(project):
    project.config["title"] = "Another title"
    with (project.folder / ".snakemake/emdiffuse.lock").open("w") as held:  # as a run under way holds it
        fcntl.flock(held, fcntl.LOCK_EX)
        second = project.run(check=False)
        assert second.returncode != 0 and "another run is active" in second.stdout + second.stderr
        assert project.pending() == {"report"}  # a dry run is allowed
