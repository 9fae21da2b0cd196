"""The workflow as Snakemake's users treat any other: as a module, and with the usual options."""

import functools
import http.server
import json
import os
import re
import shutil
import subprocess
import threading

import mrcfile
import numpy as np
import pytest
import tifffile
import yaml
import zarr
from helpers import ROOT
from restoring import flip
from small_project import snakemake

from emdiffuse.project.running.status.jobs import JobRecord
from emdiffuse.project.running.status.progress import read_stages

MODULE = """
from emdiffuse.project.workflow import configuration, snakefile

module restoration:
    snakefile: snakefile()
    config: configuration(workflow, "config.yaml")
"""
ALL = "use rule * from restoration\n"
FETCH = """
rule fetch:
    input: "microscope.tif"
    output: "raw.tif"
    shell: "cp {input} {output}"
"""
UNPACK = """
rule unpack:
    input: "slices.tar"
    output: directory("slices")
    shell: "tar xf {input}"
"""
MEASURE = """
rule measure:
    input: "results/restored/sbf/m/restored.ome.zarr/zarr.json"
    output: "size.txt"
    shell: "wc -c {input} > {output}"
"""
CHECKPOINT = """
checkpoint choose:
    output: "chosen.txt"
    shell: "echo sbf > {output}"

def chosen(wildcards):
    names = open(checkpoints.choose.get().output[0]).read().split()
    return expand("results/acquired/{name}.ome.zarr/zarr.json", name=names)

rule chosen:
    input: chosen
"""
STORE = "results/restored/sbf/m/restored.ome.zarr"
RESTORED = f"{STORE}/zarr.json"
STAGES = ["acquire", "register", "import_weights", "decide", "plan", "restore", "stitch", "pyramid"]


class Folder:
    """A folder whose Snakefile uses the workflow as a module, to restore one small volume by `linear`."""

    def __init__(self, path, commands):
        self.path, self.commands = path, commands

    def write(self, rules=ALL, source="raw.tif", **restoration):
        config = {
            "datasets": {"sbf": {"source": source, "voxel_size": {"z": 60, "y": 10, "x": 10}}},
            "models": {"m": {"task": "vemdiffuse-i", "weights": "linear"}},
            "restorations": [{"dataset": "sbf", "model": "m", **restoration}],
        }
        (self.path / "config.yaml").write_text(yaml.safe_dump(config))
        (self.path / "Snakefile").write_text(MODULE + rules)

    def run(self, *options, target=RESTORED):
        command = ["snakemake", "--cores", "1", "--nolock", "--scheduler", "greedy"]
        command += ["--set-scatter", "restore=1", "stitch=1", *options, "--", target]
        done = snakemake(command, cwd=self.path, env=self.commands)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def planned(self, *options, target=RESTORED):
        return set(
            re.findall(r"(?m)^(?:local)?rule (\w+):", self.run("--dry-run", *options, target=target))
        ) - {"result", "em_result"}

    def voxels(self, store=STORE):
        return zarr.open_array(self.path / store / "restored/0", mode="r")[:]

    def states(self):
        return {stage.stage: stage.state for stage in read_stages(self.path, self.path / "results")}


@pytest.fixture(scope="module")
def volumes(specimen):
    return specimen[:24:6, :64, :64], specimen[:24:6, 64:128, :64]


@pytest.fixture
def new(tmp_path, volumes, commands):
    tifffile.imwrite(tmp_path / "raw.tif", volumes[0], photometric="minisblack")
    return Folder(tmp_path, commands)


@pytest.fixture(scope="module")
def original(tmp_path_factory, volumes, commands):
    folder = Folder(tmp_path_factory.mktemp("module"), commands)
    tifffile.imwrite(folder.path / "raw.tif", volumes[0], photometric="minisblack")
    folder.write()
    folder.run()
    return folder


@pytest.fixture
def done(original, tmp_path):
    return Folder(shutil.copytree(original.path, tmp_path / "copy"), original.commands)


@pytest.mark.parametrize(
    ("rules", "target", "expected"),
    [
        (f"{ALL}use rule restore from restoration with:\n    threads: 1\n", RESTORED, STAGES),
        ("use rule * from restoration exclude train\n", RESTORED, STAGES),
        ("use rule * from restoration exclude train as em_*\n", RESTORED, [f"em_{rule}" for rule in STAGES]),
        (
            "use rule acquire, register, result from restoration\n",
            "results/registered/sbf.quality.json",
            STAGES[:2],
        ),
        (ALL + MEASURE, "size.txt", [*STAGES, "measure"]),
    ],
)
def test_rules_can_be_overridden_selected_renamed_and_added(new, rules, target, expected):
    new.write(rules)
    assert new.planned(target=target) == set(expected)


def test_modified_rule_runs_as_it_was_changed_but_only_if_it_is_due(done):
    done.write(ALL + "use rule restore from restoration with:\n    params: options='--batch 2'\n")
    assert done.planned() == set()
    assert "--batch 2" in done.run("--printshellcmds", "--forcerun", "restore")


def test_rule_with_other_threads_still_follows_the_configuration(done):
    shutil.rmtree(done.path / ".snakemake")
    rules = ALL + "use rule plan from restoration with:\n    threads: 1\n"
    done.write(rules)
    assert done.planned() == set()
    done.write(rules, sampler={"even": True})
    assert "plan" in done.planned()


def test_own_rule_runs_exactly_when_its_result_changes(done):
    done.write(ALL + MEASURE, sampler={"even": True})
    assert "measure" in done.planned(target="size.txt")
    command = ["snakemake", "--cores", "1", "--nolock", "size.txt"]
    subprocess.run(command, cwd=done.path, env=done.commands, check=True, capture_output=True)
    assert done.planned(target="size.txt") == set(), (
        "The rule `result` had inputs in the last run, and has none now. Snakemake used not to compare them, "
        "as it has no record of that rule's marker. If it now does, users' rules run again for no reason: "
        "see `has_metadata` in its `DAG.update_needrun`."
    )
    done.write(ALL + MEASURE)
    assert {"plan", "measure"} <= done.planned(target="size.txt")


def test_batch_gives_the_results_of_single_jobs_bit_for_bit(new, original):
    def files(folder):
        found = (file for file in folder.path.glob("results/re[gs]*/**/*") if file.is_file())
        return {file.relative_to(folder.path): file.read_bytes() for file in found}

    new.write()
    new.run("--resources", "group_minutes=0")
    assert (original.path / "logs/short_jobs").exists() and not (new.path / "logs/short_jobs").exists()
    assert files(new) and files(new) == files(original)


@pytest.mark.slow
def test_raw_file_may_come_from_a_rule_also_below_a_prefix(new, volumes):
    (new.path / "raw.tif").rename(new.path / "microscope.tif")
    new.write('    prefix: "em"\n' + ALL + FETCH)
    for volume in volumes:
        tifffile.imwrite(new.path / "microscope.tif", volume, photometric="minisblack")
        new.run(target=f"em/{RESTORED}")
        np.testing.assert_array_equal(new.voxels(f"em/{STORE}")[::6], volume)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prefixes", "results"),
    [
        ({"results": "em/results", "experiments": "em/experiments"}, "em/results"),
        ({"results/": "results/em/"}, "results/em"),
    ],
)
def test_folders_may_be_moved_with_replace_prefix(new, prefixes, results):
    new.write(f"    replace_prefix: {prefixes}\n{ALL}")
    new.run(target=RESTORED.replace("results", results))
    assert new.voxels(STORE.replace("results", results)).shape == (19, 64, 64)


@pytest.mark.slow
def test_jobs_behind_a_checkpoint_are_tracked_and_can_be_forced(new):
    (new.path / "raw.tif").rename(new.path / "microscope.tif")
    new.write(ALL + FETCH + CHECKPOINT)
    new.run(target="chosen")
    chunk = next(filter(os.path.isfile, (new.path / "results/acquired/sbf.ome.zarr/0/c").rglob("*")))
    intact = chunk.read_bytes()
    chunk.write_bytes(bytes(len(intact)))
    new.run("--forceall", target="chosen")
    assert chunk.read_bytes() == intact
    assert [(job.rule, job.state) for job in JobRecord(new.path).read()] == [("acquire", "done")]


@pytest.mark.slow
def test_example_of_the_manual_runs(new, volumes):
    page = (ROOT / "docs/how-to/snakemake.md").read_text(encoding="utf-8")
    for name, text in re.findall(r'(?s)```\w+ title="(.*?)"\n(.*?)```', page):
        (new.path / name).write_text(text)
    (new.path / "microscope").mkdir()
    (new.path / "raw.tif").rename(new.path / "microscope/sbf.tif")
    (command,) = re.findall(r"(?m)^snakemake .*", page)
    done = snakemake(command.split(), cwd=new.path, env=new.commands)
    assert done.returncode == 0, done.stderr
    assert mrcfile.read(new.path / "sbf.mrc").shape == (24, 64, 64)
    assert (new.path / "em/results/report.html").exists()


def test_raw_file_may_come_from_a_rule_with_wildcards(new):
    new.write(ALL + FETCH.replace("raw.tif", "raw/{name}.tif"), source="raw/a.tif")
    (new.path / "raw.tif").rename(new.path / "microscope.tif")
    assert new.planned() == {"fetch", *STAGES}


def test_folder_of_raw_slices_may_come_from_a_rule(new):
    new.write(
        ALL + 'rule export:\n    output: directory("slices")\n    shell: "true"\n', source="slices/*.tif"
    )
    assert new.planned() == {"export", *STAGES}


@pytest.mark.slow
def test_slices_are_converted_again_when_their_rule_makes_others(new, volumes):
    new.write(ALL + UNPACK, source="slices/*.tif")
    (new.path / "packed/slices").mkdir(parents=True)
    for volume in (volumes[0][:3], volumes[1]):
        for z, image in enumerate(volume):
            tifffile.imwrite(new.path / f"packed/slices/{z}.tif", image)
        shutil.make_archive(new.path / "slices", "tar", new.path / "packed", "slices")
        new.run()
        np.testing.assert_array_equal(new.voxels()[::6], volume)


def test_later_results_do_not_hide_missing_raw_data(done):
    shutil.rmtree(done.path / "results/acquired")
    (done.path / "raw.tif").unlink()
    run = snakemake(["snakemake", "--dry-run", RESTORED], cwd=done.path, env=done.commands)
    assert run.returncode == 0 and "datasets.sbf: there is no 'raw.tif'" in run.stdout + run.stderr


@pytest.mark.parametrize("other_work", [(), ("--forcerun", "pyramid")])
def test_finished_model_does_not_hide_missing_training_data(project, other_work):
    project.config["datasets"]["new"] = {**project.config["datasets"]["test"], "source": "typo.tif"}
    project.config["models"]["gap v1.2"]["datasets"].append("new")
    project.write()
    (project.folder / "Snakefile").write_text(MODULE.replace("config.yaml", "my.yaml") + ALL)
    command = ["snakemake", "--profile", ROOT / "profiles/local", *other_work]
    run = snakemake(command, cwd=project.folder, env=project.environment())
    assert run.returncode and re.search(r"datasets\.new\.source.*'typo\.tif'", run.stderr.splitlines()[-1])
    assert run.stderr.count("error:") == 1 and "Traceback" not in run.stderr


def test_missing_raw_file_that_no_rule_makes_is_one_line(new):
    new.write(ALL + FETCH, source="other.tif")
    done = snakemake(["snakemake", "--dry-run", "all"], cwd=new.path, env=new.commands)
    assert done.returncode and done.stderr.splitlines()[-1].startswith(
        "error: config.yaml: datasets.sbf.source"
    )
    assert "Exception" not in done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "stores"),
    [
        (("--forcerun", "restore"), [f"{STORE}/restored"]),
        (("--forceall",), ["results/acquired/sbf.ome.zarr", f"{STORE}/restored"]),
    ],
)
def test_forced_rule_is_recomputed_and_keeps_what_users_added(done, options, stores):
    group, expected = zarr.open_group(done.path / STORE), done.voxels()
    group.attrs["proofread"] = True
    group.create_array("restored/labels/cells/0", data=expected // 64)
    for store in stores:
        zarr.open_array(done.path / store / "0", mode="r+")[1] = 0
    done.run(*options)
    np.testing.assert_array_equal(done.voxels(), expected)
    group = zarr.open_group(done.path / STORE, mode="r")
    assert group.attrs["proofread"] and (group["restored/labels/cells/0"][:] == expected // 64).all()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "file"),
    [
        ("import_weights", "experiments/m/best/model.safetensors"),
        ("convert", "results/acquired/sbf.ome.zarr/0/c/0/0/0"),
        ("align", "results/registered/sbf.transforms.json"),
    ],
)
def test_forced_import_or_worker_writes_its_result_again(done, rule, file):
    config = yaml.safe_load((done.path / "config.yaml").read_text())
    config["datasets"]["sbf"]["alignment"] = {"method": "shift"}
    (done.path / "config.yaml").write_text(yaml.safe_dump(config))
    workers = ("--set-scatter", "convert=2", "align=2", "restore=1", "stitch=1")
    done.run(*workers)
    (done.path / "results/registered/sbf-displacements.done").touch()  # as earlier versions left it
    with (done.path / file).open("rb") as before:
        done.run(*workers, "--forcerun", rule)
        assert not os.path.samestat(os.fstat(before.fileno()), (done.path / file).stat())


@pytest.mark.slow
@pytest.mark.parametrize("rule", ["stitch", "pyramid"])
def test_forced_rule_builds_the_coarser_levels_again(new, volumes, rule):
    wide = np.pad(volumes[0], [(0, 0), (0, 0), (0, 1100)], "symmetric")
    tifffile.imwrite(new.path / "raw.tif", wide, photometric="minisblack")
    new.write()
    new.run()
    level, finest = zarr.open_array(new.path / STORE / "restored/1", mode="r+"), new.voxels()
    expected, level[:] = level[:], 7
    new.run("--forcerun", rule)
    assert (level[:] == expected).all() and (new.voxels() == finest).all()


@pytest.mark.slow
def test_forced_conversion_of_a_url_also_reaches_results_outside_its_run(new, volumes):
    served = zarr.create_array(new.path / "served/volume.zarr", data=volumes[0])
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=new.path / "served")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        new.commands = {**new.commands, "no_proxy": "127.0.0.1"}
        new.write(source=f"http://127.0.0.1:{server.server_port}/volume.zarr")
        new.run()
        served[:] = volumes[1]
        new.run("--forcerun", "acquire", target="results/acquired/sbf.ome.zarr/zarr.json")
        server.shutdown()
    new.run()
    np.testing.assert_array_equal(new.voxels()[::6], volumes[1])


def test_touch_says_that_it_hides_no_change(done):
    done.write(sampler={"even": True})
    assert "--touch changes only modification times" in done.run("--touch")
    assert "plan" in done.planned()


@pytest.mark.slow
def test_deleted_outputs_are_explained_shown_and_made_again(done):
    expected = done.voxels()
    zarr.open_group(done.path / STORE).attrs["proofread"] = True
    assert "use `emdiffuse clean`" in done.run("--delete-all-output")
    assert done.states()["pyramid"] == "deleted"
    done.run()
    assert set(done.states().values()) == {"done"} and (done.voxels() == expected).all()
    assert json.loads((done.path / RESTORED).read_text())["attributes"]["proofread"]


def test_progress_calls_stale_what_a_run_would_make_again(done, volumes):
    done.write(sampler={"even": True})
    assert (
        {rule for rule, state in done.states().items() if state == "stale"} == done.planned() == {*STAGES[3:]}
    )
    done.write()
    tifffile.imwrite(done.path / "raw.tif", volumes[1], photometric="minisblack")
    assert {rule for rule, state in done.states().items() if state == "done"} == {"import_weights"}


@pytest.mark.slow
def test_repaired_input_is_made_again_for_a_restoration(new, original):
    new.write()
    new.run(target="results/restored/sbf/m/plan.json")
    flip(new.path / "results/registered/sbf.ome.zarr/0/c/0/0/0")
    repair = ["emdiffuse", "verify", "results/registered/sbf.ome.zarr", "--repair"]
    subprocess.run(repair, cwd=new.path, env=new.commands, check=True)
    new.run()
    np.testing.assert_array_equal(new.voxels(), original.voxels())


def test_raw_file_from_the_future_is_converted(new):
    new.write()
    os.utime(new.path / "raw.tif", (4e9, 4e9))
    new.run(target="results/acquired/sbf.ome.zarr/zarr.json")
    assert new.states() == {"acquire": "done"}


@pytest.mark.slow
def test_no_stage_takes_up_its_old_work_when_all_are_forced(project):
    shutil.rmtree(project.folder / "logs")
    output = project.run("--forceall", "--printshellcmds").stderr
    assert "nothing to do" not in output.replace("has nothing to do: there are too few", "")
    assert "step 10 " in output and (project.folder / "experiments/gap v1.2/run/previous/model.json").exists()


@pytest.mark.slow
def test_report_is_up_to_date_whatever_the_order_of_the_datasets(done):
    config = yaml.safe_load((done.path / "config.yaml").read_text())
    config["datasets"]["earlier"] = {**config["datasets"]["sbf"], "crop": {"y": [0, 48]}}
    config["restorations"].append({"dataset": "earlier", "model": "m"})
    (done.path / "config.yaml").write_text(yaml.safe_dump(config, sort_keys=False))
    done.run(target="all")
    assert done.planned(target="all") == set()
