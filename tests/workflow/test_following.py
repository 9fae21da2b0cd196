"""Repeated runs follow an acquisition, and keep its exported file up to date."""

import os
import subprocess
from pathlib import Path

import numpy as np
import tifffile
from direct_project import FACTOR, file_of, save, scan, settings
from helpers import ROOT
from small_project import Project

EXPORTED = Path("results/exported/a-m.tif")
ARRIVAL = f"""
include: "{ROOT / "workflow/Snakefile"}"

onstart:
    shell("mv late.tif stack/06.tif")
"""


def assert_exported(slices):
    np.testing.assert_array_equal(tifffile.imread(EXPORTED)[::FACTOR], [scan(z) for z in range(slices)])


def test_each_run_takes_the_files_that_were_complete_at_its_start(tmp_path, monkeypatch, commands):
    monkeypatch.chdir(tmp_path)
    project = Project.existing(tmp_path, settings() | {"export": "tiff"}, commands)
    save(*range(7))
    file_of(6).rename("late.tif")
    Path("arrival.smk").write_text(ARRIVAL, encoding="utf-8")
    command = project.command("--snakefile", "arrival.smk", "--set-scatter", "convert=2", "--", "all")
    done = subprocess.run(command, env=commands, capture_output=True, text=True, check=True)
    assert_exported(6)
    assert f"Exported: {EXPORTED}" in done.stderr

    file_of(0).unlink()  # it was archived
    save(7, 8)
    os.truncate(file_of(7), 600)
    assert "07.tif: this file is incomplete" in project.run().stderr
    assert_exported(7)
    assert "stack/07.tif, stack/08.tif" in Path("results/report.html").read_text(encoding="utf-8")

    EXPORTED.unlink()
    assert not project.pending()
    project.run()
    assert_exported(7)
    save(7)
    assert "acquire a" in project.pending()
