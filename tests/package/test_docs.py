"""The documentation: it builds without broken links, and its examples are run."""

import logging
import os
import re
import runpy
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
import torch
from helpers import ROOT, list_as_shipped
from running_docs import SHOWN, at_toy_size, blocks, check_part
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import json_schema, read_config, shipped
from emdiffuse.core.networks.unet import UNet
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec

DOCS = ROOT / "docs"
PAGES = sorted(path.relative_to(DOCS).as_posix() for path in DOCS.rglob("*.md"))
HOME = "../README.md"  # the first page of the site, too


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    """Small stand-ins for the shipped models and a published checkpoint."""
    folder = tmp_path_factory.mktemp("weights")
    torch.manual_seed(0)
    small = {"channels": 8, "multipliers": (1, 2), "blocks": 1, "residual_scale": 0.2}
    for name, task in shipped.SHIPPED_TASKS.items():
        volumes = task.startswith("vem")
        spec = NativeSpec(
            **small, **({"factors": (2, 12)} if volumes else {"conditions": 1, "uncertainty": True})
        )
        network = build_network(spec)
        description = ModelDescription(task=task, name=name, factors=(2, 12) if volumes else (), network=spec)
        save_model(folder / name, network, description)
    torch.save(UNet(in_channels=2).state_dict(), folder / "published.pth")
    list_as_shipped(folder)
    return folder


@pytest.fixture
def workspace(tmp_path, samples, models, monkeypatch):
    """A folder with the sample files and a published checkpoint; `emdiffuse samples` only copies them."""

    def copy_samples(folder):
        shutil.copytree(samples, folder, dirs_exist_ok=True)
        shutil.copy(models / "published.pth", folder)
        return list(folder.rglob("*.tif"))

    copy_samples(tmp_path)
    monkeypatch.setattr("emdiffuse.acquisition.samples.write_samples", copy_samples)
    monkeypatch.setattr(shipped, "SHIPPED_FOLDER", models)
    monkeypatch.setattr("emdiffuse.decision.decision.SHIPPED_GAP_FILLER", shipped.model_ref("vemdiffuse"))
    monkeypatch.setattr("emdiffuse.training.recipes.steps_for_minutes", lambda minutes: 2)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def run(words: list[str], models: Path, commands: dict[str, str]) -> None:
    """Run a command as a shell would."""
    program, *arguments = words
    if program == "cd":
        os.chdir(arguments[0])
    elif program == "emdiffuse":
        done = CliRunner().invoke(app, arguments, catch_exceptions=False)
        assert done.exit_code == 0, f"{words}: {done.output}"
        for config in Path().glob("*/config.yaml") if arguments[0] == "init" else ():
            config.write_text(at_toy_size(config.read_text(), models))
    else:
        assert program == "snakemake", (
            f"{program}: only emdiffuse, snakemake and cd are run; show others as console"
        )
        done = subprocess.run(words, capture_output=True, text=True, env=commands)
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]


@pytest.mark.parametrize("page", [HOME, *PAGES])
def test_examples_of_each_page_run(page, workspace, models, commands):
    for block in blocks(DOCS / page):
        if block.language == "yaml" and block.title:
            Path(block.title).write_text(at_toy_size(block.text, models), encoding="utf-8")
            if not block.text.startswith("sheet:"):
                read_config(Path(block.title))
        elif block.language == "yaml":
            check_part(block.text)
        elif block.language == "tsv":
            Path(block.title).write_text(block.text, encoding="utf-8")
        elif block.language == "sh":
            for words in block.commands:
                run(words, models, commands)
        elif block.language == "python":
            compile(block.text, page, "exec")
        elif block.language in ("bash", "console"):
            assert block.language == "bash" or "$ " in block.text, "without prompts it renders as output"
            assert {words[0] for words in block.commands} <= SHOWN
        else:
            assert block.language in ("text", "xml", "powershell"), block.language
    logging.getLogger("emdiffuse").handlers.clear()


def sections(page: Path) -> set[str]:
    """Return the anchors that GitHub gives to the headings of a page."""
    prose = re.sub(r"(?ms)^```.*?^```$", "", page.read_text(encoding="utf-8"))
    anchors = set()
    seen: Counter[str] = Counter()
    for heading in re.findall(r"(?m)^#+ (.+)", prose):
        anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        anchors.add(f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor)
        seen[anchor] += 1
    return anchors


def broken_links(page: Path) -> list[str]:
    """Return the links of a page to files or sections that do not exist."""
    broken = []
    for link in re.findall(r"\]\((?!https?:)([^()\s]+)", page.read_text(encoding="utf-8")):
        path, _, section = link.partition("#")
        target = page.parent / path if path else page
        if not target.exists() or (section and section not in sections(target)):
            broken.append(link)
    return broken


def test_links_to_files_and_sections_work_when_the_repository_is_browsed():
    names = subprocess.check_output(["git", "ls-files", "*.md", "*.ipynb"], cwd=ROOT, text=True).splitlines()
    assert "README.md" in names
    assert not [f"{name}: {link}" for name in names for link in broken_links(ROOT / name)]


def test_missing_file_and_missing_section_are_broken_links(tmp_path):
    page = tmp_path / "a.md"
    page.write_text("# One\n[a](a.md#one) [b](b.md) [c](#two) [d](a.md#three)\n", encoding="utf-8")
    assert broken_links(page) == ["b.md", "#two", "a.md#three"]


def test_generated_reference_is_current():
    for path, text in runpy.run_path(str(DOCS / "generate.py"))["pages"]().items():
        assert path.read_text(encoding="utf-8") == text, f"{path.name} is out of date; run docs/generate.py"


def test_readme_links_to_every_page():
    text = (DOCS / HOME).read_text(encoding="utf-8")
    assert not [page for page in PAGES if f"(docs/{page}" not in text]


def build_site(config: Path, out: Path) -> subprocess.CompletedProcess[str]:
    """Build a site strictly. With `--quiet`, MkDocs would count no warnings, and so never fail."""
    command = [
        sys.executable,
        "-m",
        "mkdocs",
        "build",
        "--strict",
        "--config-file",
        config,
        "--site-dir",
        out,
    ]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The built documentation; a broken link, a missing page or an unlisted one fails the build."""
    out = tmp_path_factory.mktemp("site")
    done = build_site(ROOT / "mkdocs.yml", out)
    assert done.returncode == 0, done.stdout + done.stderr
    return out


def test_unlisted_page_and_broken_links_fail_the_build(tmp_path):
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/index.md").write_text("[a](missing.md) [b](unlisted.md#nowhere)", encoding="utf-8")
    (tmp_path / "docs/unlisted.md").write_text("# Unlisted", encoding="utf-8")
    config = tmp_path / "mkdocs.yml"
    settings = f"INHERIT: {ROOT / 'mkdocs.yml'}\nhooks: []\nplugins: []\nnav: [index.md]\n"
    config.write_text(settings, encoding="utf-8")
    done = build_site(config, tmp_path / "site")
    assert done.returncode != 0 and "3 warnings" in done.stdout + done.stderr, done.stdout + done.stderr


def test_every_page_is_built(site):
    for page in ["", *PAGES, "reference/models", "benchmarks/isotropic"]:
        assert (site / page.removesuffix(".md") / "index.html").exists(), page


def test_reference_has_every_key_command_and_module(site):
    keys = (site / "reference/configuration/index.html").read_text()
    for section in json_schema()["$defs"].values():
        assert all(f"<code>{key}</code>" in keys for key in section.get("properties", ()))
    words = (site / "reference/commands/index.html").read_text()
    assert all(
        f">{name}" in words for name in ("acquire", "restore", "enhance", "init", "doctor", "estimate")
    )
    python = (site / "reference/api/index.html").read_text()
    assert "emdiffuse.enhance.one_file" in python and "<code>Enhancement</code>" in python
    assert "make_plan" not in python, "only what is promised is public"


def test_site_loads_no_external_resources(site):
    for page in site.rglob("*.html"):
        text = page.read_text()
        assert "fonts.googleapis" not in text and "cdn" not in text.lower().split("</head>")[0], page
