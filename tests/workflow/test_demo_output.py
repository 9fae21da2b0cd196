"""What `make demo` shows of a run, and that the configurations for the sample files keep their word."""

import csv
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from blank_figures import BLANK
from browsing import browsed
from helpers import ROOT
from small_project import Project

from emdiffuse.config.stages import RULES_BY_STAGE
from emdiffuse.project.rules import RULES
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.running.shards import OutputShards


def demo(project):
    command = [sys.executable, ROOT / "resources/run_demo.py", *project.command()[1:]]
    return subprocess.run(command, cwd=project.folder, env=project.commands, capture_output=True, text=True)


def run_on_samples(name, folder, samples, commands):
    (folder / "samples").symlink_to(samples)
    values = yaml.safe_load((ROOT / "config" / name).read_text(encoding="utf-8"))
    done = demo(Project.existing(folder, values, commands))
    assert done.returncode == 0, done.stderr
    return done.stdout


def psnr_by_method(table):
    rows = csv.DictReader(table.read_text(encoding="utf-8").splitlines())
    return {row["method"]: float(row["mean"]) for row in rows if row["measure"] == "psnr"}


@pytest.mark.browser
def test_demo_leads_with_its_volume_and_shows_each_task_with_its_gain(tmp_path, samples, commands):
    with_figures = {name: value for name, value in commands.items() if name != BLANK}
    output = run_on_samples("config.yaml", tmp_path, samples, with_figures)
    progress, ending = output.split("\n\n")
    (finding,) = re.findall(r"(?m)^  block: .*", progress)
    assert len(re.findall(r"(?m)^  \w+, by .*: \+\d.* dB", ending)) == 4
    assert re.search(r"streak_denoiser.* dB better than the pretrained model", ending)
    assert "09.tif" in finding and "out of focus" in finding
    tuned = psnr_by_method(tmp_path / "results/evaluation/islet_noisy/streak_denoiser.csv")
    shipped = psnr_by_method(tmp_path / "results/evaluation/islet_noisy/emdiffuse-n.csv")
    assert tuned["restored"] > max(shipped.values()) + 0.3
    assert (tmp_path / "results/exported/block.tif").is_file()
    (plan,) = tmp_path.glob("results/restored/block/*/plan.json")
    assert sorted(path.name for path in plan.parent.glob("restored-*.done")) == [
        "restored-1-of-2.done",
        "restored-2-of-2.done",
    ]
    shards = OutputShards(read_plan(plan))
    assert shards.owned(1, 2) and shards.owned(2, 2), "both workers have something to restore"
    alignment = json.loads((tmp_path / "results/registered/block.quality.json").read_text(encoding="utf-8"))
    assert alignment["aligned"] and "slices were moved" in alignment["conclusion"]
    rows = csv.DictReader((tmp_path / "results/report.csv").read_text(encoding="utf-8").splitlines())
    assert [row["verdict"].split()[0] for row in rows if row["verdict"]] == 4 * ["Better"]
    with browsed(tmp_path / "results/report.html", 1280) as page:
        result = page.locator(".gallery img.restored").first
        box = result.bounding_box()
        assert result.get_attribute("alt").startswith("block: ")
        assert box["height"] > 300 and box["y"] + box["height"] < 1000
        assert page.get_by_alt_text("islet_noisy: Diffusion sample").is_visible()
        side_view = page.locator("#stack-1 .whole-stack").last.bounding_box()
        assert side_view["width"] / side_view["height"] == pytest.approx(184 / 96, rel=0.02)


@pytest.mark.exhaustive  # the demo has three of the tasks, and `test_adapt` the fourth
def test_all_four_tasks_beat_a_classical_method(tmp_path, samples, commands):
    run_on_samples("four-tasks.yaml", tmp_path, samples, commands)
    tables = list(tmp_path.glob("results/evaluation/*/*.csv"))
    assert len(tables) == 7
    for table in tables:
        scores = psnr_by_method(table)
        assert scores["restored"] > scores["gaussian" if "noisy" in table.parent.name else "cubic"], table


def test_every_rule_belongs_to_one_stage():
    assert sorted(rule for rules in RULES_BY_STAGE.values() for rule in rules) == sorted(RULES)


def test_each_stage_has_one_line_and_a_second_run_has_nothing_to_do(project):
    project.config["title"] = "Another title"
    first, second = demo(project), demo(project)
    assert first.returncode == second.returncode == 0 and not first.stderr, first.stderr
    outcomes = re.findall(r"(?m)^ *\d+:\d\d  (\w+): (.*)", first.stdout)
    current = [(stage, "up to date") for stage in RULES_BY_STAGE if stage not in ("Calibrate", "Report")]
    assert outcomes == [*current, ("Report", "done (1 job)")]
    (stages, ending), (no_stages, same_ending) = (done.stdout.split("\n\n") for done in (first, second))
    assert len(stages.splitlines()) == 1 + len(outcomes)
    assert ["up to date" in line for line in no_stages.splitlines()[1:]] == [True]
    assert ending == same_ending and re.search(r"(?m)^  .+, by .+: [+-]\d.* dB", ending)
    assert Path(ending.split(" open ")[-1].strip()).samefile(project.folder / "results/report.html")
    assert "rule report:" in (project.folder / "logs/demo.log").read_text(encoding="utf-8")


def test_failures_show_their_cause_and_the_log(project):
    raw = project.editable("test.tif")
    raw.write_bytes(b"no image" + raw.read_bytes())  # a shorter file would count as lost
    done = demo(project)
    assert done.returncode == 1 and "Acquire: failed for test" in done.stdout
    assert "Report" not in done.stdout
    cause, advice = done.stderr.splitlines()
    assert "test.tif" in cause and "logs/acquire/test.log" in cause and "logs/demo.log" in advice

    project.config["colour"] = "red"
    done = demo(project)
    assert done.returncode == 1 and "Nothing to do" not in done.stdout
    assert "colour" in done.stderr and "test.tif" not in done.stderr
