"""Spare the commands of long series of walks some work on which no law depends.

The server of `forking` runs this before its first fork. The walks of the test suite do without it.
"""

import functools
import io
from pathlib import Path
from types import SimpleNamespace

import snakemake.benchmark
import snakemake.cli
import snakemake.workflow
import typer.main
from PIL import Image, PngImagePlugin
from snakemake.sourcecache import LocalSourceFile

from emdiffuse.cli import app
from emdiffuse.project.workflow import snakefile
from emdiffuse.registration.stacks import register_volume
from emdiffuse.runtime.files.atomic import write_bytes
from emdiffuse.runtime.files.embedded import PROGRAM


def translate_rules_once():
    """Translate the workflow to Python now, and not at the start of each run."""
    translate = snakemake.workflow.parse
    sources = SimpleNamespace(open=lambda file: io.StringIO(Path(file).read_text(encoding="utf-8")))
    reader = SimpleNamespace(sourcecache=sources)
    translations = {}
    for file in Path(snakefile()).parent.glob("rules/*.smk"):
        lines = {}
        translations[str(file)] = (*translate(LocalSourceFile(str(file)), reader, lines), lines)

    def recall(file, workflow, linemap, rulecount):
        if str(file) not in translations:
            return translate(file, workflow, linemap, rulecount=rulecount)
        code, rules, lines = translations[str(file)]
        linemap.update(lines)
        return code, rulecount + rules

    snakemake.workflow.parse = recall


def build_parsers_once():
    """Let Snakemake build each parser of its options only once; a run asks for them eight times."""
    build = functools.cache(snakemake.cli.get_argument_parser)
    build(())
    snakemake.cli.get_argument_parser = lambda profiles=(): build(tuple(profiles))


def build_validators_once():
    """Build what Typer needs to check the options of each command."""
    group = typer.main.get_command(app)
    for command in (group, *group.commands.values()):
        for parameter in command.params:
            parameter.get_runtime_param()


def draw_one_pixel(before, after, title, path):
    """Stand in for the figure of an alignment."""
    info = PngImagePlugin.PngInfo()
    info.add_text("Software", PROGRAM)
    picture = io.BytesIO()
    Image.new("L", (1, 1)).save(picture, "PNG", pnginfo=info)
    write_bytes(path, picture.getvalue())


translate_rules_once()
build_parsers_once()
build_validators_once()
register_volume.draw_alignment = draw_one_pixel
snakemake.benchmark.BENCHMARK_INTERVAL_SHORT = snakemake.benchmark.BENCHMARK_INTERVAL
