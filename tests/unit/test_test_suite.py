"""The suite itself is repeatable, and missing system programs are reported."""

import re

import exhaustive
import programs
import pytest
from helpers import ROOT


def test_subset_is_fixed_unless_the_run_is_exhaustive(monkeypatch):
    monkeypatch.setattr(exhaustive, "enabled", False)
    assert exhaustive.subset(range(7), 3) == [0, 3, 6]
    monkeypatch.setattr(exhaustive, "enabled", True)
    assert exhaustive.subset(range(7), 3) == list(range(7))
    assert [bool(case.marks) for case in exhaustive.marked("abcd", 3)] == [False, True, True, False]


def test_remaining_combinations_have_every_value_about_equally_often():
    cases = [{"task": task, "card": card} for task in "abcd" for card in "12"]
    kept = [case for index, case in enumerate(cases) if index not in exhaustive.redundant(cases)]
    assert ["".join(case.values()) for case in kept] == ["a1", "b2", "c1", "d2"]


@pytest.mark.parametrize("program", programs.COMMANDS)
def test_missing_program_skips_outside_ci_and_fails_in_ci(program, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CI", raising=False)
    with pytest.raises(pytest.skip.Exception, match=program):
        programs.require(program)
    monkeypatch.setenv("CI", "true")
    with pytest.raises(pytest.fail.Exception, match="apt-get install"):
        programs.require(program)


def test_chromium_is_found_on_the_path(monkeypatch, tmp_path):
    (tmp_path / "chromium-browser").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert programs.require("Chromium") == str(tmp_path / "chromium-browser")


def test_no_test_file_imports_another():
    pattern = re.compile(r"^\s*(from|import) [\w.]*\btest_\w+", re.M)
    files = (ROOT / "tests").rglob("*.py")
    assert not [path for path in files if pattern.search(path.read_text(encoding="utf-8"))]


def test_quick_tests_exist(pytestconfig):
    """Otherwise, renaming a test would silently take it out of `make test`."""
    conftest = pytestconfig.pluginmanager.get_plugin(str(ROOT / "tests/conftest.py"))
    for file, name in (entry.split("::") for entry in conftest.QUICK if "::" in entry):
        assert f"def {name.partition('[')[0]}(" in (ROOT / file).read_text(encoding="utf-8")


def test_missing_real_data_skip_with_advice(monkeypatch):
    monkeypatch.delenv("EMDIFFUSE_DATA", raising=False)
    with pytest.raises(pytest.skip.Exception, match="EMDIFFUSE_DATA is missing"):
        programs.real_data()
    assert "export EMDIFFUSE_DATA=" in programs.advice([programs.DATA])
