"""The phrases that messages share."""

import sys
from pathlib import Path

import pytest
import torch

from emdiffuse.runtime import extras, wording
from emdiffuse.runtime.errors import ConfigError, DamagedChunkError, InUseError, ReplacedError, SettingError


def test_counts_and_lists_are_worded():
    assert [wording.plural(count, "cell") for count in (1, 2)] == ["1 cell", "2 cells"]
    assert [wording.spell_count(count) for count in (9, 10)] == ["nine", "10"]
    assert [wording.abbreviated_list("abc", most) for most in (2, 3)] == ["a, b and 1 more", "a, b, c"]
    assert wording.abbreviated_list(range(21)).endswith("19 and 1 more")


def test_distances_have_three_digits_and_no_exponent():
    cases = [(1.234, None), (1.234, 10), (617, 2)]
    assert [wording.format_distance(*case) for case in cases] == ["1.23 pixels", "12.3 nm", "1234 nm"]


def test_numbers_in_names_are_sorted_by_value():
    assert sorted(["b1", "a10", "a2"], key=wording.natural_key) == ["a2", "a10", "b1"]


def test_errors_keep_their_paths_and_begin_with_what_they_concern():
    path = Path("a")
    errors = [ReplacedError(path), InUseError(path), DamagedChunkError(path, Path("c"), "torn", Path("s"))]
    assert [(error.path, str(error)[:2]) for error in errors] == [(path, "a:"), (path, "a:"), (path, "c:")]
    assert str(SettingError("", ["a", 0], "wrong")) == "a.0: wrong"


@pytest.mark.parametrize("module", ["absent_package", "absent_package.part", "json.absent_part"])
def test_missing_extra_is_named_with_its_remedy(monkeypatch, module):
    monkeypatch.setitem(extras.EXTRAS, "some", ("json", module))
    with pytest.raises(ConfigError, match=rf"needs {module}; .*\[some\]"):
        extras.require_extra("some", "This")


def test_missing_torchvision_is_matched_to_the_build_of_pytorch(monkeypatch):
    monkeypatch.setitem(sys.modules, "torchvision", None)
    monkeypatch.setattr(torch, "__version__", "2.14.1+cu128")
    with pytest.raises(ConfigError, match=r"torchvision --index-url \S+/cu128$"):
        extras.require_torchvision("Registering")
