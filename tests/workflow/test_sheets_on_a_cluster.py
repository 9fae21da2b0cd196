"""Sheets on a simulated SLURM cluster: groups, failures, time limits, and edits while jobs wait."""

import functools
import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest
import small_project
import tifffile
import yaml

from emdiffuse.cli.app import text_or_file
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.creation.proposal import GivenModel
from emdiffuse.project.running.status.progress import read_stages

SBATCH = """
if [ "$1" = --test-only ]; then ! { echo "$@" | grep -qsf refused && echo Invalid partition; }; exit; fi
for word; do case $word in --wrap=*) job=${word#--wrap=};; esac; done
echo "$@" >> submissions
id=$(wc -l < submissions)
ACTION
echo "$id|$state" >> queue; echo $id
"""
STAND_INS = {
    "srun": "echo srun starts a job step; exit 1",
    "squeue": "cat queue",
    "scontrol": "echo 'MinJobAge = 600 sec'",
    "sinfo": "echo 'cpu*|15:00|(null)|8|6000'; echo 'cpu*|15:00|(null)|8|9000'",
    "sacct": "exit 1",
    "sacctmgr": "exit 1",
    "scancel": "true",
}


@pytest.fixture
def sheet(tmp_path, specimen, commands, monkeypatch):
    """A function that makes a run of some rows, and returns one that starts Snakemake in it."""
    monkeypatch.chdir(tmp_path)

    def make(rows, action="state=FAILED"):
        for row in range(rows):
            tifffile.imwrite(f"s{row}.tif", specimen[row % 30, :64, :64])
        model = GivenModel("emdiffuse-n", "emdiffuse-n")
        initialise(tmp_path, InitOptions(("s0.tif",), ((4, 4, 4),), model=model, sheet=True))
        lines = "".join(f"s{row}\ts{row}.tif\t4\t4\t4\ttrue\n" for row in range(rows))
        (tmp_path / "datasets.tsv").write_text(f"name\tsource\tz\ty\tx\timages\n{lines}")
        (tmp_path / "bin").mkdir()
        for name, text in {**STAND_INS, "sbatch": SBATCH.replace("ACTION", action)}.items():
            (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
            (tmp_path / "bin" / name).chmod(0o755)
        return snakemake

    def snakemake(*options, profile="profiles/slurm"):
        command = [
            "snakemake",
            "--profile",
            profile,
            "--slurm-init-seconds-before-status-checks",
            "1",
        ]
        environment = {**commands, "PATH": f"{tmp_path / 'bin'}{os.pathsep}{commands['PATH']}"}
        command += ["--seconds-between-status-checks", "1"]
        done = small_project.snakemake([*command, *options], env=environment)
        return done.stdout + done.stderr

    return make


RUN = 'if SLURM_JOB_ID=$id sh -c "$job" >> jobs.log 2>&1; then state=COMPLETED; else state=FAILED; fi'


def submissions():
    return Path("submissions").read_text(encoding="utf-8").splitlines()


@pytest.mark.slow
def test_broken_file_stops_no_other_row_and_an_edited_sheet_is_ignored(sheet, tmp_path):
    edit = "printf 'new\\tmissing.tif\\n' >> datasets.tsv; echo '[' >> config.yaml"
    snakemake = sheet(7, f"{edit}; {RUN}")
    (tmp_path / "s1.tif").write_bytes((tmp_path / "s1.tif").read_bytes()[:1000])
    output = snakemake("--retries", "0", "--until", "acquire")
    assert re.findall(r" -t (\d+)", " ".join(submissions())) == ["10", "10"], output  # 6 rows and the last
    assert all(word in line for line in submissions() for word in ("--mem 4000 ", "task=1 ", "--nodes=1 "))
    assert "srun" not in Path("jobs.log").read_text(encoding="utf-8")
    assert re.search(r"^error: .*s1\.tif: .*truncated.*\(see logs/acquire/s1\.log\)$", output, re.MULTILINE)
    states = {stage.name: stage.state for stage in read_stages(tmp_path, tmp_path / "results")}
    assert states == {f"s{row}": "failed" if row == 1 else "done" for row in range(7)}


def test_dataset_that_stopped_its_batch_runs_on_its_own_next_time(sheet):
    snakemake = sheet(8)
    targets = ["--", *(f"results/acquired/s{row}.ome.zarr/zarr.json" for row in range(8))]
    assert "8 jobs run as 1 cluster job" in snakemake("--dry-run", *targets)
    output = snakemake("--retries", "0", *targets)
    assert len(re.findall(r"error: s\d: the job `acquire`", output)) == 1, output
    assert "8 jobs run as 2 cluster jobs" in snakemake("--dry-run", *targets)


@pytest.mark.each_value_once
@pytest.mark.slow
@pytest.mark.parametrize("begun", [False, True], ids=["queued", "running"])
@pytest.mark.parametrize("rule", ["acquire", "plan"])
def test_job_of_an_earlier_run_leaves_the_results_of_the_next(sheet, tmp_path, commands, rule, begun):
    def results():
        files = [*tmp_path.glob("results/acquired/*/zarr.json"), *tmp_path.glob("results/restored/**/*.json")]
        return {file: file.read_bytes() for file in files}

    local = ["snakemake", "--profile", "profiles/local", "--until"]
    snakemake = sheet(1, 'state=FAILED; export -p > job.sh; printf %s "$job" >> job.sh')
    if rule == "plan":
        small_project.snakemake([*local, "register", "import_weights"], env=commands).check_returncode()
    snakemake("--retries", "0", "--until", rule)
    Path(re.search(r"\.snakemake/tmp\.\w+", submissions()[0])[0]).mkdir()  # a killed Snakemake leaves it
    sheet_file, config = tmp_path / "datasets.tsv", tmp_path / "config.yaml"
    if rule == "acquire":
        sheet_file.write_text(sheet_file.read_text().replace("\t4", "\t5"))
    edited = yaml.safe_load(config.read_text())
    edited["restorations"][0]["tiling"] = {"tile": 128}
    config.write_text(yaml.safe_dump(edited))
    command, slow = shutil.which("emdiffuse", path=commands["PATH"]), tmp_path / "bin/emdiffuse"
    slow.write_text(f'#!/bin/sh\ntouch begun; until [ -e go ]; do sleep 0.1; done; exec {command} "$@"\n')
    slow.chmod(0o755)
    start = functools.partial(subprocess.Popen, ["sh", "job.sh"], stderr=subprocess.PIPE, text=True)
    late = start() if begun else None
    try:
        while late and not Path("begun").exists():
            assert late.poll() is None, late.stderr.read()
            time.sleep(0.05)
        small_project.snakemake([*local, rule], env=commands).check_returncode()
        before = results()
    finally:
        Path("go").touch()
    _, errors = (late or start()).communicate()
    assert "started again" in errors and before and results() == before


def test_retry_gets_more_time_and_memory_but_never_more_than_the_partition_allows(sheet):
    output = sheet(1, "state=TIMEOUT")("--retries", "2", "--until", "acquire")
    assert re.findall(r" -t (\d+)", " ".join(submissions())) == ["10", "15", "15"], output
    assert re.findall(r" --mem (\d+)", " ".join(submissions())) == ["4000", "8000", "9000"], output
    assert re.search("error: s0:.*`acquire`.*time limit", output)


def test_large_sheet_needs_few_jobs_and_no_long_argument(sheet):
    output = sheet(150)("--dry-run", "--printshellcmds")
    jobs, submitted = map(int, re.search(r"(\d+) jobs run as (\d+) cluster jobs", output).groups())
    assert jobs > 1000 and submitted <= 50  # four for each part of the sheet, of at most 15 minutes
    assert max(len(line) for line in output.splitlines() if "emdiffuse --log" in line) < 10_000
    settings = text_or_file(re.search(r" report .* --settings (\S+)", output)[1])
    assert len(json.loads(settings)["restorations"]) == 150


@pytest.mark.parametrize(("minutes", "jobs"), [(1, 7), (0, None), (None, 4)])
def test_group_minutes_may_come_from_the_command_line(sheet, minutes, jobs):
    """With `--until`, one job of that rule runs on its own, after the batches."""
    resource = "other=1" if minutes is None else f"group_minutes={minutes}"
    output = sheet(10)("--dry-run", "--until", "plan", "--resources", resource)
    assert set(re.findall(r"41 jobs run as (\d+) cluster", output)) == ({str(jobs)} if jobs else set())


def test_profile_of_an_earlier_version_keeps_its_groups(sheet):
    snakemake, path = sheet(3), Path("profiles/slurm/profile.yaml")
    added = {"resources": {"group_minutes": 60}, "group-components": ["short-1=150", "short-2=150"]}
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text(encoding="utf-8")) | added), "utf-8")
    assert "26 jobs run as 3 cluster jobs" in snakemake("--dry-run")


def test_local_rules_stay_out_of_groups(sheet):
    snakemake, snakefile = sheet(1), Path("Snakefile")
    snakefile.write_text(snakefile.read_text(encoding="utf-8") + "localrules: acquire\n", encoding="utf-8")
    output = snakemake("--printshellcmds", "--retries", "0", "--until", "register")
    assert "localrule acquire" in output and len(submissions()) == 1 and "rule_register" in submissions()[0]


@pytest.mark.parametrize("minutes", [60, 0], ids=["grouped", "alone"])
def test_refusal_gives_its_reason_and_cites_no_earlier_log(sheet, minutes):
    snakemake = sheet(1, "echo 'sbatch: error: Invalid qos specification' >&2; exit 1")
    Path("logs/acquire").mkdir(parents=True)
    Path("logs/acquire/s0.log").write_text("an earlier run", encoding="utf-8")
    output = snakemake("--retries", "0", "--resources", f"group_minutes={minutes}", "--until", "register")
    assert output.endswith("sbatch: error: Invalid qos specification\n"), output
    assert "an earlier run" not in output


@pytest.mark.parametrize(
    ("resource", "message"),
    [
        ("slurm_account=lba", "lba appears to be invalid"),
        ("gres=scratch::", "Invalid GRES format"),
        ("slurm_extra='--qos=long'", "quality of service"),
        ("time_limit=soon", "`time_limit`: 'soon' is not a time"),
        ("batch=8GB", "`batch`: '8GB' is not valid"),
    ],
)
def test_invalid_request_is_refused_before_any_submission(sheet, resource, message):
    snakemake = sheet(2)
    Path("bin/sacctmgr").write_text("#!/bin/sh\necho lab\n", encoding="utf-8")
    output = snakemake("--default-resources", resource)
    assert message in output.splitlines()[-1] and not Path("submissions").exists(), output


def requests_by_rule(output):
    return dict(re.findall(r"rule (\w+):(?:\n +\S.*)*?\n +resources: (.*)", output))


@pytest.mark.parametrize("has_gpus", [True, False])
def test_unedited_profile_finds_the_partitions_of_a_site(sheet, has_gpus):
    snakemake = sheet(1)
    assert "\n  slurm_partition" not in Path("profiles/slurm/profile.yaml").read_text(encoding="utf-8")
    lines = "main*|1:00:00|(null)\naccel|12:00|gpu:4" if has_gpus else "main*|1:00:00|(null)"
    Path("bin/sinfo").write_text(f"#!/bin/sh\necho '{lines}'\n", "utf-8")
    requests = requests_by_rule(snakemake("--dry-run"))
    assert "slurm_partition=main" in requests["acquire"]
    assert f"slurm_partition={'accel' if has_gpus else 'main'}" in requests["restore"]
    assert f"gpu={int(has_gpus)}" in requests["restore"]


def test_profile_that_cannot_work_is_refused_with_what_slurm_accepts(sheet):
    snakemake, path = sheet(1), Path("profiles/slurm/profile.yaml")
    Path("bin/sinfo").write_text("#!/bin/sh\necho 'main*|15:00|(null)\naccel|15:00|gpu:4'\n", "utf-8")
    text = path.read_text(encoding="utf-8").replace("# slurm_partition:", "slurm_partition:")
    path.write_text(text, encoding="utf-8")
    Path("refused").write_text("partition=cpu\npartition=gpu\n", encoding="utf-8")
    error = snakemake().splitlines()[-1]
    assert "(Invalid partition): set `slurm_partition` to main or accel;" in error
    assert error.endswith("restore (Invalid partition): set `slurm_partition` to accel")
    assert not Path("submissions").exists()


def test_memory_per_core_does_not_lower_the_planned_memory(sheet):
    sheet(2)("--retries", "0", "--default-resources", "mem_mb_per_cpu=1000", "--until", "register")
    assert re.findall(r" --mem\S* \d+", " ".join(submissions())) == [" --mem-per-cpu 4000"]


def test_jobs_on_another_cluster_are_looked_for_there(sheet):
    snakemake = sheet(1)
    Path("bin/squeue").write_text('#!/bin/sh\n[ "$SLURM_CLUSTERS" = annex ] && cat queue\n', "utf-8")
    output = snakemake("--retries", "0", "--default-resources", "clusters=annex", "--until", "acquire")
    assert "--clusters annex" in submissions()[0] and "1 failed" in output
    output = snakemake("--set-resources", "restore:clusters=annex")
    assert "`slurm-status-command` to sacct" in output.splitlines()[-1]


def test_time_limit_may_have_a_unit(sheet):
    output = sheet(1)("--dry-run", "--default-resources", "time_limit=0.1h")
    assert max(map(int, re.findall(r"runtime=(\d+)", output.partition("rule all")[0]))) == 6


@pytest.mark.parametrize("gres", ["gpu:1", "(null)"])
def test_profile_of_a_site_gets_gpus(sheet, gres):
    snakemake = sheet(1)
    Path("bin/sinfo").write_text(f"#!/bin/sh\necho 'cpu*|15:00|{gres}'; echo 'fast|15:00|gpu:4'\n", "utf-8")
    defaults = "{slurm_account: lab, slurm_partition: cpu}"
    Path("site.yaml").write_text("executor: slurm\njobs: 9\ndefault-resources: " + defaults, "utf-8")
    output = snakemake("--dry-run", profile="site.yaml")
    assert output.count("gpu=1") == 1
    assert f"slurm_partition={'cpu' if gres == 'gpu:1' else 'fast'}" in requests_by_rule(output)["restore"]


@pytest.mark.slow
def test_requeued_job_continues_its_log(sheet):
    sheet(1, f"{RUN}; {RUN}")("--until", "acquire")
    assert Path("logs/acquire/s0.log").read_text(encoding="utf-8").count(" on node ") == 2


def test_renamed_rules_are_grouped_by_their_own_resources(sheet):
    snakemake, snakefile = sheet(10), Path("Snakefile")
    snakefile.write_text(snakefile.read_text(encoding="utf-8").rstrip() + " as em_*\n", encoding="utf-8")
    options = ("--dry-run", "--until", "em_register")
    assert "20 jobs run as 3 cluster jobs" in snakemake(*options)
    assert "20 jobs run as 6 cluster" in snakemake(*options, "--set-resources", "em_register:qos=short")


def test_two_modules_never_share_a_group(sheet):
    snakemake, snakefile = sheet(10), Path("Snakefile")
    text = snakefile.read_text(encoding="utf-8").replace("    config:", '    prefix: "PREFIX"\n    config:')
    modules = (
        f"{text.replace('restoration', name).replace('PREFIX', name).rstrip()} as {name}_*\n" for name in "ab"
    )
    snakefile.write_text("".join(modules), encoding="utf-8")
    output = snakemake("--dry-run", "--until", "a_acquire", "b_acquire", "--", "a_all", "b_all")
    assert output.count("10 jobs run as 3 cluster jobs") == 2, output


def test_report_of_a_new_project_has_the_times_of_grouped_stages_and_names_the_model(sheet, tmp_path):
    output = sheet(1, RUN)("--retries", "0")
    assert "Short jobs are grouped" in output and (tmp_path / "results/report.html").exists(), output
    files = {file.suffix: file.read_text(encoding="utf-8") for file in tmp_path.glob("results/report.*")}
    timed = re.findall(r"(\w+)</th><td>\d+:\d\d</td>", files[".html"])
    assert timed == ["Acquire", "Register", "Restore", "Evaluate"], "copying a model is no training"
    assert files[".csv"].splitlines()[1].startswith("s0,restorer,")
    assert "restorer" not in files[".html"]  # the key of the model, which scripts rely on


def test_failed_row_leaves_a_report_of_the_others(sheet, tmp_path, commands):
    sheet(2)
    config = yaml.safe_load((tmp_path / "config.yaml").read_text())
    (tmp_path / "config.yaml").write_text(yaml.safe_dump(config | {"check": False}))
    (tmp_path / "s1.tif").write_bytes((tmp_path / "s1.tif").read_bytes()[:1000])
    command = ["snakemake", "--profile", "profiles/local", "--cores", "1"]
    done = subprocess.run(command, env=commands, capture_output=True, text=True)
    assert done.returncode and "1 of 2 restorations" in done.stderr, done.stderr
    (failure,) = json.loads((tmp_path / "results/report.json").read_text())["failures"]
    assert (failure["name"], failure["stage"]) == ("s1", "acquire")
    assert "This report is incomplete" in (tmp_path / "results/report.html").read_text()
    metadata = [
        *tmp_path.glob("results/restored/s0/**/*.json*"),
        *tmp_path.glob("results/acquired/**/*.json"),
    ]
    assert 0 < sum(file.stat().st_size for file in metadata) < 2e6, "every row of a sheet has this much"
