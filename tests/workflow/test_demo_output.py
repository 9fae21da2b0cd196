"""What the terminal shows of a run, and that the configurations for the sample files keep their word."""

import csv
import json
import re

import pytest
import yaml
from blank_figures import BLANK
from browsing import browsed
from helpers import ROOT
from small_project import Project

from emdiffuse.config.stages import RULES_BY_STAGE
from emdiffuse.project.rules import RULES
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.shards import OutputShards


def run_on_samples(name, folder, samples, commands):
    (folder / "samples").symlink_to(samples)
    values = yaml.safe_load((ROOT / "config" / name).read_text(encoding="utf-8"))
    return Project.existing(folder, values, commands).run().stderr


def psnr_by_method(table):
    rows = csv.DictReader(table.read_text(encoding="utf-8").splitlines())
    return {row["method"]: float(row["mean"]) for row in rows if row["measure"] == "psnr"}


@pytest.mark.browser
def test_demo_leads_with_its_volume_and_shows_each_task_with_its_gain(tmp_path, samples, commands):
    with_figures = {name: value for name, value in commands.items() if name != BLANK}
    output = run_on_samples("config.yaml", tmp_path, samples, with_figures)
    progress, ending = re.split(r"(?m)^specimen  .*", output)
    assert len(output.splitlines()) < 60 and re.search(r"(?m)^block .*vemdiffuse", ending)
    (finding,) = re.findall(r"(?m)^  block: .*", progress)
    assert len(re.findall(r"(?m)\([+-]\d\S* dB\) +results/", ending)) == 4
    assert re.search(r"streak_denoiser.* dB better than the pretrained model", ending)
    assert "09.tif" in finding and "out of focus" in finding
    assert ".aligning" not in output, "no message names a hidden work folder"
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
    assert ["better than" in row["verdict"].lower() for row in rows if row["verdict"]] == 4 * [True]
    with browsed(tmp_path / "results/report.html", 1280) as page:
        assert page.locator(".overview th a").all_inner_texts() == ["block", "islet_noisy", "islet_coarse"]
        assert page.locator(".thumbnails img").last.bounding_box()["y"] < 700
        assert page.get_by_alt_text("Diffusion sample, xy plane").count()
        side_view = page.locator("#specimen-1 .whole-stack").last.bounding_box()
        assert side_view["width"] / side_view["height"] == pytest.approx(184 / 96, rel=0.02)


@pytest.mark.exhaustive  # the demo has three of the tasks, and `test_adaptation` the fourth
def test_all_four_tasks_beat_a_classical_method(tmp_path, samples, commands):
    run_on_samples("four-tasks.yaml", tmp_path, samples, commands)
    tables = list(tmp_path.glob("results/evaluation/*/*.csv"))
    assert len(tables) == 7
    for table in tables:
        scores = psnr_by_method(table)
        assert scores["restored"] > scores["gaussian" if "noisy" in table.parent.name else "cubic"], table


def test_every_rule_belongs_to_one_stage():
    assert sorted(rule for rules in RULES_BY_STAGE.values() for rule in rules) == sorted(RULES)


def test_terminal_has_the_stages_and_the_verdict_and_the_logs_have_the_rest(project):
    project.config["title"] = "Another title"
    terminal = project.run().stderr
    assert re.findall(r"(?m)^ *\d+:\d\d  (\w+): ", terminal) == ["Report"]
    row = r"(?m)^-5deg +gap v1\.2 .*\([+-]\d\S* dB\); 1 warning +results/restored/.* no$"
    assert re.search(row, terminal)
    assert "results/report.html" in terminal and len(terminal.splitlines()) < 25
    assert "rule report:" not in terminal and " on node " not in terminal
    assert "rule report:" in max(project.folder.glob(".snakemake/log/*")).read_text(encoding="utf-8")
    assert " on node " in (project.folder / "logs/report.log").read_text(encoding="utf-8")


def test_printshellcmds_shows_every_job(project):
    project.config["title"] = "Another title"
    terminal = project.run("--printshellcmds").stderr
    assert all(text in terminal for text in ("rule report:", "emdiffuse --log", " on node "))
