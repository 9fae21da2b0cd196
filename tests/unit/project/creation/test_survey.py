"""How `init` describes and names the datasets that it has found."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.discovery import InputDataset
from emdiffuse.acquisition.pairs.layouts import PairListing
from emdiffuse.acquisition.pairs.names import PairFiles
from emdiffuse.config.instruments import Instrument
from emdiffuse.project.creation import survey
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.project.creation.survey import RawData


@pytest.fixture(autouse=True)
def _unchecked_sides(monkeypatch):
    monkeypatch.setattr(survey, "check_sides", lambda *_: None)


def data(kind="volume", size=(None, None, None), name="a", **fields):
    return RawData(name, InputDataset.from_source(name), name, kind, (3, 5, 7), "uint8", size, **fields)


def pair(name, scale=1, specimen="", field=None):
    """Save a pair whose clean image has 24 x 36 pixels of 5 nm."""
    files = Path("data", f"{name}_in.tif"), Path("data", f"{name}_out.tif")
    files[0].parent.mkdir(parents=True, exist_ok=True)
    values = np.random.default_rng(0).integers(256, size=(24, 36), dtype=np.uint8)
    tifffile.imwrite(files[0], values[::scale, ::scale])
    tifffile.imwrite(files[1], values, resolution=(2e6, 2e6), resolutionunit="centimeter")
    return PairFiles(name, specimen, "", *files, field or name)


def describe(*listings, **options):
    found = InputDataset("data", Path(), pairs=listings)
    return survey.describe_dataset(found, SourceOptions(**options))


def test_ratio_refers_to_the_shorter_side_and_tolerates_a_small_difference():
    assert data(size=(19.8, 5, 3.3)).ratio == 6
    assert [data(size=(z, 100, 100)).isotropic for z in (80, 99, 101, 120)] == [False, True, True, False]


def test_stated_thickness_counts_before_that_of_the_instrument():
    sbf = Instrument("sbf-sem")
    cases = [data(), data(instrument=sbf), data(instrument=sbf, thickness=0)]
    assert [each.slice_thickness for each in cases] == [0, 1, 0]


@pytest.mark.parametrize(
    ("depth", "images", "kind"), [(1, False, "images"), (2, False, "volume"), (2, True, "images")]
)
def test_several_slices_are_a_volume_unless_they_are_declared_images(depth, images, kind):
    tifffile.imwrite("a.ome.tif", np.ones((depth, 5, 7), np.uint16), metadata={"axes": "ZYX"})
    opening = SourceOptions(images=images, voxel_size=(9, 4, 4))
    (found,) = survey.describe_dataset(InputDataset.from_source("a.ome.tif"), opening)
    assert (found.name, found.kind, found.shape) == ("a", kind, (depth, 5, 7))


@pytest.mark.parametrize(("scale", "stated"), [(2, None), (3, 3)])
def test_pairs_are_described_by_their_clean_images(scale, stated):
    (found,) = describe(PairListing((pair("a", scale), pair("b", scale)), ()))
    assert (found.kind, found.shape, found.scale) == ("pairs", (2, 24, 36), scale)
    assert (found.keys.scale, found.size[1:]) == (stated, (5, 5))


@pytest.mark.parametrize(("specimens", "groups"), [("xxxx", ["ab", "c", "d"]), ("wxyz", list("wxyz"))])
def test_pairs_are_held_out_by_specimen_or_else_by_field(specimens, groups):
    fields = {"a": "first", "b": "first", "c": "second", "d": "third"}
    pairs = tuple(pair(name, 1, each, fields[name]) for name, each in zip(fields, specimens, strict=True))
    (found,) = describe(PairListing(pairs, ()))
    assert ["".join(group) for group in found.groups] == groups


def test_series_with_two_magnifications_states_both_scales():
    listings = (PairListing((pair(name, scale),), ()) for name, scale in (("a", 1), ("b", 2)))
    assert [(each.name, each.keys.scale) for each in describe(*listings)] == [("data_1x", 1), ("data_2x", 2)]


@pytest.mark.parametrize(
    ("names", "unpaired", "reserved", "keep_going"),
    [
        (["train/a", "test/a", "test/b"], (), ("test",), False),
        (["train/a"], ("test/x.tif",), (), True),
        (["train/a"], ("test/x.tif", "train/y.tif"), (), True),
        (["test/a"], ("train/y.tif",), (), True),
    ],
)
def test_names_reserve_pairs_for_testing(names, unpaired, reserved, keep_going, caplog):
    caplog.set_level("INFO", "emdiffuse")
    listing = PairListing(tuple(pair(name) for name in names), unpaired)
    found = survey.describe_pairs("data", listing, SourceOptions())
    assert (found.reserved_for_testing, found.keys.keep_going) == (reserved, keep_going)
    assert ("data: test will not be trained on" in caplog.text) == bool(reserved)


def test_equal_names_are_numbered_whatever_their_case():
    named = survey.with_unique_names([data(name=name) for name in ("a", "A", "a", "b")])
    assert [each.name for each in named] == ["a", "A_2", "a_3", "b"]


def test_subfolders_come_before_the_name():
    found = InputDataset("x/day1/a.tif", Path("x"))
    assert [each.name for each in survey.with_unique_names([replace(data(), found=found)])] == ["day1_a"]


def test_paths_are_relative_if_typed_so_or_near_the_project(tmp_path):
    Path("a.tif").touch()
    Path("far/away").mkdir(parents=True)
    Path("link").symlink_to("far/away")
    absolute = str(tmp_path / "a.tif")
    assert survey.path_for_config(absolute, Path("run")) == "../a.tif"
    assert survey.path_for_config("a.tif", Path("far/run")) == "../../a.tif"
    assert survey.path_for_config(absolute, Path("far/run")) == absolute
    assert survey.path_for_config(absolute, Path("/run-of-a-test")) == absolute
    assert survey.path_for_config("a.tif", Path("link")) == absolute
    assert survey.path_for_config("missing.tif", Path("run")) == "missing.tif"
