"""The phrases and the remedies that messages share."""

import sys
from pathlib import Path

import pytest
import torch

from emdiffuse.runtime import extras, wording
from emdiffuse.runtime.errors import ConfigError, DamagedChunkError, InUseError, ReplacedError, SettingError
from emdiffuse.runtime.remedies import Call, Export, Remedy, advise, advising

AS_IMAGES = Remedy({"images": True}, keeps_volume=False)
CROPPED = Remedy({"crop": {"z": [0, 2], "x": [1, 3]}, "factor": None}, "to use less")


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


def test_remedies_are_worded_as_keys():
    others = [Remedy({"override": True}), Remedy({"axes": None}), Remedy({}, wording="wait")]
    assert advise(CROPPED, *others) == (
        "set `crop: {z: [0, 2], x: [1, 3]}` to use less, or add `override: true` to it, "
        "or remove `axes`, or wait"
    )


@pytest.mark.parametrize(
    ("wants_volume", "advice"),
    [(False, "set `images: true`, as in `enhance`, or wait"), (True, "wait, as in `enhance`")],
)
def test_remedy_that_gives_up_the_volume_is_dropped_if_one_is_wanted(wants_volume, advice):
    with advising(Call(lambda remedy: "enhance", wants_volume)):
        assert advise(AS_IMAGES, Remedy({}, wording="wait")) == advice
        assert advise(AS_IMAGES) == "set `images: true`, as in `enhance`"
    assert advise(AS_IMAGES) == "set `images: true`"


def test_export_is_spelled_out_unless_the_corrected_call_has_it():
    remedy = Remedy({}, wording="copy it", export=Export("a", "b", "4"))
    assert advise(remedy) == "copy it, with `emdiffuse export a b --voxel-size 4`"
    with advising(Call(lambda remedy: "both", False)):
        assert advise(remedy) == "copy it, as in `both`"


def test_errors_keep_their_paths_and_begin_with_what_they_concern():
    path = Path("a")
    errors = [ReplacedError(path), InUseError(path), DamagedChunkError(path, Path("c"), "torn", Path("s"))]
    assert [(error.path, str(error)[:2]) for error in errors] == [(path, "a:"), (path, "a:"), (path, "c:")]
    assert str(SettingError("", ["a", 0], "wrong")) == "a.0: wrong"


def test_missing_torchvision_is_matched_to_the_version_of_pytorch(monkeypatch):
    monkeypatch.setitem(sys.modules, "torchvision", None)
    monkeypatch.setattr(torch, "__version__", "2.9.1+cu128")
    with pytest.raises(ConfigError, match=r"'torchvision==0\.24\.\*' --index-url \S+/cu128$"):
        extras.require_torchvision("Registering")
