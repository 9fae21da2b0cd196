"""Whether matching images are training pairs, given made-up comparisons of them."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from emdiffuse.acquisition.pairs import pixels, purpose
from emdiffuse.acquisition.pairs.layouts import (
    DetectorsError,
    EqualScansError,
    PairFiles,
    PairListing,
    TwoMagnificationsError,
)
from emdiffuse.acquisition.pairs.names import InputSide
from emdiffuse.acquisition.pairs.pixels import PairComparison
from emdiffuse.acquisition.pairs.purpose import PairSearch, check_sides, find_pair_listings
from emdiffuse.config.reading import Reading
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.runtime.errors import DataError

CLEANER, NOISIER, EQUAL, UNRELATED = map(PairComparison, InputSide)
READING = Reading(channel=1)


class Images:
    """Stands in for the pixels: how all pairs compare, and how similar consecutive fields are."""

    def __init__(self):
        self.comparison = CLEANER
        self.similarity = 0

    def compare(self, paths, reading):
        assert reading == READING
        return self.comparison

    def open(self, path, reading):
        return ArraySource(np.ones((8, 9 + ("large" in str(path))), np.uint8))


@pytest.fixture(autouse=True)
def images(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    caplog.set_level("INFO")
    images = Images()
    for module in (pixels, purpose):
        monkeypatch.setattr(module, "compare_files", images.compare)
    monkeypatch.setattr(purpose, "open_pair_image", images.open)
    monkeypatch.setattr(purpose.continuity, "similarity", lambda *_: images.similarity)
    return images


def search(names, **options):
    for name in names.split():
        path = Path(f"raw/{name}.tif")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    return find_pair_listings(Path("raw"), PairSearch(reading=READING, **options))


def listing(*fields, **keys):
    pairs = (PairFiles(f, "", "", Path("raw/a", f), Path("raw/b", f), f) for f in fields)
    return PairListing(tuple(pairs), (), **keys)


def test_roles_that_no_file_has_are_ignored():
    assert search("a/x b/x", roles=("b", "a"))[0].roles == ("b", "a")
    assert search("a/x b/x", roles=("c", "d"))[0].roles == ("a", "b")


@pytest.mark.parametrize(
    ("names", "comparison", "advice"),
    [
        ("fast/x slow/x", CLEANER, None),
        ("wf/x gt/x", CLEANER, None),
        ("a/x b/x", CLEANER, "['a', 'b']"),
        ("wf/x gt/x", UNRELATED, "['INPUT', 'TARGET']"),
    ],
)
def test_data_that_are_declared_otherwise_must_clearly_be_pairs(images, caplog, names, comparison, advice):
    images.comparison = comparison
    assert bool(search(names, is_declared_otherwise=True)) == (advice is None)
    assert f"add `roles: {advice}`" in caplog.text if advice else not caplog.messages


@pytest.mark.parametrize("option", ["has_slices", "is_declared_otherwise"])
def test_bare_numbers_count_slices_if_an_option_says_so(caplog, option):
    assert search("1/x 2/x")
    assert search("1/x 2/x", **{option: True}) == [] and not caplog.messages


@pytest.mark.parametrize(
    "options", [{}, {"has_slices": True}, {"has_slices": True, "is_declared_otherwise": True}], ids=str
)
def test_one_of_two_detectors_must_be_chosen(options):
    with pytest.raises(DetectorsError):
        search("BSE/x SE/x", **options)


@pytest.mark.parametrize(
    ("names", "options", "warns"),
    [
        ("BSE/x SE/x", {"is_declared_otherwise": True}, True),
        ("x_BSE x_SE", {"has_slices": True}, True),
        ("x_a x_b", {}, True),
        ("a/x b/x", {"is_declared_otherwise": True, "has_slices": True}, False),
    ],
)
def test_unusable_pairs_may_be_other_data(images, caplog, names, options, warns):
    images.comparison = EQUAL
    assert search(names, **options) == []
    assert ("they are not taken for pairs" in caplog.text) == warns


def test_only_a_project_takes_both_magnifications():
    names = "r/a_2w_1 r/a_4w_1 r/a_4w_9"
    with pytest.raises(TwoMagnificationsError):
        search(names)
    assert [found.pairs[0].moving.stem for found in search(names, for_project=True)] == ["a_4w_1", "a_2w_1"]


def test_only_a_project_takes_repeated_scans_unless_they_are_copies(images):
    images.comparison = EQUAL
    with pytest.raises(EqualScansError):
        search("a/x b/x")
    assert search("a/x b/x", for_project=True)[0].scans == ("a", "b")
    images.comparison = EQUAL._replace(are_copies=True)
    with pytest.raises(DataError, match="raw: 'a' and 'b' are copies"):
        search("a/x b/x", for_project=True)


@pytest.mark.parametrize(
    ("names", "similarity", "are_scans"),
    [("x_aa x_bb", 0, False), ("x_aa x_bb y_aa y_bb", 1, True), ("x_aa x_bb y_aa y_bb", 3, False)],
)
def test_repeated_scans_in_one_folder_need_several_unrelated_fields(images, names, similarity, are_scans):
    images.comparison = EQUAL
    images.similarity = similarity
    assert bool(search(names, for_project=True)) == are_scans


@pytest.mark.parametrize(
    ("roles", "fields", "warns"),
    [
        ("a b", "x y z", True),
        ("a b", "x y", False),
        ("fast slow", "x y z", False),
        ("a b", "x y large", False),
    ],
)
def test_two_volumes_with_neutral_names_may_be_detectors(images, caplog, roles, fields, warns):
    images.similarity = 3
    assert search(" ".join(f"{role}/{field}" for role in roles.split() for field in fields.split()))
    assert ("look like two detectors" in caplog.text) == warns


@pytest.mark.parametrize(
    ("comparison", "warning"),
    [
        (CLEANER._replace(is_coarser=True), ""),
        (UNRELATED, "seem to show other fields than the inputs, such as a/x;"),
        (NOISIER._replace(noise_ratio=2), "are far noisier than the inputs, such as a/x;"),
        (NOISIER._replace(noise_ratio=1.2), ""),
        (NOISIER._replace(noise_ratio=2, first_is_blurred=True), ""),
        (EQUAL, "are as noisy as the inputs,"),
        (EQUAL._replace(first_is_blurred=True), ""),
        (EQUAL._replace(are_copies=True), ""),
    ],
)
def test_targets_that_are_not_cleaner_get_a_warning(images, caplog, comparison, warning):
    images.comparison = comparison
    check_sides("raw", listing("x", "y"), READING)
    assert f"raw: the targets, such as b/x, {warning}" in caplog.text if warning else not caplog.text


def test_coarser_targets_are_refused_unless_the_inputs_are_wide_or_repeated_scans(images):
    images.comparison = NOISIER._replace(is_coarser=True)
    with pytest.raises(DataError, match=r"such as b/x, have larger pixels .* such as a/x; swap their names$"):
        check_sides("raw", listing("x"), READING)
    with pytest.raises(DataError, match=r"`roles: \['b', 'a'\]`"):
        check_sides("raw", listing("x", roles=("a", "b")), READING)
    check_sides("raw", listing("x", scans=("a", "b")), READING)
    check_sides("raw", PairListing((replace(listing("x").pairs[0], wide=True),), ()), READING)


@pytest.mark.parametrize(("others", "warns"), [((UNRELATED, UNRELATED), True), ((UNRELATED, CLEANER), False)])
def test_majority_of_the_readable_pairs_decides(monkeypatch, caplog, others, warns):
    def compare(paths, reading):
        if paths[0].name == "broken":
            raise DataError("unreadable")
        return others[int(paths[0].name)]

    monkeypatch.setattr(purpose, "compare_files", compare)
    check_sides("raw", listing("broken", "0", "1"))
    assert ("other fields" in caplog.text) == warns
