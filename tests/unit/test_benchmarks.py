"""The benchmarks start and are documented, and their shared helpers work.

Only the quickest benchmarks run to the end. For the others, mypy checks that they match the package, and a
test checks the names that they look up at run time.
"""

import ast
import pkgutil
import re
import runpy
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Literal

import numpy as np
import pytest
import simulated
import tifffile
from helpers import ROOT

from benchmarks.__main__ import main
from benchmarks.support.arguments import run
from benchmarks.support.catalogue import GROUPS, find_benchmarks
from benchmarks.support.data import linear_interpolation
from benchmarks.support.tables import Table

BENCHMARKS = find_benchmarks()
SCRIPTS = [
    path
    for path in sorted((ROOT / "pretraining").glob("*.py"))
    if "__main__" in path.read_text(encoding="utf-8")
]


def help_of(start, capsys):
    with pytest.raises(SystemExit) as ended:
        start()
    assert ended.value.code == 0
    return capsys.readouterr().out


def table_rows(text):
    """Return the cells of the rows of a printed table, without its header."""
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.strip().splitlines()[2:]]


def test_list_shows_every_benchmark_in_its_group(capsys):
    main([])
    sections = {part.splitlines()[0]: part for part in capsys.readouterr().out.split("\n\n")}
    assert {benchmark.group for benchmark in BENCHMARKS.values()} == set(GROUPS)
    for name, benchmark in BENCHMARKS.items():
        assert re.search(rf"^  {name} +{re.escape(benchmark.summary)}$", sections[benchmark.group], re.M)


def test_unknown_benchmark_is_rejected():
    with pytest.raises(SystemExit, match="'nonsense'"):
        main(["nonsense"])


@pytest.mark.slow
@pytest.mark.parametrize("name", BENCHMARKS)
def test_benchmark_starts_and_is_documented(name, capsys):
    command = f"python -m benchmarks {name}"
    assert f"\n    {command}" in help_of(lambda: main([name, "--help"]), capsys), (
        "its docstring lacks its command"
    )


def names_looked_up(source):
    """Yield the names in the package that a module gives as text, or takes from `import_module`."""
    yield from re.findall(r'"(emdiffuse(?:\.\w+){2,})"', source)
    for module, name in re.findall(r'import_module\("(emdiffuse[\w.]*)"\)\.(\w+)', source):
        yield f"{module}.{name}"
    for variable, module in re.findall(r'(\w+) = import_module\("(emdiffuse[\w.]*)"\)$', source, re.M):
        yield from (f"{module}.{name}" for name in re.findall(rf"(?<![\w.]){variable}\.(\w+)", source))


@pytest.mark.slow
def test_names_that_benchmarks_look_up_at_run_time_exist():
    sources = [path.read_text(encoding="utf-8") for path in (ROOT / "benchmarks").rglob("*.py")]
    names = {name for source in sources for name in names_looked_up(source)}
    assert names
    for name in sorted(names):
        pkgutil.resolve_name(name)


def test_pages_name_only_benchmarks_that_exist():
    for page in (ROOT / "benchmarks").glob("*.md"):
        named = re.findall(r"python -m benchmarks (\w+)", page.read_text(encoding="utf-8"))
        assert set(named) <= set(BENCHMARKS), page.name


def test_stripes_benchmark_reports_a_gain(capsys, tmp_path):
    tifffile.imwrite(tmp_path / "clean.tif", simulated.tissue((1, 256, 384))[0])
    main(["stripes", str(tmp_path / "clean.tif"), "--amounts", "12"])
    clean, striped = table_rows(capsys.readouterr().out)
    assert clean[2] == "nothing" and "stripes" in striped[2]
    assert float(striped[4]) > float(striped[3]) + 3


def test_signature_defines_the_command_line(capsys):
    calls = []

    def benchmark(
        files: Sequence[Path],
        *,
        sizes: Annotated[Sequence[int], "in pixels"] = (1, 2),
        shape: tuple[int, int] | None = None,
        kind: Literal["a", "b"] = "a",
        dry_run: bool = False,
    ):
        calls.append((files, sizes, shape, kind, dry_run))

    run(benchmark, ["x", "y"])
    run(benchmark, ["x", "--sizes", "3", "--shape", "4", "5", "--kind", "b", "--dry-run"])
    assert calls == [
        ([Path("x"), Path("y")], (1, 2), None, "a", False),
        ([Path("x")], [3], [4, 5], "b", True),
    ]
    assert "in pixels (default: 1 2)" in help_of(lambda: run(benchmark, ["--help"]), capsys)
    for wrong in ([], ["x", "--kind", "c"], ["x", "--shape", "4"]):
        with pytest.raises(SystemExit, match="2"):
            run(benchmark, wrong)


def test_table_formats_and_pads_cells(capsys):
    table = Table()
    table.named_row({"name": "a", "PSNR": 1 / 3, "count": 2})
    table.row("b")
    assert table_rows(capsys.readouterr().out) == [["a", "0.33", "2"], ["b", "", ""]]
    with pytest.raises(ValueError, match="SSIM"):
        table.named_row({"SSIM": 1.0})


def test_linear_interpolation_reproduces_a_ramp():
    ramp = np.arange(7, dtype=np.uint8)[:, None, None]
    np.testing.assert_allclose(linear_interpolation(ramp[::3], 3), ramp)


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_script_of_shipped_models_starts_and_is_documented(script, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", [str(script), "--help"])
    text = help_of(lambda: runpy.run_path(str(script), run_name="__main__"), capsys)
    docstring = ast.get_docstring(ast.parse(script.read_text(encoding="utf-8")))
    command = f"python -m pretraining.{script.stem}"
    assert re.search(rf"^    .*\b{command}", docstring, re.M), "its docstring lacks its command"
    assert "".join(docstring.splitlines()[0].split()) in "".join(text.split())
    assert command in (ROOT / "config/pretrained/README.md").read_text(encoding="utf-8")
