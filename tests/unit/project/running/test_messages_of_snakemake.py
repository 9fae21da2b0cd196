"""The messages that we recognise by their wording are those of the installed Snakemake and its plugin."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest
import snakemake
import snakemake_executor_plugin_slurm

from emdiffuse.project.running.events import STOP_MESSAGES
from emdiffuse.project.running.status.jobs import REFUSAL_MESSAGES
from emdiffuse.project.running.status.terminal import ROUTINE_MESSAGES

pytestmark = pytest.mark.slow


@cache
def logged_texts() -> list[str]:
    """Return the texts in their code, with the number 7 for each value; some reach the log indirectly."""
    folders = (Path(package.__file__).parent for package in (snakemake, snakemake_executor_plugin_slurm))
    sources = (file.read_text(encoding="utf-8") for folder in folders for file in folder.rglob("*.py"))
    nodes = (node for source in sources if "logger." in source for node in ast.walk(ast.parse(source)))
    texts = []
    for node in (node for node in nodes if isinstance(node, ast.Constant | ast.JoinedStr)):
        parts = node.values if isinstance(node, ast.JoinedStr) else [node]
        texts.append("".join(str(part.value) if isinstance(part, ast.Constant) else "7" for part in parts))
    return texts


@pytest.mark.parametrize(
    "pattern",
    [
        *map(re.escape, STOP_MESSAGES),
        *re.split(r"\|(?![^(]*\))", ROUTINE_MESSAGES.pattern),  # its alternatives, outside parentheses
    ],
)
def test_message_is_logged_by_the_installed_release(pattern):
    assert any(re.match(pattern, text) for text in logged_texts())


def test_both_kinds_of_refusal_are_worded_as_we_expect():
    assert {match.lastindex for text in logged_texts() if (match := REFUSAL_MESSAGES.search(text))} == {1, 2}
